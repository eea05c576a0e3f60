//! Replacements for Lua's string search functions and `string.rep` that respect the script limits.

use std::rc::Rc;

use memchr::memmem;
use mlua::{IntoLua, Lua, LuaString, MultiValue, Table, Value};

use crate::allowance::check_len;
use crate::fault::{LuaArgs, fault, type_name};
use crate::pattern::{Capture, MatchError, Search};
use crate::watchdog::Watchdog;

/// Bytes that have a special meaning in patterns.
const SPECIAL: &[u8] = b"^$*+?.([%-";

pub(crate) type Function = fn(&LuaArgs<'_>, &Rc<Watchdog>) -> mlua::Result<MultiValue>;

pub(crate) fn library(lua: &Lua, watchdog: &Rc<Watchdog>) -> mlua::Result<Table> {
    let functions: [(&'static str, Function); 6] = [
        ("find", |args, watchdog| find(args, watchdog, true)),
        ("match", |args, watchdog| find(args, watchdog, false)),
        ("gmatch", gmatch),
        ("gfind", gmatch),
        ("gsub", gsub),
        ("rep", |args, _| repeat(args)),
    ];
    library_of(lua, watchdog, functions)
}

/// Builds a library table from `functions`, passing each the script's watchdog.
pub(crate) fn library_of<const N: usize>(
    lua: &Lua,
    watchdog: &Rc<Watchdog>,
    functions: [(&'static str, Function); N],
) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    for (name, function) in functions {
        let watchdog = Rc::clone(watchdog);
        let function = lua.create_function(move |lua, values| {
            function(&LuaArgs { lua, name, values }, &watchdog)
        })?;
        table.raw_set(name, function)?;
    }
    Ok(table)
}

fn to_lua_error(lua: &Lua, to_lua_error: MatchError) -> mlua::Error {
    match to_lua_error {
        MatchError::Pattern(text) => fault(lua, text),
        MatchError::Aborted(error) => error,
    }
}

fn one(lua: &Lua, value: impl IntoLua) -> mlua::Result<MultiValue> {
    Ok(MultiValue::from_iter([value.into_lua(lua)?]))
}

fn captured(lua: &Lua, text: &[u8], capture: Capture) -> mlua::Result<Value> {
    match capture {
        Capture::Part(part) => lua.create_string(&text[part])?.into_lua(lua),
        Capture::Position(at) | Capture::Open(at) => (at + 1).into_lua(lua),
    }
}

/// Returns all captures, or the whole match if the pattern has none.
fn all(
    lua: &Lua,
    text: &[u8],
    search: &Search<'_>,
    whole: std::ops::Range<usize>,
) -> mlua::Result<Vec<Value>> {
    let count = search.captures.len().max(1);
    let values = (0..count).map(|n| {
        let capture = search.capture(n, whole.clone());
        captured(
            lua,
            text,
            capture.map_err(|error| to_lua_error(lua, error))?,
        )
    });
    values.collect()
}

fn find(args: &LuaArgs<'_>, watchdog: &Rc<Watchdog>, finds: bool) -> mlua::Result<MultiValue> {
    let lua = args.lua;
    let (text, pattern) = (args.string(0)?, args.string(1)?);
    let (text, pattern) = (&*text.as_bytes(), &*pattern.as_bytes());
    let start = args.number_or(2, 1.0)?;
    let start = if start < 0.0 {
        start + text.len() as f64
    } else {
        start - 1.0
    };
    // Clamp the start position to the bounds of the string.
    let start = (start as usize).min(text.len());
    let is_plain = matches!(args.get(3), Some(value) if *value != Value::Boolean(false));
    if finds && (is_plain || !pattern.iter().any(|byte| SPECIAL.contains(byte))) {
        let Some(at) = memmem::find(&text[start..], pattern) else {
            return one(lua, Value::Nil);
        };
        let positions = [start + at + 1, start + at + pattern.len()];
        return positions
            .into_iter()
            .map(|position| position.into_lua(lua))
            .collect();
    }
    let (is_anchored, pattern) = match pattern {
        [b'^', rest @ ..] => (true, rest),
        pattern => (false, pattern),
    };
    let check_limits = || watchdog.check();
    let mut search = Search::new(text, pattern, &check_limits);
    let last = if is_anchored { start } else { text.len() };
    for at in start..=last {
        let found = search
            .match_at(at)
            .map_err(|error| to_lua_error(lua, error))?;
        let Some(end) = found else { continue };
        let mut values = Vec::new();
        if finds {
            values.extend([(at + 1).into_lua(lua)?, end.into_lua(lua)?]);
        }
        if !finds || !search.captures.is_empty() {
            values.extend(all(lua, text, &search, at..end)?);
        }
        return Ok(values.into());
    }
    one(lua, Value::Nil)
}

fn gmatch(args: &LuaArgs<'_>, watchdog: &Rc<Watchdog>) -> mlua::Result<MultiValue> {
    let (text, pattern) = (args.string(0)?, args.string(1)?);
    let (watchdog, mut from) = (Rc::clone(watchdog), 0);
    let next = args.lua.create_function_mut(move |lua, ()| {
        let (text, pattern) = (&*text.as_bytes(), &*pattern.as_bytes());
        let check_limits = || watchdog.check();
        let mut search = Search::new(text, pattern, &check_limits);
        while from <= text.len() {
            let at = from;
            if let Some(end) = search
                .match_at(at)
                .map_err(|error| to_lua_error(lua, error))?
            {
                from = end + usize::from(end == at);
                return Ok(MultiValue::from(all(lua, text, &search, at..end)?));
            }
            from += 1;
        }
        one(lua, Value::Nil)
    })?;
    one(args.lua, next)
}

/// Appends the `gsub` replacement for the match `whole` to `out`.
fn replace(
    args: &LuaArgs<'_>,
    watchdog: &Watchdog,
    text: &[u8],
    search: &Search<'_>,
    whole: std::ops::Range<usize>,
    out: &mut Vec<u8>,
) -> mlua::Result<()> {
    let lua = args.lua;
    let capture = |n| {
        let capture = search.capture(n, whole.clone());
        captured(
            lua,
            text,
            capture.map_err(|error| to_lua_error(lua, error))?,
        )
    };
    let value = match args.get(2) {
        Some(Value::Table(table)) => {
            let key = capture(0)?;
            watchdog.call(|| table.get::<Value>(key))?
        }
        Some(Value::Function(function)) => {
            let captures = all(lua, text, search, whole.clone())?;
            watchdog.call(|| function.call::<Value>(MultiValue::from(captures)))?
        }
        _ => {
            let form = args.string(2)?;
            let form = form.as_bytes();
            let mut form = &*form;
            while let Some(at) = memchr::memchr(b'%', form) {
                out.extend_from_slice(&form[..at]);
                match form.get(at + 1) {
                    Some(b'0') => out.extend_from_slice(&text[whole.clone()]),
                    Some(digit @ b'1'..=b'9') => {
                        let value = capture(usize::from(digit - b'1'))?;
                        out.extend_from_slice(&as_text(lua, &value)?.as_bytes());
                    }
                    Some(other) => out.push(*other),
                    None => out.push(b'%'),
                }
                check_len(out.len())?;
                form = form.get(at + 2..).unwrap_or_default();
            }
            out.extend_from_slice(form);
            return watchdog.check();
        }
    };
    match value {
        Value::Nil | Value::Boolean(false) => out.extend_from_slice(&text[whole]),
        Value::String(_) | Value::Integer(_) | Value::Number(_) => {
            out.extend_from_slice(&as_text(lua, &value)?.as_bytes());
        }
        other => {
            let text = format!("invalid replacement value (a {})", type_name(&other));
            return Err(fault(lua, text));
        }
    }
    Ok(())
}

fn as_text(lua: &Lua, value: &Value) -> mlua::Result<LuaString> {
    let text = lua.coerce_string(value.clone())?;
    text.ok_or_else(|| fault(lua, "a string was expected"))
}

fn gsub(args: &LuaArgs<'_>, watchdog: &Rc<Watchdog>) -> mlua::Result<MultiValue> {
    let lua = args.lua;
    let (text, pattern) = (args.string(0)?, args.string(1)?);
    let (text, pattern) = (&*text.as_bytes(), &*pattern.as_bytes());
    let is_form = |value: &Value| {
        let kinds = ["string", "number", "table", "function"];
        kinds.contains(&type_name(value))
    };
    if !args.get(2).is_some_and(is_form) {
        return Err(args.bad_argument(2, "string/function/table expected"));
    }
    let max = args.number_or(3, text.len() as f64 + 1.0)?;
    let (is_anchored, pattern) = match pattern {
        [b'^', rest @ ..] => (true, rest),
        pattern => (false, pattern),
    };
    let check_limits = || watchdog.check();
    let mut search = Search::new(text, pattern, &check_limits);
    let (mut out, mut at, mut count) = (Vec::new(), 0, 0);
    while (count as f64) < max {
        let end = search
            .match_at(at)
            .map_err(|error| to_lua_error(lua, error))?;
        if let Some(end) = end {
            count += 1;
            replace(args, watchdog, text, &search, at..end, &mut out)?;
            check_len(out.len())?;
        }
        match (end, text.get(at)) {
            (Some(end), _) if end > at => at = end,
            (_, Some(byte)) => {
                out.push(*byte);
                at += 1;
            }
            (_, None) => break,
        }
        if is_anchored {
            break;
        }
    }
    out.extend_from_slice(&text[at..]);
    [lua.create_string(&out)?.into_lua(lua), count.into_lua(lua)]
        .into_iter()
        .collect()
}

fn repeat(args: &LuaArgs<'_>) -> mlua::Result<MultiValue> {
    let (text, times) = (args.string(0)?, args.number(1)?);
    // The cast turns a negative count into zero.
    let (text, times) = (text.as_bytes(), times as usize);
    check_len(text.len().saturating_mul(times))?;
    let times = if text.is_empty() { 0 } else { times };
    one(args.lua, args.lua.create_string(text.repeat(times))?)
}
