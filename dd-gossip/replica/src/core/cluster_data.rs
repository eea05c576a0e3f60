//! Keeps empty nodes from catching up from each other.
//!
//! A node *has the cluster's data* if its context is evidence of what the cluster holds: it started
//! with data, bootstrapped the cluster, or has loaded everything from such a node. Any other node
//! advertises [`LACKS_CLUSTER_DATA`]. Older versions advertise nothing, and so count as having it.
//!
//! Without this distinction, new nodes that are cut off together just after joining would find their
//! contexts equal, and serve an empty store. They wait for the [members that they have
//! lost](Core::lost_with_data), unless they are a majority. A cluster whose nodes have all lost
//! their data has to be able to start again.

use crdt_core::holds;
use dd_gossip_types::NodeId;

use crate::core::Core;
use crate::core::incoming_sync::SMALL_BACKLOG;
use crate::core::peer::control_queue::ControlFrame;
use crate::core::peer::{LACKS_CLUSTER_DATA, Peer, Process};

/// In a cluster of up to this many nodes, any two are a majority.
const SMALL_CLUSTER: usize = 3;

impl Process {
    fn lacks_cluster_data(&self) -> bool {
        self.advertised & LACKS_CLUSTER_DATA != 0
    }
}

impl Peer {
    /// Returns the peer's process if we can catch up from it. A read replica does not qualify,
    /// because it only has what another node sent it.
    pub(super) fn member_process(&self) -> Option<&Process> {
        self.process.as_ref().filter(|it| !it.is_reader())
    }
}

impl Core {
    /// Returns true if our context is no evidence of what the cluster holds.
    pub(crate) fn lacks_cluster_data(&self) -> bool {
        !self.startup.has_cluster_data && !self.is_reader()
    }

    /// Returns true if the peers have to know that we lack the data. A node that is no member yet
    /// can't tell how large the cluster is.
    pub(super) fn must_advertise_lack_of_data(&self) -> bool {
        self.lacks_cluster_data()
            && (!self.startup.is_admitted() || self.peers.len() >= SMALL_CLUSTER)
    }

    /// Returns true if we have all events that some node with the cluster's data has reported.
    pub(super) fn has_loaded_cluster_data(&self) -> bool {
        let members = self.peers.values().filter(|peer| peer.member);
        members
            .filter_map(Peer::member_process)
            .filter(|process| !process.lacks_cluster_data())
            .filter_map(|process| process.catch_up.first_context.as_ref())
            .any(|context| self.has_seen(context))
    }

    /// Records that this replica has the cluster's data, and tells the peers that may be waiting.
    pub(super) fn record_cluster_data_loaded(&mut self) {
        let lacked_data = self.lacks_cluster_data();
        self.startup.has_cluster_data = true;
        if !lacked_data {
            return;
        }
        let hash = self.keys.context_hash() as u64;
        for process in self.peers.processes_mut() {
            // A peer whose features have not arrived may lack the data too.
            let is_unknown = process.advertised == 0;
            if process.was_told_we_lack_data && (process.lacks_cluster_data() || is_unknown) {
                process.control.add(ControlFrame::Features);
                // The peer loads up to our next report, so that must not describe an earlier state.
                process.control.remove_outdated_same(hash);
                let asks = process.control.asks();
                process.control.add(ControlFrame::Context { asks });
            }
        }
    }

    /// Records whether `node` has the cluster's data. Call this before recording its `features`.
    pub(super) fn handle_cluster_data_feature(&mut self, node: &NodeId, features: u64) {
        let is_waiting = self.lacks_cluster_data();
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        peer.may_have_cluster_data = features & LACKS_CLUSTER_DATA == 0;
        if let Some(process) = &mut peer.process
            && is_waiting
            && peer.may_have_cluster_data
            && process.lacks_cluster_data()
        {
            // Its earlier reports say nothing about the cluster. A new one follows.
            process.catch_up.first_context = None;
        }
    }

    /// Returns true if `peer` has reported its context, or runs no store: it responds to probes, but
    /// had long been connected without a hello when we last checked.
    fn has_answered(&self, peer: &Peer) -> bool {
        if let Some(process) = peer.member_process() {
            return process.catch_up.first_context.is_some();
        }
        let hello_due = peer.connected_at + self.config.timing.retry;
        peer.connected && peer.answers_probes() && Some(hello_due) <= self.startup.checked_at
    }

    /// Returns the unreachable members that keep this replica from catching up, because only they
    /// may have the data.
    pub(crate) fn lost_with_data(&self) -> impl Iterator<Item = &Peer> {
        let members = || self.peers.values().filter(|peer| peer.member);
        let side = members().filter(|peer| self.has_answered(peer)).count() + 1;
        // The names of disposable nodes outlive them, so their replacements may be no majority.
        // With autoscaling they are candidates, which in turn wait for us to have the data.
        let is_candidate = |peer: &&Peer| {
            self.settings.is_autoscaled && !peer.member && peer.member_process().is_some()
        };
        let running = side + self.peers.values().filter(is_candidate).count();
        let has_replaced_all = !self.startup.is_candidate
            && (self.startup.disposable_size).is_some_and(|size| running >= size);
        let waits = !self.is_caught_up()
            && !self.startup.has_data
            && !self.is_reader()
            && !self.peers.side(side).is_majority();
        let may_have_everything = move |peer: &Peer| {
            self.lacks_cluster_data()
                && peer.may_have_cluster_data
                && !has_replaced_all
                && holds!("empty-minority-waits-for-a-source")
        };
        // The nodes that we reach may all have been loading from it, and be too old to say so. An
        // autoscaled node can't wait for that, because candidates never make its side a majority.
        let had_much_more = |peer: &Peer| {
            !self.settings.is_autoscaled
                && peer.last_context.difference(self.keys.context()).len() > SMALL_BACKLOG
                && holds!("loading-minority-waits-for-its-source")
        };
        members().filter(move |peer| {
            waits && !self.has_answered(peer) && (may_have_everything(peer) || had_much_more(peer))
        })
    }
}
