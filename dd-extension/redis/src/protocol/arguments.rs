//! Helpers for parsing command arguments and options.

use crate::number::{float, integer};
use crate::protocol::error_reply::ErrorReply;

/// The arguments after the command name. The command table specifies how many are allowed.
pub(crate) type Arguments<'a> = &'a [&'a [u8]];

pub(crate) fn is(word: &[u8], option: &str) -> bool {
    word.eq_ignore_ascii_case(option.as_bytes())
}

pub(crate) fn to_integer(word: &[u8]) -> Result<i64, ErrorReply> {
    integer(word).ok_or(ErrorReply::NO_INTEGER)
}

pub(crate) fn to_float(word: &[u8]) -> Result<f64, ErrorReply> {
    float(word).ok_or(ErrorReply::NO_FLOAT)
}

/// Parses a non-negative count.
pub(crate) fn to_count(word: &[u8]) -> Result<usize, ErrorReply> {
    let number = integer(word).and_then(|number| usize::try_from(number).ok());
    number.ok_or(ErrorReply::NOT_POSITIVE)
}

/// Parses a non-negative timeout in milliseconds.
pub(crate) fn to_millis(word: &[u8]) -> Result<u64, ErrorReply> {
    let millis = integer(word)
        .ok_or_else(|| ErrorReply::new("ERR timeout is not an integer or out of range"))?;
    u64::try_from(millis).map_err(|_| ErrorReply::new("ERR timeout is negative"))
}

/// Returns the next argument as an option's value, or a syntax error if there is none.
pub(crate) fn value_of<'a>(
    rest: &mut impl Iterator<Item = &'a &'a [u8]>,
) -> Result<&'a [u8], ErrorReply> {
    rest.next().copied().ok_or(ErrorReply::SYNTAX)
}

/// The unit of a time argument.
#[derive(Clone, Copy)]
pub(crate) enum Unit {
    Seconds,
    Millis,
}

/// The reference point of a time argument.
#[derive(Clone, Copy)]
pub(crate) enum Since {
    Now,
    Epoch,
}

/// Converts the time argument `word` to a Unix timestamp in milliseconds. `wall` is the current
/// time.
pub(crate) fn deadline(
    word: &[u8],
    unit: Unit,
    since: Since,
    wall: u64,
    command: &str,
) -> Result<i64, ErrorReply> {
    let number = to_integer(word)?;
    let millis = match unit {
        Unit::Seconds => number.checked_mul(1000),
        Unit::Millis => Some(number),
    };
    let start = match since {
        Since::Now => wall as i64,
        Since::Epoch => 0,
    };
    let deadline = millis.and_then(|millis| millis.checked_add(start));
    deadline.ok_or_else(|| ErrorReply::expiry(command))
}

/// Parses an expiry option: `EX`, `PX`, `EXAT` or `PXAT`.
pub(crate) fn expiry_option(word: &[u8]) -> Option<(Unit, Since)> {
    [
        ("EX", Unit::Seconds, Since::Now),
        ("PX", Unit::Millis, Since::Now),
        ("EXAT", Unit::Seconds, Since::Epoch),
        ("PXAT", Unit::Millis, Since::Epoch),
    ]
    .into_iter()
    .find_map(|(option, unit, since)| is(word, option).then_some((unit, since)))
}

/// Parses the deadline of a new value. Unlike `deadline`, this requires `word` to be positive.
pub(crate) fn new_deadline(
    word: &[u8],
    (unit, since): (Unit, Since),
    wall: u64,
    command: &str,
) -> Result<u64, ErrorReply> {
    let is_positive = to_integer(word)? > 0;
    let deadline = deadline(word, unit, since, wall, command)?;
    let deadline = u64::try_from(deadline).ok().filter(|_| is_positive);
    deadline.ok_or_else(|| ErrorReply::expiry(command))
}

/// Converts the inclusive indexes `start` and `end` to a range within `len` elements. Negative
/// indexes count from the end, so `0 -1` selects everything. Returns `None` if the range is empty.
pub(crate) fn places(start: i64, end: i64, len: usize) -> Option<std::ops::Range<usize>> {
    let len = len as i64;
    let from_start = |at: i64| if at < 0 { at + len } else { at };
    let (start, end) = (from_start(start).max(0), from_start(end).min(len - 1));
    (start <= end).then(|| start as usize..end as usize + 1)
}
