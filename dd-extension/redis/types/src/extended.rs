//! Extended-precision addition, for numbers that a counter can't represent. It matches the 64-bit
//! significand of the `long double` that Redis uses.

use std::cmp::Ordering;

use num_bigint::BigUint;

use super::number::float;

/// Size of the significand, in bits.
const PRECISION: u64 = 64;
/// Maximum number of decimal places in the output, unless the format has a precision.
const DECIMALS: usize = 17;
/// Maximum magnitude of the decimal exponent.
const MAX_POWER: i32 = 4931;
/// Maximum length of the input, in bytes.
const MAX_INPUT_LEN: usize = 5 * 1024;

/// An extended-precision float, stored as an integer times a power of two.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extended {
    is_negative: bool,
    bits: BigUint,
    power: i64,
}

impl Extended {
    /// Parses a finite number. Returns `None` if `text` is malformed or out of range.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        if text.len() > MAX_INPUT_LEN {
            return None;
        }
        let (is_negative, digits) = match text.strip_prefix('-') {
            Some(digits) => (true, digits),
            None => (false, text.strip_prefix('+').unwrap_or(text)),
        };
        if digits.starts_with("0x") || digits.starts_with("0X") {
            return float(text.as_bytes()).map(Self::from_whole);
        }
        let (digits, power) = match digits.split_once(['e', 'E']) {
            Some((digits, power)) => (digits, power.parse().ok()?),
            None => (digits, 0i32),
        };
        let (whole, part) = digits.split_once('.').unwrap_or((digits, ""));
        let all = [whole, part].concat();
        if all.is_empty() || !all.bytes().all(|digit| digit.is_ascii_digit()) {
            return None;
        }
        let number: BigUint = all.parse().ok()?;
        let power = power.checked_sub(part.len() as i32)?;
        let size = power.checked_add(all.trim_start_matches('0').len() as i32)?;
        if number != BigUint::ZERO && size.abs() > MAX_POWER {
            return None;
        }
        let scale = BigUint::from(10u8).pow(power.unsigned_abs().min(2 * MAX_POWER as u32));
        Some(if power >= 0 {
            Self::rounded(is_negative, number * scale, 0, false)
        } else {
            // Shift left first, so that the quotient has enough significant bits.
            let more = scale.bits() + PRECISION + 1;
            let number = number << more;
            let is_truncated = &number % &scale != BigUint::ZERO;
            Self::rounded(is_negative, number / scale, -(more as i64), is_truncated)
        })
    }

    fn from_whole(number: f64) -> Self {
        let bits = BigUint::from(number.abs() as u128);
        Self::rounded(number < 0.0, bits, 0, false)
    }

    /// Rounds to `PRECISION` bits, with ties to even. `is_truncated` means that `bits` was
    /// truncated, so the exact value is slightly greater.
    fn rounded(is_negative: bool, bits: BigUint, power: i64, is_truncated: bool) -> Self {
        let less = bits.bits().saturating_sub(PRECISION);
        let mut kept = &bits >> less;
        if less > 0 {
            let rest = &bits - (&kept << less);
            let half = BigUint::from(1u8) << (less - 1);
            let is_up = match rest.cmp(&half) {
                Ordering::Less => false,
                Ordering::Equal => is_truncated || kept.bit(0),
                Ordering::Greater => true,
            };
            kept += u8::from(is_up);
        }
        Self {
            is_negative,
            bits: kept,
            power: power + less as i64,
        }
    }

    /// Returns `true` if the number is 0 or -0.
    pub fn is_zero(&self) -> bool {
        self.bits == BigUint::ZERO
    }

    /// Returns the sum, rounded the same way as in Redis.
    pub fn plus(&self, other: &Self) -> Self {
        let power = self.power.min(other.power);
        let at = |number: &Self| &number.bits << (number.power - power);
        let (a, b) = (at(self), at(other));
        if self.is_negative == other.is_negative {
            Self::rounded(self.is_negative, a + b, power, false)
        } else if a >= b {
            Self::rounded(self.is_negative, a - b, power, false)
        } else {
            Self::rounded(other.is_negative, b - a, power, false)
        }
    }
}

impl std::fmt::Display for Extended {
    /// Formats the number as a decimal without trailing zeros. Ties round to even.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let decimals = f.precision().unwrap_or(DECIMALS);
        let scaled = &self.bits * BigUint::from(10u8).pow(decimals as u32);
        let scaled = if self.power >= 0 {
            scaled << self.power
        } else {
            let less = self.power.unsigned_abs();
            let half = BigUint::from(1u8) << (less - 1);
            let is_tie = scaled.trailing_zeros() == Some(less - 1);
            let up = (scaled + half) >> less;
            if is_tie && up.bit(0) { up - 1u8 } else { up }
        };
        let digits = format!("{:0>1$}", scaled.to_string(), decimals + 1);
        let (whole, part) = digits.split_at(digits.len() - decimals);
        let part = part.trim_end_matches('0');
        let sign = if self.is_negative && scaled != BigUint::ZERO {
            "-"
        } else {
            ""
        };
        let point = if part.is_empty() { "" } else { "." };
        write!(f, "{sign}{whole}{point}{part}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(a: &str, b: &str) -> String {
        let [a, b] = [a, b].map(|text| Extended::parse(text.as_bytes()).expect(text));
        a.plus(&b).to_string()
    }

    #[test]
    fn sums_match_long_double() {
        for (a, b, expected) in [
            ("3.0000000001", "1", "4.0000000001"),
            ("0.1", "0.2", "0.3"),
            ("1e20", "1", "100000000000000000000"),
            ("1e17", "1", "100000000000000001"),
            ("1", "1e-30", "1"),
            ("-1.5", "1.5", "0"),
            ("0", "-0.00000000000000000001", "0"),
            ("0x10", "-.5", "15.5"),
            ("5e-17", "0", "0.00000000000000005"),
        ] {
            assert_eq!(sum(a, b), expected, "{a} + {b}");
        }
        let large = sum("0", "1e400");
        assert!(large.starts_with("10000000000000000000281880683947586514586453433629"));
        assert_eq!(large.len(), 401);
    }

    #[test]
    fn malformed_and_non_finite_numbers_are_rejected() {
        for text in [
            "",
            "-",
            ".",
            "1e",
            "1e5000",
            "1e-5000",
            "inf",
            "nan",
            "1 ",
            " 1",
            "1e99999999999",
        ] {
            assert_eq!(Extended::parse(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(Extended::parse(&[b'1'; MAX_INPUT_LEN + 1]), None);
        assert_eq!(sum("0e4000", "0.0"), "0");
    }
}
