//! Per-peer state for pushing new events, both local and forwarded.

use std::collections::VecDeque;
use std::time::Duration;

use crdt_core::{Context, ReplicaId, holds};
use dd_gossip_types::Time;

use crate::core::peer::{Process, PushScope};

/// Maximum number of unacknowledged pushes per peer. Further pushes wait for an acknowledgement.
pub const MAX_UNACKNOWLEDGED: usize = 64;

/// Number of unsent events at which a push no longer waits for the push interval. Otherwise a long
/// interval would let more events accumulate than fit in one push.
const FULL_BATCH: u64 = 1024;

/// Number of pushes that an idle replica sends without waiting for the push interval. A web request
/// often writes a few keys in a row, and the next request may read them on another node.
const PUSH_BURST: u32 = 8;

#[derive(Clone, Debug, Default)]
pub(crate) struct Push {
    /// Whether a push is due now.
    pub(crate) is_due: bool,
    /// When the next push is due.
    pub(crate) due_at: Option<Time>,
    /// When the last push was sent.
    last: Option<Time>,
    /// How much of [`PUSH_BURST`] was used up at that time. This is a token bucket: each push takes
    /// a token, and each whole push interval between two pushes returns one.
    burst_used: u32,
    /// When the peer's last push arrived.
    pub(crate) heard: Option<Time>,
    /// When to compare contexts, so that the peer notices events we received from other peers.
    pub(crate) relay_at: Option<Time>,
    /// The sync id and context of each unacknowledged push.
    pub(crate) unacknowledged: VecDeque<(u64, Context)>,
    /// When the last frame of the newest push or sync was sent.
    pub(crate) finished_at: Time,
    /// The age of our oldest event that the peer has not acknowledged.
    pub(crate) lag: Duration,
    /// The age of the peer's oldest event that we have not acknowledged, as the peer reported it.
    pub(crate) reported_lag: Duration,
}

impl Push {
    /// Records that a push is sent at `now`. `interval` is the push interval.
    pub(crate) fn record_sent(&mut self, now: Time, interval: Duration) {
        let pause = self.last.map_or(Duration::ZERO, |last| now.since(last));
        let intervals = pause.as_nanos().checked_div(interval.as_nanos());
        let returned = intervals.and_then(|it| u32::try_from(it).ok());
        let used = self.burst_used.saturating_sub(returned.unwrap_or(u32::MAX));
        self.burst_used = (used + 1).min(PUSH_BURST);
        self.last = Some(now);
    }

    /// Returns whether a push was sent in the last `within`.
    pub(crate) fn was_sent(&self, now: Time, within: Duration) -> bool {
        self.last.is_some_and(|last| now < last + within)
    }

    /// Returns whether an acknowledgement is outstanding and has been for less than `timeout`.
    pub(crate) fn expects_ack(&self, now: Time, timeout: Duration) -> bool {
        !self.unacknowledged.is_empty() && now < self.finished_at + timeout
    }

    /// Returns whether a push is due and the window of unacknowledged pushes has room.
    pub(crate) fn is_ready(&self, now: Time) -> bool {
        let is_due = self.is_due || self.due_at.is_some_and(|at| at <= now);
        is_due && self.unacknowledged.len() < MAX_UNACKNOWLEDGED
    }
}

impl Process {
    /// Returns whether we received a push from the peer in the last `within`. A push tells us which
    /// events its sender has, so a separate comparison is unnecessary.
    pub(crate) fn has_pushed(&self, now: Time, within: Duration) -> bool {
        let heard = self.push.heard;
        // If pushes did not defer anti-entropy, nodes that write continuously would keep exchanging
        // their full contexts.
        holds!("pushes-defer-anti-entropy") && heard.is_some_and(|heard| now < heard + within)
    }

    /// Schedules a push if the peer has not been sent all our own events up to `newest`. If we also
    /// forward other nodes' events to the peer, it must have been sent everything in our context
    /// `here`. [`push_after`](Self::push_after) decides when it is due.
    #[inline]
    pub(crate) fn schedule_push(
        &mut self,
        now: Time,
        here: &Context,
        (own, newest): (ReplicaId, u64),
        interval: Duration,
    ) {
        let Some(base) = &self.outgoing.base else {
            return;
        };
        let sent = base.max(own);
        let lacks_events = match self.push_scope() {
            PushScope::Own => sent < newest,
            PushScope::All | PushScope::Region => base != here,
            PushScope::Nothing => false,
        };
        if !lacks_events {
            return;
        }
        if newest >= sent + FULL_BATCH {
            self.push.due_at = Some(now);
        } else if self.push.due_at.is_none() {
            self.push_after(now, interval);
        }
    }

    /// Schedules a push: for `now` during a burst, and otherwise no sooner than `interval` after the
    /// last one.
    pub(crate) fn push_after(&mut self, now: Time, interval: Duration) {
        let is_batching = self.push.burst_used == PUSH_BURST;
        let last = self.push.last.filter(|_| is_batching);
        let next = last.map_or(now, |last| (last + interval).max(now));
        self.push.due_at.get_or_insert(next);
    }

    /// Makes the scheduled push due now, if all earlier pushes are acknowledged.
    pub(crate) fn expedite_push(&mut self) {
        if self.push.unacknowledged.is_empty() && self.push.due_at.take().is_some() {
            self.push.is_due = true;
        }
    }
}
