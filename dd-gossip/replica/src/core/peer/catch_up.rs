//! The state of receiving events from a peer: its ordinary pushes, and the missing events that we
//! fetch from it.

use crdt_core::Context;
use dd_gossip_sync::{FrameLoss, IncomingSync};
use dd_gossip_types::Time;

use crate::core::peer::push_stream::PushStream;

#[derive(Clone, Debug, Default)]
pub(crate) struct CatchUp {
    /// The first whole context that the peer reported. A starting replica waits for its events.
    pub(crate) first_context: Option<Context>,
    /// When the peer reported a context with events that we were missing, and that context.
    pub(crate) missing: Option<(Time, Context)>,
    /// The same for a routine comparison, which must not take the timer of a quorum read.
    pub(crate) expected: Option<(Time, Context)>,
    /// When we first requested missing events from the peer, or last received some of them.
    /// Cleared once all have arrived.
    pub(crate) asked: Option<Time>,
    /// Whether we need a sync from the peer, but postponed the request because we are already
    /// fetching from another peer.
    pub(crate) deferred: bool,
    /// When we discarded data from the peer and postponed the request, if we try again soon.
    pub(crate) deferred_at: Option<Time>,
    /// When we last gave the peer's buffered pushes more time, because we could not ask it.
    pub(crate) buffer_extended_at: Time,
    /// Whether we ignored data frames from the peer, and must request their events again.
    pub(crate) has_dropped_frames: bool,
    /// Whether we discarded a reconciliation from the peer for lack of memory, and still lack its
    /// events.
    pub(crate) does_not_fit: bool,
    /// When to request events again, after such a reconciliation or repeated frame loss.
    pub(crate) retry_at: Option<Time>,
    pub(crate) incoming: IncomingSync,
    pub(crate) loss: FrameLoss,
    pub(crate) pushes: PushStream,
    /// Number of events received in syncs and reconciliations, including duplicates.
    pub(crate) brought: u64,
}

impl CatchUp {
    /// Ends any backoff after frame loss, because the peer's data has arrived.
    pub(crate) fn end_backoff(&mut self) {
        if self.loss.is_persistent() {
            self.retry_at = None;
        }
        self.loss.reset();
    }

    /// Returns whether we have requested missing events from the peer, or have been receiving them,
    /// at any time since `then`.
    pub(crate) fn is_under_way(&self, then: Time) -> bool {
        self.was_asked_since(then) || self.incoming.is_catching_up(then)
    }

    /// Returns whether [`asked`](Self::asked) is `then` or later.
    pub(crate) fn was_asked_since(&self, then: Time) -> bool {
        self.asked.is_some_and(|asked| asked >= then)
    }
}
