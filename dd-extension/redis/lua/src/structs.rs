//! The `struct` library, which packs and unpacks binary data.

use mlua::{IntoLua, Lua, MultiValue, Table, Value};

use crate::allowance::check_len;
use crate::fault::{LuaArgs, check_results, fault, number_of};

/// Maximum size of an integer field, in bytes.
const MAX_INTEGER: usize = 32;
/// Alignment in bytes for a `!` option without a number.
const DEFAULT_ALIGNMENT: usize = 8;

pub(crate) fn library(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    type Function = fn(&LuaArgs<'_>) -> mlua::Result<MultiValue>;
    let functions: [(&'static str, Function); 3] =
        [("pack", pack), ("unpack", unpack), ("size", size)];
    for (name, function) in functions {
        let function =
            lua.create_function(move |lua, values| function(&LuaArgs { lua, name, values }))?;
        table.raw_set(name, function)?;
    }
    Ok(table)
}

/// One field of a format string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Integer {
        bytes: usize,
        is_signed: bool,
    },
    Float,
    Double,
    /// A fixed-length string. Length 0 means the whole string when packing, and takes the length
    /// from the previous value when unpacking.
    Chars(usize),
    /// A zero-terminated string.
    Text,
    Padding,
}

impl Field {
    fn len(self) -> usize {
        match self {
            Self::Integer { bytes, .. } | Self::Chars(bytes) => bytes,
            Self::Float => 4,
            Self::Double => 8,
            Self::Text => 0,
            Self::Padding => 1,
        }
    }
}

/// An incremental parser for format strings.
struct Format<'a> {
    rest: &'a [u8],
    align: usize,
    is_little: bool,
}

impl<'a> Format<'a> {
    fn new(format: &'a [u8]) -> Self {
        Self {
            rest: format,
            align: 1,
            is_little: true,
        }
    }

    fn number(&mut self) -> Option<usize> {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit());
        let (digits, rest) = self.rest.split_at(digits.count());
        self.rest = rest;
        // Saturate on overflow. Such a length is too large for any use.
        let number = || std::str::from_utf8(digits).ok()?.parse().ok();
        (!digits.is_empty()).then(|| number().unwrap_or(usize::MAX))
    }

    fn next(&mut self, lua: &Lua) -> mlua::Result<Option<Field>> {
        let integer = |bytes, is_signed| Field::Integer { bytes, is_signed };
        while let [option, rest @ ..] = self.rest {
            self.rest = rest;
            let field = match option {
                b'b' | b'B' => integer(1, *option == b'b'),
                b'h' | b'H' => integer(2, *option == b'h'),
                b'l' | b'L' => integer(8, *option == b'l'),
                b'T' => integer(8, false),
                b'i' | b'I' => {
                    let bytes = self.number().unwrap_or(4);
                    if bytes > MAX_INTEGER {
                        let text =
                            format!("integral size {bytes} is larger than limit of {MAX_INTEGER}");
                        return Err(fault(lua, text));
                    }
                    integer(bytes, *option == b'i')
                }
                b'f' => Field::Float,
                b'd' => Field::Double,
                b'c' => Field::Chars(self.number().unwrap_or(1)),
                b's' => Field::Text,
                b'x' => Field::Padding,
                b' ' => continue,
                b'<' | b'>' => {
                    self.is_little = *option == b'<';
                    continue;
                }
                b'!' => {
                    self.align = self.number().unwrap_or(DEFAULT_ALIGNMENT);
                    if !self.align.is_power_of_two() {
                        let text = format!("alignment {} is not a power of 2", self.align);
                        return Err(fault(lua, text));
                    }
                    continue;
                }
                other => {
                    let text = format!("invalid format option '{}'", other.escape_ascii());
                    return Err(fault(lua, text));
                }
            };
            return Ok(Some(field));
        }
        Ok(None)
    }

    /// Returns the number of padding bytes needed to align `field` at offset `at`.
    fn padding(&self, field: Field, at: usize) -> usize {
        let align = field.len().min(self.align);
        if matches!(field, Field::Chars(_)) || !align.is_power_of_two() {
            return 0;
        }
        at.next_multiple_of(align) - at
    }

    fn ordered<const N: usize>(&self, mut little: [u8; N]) -> [u8; N] {
        if !self.is_little {
            little.reverse();
        }
        little
    }
}

/// Converts `number` to a 64-bit two's complement integer.
fn whole(number: f64) -> u64 {
    if number < 0.0 {
        (number as i64).cast_unsigned()
    } else {
        number as u64
    }
}

fn pack(args: &LuaArgs<'_>) -> mlua::Result<MultiValue> {
    let lua = args.lua;
    let format = args.string(0)?;
    let format = format.as_bytes();
    let (mut format, mut out, mut at) = (Format::new(&format), Vec::new(), 1);
    while let Some(field) = format.next(lua)? {
        let padding = format.padding(field, out.len());
        out.resize(out.len() + padding, 0);
        match field {
            Field::Padding => {
                out.push(0);
                continue;
            }
            Field::Integer { bytes, .. } => {
                let number = whole(args.number(at)?).to_le_bytes();
                let byte = |n| number.get(n).copied().unwrap_or(0);
                if format.is_little {
                    out.extend((0..bytes).map(byte));
                } else {
                    out.extend((0..bytes).rev().map(byte));
                }
            }
            Field::Float => {
                out.extend(format.ordered((args.number(at)? as f32).to_le_bytes()));
            }
            Field::Double => out.extend(format.ordered(args.number(at)?.to_le_bytes())),
            Field::Chars(_) | Field::Text => {
                let text = args.string(at)?;
                let text = text.as_bytes();
                let len = match field {
                    Field::Chars(len) if len > 0 => len,
                    _ => text.len(),
                };
                let text = text.get(..len);
                out.extend_from_slice(
                    text.ok_or_else(|| args.bad_argument(at, "string too short"))?,
                );
                if field == Field::Text {
                    out.push(0);
                }
            }
        }
        check_len(out.len())?;
        at += 1;
    }
    Ok(MultiValue::from_iter([lua
        .create_string(&out)?
        .into_lua(lua)?]))
}

fn integer(bytes: &[u8], is_signed: bool, is_little: bool) -> f64 {
    let byte = |n: usize| {
        let n = if is_little { n } else { bytes.len() - 1 - n };
        u64::from(bytes[n])
    };
    let len = bytes.len().min(8);
    let number = (0..len).fold(0, |sum, n| sum | byte(n) << (8 * n));
    if !is_signed {
        return number as f64;
    }
    let unused = 64 - 8 * len as u32;
    let number = number.checked_shl(unused).unwrap_or(0).cast_signed();
    number.checked_shr(unused).unwrap_or(0) as f64
}

fn unpack(args: &LuaArgs<'_>) -> mlua::Result<MultiValue> {
    let lua = args.lua;
    let (format, data) = (args.string(0)?, args.string(1)?);
    let (format, data) = (format.as_bytes(), data.as_bytes());
    let start = args.number_or(2, 1.0)?;
    if start < 1.0 || start.is_nan() {
        return Err(args.bad_argument(2, "offset must be 1 or greater"));
    }
    // Any offset beyond the data has the same effect, and a larger one could overflow.
    let mut at = (start as usize - 1).min(data.len() + 1);
    let (mut format, mut values) = (Format::new(&format), Vec::new());
    while let Some(field) = format.next(lua)? {
        check_results(lua, values.len())?;
        at += format.padding(field, at);
        let mut len = field.len();
        if field == Field::Chars(0) {
            let before = values.pop();
            let before = before.as_ref().and_then(number_of);
            let before = before.filter(|before| *before >= 0.0);
            let wrong = || fault(lua, "format 'c0' needs a previous size");
            len = before.ok_or_else(wrong)? as usize;
        }
        let rest = data.get(at..).unwrap_or_default();
        if field == Field::Text {
            let end = rest.iter().position(|byte| *byte == 0);
            len = end.ok_or_else(|| fault(lua, "unfinished string in data"))?;
        }
        let bytes = rest.get(..len);
        let bytes = bytes.ok_or_else(|| args.bad_argument(1, "data string too short"))?;
        at += len;
        match field {
            Field::Padding => continue,
            Field::Integer { is_signed, .. } => {
                values.push(Value::Number(integer(bytes, is_signed, format.is_little)));
            }
            Field::Float => {
                let mut little = [0; 4];
                little.copy_from_slice(bytes);
                let number = f32::from_le_bytes(format.ordered(little));
                values.push(Value::Number(number.into()));
            }
            Field::Double => {
                let mut little = [0; 8];
                little.copy_from_slice(bytes);
                values.push(Value::Number(f64::from_le_bytes(format.ordered(little))));
            }
            Field::Chars(_) => values.push(lua.create_string(bytes)?.into_lua(lua)?),
            Field::Text => {
                values.push(lua.create_string(bytes)?.into_lua(lua)?);
                at += 1;
            }
        }
    }
    values.push(Value::Number(at as f64 + 1.0));
    Ok(values.into())
}

fn size(args: &LuaArgs<'_>) -> mlua::Result<MultiValue> {
    let format = args.string(0)?;
    let format = format.as_bytes();
    let (mut format, mut len) = (Format::new(&format), 0_usize);
    while let Some(field) = format.next(args.lua)? {
        match field {
            Field::Text => return Err(args.bad_argument(0, "option 's' has no fixed size")),
            Field::Chars(0) => return Err(args.bad_argument(0, "option 'c0' has no fixed size")),
            field => len = len.saturating_add(format.padding(field, len) + field.len()),
        }
    }
    Ok(MultiValue::from_iter([Value::Number(len as f64)]))
}
