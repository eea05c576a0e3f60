//! Keeps empty nodes from catching up from each other.
//!
//! A node *has the cluster's data* if its context is evidence of what the cluster holds: it started
//! with a member's data, bootstrapped the cluster, or has loaded everything from such a node. Any other node
//! advertises [`LACKS_CLUSTER_DATA`]. Older versions advertise nothing, and so count as having it.
//!
//! Without this distinction, new nodes that are cut off together just after joining would find their
//! contexts equal, and serve an empty store. They wait for the [members that they can't
//! reach](Core::lost_with_data) instead. Once all members have answered, and none has the data, the
//! cluster starts again.

use crdt_core::holds;
use dd_gossip_types::NodeId;

use crate::core::Core;
use crate::core::peer::control_queue::ControlFrame;
use crate::core::peer::{LACKS_CLUSTER_DATA, Peer, Process};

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

    /// Returns the members that keep this replica from catching up, because they have not reported
    /// their context, and only they may have the data.
    pub(crate) fn lost_with_data(&self) -> impl Iterator<Item = &Peer> {
        let waits = self.lacks_cluster_data() && holds!("empty-node-waits-for-a-source");
        let has_answered = |peer: &Peer| {
            (peer.member_process()).is_some_and(|it| it.catch_up.first_context.is_some())
        };
        // A fixed list does not say which of its members have ever run.
        let may_have_data =
            |peer: &Peer| peer.may_have_cluster_data || self.settings.has_fixed_members;
        let members = self.peers.values().filter(|peer| peer.member);
        members.filter(move |peer| waits && !has_answered(peer) && may_have_data(peer))
    }
}
