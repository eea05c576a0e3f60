//! Script error messages and source locations, and argument checking for library functions.

use mlua::{Error, Lua, MultiValue, Value};

/// Lua chunk name of `prelude.lua`. Its stack frames are skipped when reporting error locations.
pub(crate) const PRELUDE: &str = "=redis";

/// Maximum nesting depth when encoding or decoding values. Each level uses native stack space.
pub(crate) const MAX_DEPTH: usize = 200;

/// Maximum number of results of a library function, which is the size of Lua's stack for one call.
pub(crate) const MAX_RESULTS: usize = 8000;

/// Lua's out-of-memory error message.
pub(crate) const OUT_OF_MEMORY: &str = "not enough memory";

/// An error whose message is a complete Redis error reply. Other errors hold only a description.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct ReplyError(pub(crate) String);

/// Creates an error that aborts the script with the reply `text`, unless the script catches it.
pub(crate) fn reply_error(text: impl Into<String>) -> Error {
    Error::external(ReplyError(text.into()))
}

/// Creates a library function error, prefixed with the caller's location.
pub(crate) fn fault(lua: &Lua, text: impl AsRef<str>) -> Error {
    Error::runtime(caller(lua).unwrap_or_default() + text.as_ref())
}

/// Fails if a function that has `count` results may not add another. They are collected outside
/// the VM, where its memory limit does not apply.
pub(crate) fn check_results(lua: &Lua, count: usize) -> mlua::Result<()> {
    match count < MAX_RESULTS {
        true => Ok(()),
        false => Err(fault(lua, "too many results to unpack")),
    }
}

/// Returns the location of the current library function's caller, or `None` if it has no source
/// line, as in `pcall(f)`.
fn caller(lua: &Lua) -> Option<String> {
    let location = lua.inspect_stack(1, |caller| {
        let source = caller.source().short_src?.into_owned();
        Some(format!("{source}:{}: ", caller.current_line()?))
    });
    location.flatten()
}

/// Returns the chunk name and line number at which the script is currently executing.
pub(crate) fn line(lua: &Lua) -> Option<(String, usize)> {
    /// Maximum number of stack frames to search. The script's frame may be several levels up,
    /// because some library functions call others.
    const MAX_LEVELS: usize = 20;
    (1..MAX_LEVELS)
        .map_while(|level| {
            lua.inspect_stack(level, |function| {
                let source = function.source().source?.into_owned();
                let line = function.current_line()?;
                (source != PRELUDE).then_some((source, line))
            })
        })
        .flatten()
        .next()
}

/// Unwraps mlua's callback errors and returns the original error.
pub(crate) fn cause(error: &Error) -> &Error {
    match error {
        Error::CallbackError { cause: inner, .. } => cause(inner),
        error => error,
    }
}

pub(crate) fn text(error: &Error) -> String {
    match cause(error) {
        Error::RuntimeError(text) => text.clone(),
        Error::MemoryError(_) => OUT_OF_MEMORY.to_owned(),
        error => error.to_string(),
    }
}

/// The arguments passed to a library function.
pub(crate) struct LuaArgs<'a> {
    pub(crate) lua: &'a Lua,
    /// The function's name, for error messages.
    pub(crate) name: &'static str,
    pub(crate) values: MultiValue,
}

impl LuaArgs<'_> {
    pub(crate) fn bad_argument(&self, at: usize, text: impl AsRef<str>) -> Error {
        let (at, text, caller) = (at + 1, text.as_ref(), caller(self.lua));
        let name = if caller.is_some() { self.name } else { "?" };
        let caller = caller.unwrap_or_default();
        Error::runtime(format!("{caller}bad argument #{at} to '{name}' ({text})"))
    }

    fn expected(&self, at: usize, what: &str) -> Error {
        let found = match self.values.get(at) {
            None => "no value",
            Some(value) => type_name(value),
        };
        self.bad_argument(at, format!("{what} expected, got {found}"))
    }

    pub(crate) fn get(&self, at: usize) -> Option<&Value> {
        self.values.get(at).filter(|value| !value.is_nil())
    }

    /// Returns argument `at` as a string, converting it if it is a number.
    pub(crate) fn string(&self, at: usize) -> mlua::Result<mlua::LuaString> {
        let value = self.get(at).cloned().unwrap_or(Value::Nil);
        let text = match value {
            Value::String(text) => Some(text),
            Value::Integer(_) | Value::Number(_) => self.lua.coerce_string(value)?,
            _ => None,
        };
        text.ok_or_else(|| self.expected(at, "string"))
    }

    /// Returns argument `at` as a number, converting it if it is a numeric string.
    pub(crate) fn number(&self, at: usize) -> mlua::Result<f64> {
        let number = match self.get(at) {
            Some(text @ Value::String(_)) => self.lua.coerce_number(text.clone())?,
            value => value.and_then(number_of),
        };
        number.ok_or_else(|| self.expected(at, "number"))
    }

    pub(crate) fn number_or(&self, at: usize, default: f64) -> mlua::Result<f64> {
        match self.get(at) {
            None => Ok(default),
            Some(_) => self.number(at),
        }
    }
}

/// Returns the type name that Lua's `type` function would report.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        value => value.type_name(),
    }
}

/// Returns `value` as a float if it is a number. mlua has two variants for Lua's one number type.
pub(crate) fn number_of(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}
