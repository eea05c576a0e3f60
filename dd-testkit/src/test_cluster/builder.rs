//! The settings of a realistic test cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dd_gossip::{LaunchMode, NodeId, NodeLauncher, SwimTiming};

use super::network::Network;
use super::{DEFAULT_NODES, TestCluster, parse_names};

/// Configures a [realistic](TestCluster::realistic) test cluster.
#[derive(Clone, Debug)]
#[must_use = "call `start` to run the cluster"]
pub struct TestClusterBuilder<C> {
    config: C,
    nodes: Vec<NodeId>,
    data: Option<PathBuf>,
    latency: Duration,
    membership: SwimTiming,
}

impl<C: NodeLauncher> TestClusterBuilder<C> {
    pub(super) fn new(config: C) -> Self {
        Self {
            config,
            nodes: parse_names(DEFAULT_NODES),
            data: None,
            latency: Duration::from_millis(1),
            membership: SwimTiming::default(),
        }
    }

    /// Sets the initial nodes. Default: `a`, `b` and `c`. They are every node's seeds, and their
    /// number is the minimum size of the cluster, as with `ClusterConfig::nodes`.
    ///
    /// # Panics
    ///
    /// Panics if a name is invalid.
    pub fn nodes(mut self, names: &[&str]) -> Self {
        self.nodes = parse_names(names);
        self
    }

    /// Gives each node a data directory in `folder`, named after the node. Default: none.
    ///
    /// The files are real, but writing them takes no time on a paused clock, so
    /// `Durability::Acknowledged` works there.
    pub fn data(mut self, folder: impl AsRef<Path>) -> Self {
        self.data = Some(folder.as_ref().to_owned());
        self
    }

    /// Sets the one-way delay of all links, which is half of a round trip. Default: 1 ms.
    pub fn latency(mut self, latency: Duration) -> Self {
        self.latency = latency;
        self
    }

    /// Sets the timing of failure detection. The default is that of `ClusterConfig`.
    pub fn membership(mut self, timing: SwimTiming) -> Self {
        self.membership = timing;
        self
    }

    /// Starts all nodes together, and returns as soon as each has found the cluster and started its
    /// store.
    ///
    /// As under `DistributedData::run_until`, the stores may not be ready, accept writes or have
    /// their votes yet. Start your service now to test its startup, or first wait until the cluster
    /// has [converged](TestCluster::converged).
    ///
    /// # Panics
    ///
    /// Panics if a node fails to start, for example because a setting is invalid.
    pub async fn start(self) -> TestCluster<C> {
        let mode = LaunchMode::Realistic {
            timing: self.membership,
            nodes: self.nodes.len(),
        };
        let network = Network::realistic(self.nodes.clone(), self.latency, mode);
        let mut cluster = TestCluster::new(self.config, network, self.nodes.clone(), self.data);
        let names: Vec<_> = self.nodes.iter().map(NodeId::as_str).collect();
        cluster.restart_together(&names).await;
        cluster
    }
}
