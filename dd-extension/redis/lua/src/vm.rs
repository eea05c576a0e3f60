//! The Lua VM. Each thread that runs scripts creates one and reuses it.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use dd_redis_protocol::{ErrorReply, Protocol, Reply, VERSION};
use mlua::chunk::ChunkMode;
use mlua::state::{GcIncParams, GcMode};
use mlua::{Error, Function, IntoLua, Lua, LuaOptions, MultiValue, StdLib, Table, Value};

use crate::allowance::{self, MAX_SCRIPT_MEMORY};
use crate::calls::Calls;
use crate::error::ScriptError;
use crate::fault::{self, MAX_RESULTS, PRELUDE, ReplyError, reply_error, type_name};
use crate::json_read::Settings;
use crate::script::{Digest, Script, digest, exceeded_limit, hex};
use crate::watchdog::{AbortReason, Limits, Watchdog};
use crate::{convert, json, msgpack, numbers, strings, structs};

/// If the VM uses more than this many bytes after a script, it is dropped instead of being reused.
const MAX_REUSED_MEMORY: usize = 8 * 1024 * 1024;
/// Maximum number of compiled scripts cached per thread. At the limit, the cache is cleared.
const MAX_COMPILED: usize = 500;
/// The log target of `redis.log`, which users name in their log filters.
const LOG_TARGET: &str = "dd_extension::redis::scripts::machine";

/// State shared by the Rust functions that scripts call.
#[derive(Default)]
struct ScriptState {
    /// The RESP version that the script selected for the replies to its own calls.
    protocol: Cell<Protocol>,
    failure: RefCell<Option<Failure>>,
    json: Rc<Cell<Settings>>,
}

/// An error that the script did not catch.
struct Failure {
    text: String,
    /// The chunk name and line number at which the error was raised.
    line: Option<(String, usize)>,
}

/// A Lua VM with the sandbox and libraries installed.
pub(crate) struct LuaVm {
    lua: Lua,
    run: Function,
    watchdog: Rc<Watchdog>,
    state: Rc<ScriptState>,
    compiled: HashMap<Digest, Function>,
}

thread_local! {
    static VM: RefCell<Option<LuaVm>> = const { RefCell::new(None) };
}

/// Calls `f` with this thread's VM, creating the VM if necessary.
pub(crate) fn with<R, E: From<ErrorReply>>(
    random_seed: fn() -> u32,
    f: impl FnOnce(&mut LuaVm) -> Result<R, E>,
) -> Result<R, E> {
    let vm = VM.take().map_or_else(|| LuaVm::new(random_seed()), Ok);
    let mut vm = vm.map_err(|error| setup_error(&error))?;
    // mlua has a few thousand slots for values referenced from Rust, and panics if they run out. In
    // that case we roll back the script and drop the VM.
    let result = catch_unwind(AssertUnwindSafe(|| {
        let result = f(&mut vm);
        (result, vm)
    }));
    let (result, vm) = result.map_err(|_| {
        ErrorReply::new("ERR the script used too many values at once: its writes were rolled back")
            .aborting_transaction()
    })?;
    if vm.lua.used_memory() <= MAX_REUSED_MEMORY {
        VM.set(Some(vm));
    }
    result
}

fn setup_error(error: &Error) -> ErrorReply {
    ErrorReply::new(format!("ERR {}", fault::text(error)))
}

impl LuaVm {
    fn new(random_seed: u32) -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let options = LuaOptions::new().catch_rust_panics(false);
        let lua = Lua::new_with(libraries, options)?;
        let watchdog = Watchdog::new(&lua)?;
        let state = Rc::new(ScriptState::default());
        let host = lua.create_table()?;
        host.raw_set("MAX_RESULTS", MAX_RESULTS)?;
        let exceeded =
            lua.create_function(|_, text: mlua::LuaString| Ok(exceeded_limit(&text.as_bytes())))?;
        host.raw_set("exceeded_limit", exceeded)?;
        host.raw_set("string", strings::library(&lua, &watchdog)?)?;
        host.raw_set("math", numbers::random(&lua, random_seed)?)?;
        host.raw_set("bit", numbers::bit(&lua)?)?;
        host.raw_set("cjson", json::library(&lua, &watchdog, &state.json)?)?;
        host.raw_set("cmsgpack", msgpack::library(&lua, &watchdog)?)?;
        host.raw_set("struct", structs::library(&lua)?)?;
        host.raw_set("redis", server(&lua, &state)?)?;
        let (os, begun) = (lua.create_table()?, Instant::now());
        let clock = lua.create_function(move |_, ()| Ok(begun.elapsed().as_secs_f64()))?;
        os.raw_set("clock", clock)?;
        host.raw_set("os", os)?;
        let hook_watchdog = Rc::clone(&watchdog);
        let caught = lua.create_function(move |lua, (error, as_table)| {
            caught(lua, &hook_watchdog, error, as_table)
        })?;
        host.raw_set("caught", caught)?;
        let hook_state = Rc::clone(&state);
        let failed = lua.create_function(move |lua, error: Value| {
            hook_state.failure.replace(Some(Failure::new(lua, &error)?));
            Ok(())
        })?;
        host.raw_set("failed", failed)?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name(PRELUDE);
        let (globals, run): (Table, Function) = prelude.call(host)?;
        lua.set_globals(globals)?;
        lua.set_memory_limit(MAX_SCRIPT_MEMORY)?;
        // Every GC cycle traverses all of the VM's own objects, while most scripts leave little
        // garbage, so collect less often.
        let pause = GcIncParams::default().pause(400);
        lua.gc_set_mode(GcMode::Incremental(pause));
        Ok(Self {
            lua,
            run,
            watchdog,
            state,
            compiled: HashMap::new(),
        })
    }

    #[cfg(test)]
    pub(crate) fn globals(&self) -> Table {
        self.lua.globals()
    }

    /// Compiles `script`, or returns the cached function.
    pub(crate) fn compile(&mut self, script: &Script) -> Result<Function, ErrorReply> {
        if let Some(function) = self.compiled.get(&script.digest) {
            return Ok(function.clone());
        }
        let chunk = self.lua.load(&*script.code);
        let chunk = chunk.set_name("@user_script").set_mode(ChunkMode::Text);
        let function = chunk.into_function().map_err(|error| {
            let text = match fault::cause(&error) {
                Error::SyntaxError { message, .. } => message.clone(),
                _ => fault::text(&error),
            };
            ErrorReply::new(format!("ERR Error compiling script (new function): {text}"))
        })?;
        if self.compiled.len() == MAX_COMPILED {
            self.compiled.clear();
        }
        self.compiled.insert(script.digest, function.clone());
        Ok(function)
    }

    /// Runs `script` within `limits` and writes its result to `reply`.
    ///
    /// An error raised by the script becomes an error reply, and the script's earlier writes are
    /// kept. If this function returns `Err`, all of its writes are rolled back.
    pub(crate) fn run(
        &mut self,
        script: &Script,
        names: (&[&[u8]], &[&[u8]]),
        (limits, kills): (Limits, &Arc<AtomicU64>),
        calls: &mut Calls<'_>,
        reply: &mut Reply,
    ) -> Result<(), ScriptError> {
        let function = self.compile(script)?;
        let state = &self.state;
        state.protocol.set(Protocol::Resp2);
        state.json.set(Settings::default());
        state.failure.replace(None);
        self.watchdog.begin(limits, kills);
        let start = reply.bytes().len();
        let _allowance = allowance::Scope;
        let result = self.attempt(function, names, calls, reply);
        // Restore the default memory limit, because the next script is compiled before its own
        // limit is set.
        let restored = self.lua.set_memory_limit(MAX_SCRIPT_MEMORY);
        restored.map_err(|error| setup_error(&error))?;
        let failure = match (self.watchdog.abort_reason(), result, state.failure.take()) {
            (Some(reason), ..) => {
                reply.truncate(start);
                return Err(reason.error(script));
            }
            (None, Ok(None), _) => return Ok(()),
            (None, Ok(Some(_)), Some(failure)) => failure,
            // No location was recorded, because Lua skips the error handler when it runs out of
            // memory.
            (None, Ok(Some(text)), None) => Failure::without_location(&text),
            (None, Err(error), _) => Failure::without_location(&fault::text(&error)),
        };
        if failure.text == Failure::without_location(fault::OUT_OF_MEMORY).text {
            let reason = match allowance::is_reduced() {
                true => AbortReason::NoRoom,
                false => AbortReason::Memory,
            };
            return Err(reason.error(script));
        }
        reply.truncate(start);
        reply.error(&ErrorReply::new(failure.describe(script)));
        Ok(())
    }

    /// Runs `script` and writes its result to `reply`. Returns `Some` with Lua's error message if
    /// the script raised an error.
    fn attempt(
        &self,
        script: Function,
        (keys, arguments): (&[&[u8]], &[&[u8]]),
        calls: &mut Calls<'_>,
        reply: &mut Reply,
    ) -> mlua::Result<Option<String>> {
        let (lua, watchdog, protocol) = (&self.lua, &self.watchdog, &self.state.protocol);
        let list = |texts: &[&[u8]]| {
            let list = lua.create_table_with_capacity(texts.len(), 0)?;
            for (at, text) in texts.iter().enumerate() {
                list.raw_set(at + 1, lua.create_string(text)?)?;
            }
            mlua::Result::Ok(list)
        };
        // Lift the memory limit during setup. With a limit, each value is created in a protected
        // call, which costs more than the value itself.
        lua.set_memory_limit(0)?;
        let (keys, arguments) = (list(keys)?, list(arguments)?);
        let memory = reply.memory();
        let (is_done, value): (bool, Value) = lua.scope(move |scope| {
            let call = scope.create_function_mut(move |lua, argv| {
                let (catches, count, argv): (bool, usize, Table) = argv;
                watchdog.check()?;
                calls.call(lua, protocol.get(), catches, count, &argv)
            })?;
            allowance::begin(lua, memory)?;
            self.run.call((script, call, keys, arguments))
        })?;
        if !is_done {
            return Ok(Some(value.to_string()?));
        }
        convert::write(&value, protocol.get(), watchdog, reply)?;
        Ok(None)
    }
}

impl Failure {
    fn without_location(text: &str) -> Self {
        let text = format!("ERR {text}");
        Self { text, line: None }
    }

    fn new(lua: &Lua, error: &Value) -> mlua::Result<Self> {
        let text = match error {
            Value::Error(error) => match fault::cause(error).downcast_ref::<ReplyError>() {
                Some(ReplyError(text)) => text.clone(),
                None => format!("ERR {}", fault::text(error)),
            },
            Value::Table(table) => match table.raw_get("err")? {
                Value::String(text) => text.to_string_lossy(),
                _ => "ERR unknown error".to_owned(),
            },
            other => {
                let text = lua.coerce_string(other.clone())?;
                let text = text.map(|text| text.to_string_lossy());
                format!("ERR {}", text.as_deref().unwrap_or(type_name(other)))
            }
        };
        let line = fault::line(lua);
        Ok(Self { text, line })
    }

    /// Formats the error message with the script's digest and the error location.
    fn describe(&self, script: &Script) -> String {
        let (text, script) = (&self.text, script.name());
        match &self.line {
            Some((source, line)) => format!("{text} script: {script}, on {source}:{line}."),
            None => format!("{text} script: {script}"),
        }
    }
}

impl AbortReason {
    fn error(self, script: &Script) -> ScriptError {
        let script = script.name();
        let text = match self {
            Self::TimedOut => return ScriptError::TimedOut,
            Self::NoRoom => return ScriptError::NoRoom,
            Self::Killed => {
                format!("ERR Script killed by user with SCRIPT KILL... script: {script}")
            }
            Self::Memory => format!(
                "ERR not enough memory: the script exceeded the limit of {MAX_SCRIPT_MEMORY} bytes, and its writes were rolled back. script: {script}"
            ),
        };
        ErrorReply::new(text).aborting_transaction().into()
    }
}

/// Converts an error to the value that a script sees when it catches it. If `as_table` is set,
/// error replies become `{err = ...}` tables. Otherwise they become strings.
///
/// Fails if the script has been aborted, so that a script cannot catch its own abort.
fn caught(lua: &Lua, watchdog: &Watchdog, error: Value, as_table: bool) -> mlua::Result<Value> {
    if watchdog.abort_reason().is_some() {
        watchdog.check()?;
    }
    Ok(match &error {
        Value::Error(error) => {
            let text = lua.create_string(fault::text(error))?.into_lua(lua)?;
            let is_reply = fault::cause(error).downcast_ref::<ReplyError>().is_some();
            match as_table && is_reply {
                true => Value::Table(lua.create_table_from([("err", text)])?),
                false => text,
            }
        }
        Value::Table(table) if !as_table => match table.raw_get("err")? {
            text @ Value::String(_) => text,
            _ => error,
        },
        _ => error,
    })
}

/// Creates the `redis` table, except for the functions that run commands or build replies. The
/// prelude adds those.
fn server(lua: &Lua, state: &Rc<ScriptState>) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let numbers = [
        ("LOG_DEBUG", 0),
        ("LOG_VERBOSE", 1),
        ("LOG_NOTICE", 2),
        ("LOG_WARNING", 3),
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
        ("REDIS_VERSION_NUM", version_number()),
    ];
    for (name, number) in numbers {
        table.raw_set(name, number)?;
    }
    table.raw_set("REDIS_VERSION", VERSION)?;
    let log = lua.create_function(|lua, argv: MultiValue| log(lua, &argv))?;
    table.raw_set("log", log)?;
    let hash = lua.create_function(|lua, argv: MultiValue| {
        if argv.len() != 1 {
            return Err(reply_error("ERR wrong number of arguments"));
        }
        let text = lua.coerce_string(argv[0].clone()).ok().flatten();
        let digest = digest(
            &text
                .map(|text| text.as_bytes().to_vec())
                .unwrap_or_default(),
        );
        Ok(hex(&digest))
    })?;
    table.raw_set("sha1hex", hash)?;
    // All writes are replicated to all nodes, regardless of what the script requests.
    table.raw_set("replicate_commands", lua.create_function(|_, ()| Ok(true))?)?;
    let set_repl = lua.create_function(|_, argv: MultiValue| match argv.len() {
        1 => Ok(()),
        _ => Err(reply_error("ERR redis.set_repl() requires two arguments.")),
    })?;
    table.raw_set("set_repl", set_repl)?;
    // These are stubs, because there is no debugger.
    table.raw_set("breakpoint", lua.create_function(|_, ()| Ok(false))?)?;
    table.raw_set("debug", lua.create_function(|_, _: MultiValue| Ok(()))?)?;
    let state = Rc::clone(state);
    let set_protocol = lua.create_function(move |lua, argv: MultiValue| {
        if argv.len() != 1 {
            return Err(reply_error("ERR redis.setresp() requires one argument."));
        }
        let version = lua.coerce_number(argv[0].clone()).ok().flatten();
        state.protocol.set(match version {
            Some(2.0) => Protocol::Resp2,
            Some(3.0) => Protocol::Resp3,
            _ => return Err(reply_error("ERR RESP version must be 2 or 3.")),
        });
        Ok(())
    })?;
    table.raw_set("setresp", set_protocol)?;
    Ok(table)
}

fn version_number() -> u32 {
    let parts = VERSION.split('.');
    parts.fold(0, |sum, part| sum << 8 | part.parse().unwrap_or(0))
}

fn log(lua: &Lua, argv: &MultiValue) -> mlua::Result<()> {
    if argv.len() < 2 {
        let text = "ERR redis.log() requires two arguments or more.";
        return Err(reply_error(text));
    }
    let Some(level) = fault::number_of(&argv[0]) else {
        let text = "ERR First argument must be a number (log level).";
        return Err(reply_error(text));
    };
    let mut text = Vec::new();
    for arg in argv.iter().skip(1) {
        if let Some(part) = lua.coerce_string(arg.clone()).ok().flatten() {
            let part = part.as_bytes();
            allowance::check_len(text.len() + part.len())?;
            text.extend_from_slice(&part);
        }
        text.push(b' ');
    }
    text.pop();
    let text = &*String::from_utf8_lossy(&text);
    match level {
        0.0 => tracing::debug!(target: LOG_TARGET, text, "message from a script"),
        1.0 | 2.0 => tracing::info!(target: LOG_TARGET, text, "message from a script"),
        3.0 => tracing::warn!(target: LOG_TARGET, text, "message from a script"),
        _ => return Err(reply_error("ERR Invalid debug level.")),
    }
    Ok(())
}
