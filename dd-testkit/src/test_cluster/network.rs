//! The two networks on which a test cluster can run.

use std::collections::BTreeSet;
use std::time::Duration;

use dd_gossip::{LaunchMode, NodeId, Transport};
use tokio::task::AbortHandle;

use crate::rng::Rng;
use crate::transport::memory::MemoryNetwork;
use crate::transport::simulated::SimulatedNetwork;

/// The bandwidth of a realistic link: 1 Gbit/s.
const BYTES_PER_SEC: u64 = 125_000_000;

pub(super) enum Network {
    /// Delivers frames and reports failures at once.
    Instant(MemoryNetwork),
    /// Delays frames, and leaves it to the nodes to detect failures.
    Realistic {
        links: SimulatedNetwork,
        mode: LaunchMode,
        /// The task that opens and closes connections.
        task: AbortHandle,
    },
}

impl Network {
    pub(super) fn realistic(nodes: Vec<NodeId>, latency: Duration, mode: LaunchMode) -> Self {
        let links = SimulatedNetwork::new(nodes, latency, BYTES_PER_SEC, Rng::new(0));
        let task = tokio::spawn(links.clone().maintain_connections()).abort_handle();
        Self::Realistic { links, mode, task }
    }

    /// Returns the links of a realistic network, which the test cluster's `method` needs.
    #[track_caller]
    pub(super) fn links_for(&self, method: &str) -> &SimulatedNetwork {
        match self {
            Self::Instant(_) => panic!("`{method}` needs a cluster from `TestCluster::realistic`"),
            Self::Realistic { links, .. } => links,
        }
    }

    /// Returns the transport and the mode for a new process of `node`.
    pub(super) fn attach(&self, node: &NodeId) -> (Box<dyn Transport>, LaunchMode) {
        match self {
            Self::Instant(memory) => (Box::new(memory.transport(node.clone())), LaunchMode::Static),
            Self::Realistic { links, mode, .. } => (links.transport(node), *mode),
        }
    }

    /// Silences `node`, whose process has crashed.
    pub(super) fn detach(&self, node: &NodeId) {
        match self {
            // Replacing the transport disconnects the store, so it cannot flush its writes.
            Self::Instant(memory) => drop(memory.transport(node.clone())),
            Self::Realistic { links, .. } => links.set_awake(node, false),
        }
    }

    pub(super) fn cut(&self, one: &NodeId, other: &NodeId) {
        match self {
            Self::Instant(memory) => memory.cut(one, other),
            Self::Realistic { links, .. } => {
                links.block(one, other);
                links.block(other, one);
            }
        }
    }

    /// Ends all faults. `cuts` are the broken links.
    pub(super) fn heal(&self, cuts: &BTreeSet<(NodeId, NodeId)>) {
        match self {
            Self::Instant(memory) => cuts.iter().for_each(|(one, other)| memory.heal(one, other)),
            Self::Realistic { links, .. } => links.heal(),
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if let Self::Realistic { task, .. } = self {
            task.abort();
        }
    }
}
