//! Every function that a script can reach gives a result or an error, within the script's limits.

use std::time::Duration;

use dd_redis_protocol::{Ceiling, ErrorReply, NoRoom, Protocol, Reply, Reserver};
use mlua::{Table, Value};

use crate::{MAX_SCRIPT, Runtime, Script, ScriptError, vm};

/// Defines `sparse`, a table of 30 items whose length is 2^29.
const SPARSE: &str = "local items = {} for n = 0, 29 do items[n + 1] = '[' .. 2 ^ n .. '] = 1' end \
    local sparse = loadstring('return {' .. table.concat(items, ',') .. '}')() \
    assert(#sparse == 2 ^ 29)";

/// Leaves scripts little memory, so that they reach their limit quickly.
#[derive(Debug)]
struct Scarce;

impl Ceiling for Scarce {
    fn reserve(&self, bytes: usize) -> Result<(), NoRoom> {
        (bytes <= self.reservable()).then_some(()).ok_or(NoRoom)
    }

    fn reservable(&self) -> usize {
        32 << 20
    }
}

fn run_for(time: Duration, code: &str) -> Result<String, ScriptError> {
    let memory = Reserver::below(Scarce);
    let mut reply = Reply::within(&memory, Protocol::Resp2);
    let runtime = Runtime::new(memory, || 1);
    let script = Script::new(format!("{SPARSE} {code}").as_bytes())?;
    let mut call = |_: &[&[u8]], _: &mut Reply| Err(ErrorReply::new("ERR no commands"));
    let limits = runtime.limits(time);
    runtime.run(&script, (&[], &[]), limits, &mut call, &mut reply)?;
    Ok(String::from_utf8_lossy(reply.bytes()).trim_end().to_owned())
}

fn run(code: &str) -> Result<String, ScriptError> {
    run_for(Duration::from_secs(600), code)
}

/// Returns the path of every function in the read-only `library`, and in those within it.
fn functions(prefix: &str, library: &Table) -> Vec<String> {
    let content: Table = library.metatable().unwrap().raw_get("__index").unwrap();
    let mut found = Vec::new();
    for pair in content.pairs::<String, Value>() {
        match pair.unwrap() {
            (name, Value::Function(_)) => found.push(format!("{prefix}{name}")),
            (name, _) if ["_G", "KEYS", "ARGV", "server"].contains(&&*name) => {}
            (name, Value::Table(inner)) => found.extend(functions(&format!("{name}."), &inner)),
            _ => {}
        }
    }
    found
}

fn all_functions() -> Vec<String> {
    let globals = vm::with(|| 1, |vm| Ok::<_, ErrorReply>(functions("", &vm.globals())));
    globals.unwrap()
}

/// `docs/design/security.md` relies on the absence of the others.
#[test]
fn only_the_reviewed_global_functions_exist() {
    let mut globals = all_functions();
    globals.retain(|name| !name.contains('.') || name == "string.dump");
    globals.sort();
    assert_eq!(
        globals.join(" "),
        "assert collectgarbage error gcinfo getmetatable ipairs load loadstring next pairs pcall \
         rawequal rawget rawset select setmetatable tonumber tostring type unpack xpcall"
    );
}

#[test]
fn extreme_arguments_are_errors() {
    for (call, error) in [
        ("unpack({}, -5, 2^31 - 2)", "too many results to unpack"),
        (
            "unpack({}, '-5', '2147483646')",
            "too many results to unpack",
        ),
        ("unpack(sparse)", "too many results to unpack"),
        (
            "unpack({}, -2^31, 0)",
            "bad argument #2 to 'unpack' (index out of range)",
        ),
        (
            "unpack({}, 2^31, 2^31 + 1)",
            "bad argument #2 to 'unpack' (index out of range)",
        ),
        (
            "unpack({}, 1, 0/0)",
            "bad argument #3 to 'unpack' (index out of range)",
        ),
        (
            "unpack({}, {})",
            "bad argument #2 to 'unpack' (number expected, got table)",
        ),
        (
            "unpack(1)",
            "bad argument #1 to 'unpack' (table expected, got number)",
        ),
        (
            "table.insert({}, 2^31, 1)",
            "bad argument #2 to 'insert' (index out of range)",
        ),
        (
            "table.insert({}, -2^30, 1)",
            "too many gaps in the table for 'insert'",
        ),
        (
            "table.insert(sparse, 1, 1)",
            "too many gaps in the table for 'insert'",
        ),
        ("table.insert({})", "wrong number of arguments to 'insert'"),
        (
            "table.remove(sparse, 1)",
            "too many gaps in the table for 'remove'",
        ),
        (
            "table.remove(sparse, 2^32 + 1)",
            "bad argument #2 to 'remove' (index out of range)",
        ),
        (
            "cmsgpack.unpack(('\\1'):rep(9000))",
            "too many results to unpack",
        ),
        (
            "struct.unpack(('i0'):rep(9000), '')",
            "too many results to unpack",
        ),
        (
            "struct.unpack('i', 'abcd', 0/0)",
            "bad argument #3 to 'unpack' (offset must be 1",
        ),
        (
            "struct.unpack('!8i', 'abcd', 1/0)",
            "bad argument #2 to 'unpack' (data string too",
        ),
    ] {
        let reply = run(call).unwrap();
        let expected = format!("-ERR user_script:1: {error}");
        assert!(reply.starts_with(&expected), "{call}: {reply}");
    }
}

#[test]
fn guards_accept_what_lua_accepts() {
    for (code, expected) in [
        ("return select('#', unpack({}, 1, 7997))", 7997),
        ("return select('#', unpack({}, 2, 1))", 0),
        ("return (unpack({[2^31 - 2] = 7}, 2^31 - 2, 2^31 - 2))", 7),
        ("return (unpack({[-1] = 7}, '-1', 0.5))", 7),
        (
            "return select('#', cmsgpack.unpack(('\\1'):rep(7000)))",
            7000,
        ),
        ("local t = {5} table.insert(t, 0, 7) return t[0] + t[2]", 12),
        (
            "local t = {} table.insert(t, 9, 7) table.insert(t, nil) return t[9]",
            7,
        ),
        ("return select('#', table.remove({}))", 0),
        (
            "table.insert(sparse, 7) return table.remove(sparse, 2^29 + 1)",
            7,
        ),
        (
            "local t = {} for n = 1, 2^16 do t[n] = n end \
             table.insert(t, 1, 0) table.remove(t, 2) return t[2]",
            2,
        ),
        (
            "return table.foreach({a = 7}, function(k, v) return v end)",
            7,
        ),
        (
            "return table.foreachi({5, 7}, function(k, v) return k == 2 and v or nil end)",
            7,
        ),
        ("return #cjson.encode(('\\n'):rep(40000))", 80002),
    ] {
        assert_eq!(run(code), Ok(format!(":{expected}")), "{code}");
    }
}

#[test]
fn result_that_contains_itself_ends_in_an_error() {
    for field in ["t[1] = t", "t.map = {a = t}", "t.set = {[t] = true}"] {
        let reply = run(&format!("local t = {{}} {field} return t")).unwrap();
        assert!(reply.contains("-ERR"), "{field}: {reply}");
    }
}

#[test]
fn table_insert_cannot_change_a_library() {
    let reply = run("table.insert(string, 'x')").unwrap();
    assert!(reply.contains("readonly table"), "{reply}");
}

#[test]
fn a_source_with_too_many_jumps_is_not_compiled() {
    for jump in [
        "a = a or a ",
        "a = a and a ",
        "do break end ",
        "if a then elseif a then end ",
    ] {
        let source = |count| format!("local a repeat {} until true", jump.repeat(count));
        assert!(Script::new(source(10_000).as_bytes()).is_ok());
        assert!(Script::new(source(10_001).as_bytes()).is_err(), "{jump}");
    }
    let refusal = run("return select(2, loadstring('return 1' .. (' or 1'):rep(10001)))").unwrap();
    assert!(refusal.contains("limit of 10000 uses"), "{refusal}");
}

#[test]
fn loaded_text_has_the_limits_of_a_script() {
    let load = |len| run(&format!("return type(loadstring((' '):rep({len})))")).unwrap();
    assert!(load(MAX_SCRIPT).ends_with("function"));
    assert!(load(MAX_SCRIPT + 1).ends_with("nil"));
    let binary = run("return select(2, loadstring('\\27Lua'))").unwrap();
    assert!(binary.ends_with("only text can be loaded"), "{binary}");
}

#[test]
fn chunk_keeps_its_name_if_its_reader_collects_garbage() {
    let code = "local parts, kept = {'error(1)'}, {} \
        local chunk = load(function() \
            collectgarbage() \
            for n = 1, 100 do kept[#kept + 1] = ('%07d'):format(n) end \
            return table.remove(parts) \
        end) \
        return select(2, pcall(chunk))";
    let reply = run(code).unwrap();
    assert!(reply.ends_with("\n(load):1: 1"), "{reply}");
}

#[test]
fn buffers_outside_the_vm_count_as_memory() {
    for code in [
        "local s = ('x'):rep(1e6) redis.log(0, s, s, s, s, s, s, s, s, s, s)",
        "cjson.encode({[('\\1'):rep(2e6)] = redis.call})",
    ] {
        assert_eq!(run(code), Err(ScriptError::NoRoom), "{code}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn long_library_calls_time_out() {
        for code in [
            "table.foreachi(sparse, redis.debug)",
            "table.sort(sparse, rawequal)",
            "local s, t = ('x'):rep(7e6), {} for n = 1, 1000 do t[n] = s end table.sort(t)",
            "local t = {} t[1], t[2] = t, t return t",
            "return ('b'):rep(16000):find('[' .. ('a'):rep(3e6) .. ']')",
            "return ('b'):rep(16000):find('[' .. ('a'):rep(3e6) .. 'b]*')",
        ] {
            let result = run_for(Duration::from_millis(50), code);
            // A fast machine fills the reply first, which also ends the script.
            let is_full = result.as_ref().is_ok_and(|reply| reply.len() > 1 << 20);
            assert!(is_full || result == Err(ScriptError::TimedOut), "{code}");
        }
    }

    #[test]
    fn every_function_survives_extreme_arguments() {
        let functions = all_functions();
        assert!(functions.len() > 100, "{functions:?}");
        for function in functions {
            let code = format!(
                "local cycle = {{}} cycle[1] = cycle \
                 local numbers = {{1, -2^31, 2^31 - 2, -2^63, 1/0, 0/0}} \
                 local calls = 0 \
                 for _, first in ipairs({{{{'a', 'b'}}, sparse, cycle, 'i', '%99.99f%c', -2^31, 0/0}}) do \
                     for _, a in ipairs(numbers) do \
                         for _, b in ipairs(numbers) do \
                             pcall({function}, first, a, b) \
                             pcall({function}, first, '', a, b) \
                             calls = calls + 2 \
                         end \
                     end \
                 end \
                 return calls"
            );
            assert_eq!(run(&code), Ok(":504".to_owned()), "{function}");
        }
    }

    #[test]
    fn every_function_survives_many_arguments() {
        for function in all_functions() {
            let code = format!(
                "local t = {{}} for n = 1, 7000 do t[n] = 1 end \
                 pcall({function}, unpack(t)) \
                 return 1"
            );
            assert_eq!(run(&code), Ok(":1".to_owned()), "{function}");
        }
    }

    /// Each kind of nesting has a limit. Together they must fit the stack of a thread.
    #[test]
    fn all_kinds_of_nesting_fit_the_stack_at_once() {
        let code = "local deepest, object = 0, {} object.inner = object \
            local function leaves() \
                pcall(cjson.encode, cjson.decode(('['):rep(200) .. (']'):rep(200))) \
                pcall(cjson.encode, object) \
                pcall(cmsgpack.unpack, ('\\145'):rep(300)) \
                pcall(string.find, ('a'):rep(300), ('a?'):rep(300)) \
                pcall(loadstring, ('function f() '):rep(300)) \
            end \
            local function nest(depth) \
                deepest = depth \
                if depth < 19 then \
                    string.gsub('x', 'x', function() nest(depth + 1) end) \
                elseif depth < 23 then \
                    coroutine.wrap(nest)(depth + 1) \
                else \
                    if depth % 23 == 0 then leaves() end \
                    table.sort({1, 2}, function() nest(depth + 1) end) \
                end \
            end \
            pcall(nest, 0) \
            return deepest > 150";
        assert_eq!(run(code), Ok(":1".to_owned()));
    }
}
