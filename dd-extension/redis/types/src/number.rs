//! Redis-compatible parsing and formatting of numbers.

/// The value 1 in counter units. String and score counters count billionths, so that decimals add
/// up exactly.
pub const ONE: i128 = 1_000_000_000;
/// The number of decimal places that a counter can represent.
const DECIMALS: usize = 9;
/// Maximum magnitude of a single increment, which is far below a counter's capacity.
const MAX_WHOLE: i128 = 1 << 64;

/// Redis formats integer scores up to this magnitude without an exponent.
const MAX_PLAIN: f64 = (1u64 << 62) as f64;

/// Parses an integer in canonical form: no plus sign, leading zeros or whitespace.
pub fn integer(text: &[u8]) -> Option<i64> {
    // The longest integer is `i64::MIN`, with 20 characters.
    if text.len() > 20 {
        return None;
    }
    let number: i64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    let is_canonical = match text {
        [b'0'] => true,
        [b'-', first, ..] | [first, ..] => (b'1'..=b'9').contains(first),
        [] => false,
    };
    is_canonical.then_some(number)
}

/// Parses a float like C does: decimal with an optional point and exponent, hexadecimal, or
/// infinity. Returns `None` for NaN and on overflow.
pub fn float(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    let number = match text.parse::<f64>() {
        Ok(number) if number.is_infinite() && text.contains(|c: char| c.is_ascii_digit()) => None,
        Ok(number) => Some(number),
        Err(_) => hexadecimal(text),
    };
    number.filter(|number| !number.is_nan())
}

/// Parses a hexadecimal integer with an optional binary exponent, such as `0x1F` or `0x1p3`.
fn hexadecimal(text: &str) -> Option<f64> {
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1.0, digits),
        None => (1.0, text.strip_prefix('+').unwrap_or(text)),
    };
    let digits = digits.strip_prefix("0x").or(digits.strip_prefix("0X"))?;
    let (digits, power) = match digits.split_once(['p', 'P']) {
        Some((digits, power)) => (digits, power.parse::<i16>().ok()?),
        None => (digits, 0),
    };
    // `from_str_radix` would accept a second sign.
    let is_plain = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let number = u64::from_str_radix(digits, 16).ok().filter(|_| is_plain)?;
    let number = sign * number as f64 * 2f64.powi(power.into());
    number.is_finite().then_some(number)
}

/// Parses a decimal into billionths. Returns `None` if it is not a whole number of billionths, or
/// is too large for a counter.
pub fn billionths(text: &[u8]) -> Option<i128> {
    /// Maximum input length in bytes, which is more than any representable number needs.
    const MAX_INPUT_LEN: usize = 64;
    let text = std::str::from_utf8(text).ok()?;
    if text.len() > MAX_INPUT_LEN {
        return None;
    }
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    let (digits, exponent) = match digits.split_once(['e', 'E']) {
        Some((digits, exponent)) => (digits, exponent.parse::<i16>().ok()?),
        None => (digits, 0),
    };
    let (whole, part) = digits.split_once('.').unwrap_or((digits, ""));
    let mut all = whole.bytes().chain(part.bytes());
    if whole.len() + part.len() == 0 || !all.clone().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let number = all.try_fold(0i128, |sum, digit| {
        sum.checked_mul(10)?.checked_add(i128::from(digit - b'0'))
    })?;
    // The power of ten of the last digit, relative to one billionth.
    let shift = i32::from(exponent) + DECIMALS as i32 - part.len() as i32;
    let unit = 10i128.checked_pow(shift.unsigned_abs())?;
    let number = if shift >= 0 {
        number.checked_mul(unit)?
    } else {
        (number % unit == 0).then_some(number / unit)?
    };
    (number <= MAX_WHOLE * ONE).then_some(sign * number)
}

/// Formats `billionths` as a decimal without trailing zeros.
pub fn decimal_text(billionths: i128) -> String {
    let sign = if billionths < 0 { "-" } else { "" };
    let (whole, part) = (
        billionths.unsigned_abs() / ONE.unsigned_abs(),
        billionths.unsigned_abs() % ONE.unsigned_abs(),
    );
    if part == 0 {
        return format!("{sign}{whole}");
    }
    let part = format!("{part:09}");
    format!("{sign}{whole}.{}", part.trim_end_matches('0'))
}

/// Converts `billionths` to a float.
pub fn as_float(billionths: i128) -> f64 {
    (billionths / ONE) as f64 + (billionths % ONE) as f64 / ONE as f64
}

/// Converts a float to billionths by applying [`billionths`] to its shortest decimal form.
pub fn float_in_billionths(number: f64) -> Option<i128> {
    if !number.is_finite() || number.abs() > MAX_WHOLE as f64 {
        return None;
    }
    billionths(number.to_string().as_bytes())
}

/// Formats `number` as the shortest string that parses back to it. Very large and very small
/// numbers use an exponent.
pub fn float_text(number: f64) -> String {
    if number.is_infinite() {
        return if number > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    if number == 0.0 {
        return if number.is_sign_negative() { "-0" } else { "0" }.to_owned();
    }
    if number.fract() == 0.0 && number.abs() <= MAX_PLAIN {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let count = digits.bytes().filter(u8::is_ascii_digit).count() as i32;
    // The power of ten of the last significant digit.
    let shift = exponent - count + 1;
    let is_plain = if shift >= 0 {
        exponent < count + 7
    } else {
        shift > -7 || exponent.abs() < 4
    };
    if is_plain {
        number.to_string()
    } else {
        format!("{digits}e{exponent:+}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_integers_are_parsed() {
        for (text, number) in [
            ("0", Some(0)),
            ("-7", Some(-7)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("007", None),
            ("-0", None),
            ("+1", None),
            (" 1", None),
            ("1.0", None),
            ("-", None),
            ("", None),
        ] {
            assert_eq!(integer(text.as_bytes()), number, "{text:?}");
        }
    }

    #[test]
    fn decimals_round_trip() {
        for text in [
            "0",
            "1",
            "-1",
            "0.1",
            "-0.000000001",
            "10.25",
            "18446744073709551616",
        ] {
            let number = billionths(text.as_bytes()).expect(text);
            assert_eq!(decimal_text(number), text);
        }
        for (text, number) in [
            ("1.50", ONE * 3 / 2),
            ("+.5", ONE / 2),
            ("5.", 5 * ONE),
            ("1.5e3", 1500 * ONE),
            ("2000E-3", 2 * ONE),
            ("0.50000000000", ONE / 2),
        ] {
            assert_eq!(billionths(text.as_bytes()), Some(number), "{text}");
        }
        for text in [
            "",
            "-",
            ".",
            "1e",
            "--1",
            "1e30",
            "0.0000000001",
            "inf",
            "18446744073709551617",
        ] {
            assert_eq!(billionths(text.as_bytes()), None, "{text:?}");
        }
        let sum = billionths(b"0.1").unwrap() + billionths(b"0.2").unwrap();
        assert_eq!(decimal_text(sum), "0.3");
        assert_eq!(as_float(sum), 0.3);
        assert_eq!(float_in_billionths(-2.5), Some(-ONE * 5 / 2));
        assert_eq!(float_in_billionths(1e300), None);
    }

    #[test]
    fn floats_are_parsed_like_strtod() {
        for (text, number) in [
            ("1", Some(1.0)),
            ("+.5", Some(0.5)),
            ("-1.5e3", Some(-1500.0)),
            ("0x10", Some(16.0)),
            ("-0Xff", Some(-255.0)),
            ("inf", Some(f64::INFINITY)),
            ("-Infinity", Some(f64::NEG_INFINITY)),
            ("1e400", None),
            ("0x1p3", Some(8.0)),
            ("0x1p9999", None),
            ("0x+1", None),
            ("0x", None),
            ("nan", None),
            (" 1", None),
            ("1 ", None),
            ("", None),
        ] {
            assert_eq!(float(text.as_bytes()), number, "{text:?}");
        }
    }

    #[test]
    fn floats_use_the_shortest_representation() {
        for (number, text) in [
            (3.0, "3"),
            (0.1, "0.1"),
            (-1.5, "-1.5"),
            (1e5, "100000"),
            (1e8, "100000000"),
            (-123e9, "-123000000000"),
            (4503599627370495.0, "4503599627370495"),
            (1e16, "10000000000000000"),
            (-4611686018427387904.0, "-4611686018427387904"),
            (5e18, "5e+18"),
            (1e20, "1e+20"),
            (1.5e300, "1.5e+300"),
            (1e-10, "1e-10"),
            (0.000001, "0.000001"),
            (1_700_000_000_123.0, "1700000000123"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(float_text(number), text);
        }
    }
}
