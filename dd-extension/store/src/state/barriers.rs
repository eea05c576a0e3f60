//! Pending barriers (calls that wait for other nodes) and their timeouts.
//!
//! The driver's timer fires all of them, because a caller may wait on another runtime or on none.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dd_gossip::{Confirm, NodeId, Refresh, Replica, Time};
use parking_lot::Mutex;

use crate::state::diagnostics::BarrierCounts;
use crate::state::load::LastLoad;

/// Maximum pause between a write barrier that has failed and a call that counts as its retry.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(30);

/// The state that all barriers of a store share.
#[derive(Debug)]
pub(crate) struct Barriers {
    /// The default timeout, from [`StoreConfig::deadline`](crate::StoreConfig::deadline).
    pub(crate) timeout: Duration,
    pub(crate) deadlines: Deadlines,
    pub(crate) counts: Mutex<BarrierCounts>,
    pub(crate) retries: Retries,
}

impl Barriers {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            deadlines: Deadlines::default(),
            counts: Mutex::default(),
            retries: Retries::default(),
        }
    }
}

/// The write barriers that have timed out or were cancelled, and that their callers may retry.
///
/// A barrier does not know which writes its caller means. If a whole reset fits between two attempts,
/// the second one would succeed for writes that are gone.
#[derive(Debug, Default)]
pub(crate) struct Retries(Mutex<BTreeMap<LastLoad, Time>>);

impl Retries {
    /// Records that a barrier for writes since `loaded` has failed.
    pub(crate) fn record(&self, loaded: LastLoad, now: Time) {
        self.0.lock().insert(loaded, now + MAX_RETRY_PAUSE);
    }

    /// Returns the earliest load whose writes a barrier that begins `now` may be meant to confirm.
    pub(crate) fn earliest(&self, now: Time) -> Option<LastLoad> {
        let mut expected = self.0.lock();
        expected.retain(|_, until| now <= *until);
        expected.keys().next().copied()
    }
}

/// The pending deadlines, at most one per barrier. A sequence number makes each one unique.
#[derive(Debug, Default)]
pub(crate) struct Deadlines(Mutex<PendingDeadlines>);

#[derive(Debug, Default)]
struct PendingDeadlines {
    deadlines: BTreeSet<Deadline>,
    next: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Deadline(Time, u64);

impl Deadlines {
    /// Returns the earliest pending deadline.
    pub(crate) fn next(&self) -> Option<Time> {
        self.0.lock().deadlines.first().map(|first| first.0)
    }

    /// Removes the deadlines that have passed by `now`. Returns true if there were any, in which
    /// case the caller must wake the waiters.
    pub(crate) fn remove_expired(&self, now: Time) -> bool {
        let mut pending = self.0.lock();
        let before = pending.deadlines.len();
        while pending
            .deadlines
            .first()
            .is_some_and(|first| first.0 <= now)
        {
            pending.deadlines.pop_first();
        }
        pending.deadlines.len() < before
    }
}

/// A deadline that is removed when this is dropped.
pub(crate) struct Timer<'d>(&'d Deadlines, Deadline);

impl<'d> Timer<'d> {
    /// Registers a deadline. The caller must wake the driver afterwards.
    pub(crate) fn new(deadlines: &'d Deadlines, at: Time) -> Self {
        let mut pending = deadlines.0.lock();
        let deadline = Deadline(at, pending.next);
        pending.next += 1;
        pending.deadlines.insert(deadline);
        Self(deadlines, deadline)
    }

    /// Returns true once the driver has seen the deadline pass.
    pub(crate) fn has_fired(&self) -> bool {
        !self.0.0.lock().deadlines.contains(&self.1)
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.0.0.lock().deadlines.remove(&self.1);
    }
}

/// A barrier that is registered with the replica.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Barrier {
    Confirm(Confirm),
    Refresh(Refresh),
}

impl Barrier {
    pub(crate) fn answered(self, replica: &Replica) -> Vec<NodeId> {
        match self {
            Self::Confirm(barrier) => replica.confirmed_by(barrier),
            Self::Refresh(barrier) => replica.refreshed_by(barrier),
        }
    }

    pub(crate) fn end(self, replica: &mut Replica) {
        match self {
            Self::Confirm(barrier) => replica.end_confirm(barrier),
            Self::Refresh(barrier) => replica.end_refresh(barrier),
        }
    }
}
