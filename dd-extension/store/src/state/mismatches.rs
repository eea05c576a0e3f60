//! Records the reads that found only a value of another type. Subscriptions and scans have no
//! error for that, and see the key as missing.
//!
//! There is one record per pair of types, with a recent key as its example. The driver logs new
//! records, because a read may hold the replica lock, which a log subscriber must not delay.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crdt_core::Name;
use dd_gossip::Time;
use parking_lot::RwLock;

use crate::key::text::key_in_message;

/// Maximum number of records. Further pairs of types are ignored until a record expires.
const MAX_MISMATCHES: usize = 32;
/// How long a record lasts after its latest read.
const RETENTION: Duration = Duration::from_secs(600);
/// Minimum time between two updates of a record, so that most reads only need the read lock.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(crate) struct Mismatch {
    key: Name,
    wanted: Name,
    found: Name,
    read_at: Time,
    is_logged: bool,
}

impl Mismatch {
    pub(crate) fn describe(&self) -> String {
        format!(
            "the key {} was read as {}, but holds {}",
            key_in_message(&self.key),
            self.wanted.escape_ascii(),
            self.found.escape_ascii(),
        )
    }

    fn has_expired(&self, now: Time) -> bool {
        now.since(self.read_at) >= RETENTION
    }
}

#[derive(Debug, Default)]
pub(crate) struct Mismatches {
    /// An expired record stays until its place is needed, so that a rare read is only logged once.
    records: RwLock<Vec<Mismatch>>,
    has_unlogged: AtomicBool,
}

impl Mismatches {
    /// Records that `key` was read as the shape `wanted`, but holds `found`. Returns true if there
    /// is something new to log.
    pub(super) fn record(&self, now: Time, key: &[u8], wanted: &[u8], found: &[u8]) -> bool {
        let is_same =
            |it: &Mismatch| it.wanted.as_bytes() == wanted && it.found.as_bytes() == found;
        let is_fresh = |it: &Mismatch| is_same(it) && now.since(it.read_at) < REFRESH_INTERVAL;
        if self.records.read().iter().any(is_fresh) {
            return false;
        }
        let mut records = self.records.write();
        if let Some(record) = records.iter_mut().find(|it| is_same(it)) {
            record.key = Name::new(key);
            record.read_at = now;
            return false;
        }
        if records.len() == MAX_MISMATCHES {
            let Some(expired) = records.iter().position(|it| it.has_expired(now)) else {
                return false;
            };
            records.remove(expired);
        }
        records.push(Mismatch {
            key: Name::new(key),
            wanted: Name::new(wanted),
            found: Name::new(found),
            read_at: now,
            is_logged: false,
        });
        self.has_unlogged.store(true, Ordering::Relaxed);
        true
    }

    /// Returns the records that no earlier call has returned.
    pub(crate) fn take_unlogged(&self) -> Vec<Mismatch> {
        if !self.has_unlogged.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let mut records = self.records.write();
        self.has_unlogged.store(false, Ordering::Relaxed);
        let unlogged = records.iter().filter(|it| !it.is_logged).cloned().collect();
        records.iter_mut().for_each(|it| it.is_logged = true);
        unlogged
    }

    /// Returns the records that have not expired.
    pub(crate) fn current(&self, now: Time) -> Vec<Mismatch> {
        let records = self.records.read();
        records
            .iter()
            .filter(|it| !it.has_expired(now))
            .cloned()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_list_takes_a_new_record_once_another_has_expired() {
        let mismatches = Mismatches::default();
        let record = |now, n: usize| mismatches.record(now, b"key", b"a", &n.to_le_bytes());
        assert!((0..MAX_MISMATCHES).all(|n| record(Time::ZERO, n)));
        assert!(!record(Time::ZERO, MAX_MISMATCHES));
        assert_eq!(mismatches.take_unlogged().len(), MAX_MISMATCHES);

        let later = Time::ZERO + RETENTION;
        assert!(!record(later, 0));
        assert!(record(later, MAX_MISMATCHES));
        assert_eq!(mismatches.current(later).len(), 2);
        assert_eq!(mismatches.take_unlogged().len(), 1);
        assert_eq!(mismatches.records.read().len(), MAX_MISMATCHES);
    }
}
