//! The values that an event can write: a marker without data, bytes, or one replica's share of a
//! counter.

use alloc::sync::Arc;

use dd_crdt_causality::{Dot, ReplicaId};

/// Maximum absolute value of a counter run's total, chosen so that sums of totals cannot overflow.
pub const MAX_TOTAL: i128 = 1 << 96;

/// The value of a live dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// No data: only the presence of the dot matters, as for a set element or a flag.
    Unit,
    /// Opaque bytes, such as the value of a register.
    Bytes(Arc<[u8]>),
    /// One replica's share of a counter. The entry's dot is the run's newest increment.
    Run(Run),
}

/// Consecutive increments of one counter by one replica, stored as their total.
///
/// A tombstone does not remove increments individually. Instead, it *cuts* the run at the newest
/// increment that the removal saw. The run then contributes `total - cut_total` to the counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// Sequence number of the first increment, which identifies the run.
    pub start: u64,
    /// Sum of all increments in the run.
    pub total: i128,
    /// Sequence number of the newest increment that was removed, or 0 if none was.
    pub cut_seq: u64,
    /// Sum of the increments up to and including `cut_seq`.
    pub cut_total: i128,
}

impl Run {
    /// Returns the run with `n` added to its total, clamped to ±[`MAX_TOTAL`].
    pub(crate) fn plus(self, n: i128) -> Self {
        let total = self.total.saturating_add(n).clamp(-MAX_TOTAL, MAX_TOTAL);
        Self { total, ..self }
    }

    /// Merges two counter runs from the same replica at the same path, given the newest dot of
    /// each.
    ///
    /// If they start at different increments, the later run wins outright, because the replica only
    /// started it after the earlier one was dead. For two versions of the same run, the result has
    /// the newest total and the greatest cut (removed prefix).
    pub(crate) fn join(&self, dot: Dot, other: &Self, other_dot: Dot) -> (Dot, Self) {
        let (newest, older) = if (self.start, dot.seq) >= (other.start, other_dot.seq) {
            ((dot, *self), other)
        } else {
            ((other_dot, *other), self)
        };
        let (dot, mut run) = newest;
        if older.start == run.start && older.cut_seq > run.cut_seq {
            (run.cut_seq, run.cut_total) = (older.cut_seq, older.cut_total);
        }
        (dot, run)
    }

    /// Returns the amount that this run contributes to the counter.
    #[inline]
    pub fn amount(&self) -> i128 {
        self.total.saturating_sub(self.cut_total)
    }
}

/// A live dot and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The event that wrote the value. For a counter run, its newest increment.
    pub dot: Dot,
    /// The value that the event wrote.
    pub value: Value,
}

impl From<(Dot, Run)> for Entry {
    fn from((dot, run): (Dot, Run)) -> Self {
        let value = Value::Run(run);
        Self { dot, value }
    }
}

/// A borrowed [`Entry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryRef<'a> {
    /// The event that wrote the value. For a counter run, its newest increment.
    pub dot: Dot,
    /// The value that the event wrote.
    pub value: ValueRef<'a>,
}

/// A borrowed [`Value`].
#[derive(Clone, Copy, Debug, Eq)]
pub enum ValueRef<'a> {
    /// No data.
    Unit,
    /// Opaque bytes.
    Bytes(&'a [u8]),
    /// One replica's share of a counter.
    Run(Run),
}

impl PartialEq for ValueRef<'_> {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        match (*self, *other) {
            (Self::Unit, Self::Unit) => true,
            // Versions of a tree share their large payloads. Without the first check, finding a
            // small change would read every such payload beside it.
            (Self::Bytes(a), Self::Bytes(b)) => core::ptr::eq(a, b) || a == b,
            (Self::Run(a), Self::Run(b)) => a == b,
            (Self::Unit | Self::Bytes(_) | Self::Run(_), _) => false,
        }
    }
}

impl Value {
    /// Borrows the value.
    #[inline]
    pub fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Self::Unit => ValueRef::Unit,
            Self::Bytes(bytes) => ValueRef::Bytes(bytes),
            Self::Run(run) => ValueRef::Run(*run),
        }
    }
}

impl<'a> From<&'a Entry> for EntryRef<'a> {
    fn from(entry: &'a Entry) -> Self {
        let (dot, value) = (entry.dot, entry.value.as_ref());
        Self { dot, value }
    }
}

impl EntryRef<'_> {
    /// Creates an entry with no payload (`Value::Unit`).
    pub(crate) fn unit(dot: Dot) -> Self {
        Self {
            dot,
            value: ValueRef::Unit,
        }
    }

    /// Returns an owned copy.
    pub fn to_entry(self) -> Entry {
        let value = match self.value {
            ValueRef::Unit => Value::Unit,
            ValueRef::Bytes(bytes) => Value::Bytes(bytes.into()),
            ValueRef::Run(run) => Value::Run(run),
        };
        Entry {
            dot: self.dot,
            value,
        }
    }

    /// Returns the dot and the run if this entry is a counter run from `replica`.
    #[inline]
    pub fn run_of(self, replica: ReplicaId) -> Option<(Dot, Run)> {
        match self.value {
            ValueRef::Run(run) if self.dot.replica == replica => Some((self.dot, run)),
            _ => None,
        }
    }
}
