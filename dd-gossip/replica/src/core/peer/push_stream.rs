//! Keeps a replica from requesting events that are already on their way.
//!
//! A sync starts from what its receiver has reported, so it repeats every push that is in flight.
//! On a saturated link, contexts always differ, and each comparison would resend the whole queue.
//!
//! We therefore request nothing after a comparison with a peer whose pushes are arriving. Its next
//! push either delivers what we lack, or depends on it and so triggers a request. If no push
//! follows, we compare again.

use std::time::Duration;

use dd_gossip_types::Time;

use crate::core::peer::catch_up::CatchUp;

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
    /// Starts to wait for the peer's next push, if its pushes have no gaps and a frame has arrived
    /// in the last `within`. Returns false if the missing events have to be requested instead.
    pub(crate) fn try_await_push(&mut self, now: Time, within: Duration) -> bool {
        let is_recent = |at| now < at + within;
        let is_flowing =
            self.incoming.has_base() && self.pushes.last_frame_at.is_some_and(is_recent);
        self.pushes.awaits_push |= is_flowing;
        is_flowing
    }
}
