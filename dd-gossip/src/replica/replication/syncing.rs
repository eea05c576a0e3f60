//! The `syncing` flag, which is on while reads may see an effect without its cause.

use crdt_core::Context;

use crate::NodeId;
use crate::replica::Replica;
use crate::replica::peer::due::Due;
use crate::wire::unsettled::Unsettled;

#[derive(Clone, Debug, Default)]
pub(crate) struct Syncing {
    /// Updated while a frame is handled.
    pub(crate) unsettled: Unsettled,
    /// `unsettled` as of the end of the last frame or timeout.
    pub(crate) published: Unsettled,
    /// How often the flag has turned on.
    pub(crate) started: u64,
}

impl Replica {
    /// Returns [`Status::syncing`](crate::Status::syncing) and
    /// [`Status::syncs_started`](crate::Status::syncs_started) in O(1).
    pub fn syncing(&self) -> (bool, u64) {
        (!self.syncing.published.is_empty(), self.syncing.started)
    }

    /// Settles events, given that all of `context`, which `node` just reported, is present.
    pub(crate) fn settle_events(&mut self, node: &NodeId, context: &Context) {
        if let Some(process) = self.peers.process(node) {
            let theirs = &process.catch_up.incoming.unsettled;
            self.syncing.unsettled.settle(context, theirs);
        }
    }

    /// Turns the flag on if the state that was loaded from disk shows an unfinished sync.
    pub(crate) fn resume_syncing(&mut self) {
        self.syncing.unsettled = Unsettled::with_gaps(self.keys.context());
        self.publish_unsettled();
    }

    /// Updates the flag after a frame or timeout, and warns peers before they are sent more data.
    pub(crate) fn publish_unsettled(&mut self) {
        let syncing = &mut self.syncing;
        syncing
            .unsettled
            .prune(self.keys.context(), self.config.replica);
        if syncing.unsettled == syncing.published {
            return;
        }
        syncing.started += u64::from(syncing.published.is_empty());
        syncing.published.clone_from(&syncing.unsettled);
        for process in self.peers.processes_mut() {
            let before = process.outgoing.unsettled.clone();
            process.outgoing.unsettled.merge(&syncing.published);
            let has_grown = process.outgoing.unsettled != before;
            process.due.add_if(has_grown, Due::Features);
        }
    }

    /// Tells `node` that events have settled, unless an older state is still being sent to it.
    pub(crate) fn announce_settled(&mut self, node: &NodeId) {
        let peer = self.peers.get_mut(node);
        if let Some(process) = peer.and_then(|peer| peer.process.as_mut())
            && process.outgoing.unsettled != self.syncing.published
            && process.outgoing.sync.is_none()
            && process.due.first().is_none()
        {
            process.outgoing.unsettled = self.syncing.published.clone();
            process.due.add(Due::Features);
        }
    }

    /// Records which events of `node` are unsettled. If none are left, a digest may settle ours.
    pub(crate) fn note_unsettled(&mut self, node: &NodeId, theirs: Unsettled) {
        let (is_syncing, _) = self.syncing();
        if let Ok(process) = self.process(node) {
            let known = &mut process.catch_up.incoming.unsettled;
            let has_settled = theirs.is_empty() && !known.is_empty();
            *known = theirs;
            process.due.add_if(is_syncing && has_settled, Due::Digest);
        }
    }
}
