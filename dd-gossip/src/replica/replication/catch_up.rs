//! Decides when a newly started replica has caught up with its peers.

use crdt_core::{Context, holds};

use crate::NodeId;
use crate::config::Config;
use crate::replica::peer::control_queue::ControlFrame;
use crate::replica::peer::{Peer, Process};
use crate::replica::peers::Peers;
use crate::replica::{Event, Replica};
use crate::time::Time;

/// Startup state of this process.
#[derive(Clone, Debug)]
pub(crate) struct Startup {
    /// Whether the node has joined a cluster, so that it knows all members.
    has_joined: bool,
    is_caught_up: bool,
    /// Deadline until which an empty replica waits for members that it has not heard from. `None`
    /// once it has passed.
    catch_up_deadline: Option<Time>,
    /// Whether the process started from state on disk.
    has_resumed: bool,
}

impl Startup {
    /// Creates the initial state. `is_only_member` is whether the node knows no other member.
    pub(crate) fn new(has_joined: bool, is_only_member: bool, now: Time, config: &Config) -> Self {
        Self {
            has_joined,
            is_caught_up: has_joined && is_only_member,
            catch_up_deadline: Some(catch_up_deadline(now, config)),
            has_resumed: false,
        }
    }

    pub(crate) fn has_joined(&self) -> bool {
        self.has_joined
    }

    /// Records that the node has joined, and restarts the wait for the members that it now knows.
    pub(crate) fn set_joined(&mut self, now: Time, config: &Config) {
        self.has_joined = true;
        self.catch_up_deadline = Some(catch_up_deadline(now, config));
    }

    pub(crate) fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    /// Records whether the process started from state on disk.
    pub(crate) fn set_resumed(&mut self, has_resumed: bool) {
        self.has_resumed = has_resumed;
    }

    /// Returns true once, when the wait for members that we have not heard from times out.
    pub(crate) fn handle_timeout(&mut self, now: Time) -> bool {
        self.catch_up_deadline
            .take_if(|until| *until <= now)
            .is_some()
    }

    /// Returns whether this replica is empty and still waiting to compare contexts with a live
    /// member other than `besides`. Without this wait, two new nodes could mistake each other for
    /// the whole cluster.
    fn awaits_members(&self, besides: Option<&NodeId>, here: &Context, peers: &Peers) -> bool {
        let compared = |process: &Process| process.outgoing.base.is_some();
        let unheard = |peer: &Peer| {
            let compared = peer.process.as_ref().is_some_and(compared);
            peer.member && peer.is_alive() && !compared && Some(&peer.node) != besides
        };
        // Only wait until the deadline, because a member may never respond. It may run no store, or
        // be unreachable from just this node.
        let waits = self.catch_up_deadline.is_some() && here.is_empty();
        waits && peers.values().any(unheard)
    }
}

/// Returns when a wait for unresponsive members that begins at `now` ends.
fn catch_up_deadline(now: Time, config: &Config) -> Time {
    now + config.timing.retry * 2
}

impl Replica {
    /// Returns whether the initial catch-up is complete.
    pub fn is_caught_up(&self) -> bool {
        self.startup.is_caught_up
    }

    /// Records that we have all the events that `node` had. If we have no vote in quorum reads yet,
    /// also requests the peer's context.
    pub(crate) fn handle_caught_up_with(&mut self, node: &NodeId) {
        // Having all events of a read replica does not mean that we have caught up, because it only
        // has what another node sent it.
        if self.peers.get(node).is_some_and(Peer::is_reader) {
            return;
        }
        let unheard = !self.quorum.votes() && self.quorum.waits_for(node);
        if let Ok(process) = self.peers.process_mut(node) {
            let is_new = process.comparison.request.is_none();
            process
                .control
                .add_if(unheard && is_new, ControlFrame::Query);
        }
        if self.startup.is_caught_up {
            return;
        }
        // We have not caught up while we are still fetching events from another peer. Neither have
        // we if we are empty and a live member has not responded, because `node` may just be empty
        // too.
        let waits = holds!("empty-replica-waits-for-live-members")
            && self
                .startup
                .awaits_members(Some(node), self.keys.context(), &self.peers);
        if !self.peers.is_requesting_events() && !waits {
            self.finish_catch_up();
        }
    }

    /// Marks the replica as caught up, unless its node has yet to join a cluster.
    pub(crate) fn finish_catch_up(&mut self) {
        if !self.startup.has_joined {
            return;
        }
        self.startup.is_caught_up = true;
        self.emit(Event::CaughtUp);
    }

    /// Marks an empty replica, or one restored from disk, as caught up if no live member is left to
    /// wait for.
    pub(crate) fn give_up_waiting_for_peers(&mut self) {
        // A read replica never stops waiting. It is only caught up once the node that it replicates
        // from says so.
        if self.startup.is_caught_up
            || self.is_reader() && holds!("read-replica-needs-caught-up-source")
        {
            return;
        }
        let is_alone = !self
            .peers
            .values()
            .any(|peer| peer.member && peer.is_alive());
        if self.startup.has_resumed && self.startup.catch_up_deadline.is_none() && is_alone {
            return self.finish_catch_up();
        }
        let compared = |of: &Process| !of.is_reader() && of.outgoing.base.is_some();
        let nothing = self.keys.context().is_empty() && self.peers.processes().any(compared);
        // Our side of a comparison can be complete before any of the peer's events have arrived.
        let has_events = |of: &Process| !of.is_reader() && !of.known.whole().is_empty();
        let is_behind = self.peers.processes().any(has_events)
            && holds!("empty-replica-waits-for-known-events");
        if nothing
            && !is_behind
            && !self
                .startup
                .awaits_members(None, self.keys.context(), &self.peers)
        {
            self.finish_catch_up();
        }
    }
}
