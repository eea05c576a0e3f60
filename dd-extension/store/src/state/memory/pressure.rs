//! Decides when the replica is under memory pressure, and helps it to free memory quickly.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use dd_gossip::{Replica, Time};

use crate::state::nanos;

/// Percentage of the memory limit above which the replica stops keeping tombstones and expired keys
/// for members that are down.
const START_PERCENT: u64 = 75;
/// Percentage of the memory limit at which the replica resumes keeping tombstones and expired keys
/// for members that are down.
const STOP_PERCENT: u64 = 70;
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

    /// Records that `in_use` of `max` bytes are in use.
    pub(super) fn record_usage(&self, in_use: u64, max: u64) {
        let percent = match self.is_on() {
            true => STOP_PERCENT,
            false => START_PERCENT,
        };
        self.is_on.store(in_use > max / 100 * percent, Relaxed);
    }

    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    pub(crate) fn can_evict(&self) -> bool {
        self.can_evict.load(Relaxed)
    }

    /// Returns whether to commit to disk ahead of the regular interval. Tombstones are kept until
    /// they are on disk, and may be all that keeps the node out of memory.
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
