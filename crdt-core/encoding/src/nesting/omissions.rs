//! The parts of a value that its encoding leaves out without an error.

use alloc::vec::Vec;
use core::fmt;

/// A part of a value that leaves no trace in the encoded bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Omission {
    /// A field of a binary payload that serde has skipped.
    Field(&'static str),
    /// A float that JSON has replaced with `null`.
    Float(NonFinite),
}

/// A float that is infinite or not a number.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct NonFinite {
    /// `inf`, `-inf` or `NaN`.
    value: &'static str,
    /// The innermost field of a struct that contains the float.
    field: Option<&'static str>,
}

impl NonFinite {
    /// Returns `None` if `float` is finite.
    pub(super) fn of(float: f64, field: Option<&'static str>) -> Option<Self> {
        let value = match float {
            f64::INFINITY => "inf",
            f64::NEG_INFINITY => "-inf",
            _ if float.is_nan() => "NaN",
            _ => return None,
        };
        Some(Self { value, field })
    }
}

impl fmt::Display for NonFinite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JSON has no number for {}", self.value)?;
        self.field
            .map_or(Ok(()), |field| write!(f, " in `{field}`"))
    }
}

/// How often each omission occurs in one encoding. The number of field names in the payload's type
/// bounds the length of the list.
#[derive(Default)]
pub(crate) struct Omissions(Vec<(Omission, usize)>);

impl Omissions {
    pub(super) fn add(&mut self, omission: Omission) {
        match self.0.iter_mut().find(|(other, _)| *other == omission) {
            Some((_, count)) => *count += 1,
            None => self.0.push((omission, 1)),
        }
    }

    /// Returns an omission that occurs less often in `other`.
    #[inline]
    pub(crate) fn missing_from(&self, other: &Self) -> Option<Omission> {
        let mut all = self.0.iter();
        let missing = all.find(|(omission, count)| other.count(*omission) < *count);
        missing.map(|(omission, _)| *omission)
    }

    pub(crate) fn any_float(&self) -> Option<NonFinite> {
        self.0.iter().find_map(|(omission, _)| match omission {
            Omission::Float(float) => Some(*float),
            Omission::Field(_) => None,
        })
    }

    fn count(&self, omission: Omission) -> usize {
        let found = self.0.iter().find(|(other, _)| *other == omission);
        found.map_or(0, |(_, count)| *count)
    }
}
