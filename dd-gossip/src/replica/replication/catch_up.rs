//! Decides when a newly started replica has caught up with its peers.

use crdt_core::{ReplicaId, holds};

use crate::NodeId;
use crate::replica::peer::due::Due;
use crate::replica::peer::{Peer, Process};
use crate::replica::{Event, Replica};
use crate::time::Time;

/// Startup state of this process.
#[derive(Clone, Debug)]
pub(crate) struct Start {
    is_caught_up: bool,
    /// Deadline until which an empty replica waits for members that it has not heard from. `None`
    /// once it has passed.
    patience: Option<Time>,
    /// Whether the process started from state on disk.
    pub(crate) has_resumed: bool,
    /// The newest previous incarnation of this node whose counter runs may be inherited.
    pub(crate) inherits: Option<ReplicaId>,
}

impl Start {
    pub(crate) fn new(is_caught_up: bool, patience: Time) -> Self {
        Self {
            is_caught_up,
            patience: Some(patience),
            has_resumed: false,
            inherits: None,
        }
    }
}

impl Replica {
    /// Returns whether the initial catch-up is complete.
    pub fn is_caught_up(&self) -> bool {
        self.start.is_caught_up
    }

    /// Records that we have all the events that `node` had. If we have no vote yet, also requests
    /// the peer's context.
    pub(crate) fn note_caught_up(&mut self, node: &NodeId) {
        // A read replica only has what its source sent, so matching it proves nothing.
        if self.peers.get(node).is_some_and(Peer::is_reader) {
            return;
        }
        let unheard = !self.quorum.votes() && self.quorum.waits_for(node);
        if let Ok(process) = self.process(node) {
            let is_new = process.comparison.question.is_none();
            process.due.add_if(unheard && is_new, Due::Query);
        }
        if self.start.is_caught_up {
            return;
        }
        // Matching an equally empty peer proves nothing while we are fetching events from another
        // peer, or a live member has not responded.
        let waits =
            holds!("empty-replica-waits-for-live-members") && self.awaits_members(Some(node));
        if !self.is_asking() && !waits {
            self.be_caught_up();
        }
    }

    fn be_caught_up(&mut self) {
        self.start.is_caught_up = true;
        self.emit(Event::CaughtUp);
    }

    /// Returns whether this replica is empty and still waiting to compare contexts with a live
    /// member other than `besides`. Without this wait, two new nodes could mistake each other for
    /// the whole cluster.
    pub(crate) fn awaits_members(&self, besides: Option<&NodeId>) -> bool {
        let compared = |process: &Process| process.outgoing.base.is_some();
        let unheard = |peer: &Peer| {
            let compared = peer.process.as_ref().is_some_and(compared);
            peer.member && peer.alive && !compared && Some(&peer.node) != besides
        };
        // The wait is bounded, because a member may run without a store or be unreachable from this
        // node only.
        let waits = self.start.patience.is_some() && self.keys.context().is_empty();
        waits && self.peers.values().any(unheard)
    }

    /// Stops waiting for members that we have not heard from, once the deadline has passed.
    pub(crate) fn lose_patience(&mut self, now: Time) {
        let patience = &mut self.start.patience;
        if patience.take_if(|until| *until <= now).is_some() {
            self.give_up_waiting_for_peers();
        }
    }

    /// Marks an empty replica, or one restored from disk, as caught up if no live member is left to
    /// wait for.
    pub(crate) fn give_up_waiting_for_peers(&mut self) {
        // A read replica is only caught up once its source says so.
        if self.start.is_caught_up
            || self.is_reader() && holds!("read-replica-needs-caught-up-source")
        {
            return;
        }
        let is_alone = !self.peers.values().any(|peer| peer.member && peer.alive);
        if self.start.has_resumed && self.start.patience.is_none() && is_alone {
            return self.be_caught_up();
        }
        let compared = |of: &Process| !of.is_reader() && of.outgoing.base.is_some();
        let nothing = self.keys.context().is_empty() && self.peers.processes().any(compared);
        if nothing && !self.awaits_members(None) {
            self.be_caught_up();
        }
    }
}
