//! The values that each key may hold, given the writes that were sent and confirmed.
//!
//! `crash` and `upgrade` check their nodes against this. A value is a list of *items*. An absent
//! key has none, and a counter has one, which is a number.

use std::collections::BTreeMap;
use std::fmt;

/// The way in which a value differs from the confirmed one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Lost,
    Resurrected,
    Overcounted,
    Disordered,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lost => "a confirmed write is lost",
            Self::Resurrected => "deleted data is back",
            Self::Overcounted => "a counter is too high",
            Self::Disordered => "items are repeated or out of order",
        })
    }
}

/// The expected state of every key that was ever written.
#[derive(Clone)]
pub(crate) struct Ledger<K>(BTreeMap<K, Entry>);

#[derive(Clone, Default)]
struct Entry {
    confirmed: Vec<String>,
    /// The value after each write that may or may not have happened, oldest first.
    unconfirmed: Vec<Vec<String>>,
}

impl<K: Copy + Ord> Ledger<K> {
    pub(crate) fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Returns all keys, including the deleted ones.
    pub(crate) fn keys(&self) -> impl Iterator<Item = K> {
        self.0.keys().copied()
    }

    /// Returns the value of `key` after its confirmed writes.
    pub(crate) fn confirmed(&self, key: K) -> &[String] {
        self.0.get(&key).map_or(&[], |entry| &entry.confirmed)
    }

    /// Returns the value of `key` if its unconfirmed writes have happened too.
    pub(crate) fn latest(&self, key: K) -> &[String] {
        self.unconfirmed(key)
            .last()
            .map_or(self.confirmed(key), Vec::as_slice)
    }

    /// Records an unconfirmed write that changes `key` to `items`.
    pub(crate) fn attempt(&mut self, key: K, items: Vec<String>) {
        self.0.entry(key).or_default().unconfirmed.push(items);
    }

    /// Confirms the oldest unconfirmed write of `key`, which must have one.
    pub(crate) fn confirm(&mut self, key: K) {
        let entry = self.0.entry(key).or_default();
        entry.confirmed = entry.unconfirmed.remove(0);
    }

    /// Records that `key` holds `items`. Writes that were unconfirmed must not take effect later.
    pub(crate) fn settle(&mut self, key: K, items: Vec<String>) {
        let entry = self.0.entry(key).or_default();
        entry.confirmed = items;
        entry.unconfirmed.clear();
    }

    /// Checks that `key` may hold the value `found`.
    pub(crate) fn check(&self, key: K, found: &[String]) -> Result<(), Fault> {
        let expected = self.confirmed(key);
        if found == expected || self.unconfirmed(key).iter().any(|items| items == found) {
            Ok(())
        } else if count(found) > count(expected) {
            Err(Fault::Overcounted)
        } else if expected.iter().any(|item| !found.contains(item)) {
            Err(Fault::Lost)
        } else if found.iter().any(|item| !expected.contains(item)) {
            Err(Fault::Resurrected)
        } else {
            Err(Fault::Disordered)
        }
    }

    fn unconfirmed(&self, key: K) -> &[Vec<String>] {
        self.0.get(&key).map_or(&[], |entry| &entry.unconfirmed)
    }
}

/// Returns the value of a counter, or 0 if `items` is not a counter.
pub(crate) fn count(items: &[String]) -> u64 {
    items
        .first()
        .and_then(|item| item.parse().ok())
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn only_unconfirmed_writes_may_be_missing() {
        let mut ledger = Ledger::new();
        ledger.attempt(0, items("a b"));
        ledger.attempt(0, items("a b c"));
        assert_eq!(ledger.check(0, &[]), Ok(()));
        ledger.confirm(0);
        assert_eq!(ledger.check(0, &[]), Err(Fault::Lost));
        assert_eq!(ledger.check(0, &items("a b")), Ok(()));
        assert_eq!(ledger.check(0, &items("a b c")), Ok(()));
        assert_eq!(ledger.check(0, &items("b a")), Err(Fault::Disordered));
        ledger.settle(0, items("a b"));
        assert_eq!(ledger.check(0, &items("a b c")), Err(Fault::Resurrected));
    }
}
