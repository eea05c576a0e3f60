//! The wait for its vote, before a node first reports that it has started.
//!
//! A rolling restart stops the next node as soon as this one reports that. In a cluster of three, a
//! node without a vote then can't get one, and majority calls fail until the next node is back.
//! Reads and writes don't wait, and neither does [`Store::ready`](crate::Store::ready).

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dd_gossip::Time;

/// Maximum time from catching up to the report. The vote may need a member that never returns.
const MAX_VOTE_WAIT: Duration = Duration::from_secs(10);

/// Tracks the wait, which happens at most once in the life of a store.
#[derive(Debug, Default)]
pub(crate) struct FirstVote {
    /// Unset for a store that is ready from the start, because it is the only member.
    deadline: OnceLock<Time>,
    is_over: AtomicBool,
}

impl FirstVote {
    /// Starts the wait. Call this before the store becomes ready. Later calls do nothing.
    pub(crate) fn begin(&self, now: Time) {
        self.deadline.get_or_init(|| now + MAX_VOTE_WAIT);
    }

    /// Returns whether a store that is ready still waits. Once it has returned `false`, it always
    /// does, without calling `lacks_vote`.
    pub(crate) fn is_awaited(&self, now: Time, lacks_vote: impl FnOnce() -> bool) -> bool {
        let is_awaited = !self.is_over.load(Ordering::Relaxed)
            && self.deadline.get().is_some_and(|deadline| now < *deadline)
            && lacks_vote();
        self.is_over.fetch_or(!is_awaited, Ordering::Relaxed);
        is_awaited
    }
}
