//! The `syncing` flag, which is on while reads may see an effect without its cause.

use crdt_core::{Context, Dot};

use crate::NodeId;
use crate::config::Config;
use crate::replica::Replica;
use crate::replica::peer::Process;
use crate::replica::peer::control_queue::ControlFrame;
use crate::replica::peers::Peers;
use crate::wire::unsettled::Unsettled;

#[derive(Clone, Debug, Default)]
pub(crate) struct Syncing {
    /// Updated while a frame is handled.
    unsettled: Unsettled,
    /// `unsettled` as of the end of the last frame or timeout.
    published: Unsettled,
    /// How often the flag has turned on.
    started: u64,
}

impl Syncing {
    pub(crate) fn is_on(&self) -> bool {
        !self.published.is_empty()
    }

    pub(crate) fn unsettled(&self) -> &Unsettled {
        &self.unsettled
    }

    /// Continues the count of `previous`, the state before a reset.
    pub(crate) fn continue_from(&mut self, previous: &Self) {
        self.started = previous.started;
    }

    /// Tells a process that has just connected which of our events are unsettled, meaning that
    /// their causes may still be missing.
    pub(crate) fn announce_to(&self, process: &mut Process) {
        process.outgoing.unsettled = self.published.clone();
        process.control.add_if(self.is_on(), ControlFrame::Features);
    }

    /// Records `events` of an unfinished sync, before they are applied to the context `here`.
    pub(crate) fn add(&mut self, events: &[Dot], here: &Context) {
        self.unsettled.add(events, here);
    }

    /// Adopts the events that are unsettled (may lack their causes) on the sender, before the
    /// sender's data is applied to `here`.
    pub(crate) fn inherit(&mut self, theirs: &Unsettled, here: &Context) {
        self.unsettled.inherit(theirs, here);
    }

    /// Marks the events in `context` as settled (no causes missing), except those that are
    /// unsettled on its sender.
    pub(crate) fn settle(&mut self, context: &Context, theirs: &Unsettled) {
        self.unsettled.settle(context, theirs);
    }

    /// Marks events as settled (no causes missing), given that all of `context`, which `node` just
    /// reported, is present.
    pub(crate) fn settle_reported(&mut self, node: &NodeId, context: &Context, peers: &Peers) {
        if let Some(process) = peers.process(node) {
            let theirs = &process.catch_up.incoming.unsettled;
            self.unsettled.settle(context, theirs);
        }
    }

    /// Updates the flag after a frame or timeout, and warns peers before they are sent more data.
    pub(crate) fn publish(&mut self, config: &Config, here: &Context, peers: &mut Peers) {
        self.unsettled.prune(here, config.replica);
        if self.unsettled == self.published {
            return;
        }
        self.started += u64::from(self.published.is_empty());
        self.published.clone_from(&self.unsettled);
        for process in peers.processes_mut() {
            let before = process.outgoing.unsettled.clone();
            process.outgoing.unsettled.merge(&self.published);
            let has_grown = process.outgoing.unsettled != before;
            process.control.add_if(has_grown, ControlFrame::Features);
        }
    }

    /// Turns the flag on if the state that was loaded from disk shows an unfinished sync.
    pub(crate) fn resume(&mut self, config: &Config, here: &Context, peers: &mut Peers) {
        self.unsettled = Unsettled::with_gaps(here);
        self.publish(config, here, peers);
    }

    /// Tells `node` that events have settled (their causes have arrived), unless an older state is
    /// still being sent to it.
    pub(crate) fn announce_settled(&self, node: &NodeId, peers: &mut Peers) {
        let peer = peers.get_mut(node);
        if let Some(process) = peer.and_then(|peer| peer.process.as_mut())
            && process.outgoing.unsettled != self.published
            && process.outgoing.sync.is_none()
            && process.control.first().is_none()
        {
            process.outgoing.unsettled = self.published.clone();
            process.control.add(ControlFrame::Features);
        }
    }

    /// Records which events of `node` are unsettled (may lack their causes). If none are left, a
    /// digest may settle our own unsettled events.
    pub(crate) fn handle_peer_report(&self, node: &NodeId, theirs: Unsettled, peers: &mut Peers) {
        if let Ok(process) = peers.process_mut(node) {
            let known = &mut process.catch_up.incoming.unsettled;
            let has_settled = theirs.is_empty() && !known.is_empty();
            *known = theirs;
            process
                .control
                .add_if(self.is_on() && has_settled, ControlFrame::Digest);
        }
    }
}

impl Replica {
    /// Returns [`Status::syncing`](crate::Status::syncing) and
    /// [`Status::syncs_started`](crate::Status::syncs_started) in O(1).
    pub fn syncing(&self) -> (bool, u64) {
        (self.syncing.is_on(), self.syncing.started)
    }
}
