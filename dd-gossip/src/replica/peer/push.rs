//! Pushes to a peer: new events, as they are made or come from others.

use std::collections::VecDeque;
use std::time::Duration;

use crdt_core::{Context, ReplicaId, holds};

use crate::replica::peer::{Process, Takes};
use crate::time::Time;

/// Pushes that a peer has not acknowledged, at most; more wait until it does.
pub const MAX_UNACKNOWLEDGED: usize = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct Push {
    /// One is to be sent.
    pub(crate) is_due: bool,
    /// When the next one is due.
    pub(crate) due_at: Option<Time>,
    /// When the last one was sent.
    pub(crate) last: Option<Time>,
    /// When the peer's last push came.
    pub(crate) heard: Option<Time>,
    /// When a digest is due after what others sent.
    pub(crate) relay_at: Option<Time>,
    /// The sync and the context of each that was not acknowledged.
    pub(crate) unacknowledged: VecDeque<(u64, Context)>,
}

impl Push {
    /// Returns true if one is due, and the peer has acknowledged enough of those before.
    pub(crate) fn may_go(&self, now: Time) -> bool {
        let is_due = self.is_due || self.due_at.is_some_and(|at| at <= now);
        is_due && self.unacknowledged.len() < MAX_UNACKNOWLEDGED
    }
}

impl Process {
    /// Returns true if a push from the peer came within this time. It named everything that the peer has.
    pub(crate) fn has_pushed(&self, now: Time, within: Duration) -> bool {
        let heard = self.push.heard;
        // Nodes that write all the time would otherwise send each other their whole contexts all the time.
        holds!("pushed") && heard.is_some_and(|heard| now < heard + within)
    }

    /// Events up to `newest` of this replica, `own`, are to be pushed, if the peer was not sent them; all of `here`, if it is fed.
    /// At once if the last push is an interval ago.
    pub(crate) fn schedule_push(
        &mut self,
        now: Time,
        here: &Context,
        (own, newest): (ReplicaId, u64),
        interval: Duration,
    ) {
        let takes = self.takes();
        let lacks = |base: &Context| match takes {
            Takes::Own => base.max(own) < newest,
            Takes::All | Takes::Region => base != here,
            Takes::Nothing => false,
        };
        if self.outgoing.base.as_ref().is_some_and(lacks) {
            self.push_after(now, interval);
        }
    }

    /// Something is to be pushed, an interval after the last push at the earliest.
    pub(crate) fn push_after(&mut self, now: Time, interval: Duration) {
        let last = self.push.last;
        let next = last.map_or(now, |last| (last + interval).max(now));
        self.push.due_at.get_or_insert(next);
    }

    /// Has what is to be pushed sent now, if the pushes before are acknowledged.
    pub(crate) fn hurry_push(&mut self) {
        if self.push.unacknowledged.is_empty() && self.push.due_at.take().is_some() {
            self.push.is_due = true;
        }
    }
}
