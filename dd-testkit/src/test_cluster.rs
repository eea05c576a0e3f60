//! A cluster of real stores on an in-memory network, for the tests of an application.

mod builder;
mod network;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt;
use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use dd_gossip::{NodeId, NodeLauncher, Status};
use tokio::time::{sleep, timeout};

use crate::transport::memory::MemoryNetwork;
pub use builder::TestClusterBuilder;
use network::Network;

const DEFAULT_NODES: &[&str] = &["a", "b", "c"];
/// Interval at which a wait compares the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time after which a wait fails. A relayed write can take several sync rounds of up to 15 s.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// A cluster of real stores in one process, on a network that the test controls.
///
/// `C` is the `StoreConfig` of `dd-extension`. By default, the nodes have a static member list,
/// and learn of each write and failure at once. [`realistic`](Self::realistic) adds joining,
/// failure detection, latency and hard crashes.
///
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
#[must_use = "dropping the cluster stops its nodes"]
pub struct TestCluster<C: NodeLauncher> {
    config: C,
    network: Network,
    /// The initial nodes, followed by those that joined later.
    members: Vec<NodeId>,
    /// The number of initial nodes.
    size: usize,
    running: BTreeMap<NodeId, (C::Process, C::Store)>,
    /// The parent of the nodes' data directories.
    data: Option<PathBuf>,
    /// For each crashed node, a future that completes when its data directory is free.
    crashed: BTreeMap<NodeId, Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
    /// The broken links, each in both directions.
    cuts: BTreeSet<(NodeId, NodeId)>,
    /// The nodes that are also cut off from any node that joins.
    isolated: BTreeSet<NodeId>,
}

// These are part of the API. The futures in `crashed` only wait, so a panic cannot corrupt them.
impl<C: NodeLauncher> std::panic::UnwindSafe for TestCluster<C> {}
impl<C: NodeLauncher> std::panic::RefUnwindSafe for TestCluster<C> {}

impl<C: NodeLauncher> TestCluster<C> {
    /// Starts the nodes `a`, `b` and `c` with `config`, and waits until they are connected, ready
    /// and able to form quorums.
    pub async fn start(config: C) -> Self {
        Self::with_nodes(config, DEFAULT_NODES).await
    }

    /// Like [`start`](Self::start), with a node for each of `names`.
    pub async fn with_nodes(config: C, names: &[&str]) -> Self {
        Self::start_static(config, names, None).await
    }

    /// Like [`with_nodes`](Self::with_nodes), but each node has a data directory in `folder`, named
    /// after the node, and keeps its data when it restarts.
    ///
    /// The files are real, and a paused clock does not wait for them, so test
    /// `Durability::Acknowledged` with a running clock. A [`crash`](Self::crash) still writes the
    /// node's latest changes to its directory. Neither applies to a
    /// [realistic](Self::realistic) cluster.
    pub async fn with_data(config: C, names: &[&str], folder: impl AsRef<Path>) -> Self {
        Self::start_static(config, names, Some(folder.as_ref().to_owned())).await
    }

    /// Prepares a cluster that behaves like a deployment:
    ///
    /// * The nodes join, bootstrap and stop by the rules of `DistributedData::run_until`. The
    ///   [initial nodes](TestClusterBuilder::nodes) are the seeds and the minimum size, so they stay
    ///   members when they stop. Those that [join](Self::join) later leave.
    /// * A new node refuses writes until it has loaded the data and is ready.
    /// * Frames take time to arrive.
    /// * Partitions and crashes are silent, so the nodes take several seconds to detect them.
    /// * A [crash](Self::crash) is like `kill -9`: the node writes nothing more to its disk.
    ///
    /// It needs a current-thread runtime, which is the default of `#[tokio::test]`, and the default
    /// `quic` feature of `dd-extension`. It opens no sockets.
    ///
    /// ```text
    /// let mut cluster = TestCluster::realistic(StoreConfig::default())
    ///     .latency(Duration::from_millis(30))
    ///     .start()
    ///     .await;
    /// ```
    pub fn realistic(config: C) -> TestClusterBuilder<C> {
        TestClusterBuilder::new(config)
    }

    fn new(config: C, network: Network, members: Vec<NodeId>, data: Option<PathBuf>) -> Self {
        Self {
            config,
            network,
            size: members.len(),
            members,
            running: BTreeMap::new(),
            data,
            crashed: BTreeMap::new(),
            cuts: BTreeSet::new(),
            isolated: BTreeSet::new(),
        }
    }

    async fn start_static(config: C, names: &[&str], data: Option<PathBuf>) -> Self {
        let network = Network::Instant(MemoryNetwork::new());
        let mut cluster = Self::new(config, network, parse_names(names), data);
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
        self.running(name).1.clone()
    }

    /// Returns the `Cluster` handle of the running node `name`, which lists the members as that
    /// node sees them. Call this again after a restart.
    #[track_caller]
    pub fn cluster(&self, name: &str) -> C::Cluster {
        C::cluster(&self.running(name).0)
    }

    #[track_caller]
    fn running(&self, name: &str) -> &(C::Process, C::Store) {
        match self.running.get(&self.member(name)) {
            Some(running) => running,
            None => panic!("node {name} is not running: call `restart` first"),
        }
    }

    /// Cuts the node `name` off from all others until [`heal`](Self::heal) is called, even if it
    /// restarts. Frames in flight are lost when the connections close: at once, or after 10 s in a
    /// [realistic](Self::realistic) cluster.
    #[track_caller]
    pub fn isolate(&mut self, name: &str) {
        self.isolated.insert(self.member(name));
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

    /// Sets the one-way delay between the nodes `one` and `other` of a [realistic](Self::realistic)
    /// cluster, until [`heal`](Self::heal) is called.
    #[track_caller]
    pub fn delay(&mut self, one: &str, other: &str, latency: Duration) {
        let (one, other) = (self.member(one), self.member(other));
        let links = self.network.links_for("delay");
        links.delay(&one, &other, latency);
        links.delay(&other, &one, latency);
    }

    /// Restores all links.
    pub fn heal(&mut self) {
        self.network.heal(&self.cuts);
        self.cuts.clear();
        self.isolated.clear();
    }

    /// Adds the new node `name` to a [realistic](Self::realistic) cluster, and waits until it has
    /// found the cluster and started its store. It then loads the data, and only becomes a member and
    /// accepts writes after that: wait for `Store::ready` or [`converged`](Self::converged).
    ///
    /// Its seeds are the initial nodes, and the other running nodes if none of those is running. No
    /// seed leads to the new node, so it leaves when it [stops](Self::stop). Without a data
    /// directory, its status reports the problem `not_in_seeds` after a while.
    ///
    /// To take an initial node out, call `leave` on its [cluster handle](Self::cluster), and then
    /// [`stop`](Self::stop).
    ///
    /// # Panics
    ///
    /// Panics if there is only one initial node, because that admits no node beyond its seeds.
    pub async fn join(&mut self, name: &str) {
        let node = parse_name(name);
        assert!(
            !self.members.contains(&node),
            "node {name} already exists: call `restart`"
        );
        self.network.links_for("join").add_node(&node);
        assert!(
            self.size > 1,
            "a single node admits no node beyond its seeds: start with at least two"
        );
        self.members.push(node);
        for other in self.isolated.clone() {
            self.cut(name, other.as_str());
        }
        self.restart(name).await;
    }

    /// Ends the node `name` abruptly, if it is running. Writes that neither its disk nor another
    /// node has received are lost, and its owned keys remain until the other nodes delete them.
    ///
    /// The tasks that your test has spawned keep running, and find the store stopped. In a
    /// [realistic](Self::realistic) cluster, the node's memory and open files are only released
    /// when the runtime ends.
    #[track_caller]
    pub fn crash(&mut self, name: &str) {
        let node = self.member(name);
        self.network.detach(&node);
        if let Some((process, _)) = self.running.remove(&node) {
            self.crashed.insert(node, C::abort(process));
        }
    }

    /// Stops the node `name` gracefully, if it is running. It deletes its owned keys and sends its
    /// latest writes to the nodes that it can reach.
    ///
    /// An initial node stays a member. One that has [joined](Self::join) later hands its data to a
    /// majority and leaves. With a data directory, it stays a member if that fails.
    ///
    /// # Panics
    ///
    /// Panics if `DistributedData::stop` fails, as it does if the node has no data directory and
    /// reaches no member that takes its writes. If the test expects that loss, call
    /// [`try_stop`](Self::try_stop) or [`crash`](Self::crash).
    pub async fn stop(&mut self, name: &str) {
        if let Err(error) = self.try_stop(name).await {
            panic!("node {name} failed to stop: {error}");
        }
    }

    /// Like [`stop`](Self::stop), but does not fail the test. The future does not borrow the
    /// cluster, so that you can stop several nodes at once, or heal the network meanwhile.
    ///
    /// # Errors
    ///
    /// Returns the `StopError` for which `stop` would panic.
    pub fn try_stop(
        &mut self,
        name: &str,
    ) -> impl Future<Output = Result<(), Box<dyn Error>>> + use<C> {
        let running = self.running.remove(&self.member(name));
        async {
            match running {
                Some((process, _)) => C::stop(process).await,
                None => Ok(()),
            }
        }
    }

    /// Starts the node `name` again, after [stopping](Self::stop) it if it is running.
    ///
    /// The node starts empty, or from its data directory.
    /// Call [`converged`](Self::converged) to wait until it has caught up. An empty node only does
    /// so once it reaches a member with the data, or all members.
    ///
    /// # Panics
    ///
    /// Panics if the stop fails, or if the node has not found its cluster after two minutes. In a
    /// [realistic](Self::realistic) cluster, an empty node has to reach a member, or start
    /// [together](Self::restart_together) with all initial nodes.
    pub async fn restart(&mut self, name: &str) {
        self.restart_together(&[name]).await;
    }

    /// Like [`restart`](Self::restart), but first stops all of `names`, and then starts them at the
    /// same time.
    pub async fn restart_together(&mut self, names: &[&str]) {
        let nodes: BTreeSet<_> = names.iter().map(|name| self.member(name)).collect();
        for node in &nodes {
            self.stop(node.as_str()).await;
            if let Some(ended) = self.crashed.remove(node).filter(|_| self.data.is_some()) {
                ended.await;
            }
        }
        let launches = nodes.into_iter().map(|node| self.launch(node)).collect();
        let started = join_unordered(launches).await;
        self.running.extend(started);
    }

    async fn launch(&self, node: NodeId) -> (NodeId, (C::Process, C::Store)) {
        let data = self.data.as_ref().map(|folder| folder.join(node.as_str()));
        let id = "test".parse().expect("the cluster name is valid");
        let with_address = |node: &NodeId| (node.clone(), node.to_string());
        let peers = self.seeds_of(&node).map(with_address).collect();
        let (transport, mode) = self.network.attach(&node);
        let launch = self
            .config
            .launch(id, node.clone(), peers, transport, data.as_deref(), mode);
        match timeout(WAIT_TIMEOUT, launch).await {
            Ok(Ok(started)) => (node, started),
            Ok(Err(error)) => panic!("node {node} failed to start: {error}"),
            Err(_) => panic!(
                "node {node} did not join within {WAIT_TIMEOUT:?}: let it reach a member, or start \
                 all initial nodes with `restart_together`"
            ),
        }
    }

    /// Returns the seeds or static peers of `node`.
    fn seeds_of(&self, node: &NodeId) -> impl Iterator<Item = &NodeId> {
        let (initial, added) = self.members.split_at(self.size);
        // An operator who has replaced all initial nodes gives a new node other seeds.
        let needs_more =
            added.contains(node) && !initial.iter().any(|it| self.running.contains_key(it));
        initial
            .iter()
            .chain(self.running.keys().filter(move |_| needs_more))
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
            sleep(POLL_INTERVAL).await;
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

fn parse_name(name: &str) -> NodeId {
    name.parse()
        .unwrap_or_else(|error| panic!("invalid node name: {error}"))
}

fn parse_names(names: &[&str]) -> Vec<NodeId> {
    names.iter().copied().map(parse_name).collect()
}

/// Runs `futures` concurrently, and returns their outputs in the order of completion.
async fn join_unordered<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    let mut pending: Vec<_> = futures.into_iter().map(Box::pin).collect();
    let mut outputs = Vec::new();
    poll_fn(|cx| {
        pending.retain_mut(|future| {
            let polled = future.as_mut().poll(cx);
            polled.map(|output| outputs.push(output)).is_pending()
        });
        match pending.is_empty() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    })
    .await;
    outputs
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
