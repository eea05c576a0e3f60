//! Accumulates changed keys until the caller takes them.

use std::collections::BTreeMap;

use crdt_core::Name;

use crate::key_versions::KeyVersions;

/// Maximum number of buffered entries. Beyond it, entries for the same key are merged. If more than
/// half remain, we report that all keys have changed.
const MAX_CHANGED: usize = 65_536;

/// Buffer capacity, in entries, that is retained after the changes are taken.
const RETAINED_CAPACITY: usize = 64;

/// A set of changed keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changed {
    /// The keys that changed, each with its number of changes (local updates or received deltas).
    Keys(BTreeMap<Name, u64>),
    /// Too many keys changed to track them individually.
    All,
}

/// A buffer of changes. Recording only appends, which keeps writes fast. Entries are aggregated
/// when they are taken.
#[derive(Clone, Debug, Default)]
pub(crate) struct Changes {
    /// Keys and change counts in arrival order. A key may appear more than once.
    keys: Vec<(Name, u64)>,
    all: bool,
    pub(super) versions: KeyVersions,
}

impl Changes {
    /// Records one change to `key`.
    pub(crate) fn record(&mut self, key: Name) {
        self.versions.bump(&key);
        if self.all {
            return;
        }
        match self.keys.last_mut() {
            Some((last, count)) if *last == key => *count += 1,
            _ => self.keys.push((key, 1)),
        }
        if self.keys.len() > MAX_CHANGED {
            self.compact();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.all && self.keys.is_empty()
    }

    /// Iterates over the changed keys without taking them, or returns `None` if all have changed.
    pub(crate) fn peek(&self) -> Option<impl Iterator<Item = &Name>> {
        (!self.all).then(|| self.keys.iter().map(|(key, _)| key))
    }

    pub(crate) fn clear(&mut self) {
        self.all = false;
        self.keys.clear();
        self.keys.shrink_to(RETAINED_CAPACITY);
    }

    pub(crate) fn take(&mut self) -> Changed {
        if std::mem::take(&mut self.all) {
            return Changed::All;
        }
        self.merge_duplicates();
        // `merge_duplicates` sorted the keys, which makes building the map faster.
        let keys = self.keys.drain(..).collect();
        self.keys.shrink_to(RETAINED_CAPACITY);
        Changed::Keys(keys)
    }

    /// Sorts the entries and merges those with the same key, summing their counts.
    fn merge_duplicates(&mut self) {
        self.keys.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        self.keys.dedup_by(|(key, count), (before, sum)| {
            let same = key == before;
            *sum += if same { *count } else { 0 };
            same
        });
    }

    /// Compacts the buffer. If that frees less than half of it, marks all keys as changed.
    fn compact(&mut self) {
        self.merge_duplicates();
        if self.keys.len() > MAX_CHANGED / 2 {
            self.all = true;
            self.keys = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: usize) -> Name {
        Name::new(format!("key {n}").as_bytes())
    }

    #[test]
    fn changes_are_counted_per_key() {
        let mut changes = Changes::default();
        assert!(changes.is_empty());
        // Record far more changes than the buffer holds, but to only a few distinct keys.
        for n in 0..4 * MAX_CHANGED {
            changes.record(key(n % 3));
            assert!(changes.keys.len() <= MAX_CHANGED);
        }
        changes.record(key(9));
        changes.record(key(9));
        let Changed::Keys(keys) = changes.take() else {
            panic!("expected individual keys");
        };
        let all: u64 = keys.values().sum();
        assert_eq!((keys.len(), all), (4, 4 * MAX_CHANGED as u64 + 2));
        assert_eq!(keys[&key(9)], 2);
        assert!(changes.is_empty());
    }

    #[test]
    fn overflow_reports_all_keys_until_taken() {
        let mut changes = Changes::default();
        (0..=MAX_CHANGED).for_each(|n| changes.record(key(n)));
        changes.record(key(0));
        assert!(!changes.is_empty() && changes.keys.capacity() == 0);
        assert_eq!(changes.take(), Changed::All);
        assert!(changes.is_empty());
        (0..MAX_CHANGED).for_each(|n| changes.record(key(n)));
        assert!(matches!(changes.take(), Changed::Keys(keys) if keys.len() == MAX_CHANGED));
        assert!(changes.keys.capacity() <= 64);
    }
}
