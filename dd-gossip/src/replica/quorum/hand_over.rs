//! Decides whether a node can leave the cluster without losing data.
//!
//! A majority must have the node's data, and nodes that are leaving too must not count. Otherwise
//! two of three nodes would confirm each other, and the third would be left without their data.
//!
//! A node first announces that it is leaving, and then queries its peers. A peer's announcement
//! precedes its later responses. If a response arrives without one, the peer had the reported
//! events before it began to leave, and has to hand them over itself.

use crdt_core::{Context, holds};

use crate::replica::Replica;
use crate::replica::core::peer::Process;
use crate::replica::core::peer::control_queue::ControlFrame;

impl Replica {
    /// Tells the peers whether this node is about to leave, so that they don't
    /// [hand over](Self::is_handed_over) their data to it.
    pub fn set_leaving(&mut self, is_leaving: bool) {
        if is_leaving != self.quorum.is_leaving() {
            self.quorum.leaving_since = is_leaving.then_some(self.quorum.last);
            self.peers.queue_for_all(&ControlFrame::Features);
        }
    }

    /// Announces that this node is about to leave, unless it has to wait for other nodes that are
    /// leaving. Returns whether the announcement stands. Call this repeatedly during a hand-over.
    ///
    /// If too few members would stay, earlier announcements go first, and the lowest name breaks a
    /// tie. The leaving nodes would otherwise block each other.
    pub fn try_announce_leave(&mut self) -> bool {
        let mut earlier = self.peers.values().filter(|of| of.node < self.config.node);
        let yields = earlier.any(|peer| peer.process.as_ref().is_some_and(|it| it.is_leaving));
        let is_leaving = self.has_nothing_to_hand_over()
            || self.is_majority_with(|_| true)
            || self.quorum.is_leaving() && !yields;
        self.set_leaving(is_leaving);
        is_leaving
    }

    /// Returns true if this node has announced that it is leaving, and the members that stay and
    /// have `events` form a majority together with it. Only responses to a
    /// [refresh](Self::begin_refresh) that began after the announcement count.
    ///
    /// `events` must be this replica's context at some time after the announcement.
    pub fn is_handed_over(&self, events: &Context) -> bool {
        let Some(since) = self.quorum.leaving_since else {
            return false;
        };
        let has_events = |process: &Process| {
            let heard = process.comparison.heard.as_ref();
            process.comparison.heard_covers > since && heard.is_some_and(|it| events.is_subset(it))
        };
        self.is_reader() || events.is_empty() || self.is_majority_with(has_events)
    }

    /// Returns true if the connected members that have reported having all of `events`, and are not
    /// known to be leaving, form a majority together with this node.
    pub fn is_held_by_majority(&self, events: &Context) -> bool {
        self.is_majority_with(|process| process.known.has_all(events))
    }

    fn has_nothing_to_hand_over(&self) -> bool {
        self.is_reader() || self.context().is_empty()
    }

    /// Returns true if the connected members that stay, and that `counts` accepts, form a majority
    /// together with this node.
    fn is_majority_with(&self, counts: impl Fn(&Process) -> bool) -> bool {
        let stays =
            |process: &Process| !process.is_leaving || !holds!("leaving-node-holds-nothing");
        let members = self.peers.values().filter(|peer| peer.member);
        let processes = members.filter_map(|peer| peer.process.as_ref());
        let counted = processes.filter(|it| !it.is_reader() && stays(it) && counts(it));
        2 * (counted.count() + 1) > self.nodes()
    }
}
