//! Adds floats to strings, hash fields and scores.
//!
//! Each of these is a register plus a counter of billionths. An increment that goes into the
//! counter is *counted*, and merges with concurrent ones. Any other overwrites the register with
//! the sum, and of two concurrent overwrites, one is lost.
//!
//! Computed floats rarely fit into nine decimals, so we round them wherever other nodes may write
//! concurrently. The reply is never rounded, because Prometheus clients recognize a new metric by a
//! reply that has reached their increment.

use std::fmt::Display;

use crdt_core::CountedRegisterEdit;
use dd_redis_protocol::ErrorReply;
use dd_redis_types::extended::Extended;
use dd_redis_types::number::{billionths, decimal_text, float, float_in_billionths};
use dd_redis_types::{Blob, score, text};

use crate::keyspace::Writer;

/// The magnitude in billionths at which a replica's total in a counter saturates.
const COUNTER_CAPACITY: u128 = 1 << 96;

/// What to do with an increment that can't be counted exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Inexact {
    /// Round it to billionths, and count that.
    Round,
    /// Overwrite the number with the sum, which is as precise as in Redis.
    Overwrite,
}

impl Inexact {
    /// Returns the rule for the client of `w`.
    pub(super) fn of(w: &Writer<'_, '_>) -> Self {
        match w.is_alone || w.is_primary_port {
            true => Self::Overwrite,
            false => Self::Round,
        }
    }
}

/// Adds the decimal `by` to a string or hash field, and returns the sum. A missing one counts as 0.
pub(super) fn add_to_string(
    mut edit: CountedRegisterEdit<'_, Blob>,
    by: &[u8],
    inexact: Inexact,
    not_a_float: ErrorReply,
) -> Result<String, ErrorReply> {
    let number = match edit.view().is_empty() {
        true => b"0".to_vec(),
        false => text(&edit.view())?,
    };
    let exact = billionths(by);
    if let (Some(previous), Some(by)) = (billionths(&number), exact) {
        count(&mut edit, &number, by);
        return Ok(decimal_text(previous + by));
    }
    let (previous, by) = extended_operands(&number, by, not_a_float)?;
    let sum = previous.plus(&by).to_string();
    let counted = match inexact {
        Inexact::Round if by.is_zero() => Some(0),
        Inexact::Round => exact.or_else(|| rounded(&by)),
        // In Redis, adding 0 rewrites a number such as `1e-12` without its exponent.
        Inexact::Overwrite => (by.is_zero() && sum.as_bytes() == number).then_some(0),
    };
    match counted.filter(|by| fits(edit.view().added(), *by)) {
        Some(by) => count(&mut edit, &number, by),
        None => edit.set(sum.as_bytes()),
    }
    Ok(sum)
}

/// Adds `by` to a score, and returns the sum.
pub(super) fn add_to_score(
    mut edit: CountedRegisterEdit<'_, f64>,
    by: f64,
    inexact: Inexact,
) -> Result<f64, ErrorReply> {
    let sum = score(&edit.view())? + by;
    if sum.is_nan() {
        return Err(ErrorReply::new("ERR resulting score is not a number (NaN)"));
    }
    let exact = float_in_billionths(by);
    let counted = match inexact {
        Inexact::Round if sum.is_finite() => exact.or_else(|| rounded(by)),
        _ => exact,
    };
    match counted.filter(|by| fits(edit.view().added(), *by)) {
        Some(by) => edit.add(by),
        None => edit.set(&sum),
    }
    match exact {
        // The counter adds decimals exactly, so it is more precise than `sum`.
        Some(_) => Ok(score(&edit.view())?),
        None => Ok(sum),
    }
}

/// Adds `by` billionths to a string that currently reads as `number`.
fn count(edit: &mut CountedRegisterEdit<'_, Blob>, number: &[u8], by: i128) {
    // Normalize a number such as `5.0`. Otherwise that spelling, which `INCR` rejects, would
    // reappear whenever the increments add up to 0.
    if let Some(plain) = billionths(number).map(decimal_text)
        && plain.as_bytes() != number
    {
        edit.set(plain.as_bytes());
    }
    edit.add(by);
}

/// Parses the stored `number` and its increment `by`. Fails unless both are finite.
fn extended_operands(
    number: &[u8],
    by: &[u8],
    not_a_float: ErrorReply,
) -> Result<(Extended, Extended), ErrorReply> {
    let (previous, added) = (Extended::parse(number), Extended::parse(by));
    if previous.is_none() && float(number).is_none() {
        return Err(not_a_float);
    }
    if added.is_none() && float(by).is_none() {
        return Err(ErrorReply::NOT_A_FLOAT);
    }
    // An operand that parses as a float but not as an `Extended` is infinite.
    let infinite = || ErrorReply::new("ERR increment would produce NaN or Infinity");
    previous.zip(added).ok_or_else(infinite)
}

/// Rounds the magnitude of `by` to the nearest billionth, so that `by` and `-by` cancel out.
/// Returns `None` if it is too large for a counter, or if rounding would drop it altogether.
fn rounded(by: impl Display) -> Option<i128> {
    billionths(format!("{by:.9}").as_bytes()).filter(|by| *by != 0)
}

/// Returns whether a counter whose sum is `added` has room for `by`. That assumes that the shares of
/// the replicas don't cancel each other out, because each saturates by itself.
fn fits(added: i128, by: i128) -> bool {
    by == 0 || added.saturating_add(by).unsigned_abs() < COUNTER_CAPACITY
}
