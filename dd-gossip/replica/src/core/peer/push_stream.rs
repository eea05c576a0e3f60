//! Keeps a replica from requesting events that are already on their way.
//!
//! A sync starts from what its receiver has reported, so it repeats every push that is in flight.
//! On a saturated link, contexts always differ, and each comparison would resend the whole queue.
//!
//! We therefore request nothing after a comparison with a peer whose pushes are arriving. Its next
//! push either delivers what we lack, or depends on it and so triggers a request. If no push
//! follows for 250 ms, we compare again. That can delay the request for a third node's events by up
//! to 500 ms.
//!
//! Two nodes that receive a third one's pushes are never equal either, so each digest starts a sync,
//! and a burst of writes copies most of its snapshot. Their routine comparisons therefore send a
//! context instead. Its receiver can see that it only lacks those pushes, and waits for them. A node
//! that is ahead does not reply to a context, so we still send digests while we are pushing
//! ourselves, and otherwise one every 8 s.
//!
//! A quorum read also waits 250 ms for the events that a response reports. If their writer is not
//! connected, a member that has caught up requests them at once, unless it is already syncing or the
//! cluster has regions. Beside a broken link, each read can therefore cost a sync.

use std::time::Duration;

use crdt_core::{Context, ReplicaId};
use dd_gossip_types::{NodeId, Time};

use crate::core::Core;
use crate::core::peer::catch_up::CatchUp;
use crate::core::peer::control_queue::ControlFrame;
use crate::core::peers::{PeerFlag, Peers};

/// The pushes that arrive from a peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct PushStream {
    /// When the last frame arrived. A large push can take seconds.
    last_frame_at: Option<Time>,
    /// Whether we have skipped a request, and no push has begun since.
    awaits_push: bool,
}

impl PushStream {
    /// Records the arrival of frame `number` of a push.
    pub(crate) fn record_frame(&mut self, now: Time, number: u64) {
        self.last_frame_at = Some(now);
        self.awaits_push &= number > 0;
    }

    /// Returns when the last frame arrived, if we are waiting for another push.
    pub(crate) fn waits_since(&self) -> Option<Time> {
        self.last_frame_at.filter(|_| self.awaits_push)
    }

    pub(crate) fn stop_waiting(&mut self) {
        self.awaits_push = false;
    }
}

impl CatchUp {
    /// Returns whether the peer's pushes have no gaps, and a frame has arrived in the last `within`.
    fn is_flowing(&self, now: Time, within: Duration) -> bool {
        let is_recent = |at| now < at + within;
        self.incoming.has_base() && self.pushes.last_frame_at.is_some_and(is_recent)
    }

    /// Starts to wait for the peer's next push, if its pushes are flowing. Returns false if the
    /// missing events have to be requested instead.
    pub(crate) fn try_await_push(&mut self, now: Time, within: Duration) -> bool {
        let is_flowing = self.is_flowing(now, within);
        self.pushes.awaits_push |= is_flowing;
        is_flowing
    }
}

impl Peers {
    /// Reports new events to the peers whose digests we answered without a request, until their
    /// next push. They may be waiting to confirm a third node's events, which we only acknowledge
    /// to that node.
    pub(crate) fn report_after_skipped_requests(&mut self, now: Time) {
        if self.flagged(PeerFlag::SkippedRequest).is_empty() {
            return;
        }
        for node in self.flagged(PeerFlag::SkippedRequest).clone() {
            match self.process_mut(&node) {
                Ok(process) if process.catch_up.pushes.awaits_push => {
                    process.queue_context(now, false)
                }
                _ => self.set_flag(PeerFlag::SkippedRequest, &node, false),
            }
        }
    }
}

impl Core {
    /// Returns the writers whose pushes are arriving, unless we may need a sync with `node` anyway.
    fn awaited_writers(&self, now: Time, node: &NodeId) -> Vec<ReplicaId> {
        let may_wait = self.is_caught_up()
            && !self.is_reader()
            && self.syncing.unsettled().0.is_empty()
            && self
                .peers
                .process(node)
                .is_some_and(|it| !it.in_remote_region && it.catch_up.incoming.has_base());
        self.peers
            .processes()
            .filter(|it| may_wait && it.catch_up.is_flowing(now, self.config.timing.hold))
            .map(|it| it.replica)
            .collect()
    }

    /// Starts a comparison with `node` that no caller waits for. Returns whether it sends a digest.
    pub(crate) fn compare_routinely(&mut self, now: Time, node: &NodeId) -> bool {
        let may_be_equal = self.awaited_writers(now, node).is_empty();
        if let Ok(process) = self.peers.process_mut(node) {
            match may_be_equal {
                true => process.control.add(ControlFrame::Digest),
                false => process.queue_context(now, false),
            }
        }
        may_be_equal
    }

    /// Returns whether all that we lack of `theirs`, the context of `node`, is being pushed to us.
    pub(crate) fn is_being_pushed(&self, now: Time, node: &NodeId, theirs: &Context) -> bool {
        let (here, writers) = (self.keys.context(), self.awaited_writers(now, node));
        theirs
            .without(here)
            .all(|(origin, ..)| writers.contains(&origin))
            && theirs.has_seals_in(here)
    }
}
