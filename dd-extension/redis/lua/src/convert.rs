//! Conversion between RESP replies and Lua values.

use dd_redis_protocol::{ErrorReply, Protocol, Reply};
use dd_redis_types::number::float;
use mlua::{IntoLua, Lua, Table, Value};

use crate::fault::{MAX_DEPTH, number_of, reply_error};
use crate::watchdog::Watchdog;

/// Parses one reply from the front of `rest` into a Lua value.
pub(crate) fn value(lua: &Lua, protocol: Protocol, rest: &mut &[u8]) -> mlua::Result<Value> {
    let malformed = || reply_error("ERR failed to parse the command's reply");
    let end = memchr::memchr(b'\n', rest).ok_or_else(malformed)?;
    let (line, tail) = rest.split_at(end + 1);
    *rest = tail;
    let [kind, text @ .., b'\r', b'\n'] = line else {
        return Err(malformed());
    };
    let number = || float(text).ok_or_else(malformed);
    // RESP2 nulls become `false`, a convention that predates the use of `nil`.
    let null = match protocol {
        Protocol::Resp2 => Value::Boolean(false),
        Protocol::Resp3 => Value::Nil,
    };
    match kind {
        b'+' => field(lua, "ok", text_of(lua, text)?),
        b'-' => field(lua, "err", text_of(lua, text)?),
        b':' => Ok(Value::Number(number()?)),
        b',' => field(lua, "double", Value::Number(number()?)),
        b'#' => Ok(Value::Boolean(text == b"t")),
        b'(' => field(lua, "big_number", text_of(lua, text)?),
        b'_' => Ok(Value::Nil),
        b'$' | b'=' | b'*' | b'~' | b'>' | b'%' if text == b"-1" => Ok(null),
        b'$' | b'=' => {
            let len = number()? as usize;
            let (text, tail) = rest.split_at_checked(len).ok_or_else(malformed)?;
            *rest = tail.get(2..).ok_or_else(malformed)?;
            if *kind == b'$' {
                return text_of(lua, text);
            }
            let (format, text) = text.split_at_checked(4).ok_or_else(malformed)?;
            let parts = lua.create_table()?;
            parts.raw_set("format", text_of(lua, &format[..3])?)?;
            parts.raw_set("string", text_of(lua, text)?)?;
            field(lua, "verbatim_string", Value::Table(parts))
        }
        b'*' | b'>' => {
            let len = number()? as usize;
            let table = lua.create_table_with_capacity(len, 0)?;
            for at in 1..=len {
                let value = value(lua, protocol, rest)?;
                if !value.is_nil() {
                    table.raw_set(at, value)?;
                }
            }
            Ok(Value::Table(table))
        }
        b'~' | b'%' => {
            let (len, is_map) = (number()? as usize, *kind == b'%');
            let table = lua.create_table_with_capacity(0, len)?;
            for _ in 0..len {
                let key = value(lua, protocol, rest)?;
                let value = match is_map {
                    true => value(lua, protocol, rest)?,
                    false => Value::Boolean(true),
                };
                table.raw_set(key, value)?;
            }
            let name = if is_map { "map" } else { "set" };
            field(lua, name, Value::Table(table))
        }
        _ => Err(malformed()),
    }
}

fn text_of(lua: &Lua, text: &[u8]) -> mlua::Result<Value> {
    lua.create_string(text)?.into_lua(lua)
}

fn field(lua: &Lua, name: &str, value: Value) -> mlua::Result<Value> {
    let table = lua.create_table_with_capacity(0, 1)?;
    table.raw_set(name, value)?;
    Ok(Value::Table(table))
}

/// Writes a script's return value to `reply`. `protocol` is the RESP version that the script
/// selected for its own calls.
pub(crate) fn write(
    value: &Value,
    protocol: Protocol,
    watchdog: &Watchdog,
    reply: &mut Reply,
) -> mlua::Result<()> {
    Writer { protocol, watchdog }.value(value, 0, reply)
}

struct Writer<'a> {
    protocol: Protocol,
    watchdog: &'a Watchdog,
}

impl Writer<'_> {
    fn value(&self, value: &Value, depth: usize, reply: &mut Reply) -> mlua::Result<()> {
        match value {
            Value::String(text) => reply.bulk(&text.as_bytes()),
            Value::Integer(number) => reply.integer(*number),
            // Out-of-range values become `i64::MIN`, like a C cast on most processors.
            Value::Number(number) => reply.integer(match number {
                number if (-9.3e18..9.2e18).contains(number) => *number as i64,
                _ => i64::MIN,
            }),
            Value::Boolean(is_true) if self.protocol == Protocol::Resp3 => reply.boolean(*is_true),
            Value::Boolean(true) => reply.integer(1),
            Value::Table(_) if depth == MAX_DEPTH => {
                reply.error(&ErrorReply::new("ERR reached lua stack limit"));
            }
            Value::Table(table) => return self.table(table, depth + 1, reply),
            _ => reply.null(),
        }
        Ok(())
    }

    fn table(&self, table: &Table, depth: usize, reply: &mut Reply) -> mlua::Result<()> {
        // A table that contains itself twice expands to 2^200 replies.
        if reply.is_too_large() {
            return Ok(());
        }
        if depth > 1 {
            self.watchdog.check()?;
        }
        if write_status_or_double(table, reply)? {
            return Ok(());
        }
        let special = |name: &str| table.raw_get::<Value>(name);
        if let Value::Table(map) = special("map")? {
            reply.map(count(&map)?);
            return map.for_each(|key: Value, value: Value| {
                self.value(&key, depth, reply)?;
                self.value(&value, depth, reply)
            });
        }
        if let Value::Table(set) = special("set")? {
            reply.set(count(&set)?);
            return set.for_each(|key: Value, _: Value| self.value(&key, depth, reply));
        }
        if write_big_number_or_verbatim(table, reply)? {
            return Ok(());
        }
        // The array ends at the first `nil`.
        let mut len = 0;
        while !table.raw_get::<Value>(len + 1)?.is_nil() {
            len += 1;
        }
        reply.array(len);
        for at in 1..=len {
            self.value(&table.raw_get(at)?, depth, reply)?;
        }
        Ok(())
    }
}

/// Writes `table` if it stands for an error, a status or a double, and returns whether it does.
/// This is a function of its own to keep the stack frames of the recursion small.
fn write_status_or_double(table: &Table, reply: &mut Reply) -> mlua::Result<bool> {
    let special = |name: &str| table.raw_get::<Value>(name);
    if let Value::String(text) = special("err")? {
        reply.error(&ErrorReply::new(text.to_string_lossy()));
        return Ok(true);
    }
    if let Value::String(text) = special("ok")? {
        reply.simple_bytes(&text.as_bytes());
        return Ok(true);
    }
    if let Some(number) = number_of(&special("double")?) {
        reply.float(number);
        return Ok(true);
    }
    Ok(false)
}

/// Writes `table` if it stands for a big number or a verbatim string, and returns whether it does.
fn write_big_number_or_verbatim(table: &Table, reply: &mut Reply) -> mlua::Result<bool> {
    let special = |name: &str| table.raw_get::<Value>(name);
    if let Value::String(number) = special("big_number")? {
        reply.big_number(&number.to_string_lossy().replace(['\r', '\n'], " "));
        return Ok(true);
    }
    if let Value::Table(parts) = special("verbatim_string")? {
        let (format, text) = (parts.raw_get("format")?, parts.raw_get("string")?);
        if let (Value::String(format), Value::String(text)) = (format, text) {
            reply.verbatim(&format.as_bytes(), &text.as_bytes());
            return Ok(true);
        }
    }
    Ok(false)
}

fn count(table: &Table) -> mlua::Result<usize> {
    let mut count = 0;
    table.for_each(|_: Value, _: Value| {
        count += 1;
        Ok(())
    })?;
    Ok(count)
}
