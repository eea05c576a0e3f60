//! A cluster of real stores on an in-memory network, for the tests of an application.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::time::Duration;

use dd_gossip::{NodeId, NodeLauncher, Status};

use crate::transport::memory::MemoryNetwork;

/// Interval at which a wait compares the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time after which a wait fails. A relayed write can take several sync rounds of up to 15 s.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// A cluster of real stores in one process, on a network that the test controls.
///
/// `C` is the `StoreConfig` of `dd-extension`. The nodes have a static member list, and no data
/// directories unless you use [`with_data`](Self::with_data).
/// Run the test with tokio's clock paused, so that waits take no real time.
///
/// ```text
/// #[tokio::test(start_paused = true)]
/// async fn both_sides_of_a_partition_count() -> Result<(), dd_extension::Error> {
///     let mut cluster = TestCluster::start(StoreConfig::default()).await;
///     cluster.isolate("c");
///     cluster.store("a").update(&HITS, |hits| hits.add(1))?;
///     cluster.store("c").update(&HITS, |hits| hits.add(2))?;
///     cluster.heal();
///     cluster.converged().await;
///     assert_eq!(cluster.store("b").read(&HITS, |hits| hits.value())?, 3);
///     Ok(())
/// }
/// ```
///
/// # Panics
///
/// The methods fail the test by panicking, for example if they are given an unknown node name.
pub struct TestCluster<C: NodeLauncher> {
    config: C,
    network: MemoryNetwork,
    members: Vec<NodeId>,
    running: BTreeMap<NodeId, (C::Process, C::Store)>,
    /// The parent of the nodes' data directories.
    data: Option<PathBuf>,
    /// For each crashed node, a future that completes when its data directory is free.
    crashed: BTreeMap<NodeId, Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
    /// The broken links, each in both directions.
    cuts: BTreeSet<(NodeId, NodeId)>,
}

// These are part of the API. The futures in `crashed` only wait, so a panic cannot corrupt them.
impl<C: NodeLauncher> std::panic::UnwindSafe for TestCluster<C> {}
impl<C: NodeLauncher> std::panic::RefUnwindSafe for TestCluster<C> {}

impl<C: NodeLauncher> TestCluster<C> {
    /// Starts the nodes `a`, `b` and `c` with `config`, and waits until they are connected, ready
    /// and able to form quorums.
    pub async fn start(config: C) -> Self {
        Self::with_nodes(config, &["a", "b", "c"]).await
    }

    /// Like [`start`](Self::start), with a node for each of `names`.
    pub async fn with_nodes(config: C, names: &[&str]) -> Self {
        Self::launch(config, names, None).await
    }

    /// Like [`with_nodes`](Self::with_nodes), but each node has a data directory in `folder`, named
    /// after the node, and keeps its data when it restarts.
    ///
    /// The files are real, and a paused clock does not wait for them, so test
    /// `Durability::Acknowledged` with a running clock. A [`crash`](Self::crash) still writes the
    /// node's latest changes to its directory.
    pub async fn with_data(config: C, names: &[&str], folder: impl AsRef<Path>) -> Self {
        Self::launch(config, names, Some(folder.as_ref().to_owned())).await
    }

    async fn launch(config: C, names: &[&str], data: Option<PathBuf>) -> Self {
        let parse = |name: &&str| match name.parse() {
            Ok(node) => node,
            Err(error) => panic!("invalid node name: {error}"),
        };
        let mut cluster = Self {
            config,
            network: MemoryNetwork::new(),
            members: names.iter().map(parse).collect(),
            running: BTreeMap::new(),
            data,
            crashed: BTreeMap::new(),
            cuts: BTreeSet::new(),
        };
        for name in names {
            cluster.restart(name).await;
        }
        cluster.wait_until(|status| status.votes).await;
        cluster
    }

    /// Returns the store of the running node `name`. Call this again after a restart, because
    /// earlier handles belong to the stopped store.
    #[track_caller]
    pub fn store(&self, name: &str) -> C::Store {
        match self.running.get(&self.member(name)) {
            Some((_, store)) => store.clone(),
            None => panic!("node {name} is not running: call `restart` first"),
        }
    }

    /// Cuts the node `name` off from all others until [`heal`](Self::heal) is called, even if it
    /// restarts. Frames in flight are lost.
    #[track_caller]
    pub fn isolate(&mut self, name: &str) {
        for other in self.members.clone() {
            if other.as_str() != name {
                self.cut(name, other.as_str());
            }
        }
    }

    /// Breaks only the link between the nodes `one` and `other`, until [`heal`](Self::heal) is
    /// called.
    #[track_caller]
    pub fn cut(&mut self, one: &str, other: &str) {
        let (one, other) = (self.member(one), self.member(other));
        self.network.cut(&one, &other);
        self.cuts.insert((one.clone(), other.clone()));
        self.cuts.insert((other, one));
    }

    /// Restores all links.
    pub fn heal(&mut self) {
        for (one, other) in std::mem::take(&mut self.cuts) {
            self.network.heal(&one, &other);
        }
    }

    /// Ends the node `name` abruptly, if it is running. Writes that no other node has received are
    /// lost, and its owned keys remain until the other nodes delete them.
    #[track_caller]
    pub fn crash(&mut self, name: &str) {
        let node = self.member(name);
        // Replacing the transport disconnects the store, so it cannot flush its writes.
        drop(self.network.transport(node.clone()));
        if let Some((process, _)) = self.running.remove(&node) {
            self.crashed.insert(node, C::abort(process));
        }
    }

    /// Stops the node `name` gracefully, if it is running. It deletes its owned keys and sends its
    /// latest writes to the nodes that it can reach.
    pub async fn stop(&mut self, name: &str) {
        if let Some((process, _)) = self.running.remove(&self.member(name))
            && let Err(error) = C::stop(process).await
        {
            panic!("node {name} failed to stop: {error}");
        }
    }

    /// Starts the node `name` again, after [stopping](Self::stop) it if it is running.
    ///
    /// The node starts empty, or from its data directory.
    /// Call [`converged`](Self::converged) to wait until it has caught up.
    pub async fn restart(&mut self, name: &str) {
        self.stop(name).await;
        let node = self.member(name);
        let data = self.data.as_ref().map(|folder| folder.join(name));
        if let Some(ended) = self.crashed.remove(&node).filter(|_| data.is_some()) {
            ended.await;
        }
        let cluster = "test".parse().expect("the cluster name is valid");
        let with_address = |node: &NodeId| (node.clone(), node.to_string());
        let peers = self.members.iter().map(with_address).collect();
        let transport = Box::new(self.network.transport(node.clone()));
        match self
            .config
            .launch(cluster, node.clone(), peers, transport, data.as_deref())
            .await
        {
            Ok(started) => self.running.insert(node, started),
            Err(error) => panic!("node {name} failed to start: {error}"),
        };
    }

    /// Waits until all running nodes that can reach each other are ready and hold the same data.
    /// During a partition, each side converges separately.
    ///
    /// This does not wait for timers. To see a key expire, or the owned keys of an unreachable node
    /// disappear, sleep or subscribe.
    ///
    /// # Panics
    ///
    /// Panics if the nodes still differ after two minutes, which can happen if they never stop
    /// writing.
    pub async fn converged(&self) {
        self.wait_until(|_| true).await;
    }

    /// Waits until the nodes have converged, and the status of each satisfies `is_wanted`.
    async fn wait_until(&self, is_wanted: impl Fn(&Status) -> bool) {
        let mut waited = Duration::ZERO;
        loop {
            // Sleep first, so that the stores can react to the test's latest action.
            C::sleep(POLL_INTERVAL).await;
            waited += POLL_INTERVAL;
            let Err(reason) = self.check_converged(&is_wanted) else {
                return;
            };
            assert!(
                waited < WAIT_TIMEOUT,
                "the cluster did not converge within {WAIT_TIMEOUT:?}: {reason}"
            );
        }
    }

    /// Returns the first reason why the cluster has not converged, as an error.
    fn check_converged(&self, is_wanted: impl Fn(&Status) -> bool) -> Result<(), String> {
        let mut statuses = Vec::new();
        for (node, (_, store)) in &self.running {
            let status = C::status(store).filter(&is_wanted);
            statuses.push(status.ok_or_else(|| format!("{node} has not started"))?);
        }
        for status in &statuses {
            for other in &statuses {
                let link = (status.node.clone(), other.node.clone());
                if status.node != other.node && !self.cuts.contains(&link) {
                    check_in_sync(status, other)?;
                }
            }
        }
        Ok(())
    }

    #[track_caller]
    fn member(&self, name: &str) -> NodeId {
        match self.members.iter().find(|node| node.as_str() == name) {
            Some(node) => node.clone(),
            None => panic!("there is no node {name}: the nodes are {:?}", self.members),
        }
    }
}

/// Checks that a node is ready, is connected to the current process of `other`, and has its data.
fn check_in_sync(status: &Status, other: &Status) -> Result<(), String> {
    let (node, peer) = (&status.node, &other.node);
    let mut peers = status.peers.iter();
    if !peers.any(|known| known.replica == Some(other.replica)) {
        Err(format!("{node} is not connected to {peer}"))
    } else if !status.caught_up {
        Err(format!("{node} is not ready"))
    } else if status.context_hash != other.context_hash {
        Err(format!("{node} and {peer} have different data"))
    } else {
        Ok(())
    }
}

impl<C: NodeLauncher> fmt::Debug for TestCluster<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestCluster")
            .field("running", &self.running.keys())
            .field("cuts", &self.cuts)
            .finish_non_exhaustive()
    }
}
