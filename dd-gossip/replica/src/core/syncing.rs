//! Maintains the `syncing` flag, which is set while reads may see an effect without its cause.
//!
//! The events of a sync do not arrive in causal order. An event is *unsettled* while events that it
//! depends on may still be missing, and the flag is set while there are any unsettled events.

use crdt_core::kernel::Dot;
use crdt_core::{Context, ReplicaId, holds};
use dd_gossip_sync::wire::unsettled::Unsettled;
use dd_gossip_types::NodeId;

use crate::config::Config;
use crate::core::Core;
use crate::core::peer::Process;
use crate::core::peer::control_queue::ControlFrame;
use crate::core::peers::Peers;

#[derive(Clone, Debug, Default)]
pub(crate) struct Syncing {
    /// The events whose causal dependencies may still be missing. Updated while a frame is handled.
    unsettled: Unsettled,
    /// `unsettled` as of the end of the last frame or timeout.
    published: Unsettled,
    /// Number of times that the `syncing` flag has been set.
    started: u64,
}

impl Syncing {
    pub(crate) fn is_on(&self) -> bool {
        !self.published.is_empty()
    }

    pub(crate) fn unsettled(&self) -> &Unsettled {
        &self.unsettled
    }

    /// Carries over the `started` count from `previous`, the state before a reset.
    pub(crate) fn continue_from(&mut self, previous: &Self) {
        self.started = previous.started;
    }

    /// Tells a peer that has just connected which of our events may still be missing their causal
    /// dependencies.
    pub(crate) fn announce_to(&self, process: &mut Process) {
        process.outgoing.unsettled = self.published.clone();
        process.control.add_if(self.is_on(), ControlFrame::Features);
    }

    /// Records that `events`, which come from an unfinished sync, may be missing their causal
    /// dependencies. Call this before adding them to our context `here`.
    pub(crate) fn add(&mut self, events: &[Dot], here: &Context) {
        self.unsettled.add(events, here);
    }

    /// Records that the events in `theirs` may be missing their causal dependencies here too, as
    /// they are on the sender. Call this before applying the sender's data to our context `here`.
    pub(crate) fn inherit(&mut self, theirs: &Unsettled, here: &Context) {
        self.unsettled.inherit(theirs, here);
    }

    /// Marks the events in a peer's `context` as having all their causal dependencies, except those
    /// in `theirs`, whose dependencies the peer may lack too.
    pub(crate) fn settle(&mut self, context: &Context, theirs: &Unsettled) {
        self.unsettled.settle(context, theirs);
    }

    /// Like `settle`, for a `context` that `node` has just reported and whose events we all have.
    pub(crate) fn settle_reported(&mut self, node: &NodeId, context: &Context, peers: &Peers) {
        if let Some(process) = peers.process(node) {
            let theirs = &process.catch_up.incoming.unsettled;
            self.unsettled.settle(context, theirs);
        }
    }

    /// Updates the `syncing` flag after a frame or timeout. Before peers are sent more data, tells
    /// them which events may be missing their causal dependencies.
    pub(crate) fn publish(&mut self, config: &Config, here: &Context, peers: &mut Peers) {
        self.unsettled.prune(here, config.replica);
        self.unsettled
            .0
            .retain(|origin, _| !is_final_without_seal(*origin, config, here, peers));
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

    /// Sets the `syncing` flag if the state that was loaded from disk shows an unfinished sync.
    pub(crate) fn resume(&mut self, config: &Config, here: &Context, peers: &mut Peers) {
        self.unsettled = Unsettled::with_gaps(here);
        self.publish(config, here, peers);
    }

    /// Tells `node` that the missing causal dependencies of some events have arrived. Does nothing
    /// while an older state is still being sent to `node`.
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

    /// Records which events on `node` may be missing their causal dependencies. Once there are
    /// none, sends it a digest, because a matching context would show that ours are complete too.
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

impl Core {
    /// Updates the `syncing` flag after a frame or timeout.
    pub(crate) fn publish_syncing(&mut self) {
        self.syncing
            .publish(&self.config, self.keys.context(), &mut self.peers);
    }

    /// Implements [`Replica::syncing`](crate::Replica::syncing).
    pub(crate) fn syncing(&self) -> (bool, u64) {
        (self.syncing.is_on(), self.syncing.started)
    }
}

/// Returns true if `origin` has ended but can't be sealed, and no member has more to deliver.
///
/// A node that lost its data directory after its clock was ahead restarts as a lower incarnation. A
/// seal for the old one would cover the running one too.
fn is_final_without_seal(
    origin: ReplicaId,
    config: &Config,
    here: &Context,
    peers: &Peers,
) -> bool {
    let processes = || peers.processes().filter(|process| !process.is_reader());
    let has_lower_successor = processes()
        .map(|process| process.replica)
        .chain([config.replica])
        .any(|running| running.node() == origin.node() && running < origin);
    has_lower_successor
        && !peers.any_unconnected_member()
        && processes().all(|process| {
            process.reported.get(origin) == here.get(origin) && process.reported.is_subset(here)
        })
        && holds!("unsealable-origin-settles")
}
