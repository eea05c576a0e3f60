//! Decides when the replica is under memory pressure, and helps it to free memory quickly.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use dd_gossip::{Replica, Time};

use crate::state::nanos;

/// Percentage of the memory limit above which the replica stops keeping tombstones and expired keys
/// for members that are down.
const START_PERCENT: u64 = 75;
/// Replaces `START_PERCENT` once the process has used half of its memory ceiling. It is lower
/// because short-lived small keys fragment the heap, and a disk snapshot keeps in memory all keys
/// that are deleted while it is written.
const START_PERCENT_IN_LARGE_PROCESS: u64 = 40;
/// How many percentage points memory usage must fall below the threshold before the replica resumes
/// keeping tombstones and expired keys for members that are down.
const HYSTERESIS_PERCENT: u64 = 5;
/// Minimum interval between the extra disk commits of a node that is out of memory.
const COMMIT_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct Pressure {
    /// Whether eviction is configured.
    pub(crate) evicts: bool,
    /// Whether the replica had keys to evict after the last local write or driver tick.
    can_evict: AtomicBool,
    is_on: AtomicBool,
    /// Earliest time of the next extra commit, in nanoseconds since startup.
    next_commit_at: AtomicU64,
}

impl Pressure {
    pub(super) fn record_replica(&self, replica: &Replica) {
        self.can_evict.store(replica.can_evict(), Relaxed);
    }

    /// Records that `in_use` of `max` bytes are in use, and whether the process has used half of
    /// its ceiling.
    pub(super) fn record_usage(&self, in_use: u64, max: u64, is_process_large: bool) {
        let start = match is_process_large {
            true => START_PERCENT_IN_LARGE_PROCESS,
            false => START_PERCENT,
        };
        let percent = start - u64::from(self.is_on()) * HYSTERESIS_PERCENT;
        self.is_on.store(in_use > max / 100 * percent, Relaxed);
    }

    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    pub(crate) fn can_evict(&self) -> bool {
        self.can_evict.load(Relaxed)
    }

    /// Returns whether to commit to disk ahead of the regular interval. Tombstones cannot be freed
    /// until they are on disk, and freeing them may bring the node back under its memory limit.
    pub(super) fn take_commit(&self, now: Time, replica: &Replica) -> bool {
        let is_due = nanos(now) >= self.next_commit_at.load(Relaxed)
            && replica.events_not_on_disk().is_some_and(|count| count > 0);
        if is_due {
            self.next_commit_at
                .store(nanos(now + COMMIT_INTERVAL), Relaxed);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_starts_earlier_in_a_large_process() {
        let pressure = Pressure::default();
        let is_on = |in_use, is_process_large| {
            pressure.record_usage(in_use, 100, is_process_large);
            pressure.is_on()
        };
        let expected = [false, true, true, false];
        assert_eq!([75, 76, 71, 70].map(|it| is_on(it, false)), expected);
        assert_eq!([40, 41, 36, 35].map(|it| is_on(it, true)), expected);
    }
}
