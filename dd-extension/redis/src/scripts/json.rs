//! The `cjson` library, which encodes and decodes JSON.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{IntoLua, Lua, MultiValue, Table, Value};

use super::fault::{Given, MAX_DEPTH, fault, number_of, type_name};
use super::json_read::{Settings, decode};
use super::numbers::general;
use super::strings::check_len;
use super::watchdog::Watch;

type Shared = Rc<Cell<Settings>>;

/// Creates the library table. Its functions share `settings`, which persist between calls.
pub(super) fn library(lua: &Lua, watch: &Rc<Watch>, settings: &Shared) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("_NAME", "cjson")?;
    table.raw_set("_VERSION", "2.1.0")?;
    table.raw_set("null", Value::NULL)?;
    type Function = fn(&Given<'_>, &Rc<Watch>, &Shared) -> mlua::Result<MultiValue>;
    let functions: [(&'static str, Function); 10] = [
        ("encode", |given, watch, settings| {
            let mut out = Vec::new();
            let value = given.values.front().filter(|_| given.values.len() == 1);
            let value = value
                .cloned()
                .ok_or_else(|| given.wrong(0, "expected 1 argument"))?;
            Writer {
                lua: given.lua,
                watch,
                settings: settings.get(),
                out: &mut out,
            }
            .value(&value, 0)?;
            one(given.lua, given.lua.create_string(&out)?)
        }),
        ("decode", |given, watch, settings| {
            let text = given.string(0)?;
            let value = decode(given.lua, watch, settings.get(), &text.as_bytes())?;
            one(given.lua, value)
        }),
        ("encode_sparse_array", |given, _, settings| {
            let mut new = settings.get();
            new.sparse_becomes_object = flag(given, 0, new.sparse_becomes_object)?;
            new.sparse_ratio = given.number_or(1, new.sparse_ratio)?;
            new.sparse_safe = given.number_or(2, new.sparse_safe)?;
            settings.set(new);
            Ok(MultiValue::from_iter([
                Value::Boolean(new.sparse_becomes_object),
                Value::Number(new.sparse_ratio),
                Value::Number(new.sparse_safe),
            ]))
        }),
        ("encode_max_depth", |given, _, settings| {
            set(given, settings, usize::MAX, |all| &mut all.write_depth)
        }),
        ("decode_max_depth", |given, _, settings| {
            set(given, settings, usize::MAX, |all| &mut all.read_depth)
        }),
        ("encode_number_precision", |given, _, settings| {
            set(given, settings, 14, |all| &mut all.digits)
        }),
        // Accepted for compatibility. We do not reuse the encode buffer.
        ("encode_keep_buffer", |given, _, _| {
            one(given.lua, flag(given, 0, true)?)
        }),
        ("encode_invalid_numbers", |given, _, settings| {
            let mut new = settings.get();
            new.writes_invalid = flag(given, 0, new.writes_invalid)?;
            settings.set(new);
            one(given.lua, new.writes_invalid)
        }),
        ("decode_invalid_numbers", |given, _, settings| {
            let mut new = settings.get();
            new.reads_invalid = flag(given, 0, new.reads_invalid)?;
            settings.set(new);
            one(given.lua, new.reads_invalid)
        }),
        ("new", |given, watch, _| {
            one(given.lua, library(given.lua, watch, &Rc::default())?)
        }),
    ];
    for (name, function) in functions {
        let (watch, settings) = (Rc::clone(watch), Rc::clone(settings));
        let function = lua.create_function(move |lua, values| {
            function(&Given { lua, name, values }, &watch, &settings)
        })?;
        table.raw_set(name, function)?;
    }
    Ok(table)
}

fn one(lua: &Lua, value: impl IntoLua) -> mlua::Result<MultiValue> {
    Ok(MultiValue::from_iter([value.into_lua(lua)?]))
}

fn flag(given: &Given<'_>, at: usize, usual: bool) -> mlua::Result<bool> {
    match given.get(at) {
        None => Ok(usual),
        Some(Value::Boolean(is_so)) => Ok(*is_so),
        Some(Value::String(text)) if &*text.as_bytes() == b"on" => Ok(true),
        Some(Value::String(text)) if &*text.as_bytes() == b"off" => Ok(false),
        Some(_) => Err(given.wrong(at, "invalid option")),
    }
}

fn set(
    given: &Given<'_>,
    settings: &Shared,
    most: usize,
    field: fn(&mut Settings) -> &mut usize,
) -> mlua::Result<MultiValue> {
    let mut new = settings.get();
    let field = field(&mut new);
    let number = given.number_or(0, *field as f64)?;
    if !(1.0..=most as f64).contains(&number) {
        let text = format!("expected integer between 1 and {most}");
        return Err(given.wrong(0, text));
    }
    *field = number as usize;
    settings.set(new);
    one(given.lua, number)
}

struct Writer<'a> {
    lua: &'a Lua,
    watch: &'a Watch,
    settings: Settings,
    out: &'a mut Vec<u8>,
}

impl Writer<'_> {
    fn wrong(&self, value: &Value, why: &str) -> mlua::Error {
        let text = format!("Cannot serialise {}: {why}", type_name(value));
        fault(self.lua, text)
    }

    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        match value {
            Value::Nil => self.out.extend_from_slice(b"null"),
            value if *value == Value::NULL => self.out.extend_from_slice(b"null"),
            Value::Boolean(is_so) => self.out.extend_from_slice(is_so.to_string().as_bytes()),
            Value::Integer(_) | Value::Number(_) => self.number(value)?,
            Value::String(text) => self.text(&text.as_bytes()),
            Value::Table(table) => self.table(table, depth + 1)?,
            other => return Err(self.wrong(other, "type not supported")),
        }
        check_len(self.out.len())
    }

    fn number(&mut self, value: &Value) -> mlua::Result<()> {
        let number = number_of(value).unwrap_or(f64::NAN);
        if !number.is_finite() && !self.settings.writes_invalid {
            return Err(self.wrong(value, "must not be NaN or Inf"));
        }
        let text = general(number, self.settings.digits);
        self.out.extend_from_slice(text.as_bytes());
        Ok(())
    }

    fn text(&mut self, text: &[u8]) {
        self.out.push(b'"');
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
        self.out.push(b'"');
    }

    /// Returns the array length of `table`, or `None` if it should be encoded as an object. An
    /// empty table is an object.
    fn places(&self, table: &Table) -> mlua::Result<Option<usize>> {
        let (mut count, mut greatest, mut is_list) = (0.0, 0.0_f64, true);
        table.for_each(|key: Value, _: Value| {
            let place = number_of(&key).filter(|place| *place >= 1.0 && place.fract() == 0.0);
            is_list &= place.is_some();
            greatest = greatest.max(place.unwrap_or(0.0));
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
            return Err(self.wrong(&table, "excessively sparse array"));
        }
        Ok((is_list && !is_sparse && count > 0.0).then_some(greatest as usize))
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        self.watch.check()?;
        if depth > self.settings.write_depth.min(MAX_DEPTH) {
            let text = format!("Cannot serialise, excessive nesting ({depth})");
            return Err(fault(self.lua, text));
        }
        if let Some(len) = self.places(table)? {
            self.out.push(b'[');
            for at in 1..=len {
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
                Value::String(text) => self.text(&text.as_bytes()),
                Value::Integer(_) | Value::Number(_) => {
                    self.out.push(b'"');
                    self.number(&key)?;
                    self.out.push(b'"');
                }
                key => return Err(self.wrong(key, "table key must be a number or string")),
            }
            self.out.push(b':');
            self.value(&value, depth)
        })?;
        self.out.push(b'}');
        Ok(())
    }
}
