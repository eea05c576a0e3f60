//! Number formatting, the `bit` library and random numbers.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Lua, MultiValue, Table, Value};

use crate::fault::LuaArgs;

/// Formats `number` with at most `digits` significant digits, like C's `%g`.
pub(crate) fn format_g(number: f64, digits: usize) -> String {
    if number.is_nan() {
        return if number.is_sign_negative() {
            "-nan"
        } else {
            "nan"
        }
        .to_owned();
    }
    if number.is_infinite() {
        return if number > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    // Fast path for small integers, which are the common case.
    if number.fract() == 0.0 && number != 0.0 && digits >= 14 && number.abs() < 1e14 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let short = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    if exponent < -4 || exponent >= digits as i32 {
        let sign = if exponent < 0 { '-' } else { '+' };
        format!("{}e{sign}{:02}", short(mantissa), exponent.abs())
    } else {
        let decimals = digits as i32 - 1 - exponent;
        short(&format!("{number:.*}", decimals as usize))
    }
}

/// Creates the `bit` library, which operates on 32-bit integers.
pub(crate) fn bit(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    type Function = fn(u32, u32) -> u32;
    let folds: [(&'static str, Function); 4] = [
        ("tobit", |a, _| a),
        ("band", |a, b| a & b),
        ("bor", |a, b| a | b),
        ("bxor", |a, b| a ^ b),
    ];
    for (name, function) in folds {
        let takes_all = name != "tobit";
        let function = lua.create_function(move |lua, values| {
            let args = LuaArgs { lua, name, values };
            let mut result = bits(&args, 0)?;
            for at in 1..args.values.len() {
                if takes_all {
                    result = function(result, bits(&args, at)?);
                }
            }
            Ok(f64::from(result.cast_signed()))
        })?;
        table.raw_set(name, function)?;
    }
    let shifts: [(&'static str, Function); 7] = [
        ("bnot", |a, _| !a),
        ("bswap", |a, _| a.swap_bytes()),
        ("lshift", |a, by| a << by),
        ("rshift", |a, by| a >> by),
        ("arshift", |a, by| (a.cast_signed() >> by).cast_unsigned()),
        ("rol", u32::rotate_left),
        ("ror", u32::rotate_right),
    ];
    for (name, function) in shifts {
        let is_shift = !matches!(name, "bnot" | "bswap");
        let function = lua.create_function(move |lua, values| {
            let args = LuaArgs { lua, name, values };
            let by = if is_shift { bits(&args, 1)? & 31 } else { 0 };
            Ok(f64::from(function(bits(&args, 0)?, by).cast_signed()))
        })?;
        table.raw_set(name, function)?;
    }
    let to_hex = lua.create_function(|lua, values: MultiValue| {
        let name = "tohex";
        let args = LuaArgs { lua, name, values };
        let number = bits(&args, 0)?;
        let digits = match args.get(1) {
            None => 8,
            Some(_) => bits(&args, 1)?.cast_signed(),
        };
        let text = format!("{number:08x}");
        let text = &text[8 - digits.unsigned_abs().min(8) as usize..];
        Ok(if digits < 0 {
            text.to_uppercase()
        } else {
            text.to_owned()
        })
    })?;
    table.raw_set("tohex", to_hex)?;
    Ok(table)
}

/// Rounds argument `at` to an integer and returns its low 32 bits.
fn bits(args: &LuaArgs<'_>, at: usize) -> mlua::Result<u32> {
    /// 2^52 + 2^51. Adding this moves a number's integer part into the low bits of the mantissa.
    const SHIFT: f64 = 6_755_399_441_055_744.0;
    Ok((args.number(at)? + SHIFT).to_bits() as u32)
}

/// The `drand48` random number generator, which Redis also uses.
struct Rand48(Cell<u64>);

impl Rand48 {
    fn seed(&self, seed: i64) {
        self.0.set((seed as u64 & 0xffff_ffff) << 16 | 0x330e);
    }

    /// Returns the next number in the range `0.0..1.0`.
    fn draw(&self) -> f64 {
        let next = self.0.get().wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & 0xffff_ffff_ffff;
        self.0.set(next);
        let max = f64::from(i32::MAX);
        ((next >> 17) as f64 % max) / max
    }
}

/// Creates `math.random` and `math.randomseed`.
///
/// An explicit seed produces the same sequence as in Redis. `default_seed` should differ between
/// nodes and restarts, because some scripts generate names from random numbers.
pub(crate) fn random(lua: &Lua, default_seed: u32) -> mlua::Result<Table> {
    let drawn = Rc::new(Rand48(Cell::default()));
    drawn.seed(default_seed.into());
    let table = lua.create_table()?;
    let seeds = Rc::clone(&drawn);
    let seed = lua.create_function(move |lua, values: MultiValue| {
        let name = "randomseed";
        let args = LuaArgs { lua, name, values };
        seeds.seed(args.number(0)? as i64);
        Ok(())
    })?;
    table.raw_set("randomseed", seed)?;
    let draw = lua.create_function(move |lua, values: MultiValue| {
        let name = "random";
        let args = LuaArgs { lua, name, values };
        let drawn = drawn.draw();
        let (min, max) = match args.values.len() {
            0 => return Ok(Value::Number(drawn)),
            1 => (1.0, args.number(0)?.trunc()),
            _ => (args.number(0)?.trunc(), args.number(1)?.trunc()),
        };
        if min > max {
            return Err(args.bad_argument(args.values.len() - 1, "interval is empty"));
        }
        Ok(Value::Number((drawn * (max - min + 1.0)).floor() + min))
    })?;
    table.raw_set("random", draw)?;
    Ok(table)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_like_printf_g() {
        for (number, digits, text) in [
            (0.0, 14, "0"),
            (-0.0, 14, "-0"),
            (0.1, 14, "0.1"),
            (0.1, 17, "0.10000000000000001"),
            (1e14, 14, "1e+14"),
            (1e13, 14, "10000000000000"),
            (123456789012346.0, 14, "1.2345678901235e+14"),
            (0.0001, 14, "0.0001"),
            (0.00001, 14, "1e-05"),
            (-2.5e-10, 17, "-2.5000000000000002e-10"),
            (1e17, 17, "1e+17"),
            (1e300, 17, "1.0000000000000001e+300"),
            (99999999999999.99, 14, "1e+14"),
            (f64::INFINITY, 14, "inf"),
        ] {
            assert_eq!(format_g(number, digits), text);
        }
    }
}
