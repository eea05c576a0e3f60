//! Makes an incomplete cluster wait before it seals.
//!
//! A node that bootstraps by mistake does not know the members of the real cluster. It would take
//! their processes for dead, and seal them without having seen all their events.

use std::time::Duration;

use crdt_core::holds;
use dd_gossip_types::Time;

use crate::core::Core;

/// The smallest complete cluster. A single node can't tell whether it is meant to be alone.
const MIN_COMPLETE_SIZE: usize = 2;
/// Maximum number of tombstones, of about 100 bytes each, that the wait may hold back. Without a
/// limit, deleting the counters from before a restart would free no memory for a day.
const MAX_AWAITING_SEAL: usize = 4096;

/// Tracks whether this process has known all members of its cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Completeness {
    pub(crate) configured_size: Option<usize>,
    /// How long earlier processes of this node have waited for the missing members.
    pub(crate) waited_before: Duration,
    /// The largest number of members that this process has known at once.
    most_members: usize,
    started: Time,
}

impl Completeness {
    pub(crate) fn new(now: Time, members: usize) -> Self {
        Self {
            configured_size: None,
            waited_before: Duration::ZERO,
            most_members: members,
            started: now,
        }
    }

    pub(crate) fn record_members(&mut self, members: usize) {
        self.most_members = self.most_members.max(members);
    }

    /// Begins the wait again, because there is nothing to seal. Otherwise a disk image would carry
    /// a wait that is already over, and at once seal the process that was running when it was
    /// taken.
    pub(crate) fn restart_wait(&mut self, now: Time) {
        self.waited_before = Duration::ZERO;
        self.started = now;
    }

    /// Returns whether this process has never known as many members as are configured.
    pub(crate) fn expects_members(&self) -> bool {
        self.configured_size
            .is_some_and(|size| self.most_members < size)
    }

    /// Implements [`Replica::incomplete_for`](crate::Replica::incomplete_for).
    pub(crate) fn incomplete_for(&self, core: &Core, now: Time) -> Option<Duration> {
        let size = self.configured_size.unwrap_or(0).max(MIN_COMPLETE_SIZE);
        let waited = self.waited_before.saturating_add(now.since(self.started));
        (self.most_members < size).then_some(waited.min(core.config.timing.away))
    }

    /// Returns true if a node that is missing from the member list may be presumed dead.
    /// `tombstones` is the number of those that can't be collected until then.
    pub(crate) fn allows_sealing(&self, core: &Core, now: Time, tombstones: usize) -> bool {
        self.incomplete_for(core, now)
            .is_none_or(|waited| waited >= core.config.timing.away)
            || tombstones > MAX_AWAITING_SEAL && holds!("tombstones-end-wait-for-members")
            || !holds!("incomplete-cluster-delays-seal")
    }
}
