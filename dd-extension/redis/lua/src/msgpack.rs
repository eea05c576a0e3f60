//! The `cmsgpack` library, which encodes and decodes MessagePack.

use std::rc::Rc;

use mlua::{IntoLua, Lua, MultiValue, Table, Value};

use crate::allowance::check_len;
use crate::fault::{LuaArgs, MAX_DEPTH, check_results, fault, number_of};
use crate::strings::{Function, library_of};
use crate::watchdog::Watchdog;

/// Maximum table nesting depth when encoding. Deeper tables are encoded as nil.
const MAX_TABLES: usize = 16;
/// Number of values to decode between time limit checks.
const CHECK_INTERVAL: usize = 1024;

pub(crate) fn library(lua: &Lua, watchdog: &Rc<Watchdog>) -> mlua::Result<Table> {
    let functions: [(&'static str, Function); 4] = [
        ("pack", |args, watchdog| pack(args, watchdog)),
        ("unpack", |args, watchdog| unpack(args, watchdog, None)),
        ("unpack_one", |args, watchdog| {
            unpack(args, watchdog, Some((1.0, args.number_or(1, 0.0)?)))
        }),
        ("unpack_limit", |args, watchdog| {
            let limit = (args.number(1)?, args.number_or(2, 0.0)?);
            unpack(args, watchdog, Some(limit))
        }),
    ];
    let table = library_of(lua, watchdog, functions)?;
    table.raw_set("_NAME", "cmsgpack")?;
    table.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    Ok(table)
}

fn pack(args: &LuaArgs<'_>, watchdog: &Watchdog) -> mlua::Result<MultiValue> {
    if args.values.is_empty() {
        let text = "MessagePack pack needs input.";
        return Err(args.bad_argument(0, text));
    }
    let mut out = Vec::new();
    for value in &args.values {
        write(value, watchdog, 0, &mut out)?;
    }
    let text = args.lua.create_string(&out)?;
    Ok(MultiValue::from_iter([text.into_lua(args.lua)?]))
}

/// Writes a type marker and `len`. A length below `short.1` is packed into the marker `short.0`.
/// Otherwise `kinds` gives the markers for 1-, 2- and 4-byte lengths.
fn header(out: &mut Vec<u8>, len: usize, short: (u8, usize), kinds: [Option<u8>; 3]) {
    let bytes = (len as u32).to_be_bytes();
    if len < short.1 {
        out.push(short.0 | len as u8);
    } else if let (Some(kind), true) = (kinds[0], len <= 0xff) {
        out.extend([kind, bytes[3]]);
    } else if let (Some(kind), true) = (kinds[1], len <= 0xffff) {
        out.extend([kind, bytes[2], bytes[3]]);
    } else {
        out.extend(kinds[2]);
        out.extend(bytes);
    }
}

fn number(number: f64, out: &mut Vec<u8>) {
    let whole = number as i64;
    if whole as f64 != number || whole == i64::MAX {
        let short = number as f32;
        if f64::from(short) == number {
            out.push(0xca);
            out.extend(short.to_be_bytes());
        } else {
            out.push(0xcb);
            out.extend(number.to_be_bytes());
        }
        return;
    }
    let bytes = whole.to_be_bytes();
    let (kind, len) = match whole {
        -32..=127 => (None, 1),
        0x80..=0xff => (Some(0xcc), 1),
        0x100..=0xffff => (Some(0xcd), 2),
        0x1_0000..=0xffff_ffff => (Some(0xce), 4),
        0x1_0000_0000.. => (Some(0xcf), 8),
        -0x80..-32 => (Some(0xd0), 1),
        -0x8000..-0x80 => (Some(0xd1), 2),
        -0x8000_0000..-0x8000 => (Some(0xd2), 4),
        _ => (Some(0xd3), 8),
    };
    out.extend(kind);
    out.extend_from_slice(&bytes[8 - len..]);
}

/// Returns whether `table` is an array (its keys are exactly `1..=n`), and its number of entries.
fn measure(table: &Table) -> mlua::Result<(bool, usize)> {
    let (mut len, mut greatest, mut is_list) = (0, 0.0_f64, true);
    table.for_each(|key: Value, _: Value| {
        len += 1;
        let index = number_of(&key).filter(|index| *index >= 1.0 && index.fract() == 0.0);
        is_list &= index.is_some();
        greatest = greatest.max(index.unwrap_or(0.0));
        Ok(())
    })?;
    Ok((is_list && greatest == len as f64, len))
}

fn write(value: &Value, watchdog: &Watchdog, depth: usize, out: &mut Vec<u8>) -> mlua::Result<()> {
    match value {
        Value::Boolean(is_true) => out.push(0xc2 | u8::from(*is_true)),
        Value::Integer(whole) => number(*whole as f64, out),
        Value::Number(any) => number(*any, out),
        Value::String(text) => {
            let kinds = [Some(0xd9), Some(0xda), Some(0xdb)];
            let text = text.as_bytes();
            header(out, text.len(), (0xa0, 32), kinds);
            out.extend_from_slice(&text);
        }
        Value::Table(table) if depth < MAX_TABLES => {
            watchdog.check()?;
            let (is_list, len) = measure(table)?;
            if is_list {
                header(out, len, (0x90, 16), [None, Some(0xdc), Some(0xdd)]);
                for at in 1..=len {
                    write(&table.raw_get(at)?, watchdog, depth + 1, out)?;
                }
            } else {
                header(out, len, (0x80, 16), [None, Some(0xde), Some(0xdf)]);
                table.for_each(|key: Value, value: Value| {
                    write(&key, watchdog, depth + 1, out)?;
                    write(&value, watchdog, depth + 1, out)
                })?;
            }
        }
        _ => out.push(0xc0),
    }
    check_len(out.len())
}

/// A MessagePack decoder, positioned at offset `at`.
struct Input<'a> {
    lua: &'a Lua,
    watchdog: &'a Watchdog,
    data: &'a [u8],
    at: usize,
    read: usize,
}

impl Input<'_> {
    fn take(&mut self, len: usize) -> mlua::Result<&[u8]> {
        let bytes = self.data.get(self.at..self.at.saturating_add(len));
        let bytes = bytes.ok_or_else(|| fault(self.lua, "Missing bytes in input."))?;
        self.at += len;
        Ok(bytes)
    }

    /// Reads a big-endian number of `len` bytes into the high bits of the result.
    fn bits(&mut self, len: usize) -> mlua::Result<u64> {
        let mut bytes = [0; 8];
        bytes[..len].copy_from_slice(self.take(len)?);
        Ok(u64::from_be_bytes(bytes))
    }

    fn unsigned(&mut self, len: usize) -> mlua::Result<u64> {
        Ok(self.bits(len)? >> (64 - 8 * len))
    }

    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.read += 1;
        if self.read.is_multiple_of(CHECK_INTERVAL) {
            self.watchdog.check()?;
        }
        if depth > MAX_DEPTH {
            return Err(fault(self.lua, "Too many nested values in input."));
        }
        let kind = self.unsigned(1)? as u8;
        let number = match kind {
            0xc0 => return Ok(Value::Nil),
            0xc2 | 0xc3 => return Ok(Value::Boolean(kind == 0xc3)),
            0xa0..=0xbf => return self.text(usize::from(kind & 0x1f)),
            0xc4 | 0xd9 => return self.text_of(1),
            0xc5 | 0xda => return self.text_of(2),
            0xc6 | 0xdb => return self.text_of(4),
            0x90..=0x9f => return self.list(usize::from(kind & 0xf), depth),
            0xdc | 0xdd => {
                let len = self.unsigned(if kind == 0xdc { 2 } else { 4 })?;
                return self.list(len as usize, depth);
            }
            0x80..=0x8f => return self.map(usize::from(kind & 0xf), depth),
            0xde | 0xdf => {
                let len = self.unsigned(if kind == 0xde { 2 } else { 4 })?;
                return self.map(len as usize, depth);
            }
            0x00..=0x7f | 0xe0..=0xff => f64::from(kind.cast_signed()),
            0xca => f32::from_bits(self.unsigned(4)? as u32).into(),
            0xcb => f64::from_bits(self.bits(8)?),
            0xcc..=0xcf => self.unsigned(1 << (kind - 0xcc))? as f64,
            0xd0..=0xd3 => {
                let len = 1 << (kind - 0xd0);
                (self.bits(len)?.cast_signed() >> (64 - 8 * len)) as f64
            }
            _ => return Err(fault(self.lua, "Bad data format in input.")),
        };
        Ok(Value::Number(number))
    }

    fn text_of(&mut self, bytes: usize) -> mlua::Result<Value> {
        let len = self.unsigned(bytes)? as usize;
        self.text(len)
    }

    fn text(&mut self, len: usize) -> mlua::Result<Value> {
        let lua = self.lua;
        lua.create_string(self.take(len)?)?.into_lua(lua)
    }

    fn list(&mut self, len: usize, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        for at in 1..=len {
            table.raw_set(at, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn map(&mut self, len: usize, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        for _ in 0..len {
            let key = self.value(depth + 1)?;
            table.raw_set(key, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }
}

/// Decodes all values in the input. If `part` is `(limit, offset)`, decodes up to `limit` values
/// from `offset`, and returns the next offset (-1 at the end) before the values.
fn unpack(
    args: &LuaArgs<'_>,
    watchdog: &Watchdog,
    part: Option<(f64, f64)>,
) -> mlua::Result<MultiValue> {
    let (lua, data) = (args.lua, args.string(0)?);
    let data = data.as_bytes();
    let (limit, start) = part.unwrap_or((0.0, 0.0));
    if start > data.len() as f64 {
        let len = data.len();
        let text = format!("Start offset {start} greater than input length {len}.");
        return Err(fault(lua, text));
    }
    if limit < 0.0 || start < 0.0 {
        let text = format!(
            "Invalid request to unpack with offset of {start} and limit of {}.",
            data.len()
        );
        return Err(fault(lua, text));
    }
    let mut input = Input {
        lua,
        watchdog,
        data: &data,
        at: start as usize,
        read: 0,
    };
    let mut values = Vec::new();
    while input.at < data.len() && (limit == 0.0 || (values.len() as f64) < limit) {
        check_results(lua, values.len())?;
        values.push(input.value(0)?);
    }
    if part.is_some() {
        let next = if input.at == data.len() {
            -1.0
        } else {
            input.at as f64
        };
        values.insert(0, Value::Number(next));
    }
    Ok(values.into())
}
