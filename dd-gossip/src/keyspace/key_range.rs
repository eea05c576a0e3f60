//! Ranges of keys.

use std::ops::Bound;

use crdt_core::Name;
use crdt_core::kernel::{ChildrenRef, NodeRef};

/// A half-open range of keys. The default contains all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key, or `None` if the range has no lower bound.
    pub(crate) start: Option<Name>,
    /// The first key after the range, or `None` if it has no upper bound.
    pub(crate) end: Option<Name>,
}

impl KeyRange {
    /// Returns the first key of the range, or an empty slice if the range has no lower bound.
    pub fn start(&self) -> &[u8] {
        self.start.as_deref().unwrap_or_default()
    }

    /// Returns true if `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.start() <= key && self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Returns true if the range contains a key that starts with `prefix`.
    pub fn overlaps_prefix(&self, prefix: &[u8]) -> bool {
        self.contains(prefix) || self.start().starts_with(prefix)
    }

    /// Iterates over those `keys` that are in the range.
    pub(crate) fn select<'a>(
        &self,
        keys: ChildrenRef<'a>,
    ) -> impl Iterator<Item = (&'a [u8], NodeRef<'a>)> {
        let keys = keys.iter_from(Bound::Included(self.start()));
        keys.take_while(|(key, _)| self.contains(key))
    }
}
