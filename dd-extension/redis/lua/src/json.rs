//! The `cjson` library, which encodes and decodes JSON.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{IntoLua, Lua, MultiValue, Table, Value};

use crate::allowance::check_len;
use crate::fault::{LuaArgs, MAX_DEPTH, fault, number_of, type_name};
use crate::json_read::{Settings, decode};
use crate::numbers::format_g;
use crate::watchdog::Watchdog;

/// Number of bytes or list items to encode between checks of the limits.
const CHECK_INTERVAL: usize = 1 << 14;

type Shared = Rc<Cell<Settings>>;

/// Creates the library table. Its functions share `settings`, which persist between calls.
pub(crate) fn library(
    lua: &Lua,
    watchdog: &Rc<Watchdog>,
    settings: &Shared,
) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("_NAME", "cjson")?;
    table.raw_set("_VERSION", "2.1.0")?;
    table.raw_set("null", Value::NULL)?;
    type Function = fn(&LuaArgs<'_>, &Rc<Watchdog>, &Shared) -> mlua::Result<MultiValue>;
    let functions: [(&'static str, Function); 10] = [
        ("encode", |args, watchdog, settings| {
            let mut out = Vec::new();
            let value = args.values.front().filter(|_| args.values.len() == 1);
            let value = value
                .cloned()
                .ok_or_else(|| args.bad_argument(0, "expected 1 argument"))?;
            Writer {
                lua: args.lua,
                watchdog,
                settings: settings.get(),
                out: &mut out,
            }
            .value(&value, 0)?;
            one(args.lua, args.lua.create_string(&out)?)
        }),
        ("decode", |args, watchdog, settings| {
            let text = args.string(0)?;
            let value = decode(args.lua, watchdog, settings.get(), &text.as_bytes())?;
            one(args.lua, value)
        }),
        ("encode_sparse_array", |args, _, settings| {
            let mut new = settings.get();
            new.sparse_becomes_object = flag(args, 0, new.sparse_becomes_object)?;
            new.sparse_ratio = args.number_or(1, new.sparse_ratio)?;
            new.sparse_safe = args.number_or(2, new.sparse_safe)?;
            settings.set(new);
            Ok(MultiValue::from_iter([
                Value::Boolean(new.sparse_becomes_object),
                Value::Number(new.sparse_ratio),
                Value::Number(new.sparse_safe),
            ]))
        }),
        ("encode_max_depth", |args, _, settings| {
            set(args, settings, usize::MAX, |all| &mut all.write_depth)
        }),
        ("decode_max_depth", |args, _, settings| {
            set(args, settings, usize::MAX, |all| &mut all.read_depth)
        }),
        ("encode_number_precision", |args, _, settings| {
            set(args, settings, 14, |all| &mut all.digits)
        }),
        // Accepted for compatibility. We do not reuse the encode buffer.
        ("encode_keep_buffer", |args, _, _| {
            one(args.lua, flag(args, 0, true)?)
        }),
        ("encode_invalid_numbers", |args, _, settings| {
            let mut new = settings.get();
            new.writes_invalid = flag(args, 0, new.writes_invalid)?;
            settings.set(new);
            one(args.lua, new.writes_invalid)
        }),
        ("decode_invalid_numbers", |args, _, settings| {
            let mut new = settings.get();
            new.reads_invalid = flag(args, 0, new.reads_invalid)?;
            settings.set(new);
            one(args.lua, new.reads_invalid)
        }),
        ("new", |args, watchdog, _| {
            one(args.lua, library(args.lua, watchdog, &Rc::default())?)
        }),
    ];
    for (name, function) in functions {
        let (watchdog, settings) = (Rc::clone(watchdog), Rc::clone(settings));
        let function = lua.create_function(move |lua, values| {
            function(&LuaArgs { lua, name, values }, &watchdog, &settings)
        })?;
        table.raw_set(name, function)?;
    }
    Ok(table)
}

fn one(lua: &Lua, value: impl IntoLua) -> mlua::Result<MultiValue> {
    Ok(MultiValue::from_iter([value.into_lua(lua)?]))
}

fn flag(args: &LuaArgs<'_>, at: usize, default: bool) -> mlua::Result<bool> {
    match args.get(at) {
        None => Ok(default),
        Some(Value::Boolean(is_true)) => Ok(*is_true),
        Some(Value::String(text)) if &*text.as_bytes() == b"on" => Ok(true),
        Some(Value::String(text)) if &*text.as_bytes() == b"off" => Ok(false),
        Some(_) => Err(args.bad_argument(at, "invalid option")),
    }
}

fn set(
    args: &LuaArgs<'_>,
    settings: &Shared,
    max: usize,
    field: fn(&mut Settings) -> &mut usize,
) -> mlua::Result<MultiValue> {
    let mut new = settings.get();
    let field = field(&mut new);
    let number = args.number_or(0, *field as f64)?;
    if !(1.0..=max as f64).contains(&number) {
        let text = format!("expected integer between 1 and {max}");
        return Err(args.bad_argument(0, text));
    }
    *field = number as usize;
    settings.set(new);
    one(args.lua, number)
}

struct Writer<'a> {
    lua: &'a Lua,
    watchdog: &'a Watchdog,
    settings: Settings,
    out: &'a mut Vec<u8>,
}

impl Writer<'_> {
    fn encode_error(&self, value: &Value, why: &str) -> mlua::Error {
        let text = format!("Cannot serialise {}: {why}", type_name(value));
        fault(self.lua, text)
    }

    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        match value {
            Value::Nil => self.out.extend_from_slice(b"null"),
            value if *value == Value::NULL => self.out.extend_from_slice(b"null"),
            Value::Boolean(is_true) => self.out.extend_from_slice(is_true.to_string().as_bytes()),
            Value::Integer(_) | Value::Number(_) => self.number(value)?,
            Value::String(text) => self.text(&text.as_bytes())?,
            Value::Table(table) => self.table(table, depth + 1)?,
            other => return Err(self.encode_error(other, "type not supported")),
        }
        check_len(self.out.len())
    }

    fn number(&mut self, value: &Value) -> mlua::Result<()> {
        let number = number_of(value).unwrap_or(f64::NAN);
        if !number.is_finite() && !self.settings.writes_invalid {
            return Err(self.encode_error(value, "must not be NaN or Inf"));
        }
        let text = format_g(number, self.settings.digits);
        self.out.extend_from_slice(text.as_bytes());
        Ok(())
    }

    fn text(&mut self, text: &[u8]) -> mlua::Result<()> {
        self.out.push(b'"');
        // Escaping can make a string six times as long.
        for (at, chunk) in text.chunks(CHECK_INTERVAL).enumerate() {
            if at > 0 {
                self.watchdog.check()?;
                check_len(self.out.len())?;
            }
            self.escape(chunk);
        }
        self.out.push(b'"');
        Ok(())
    }

    fn escape(&mut self, text: &[u8]) {
        for byte in text {
            let escaped = match byte {
                b'"' | b'\\' | b'/' => *byte,
                8 => b'b',
                b'\t' => b't',
                b'\n' => b'n',
                12 => b'f',
                b'\r' => b'r',
                0..=31 | 127 => {
                    let code = format!("\\u{byte:04x}");
                    self.out.extend_from_slice(code.as_bytes());
                    continue;
                }
                _ => {
                    self.out.push(*byte);
                    continue;
                }
            };
            self.out.extend([b'\\', escaped]);
        }
    }

    /// Returns the array length of `table`, or `None` if it should be encoded as an object. An
    /// empty table is an object.
    fn array_len(&self, table: &Table) -> mlua::Result<Option<usize>> {
        let (mut count, mut greatest, mut is_list) = (0.0, 0.0_f64, true);
        table.for_each(|key: Value, _: Value| {
            let index = number_of(&key).filter(|index| *index >= 1.0 && index.fract() == 0.0);
            is_list &= index.is_some();
            greatest = greatest.max(index.unwrap_or(0.0));
            count += 1.0;
            Ok(())
        })?;
        let Settings {
            sparse_ratio,
            sparse_safe,
            sparse_becomes_object,
            ..
        } = self.settings;
        let is_sparse =
            sparse_ratio > 0.0 && greatest > count * sparse_ratio && greatest > sparse_safe;
        if is_list && is_sparse && !sparse_becomes_object {
            let table = Value::Table(table.clone());
            return Err(self.encode_error(&table, "excessively sparse array"));
        }
        Ok((is_list && !is_sparse && count > 0.0).then_some(greatest as usize))
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        self.watchdog.check()?;
        if depth > self.settings.write_depth.min(MAX_DEPTH) {
            let text = format!("Cannot serialise, excessive nesting ({depth})");
            return Err(fault(self.lua, text));
        }
        if let Some(len) = self.array_len(table)? {
            self.out.push(b'[');
            for at in 1..=len {
                if at.is_multiple_of(CHECK_INTERVAL) {
                    self.watchdog.check()?;
                }
                if at > 1 {
                    self.out.push(b',');
                }
                self.value(&table.raw_get(at)?, depth)?;
            }
            self.out.push(b']');
            return Ok(());
        }
        self.out.push(b'{');
        let mut is_first = true;
        table.for_each(|key: Value, value: Value| {
            if !std::mem::take(&mut is_first) {
                self.out.push(b',');
            }
            match &key {
                Value::String(text) => self.text(&text.as_bytes())?,
                Value::Integer(_) | Value::Number(_) => {
                    self.out.push(b'"');
                    self.number(&key)?;
                    self.out.push(b'"');
                }
                key => return Err(self.encode_error(key, "table key must be a number or string")),
            }
            self.out.push(b':');
            self.value(&value, depth)
        })?;
        self.out.push(b'}');
        Ok(())
    }
}
