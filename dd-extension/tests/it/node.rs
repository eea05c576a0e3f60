//! Test helpers: a node with its store and lifecycle, and functions to wait for and compare nodes.

use std::future::{Future, pending};
use std::sync::Arc;
use std::time::Duration;

use dd_extension::status::Problem;
use dd_extension::{Cluster, ClusterId, DistributedData, NodeId, Store, StoreConfig, Transport};
use dd_testkit::MemoryNetwork;

/// Timeout for waits. Much longer than any test needs.
const LIMIT: Duration = Duration::from_secs(60);

/// One of several stores in the test process. A real application has just one, in a `static`.
pub(crate) struct Node {
    pub(crate) dd: DistributedData,
    pub(crate) cluster: Cluster,
    pub(crate) store: Store,
}

impl Node {
    pub(crate) async fn start(cluster: Cluster, config: StoreConfig) -> Self {
        let dd = DistributedData::new();
        let store = dd.start(&cluster, config).await.unwrap();
        Self { dd, cluster, store }
    }

    /// Starts a node on an in-memory network. `all` lists all node names, including `name`.
    pub(crate) async fn in_memory(network: &MemoryNetwork, name: &str, all: &[&str]) -> Self {
        let transport = Box::new(network.transport(id(name)));
        Self::start(cluster_over(transport, name, all), StoreConfig::default()).await
    }

    /// Starts a node without peers.
    pub(crate) async fn alone() -> Self {
        Self::in_memory(&MemoryNetwork::new(), "a", &["a"]).await
    }

    /// Starts a node without peers, using `config`.
    pub(crate) async fn alone_with(config: StoreConfig) -> Self {
        let transport = Box::new(MemoryNetwork::new().transport(id("a")));
        Self::start(cluster_over(transport, "a", &["a"]), config).await
    }
}

/// Returns the store of a new node while that is still loading. It runs until the test ends.
pub(crate) async fn start_in_background(cluster: Cluster) -> Store {
    let dd = Arc::new(DistributedData::new());
    let starting = Arc::clone(&dd);
    tokio::spawn(async move {
        let _started = starting.start(&cluster, StoreConfig::default()).await;
        pending::<()>().await;
    });
    until(|| dd.is_started()).await;
    dd.get().unwrap()
}

/// Waits until all `nodes` are ready.
pub(crate) async fn ready<'a>(nodes: impl IntoIterator<Item = &'a Node>) {
    for node in nodes {
        soon(node.store.ready()).await.unwrap();
    }
}

/// Starts a fully connected set of nodes on `network`, and waits until they are ready.
pub(crate) async fn mesh<const N: usize>(network: &MemoryNetwork, all: [&str; N]) -> [Node; N] {
    let mut nodes = Vec::new();
    for name in all {
        nodes.push(Node::in_memory(network, name, &all).await);
    }
    ready(&nodes).await;
    nodes.try_into().ok().expect("a node for each name")
}

pub(crate) fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

pub(crate) fn cluster_id() -> ClusterId {
    "shop".parse().unwrap()
}

/// Creates the cluster `shop` on `transport`, where addresses are node names. All nodes use the
/// same member list, `all`.
pub(crate) fn cluster_over(transport: Box<dyn Transport>, name: &str, all: &[&str]) -> Cluster {
    let peers = all.iter().map(|&node| (id(node), node.to_owned()));
    Cluster::with_transport(cluster_id(), id(name), peers.collect(), transport).unwrap()
}

/// Awaits `future`, and panics if it takes longer than `LIMIT`.
pub(crate) async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(LIMIT, future)
        .await
        .expect("nothing happened within the limit")
}

/// Polls until `condition` returns true. Each poll advances a paused clock.
pub(crate) async fn until(mut condition: impl FnMut() -> bool) {
    soon(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

/// Like `until`, but yields instead of sleeping. Meant for real sockets.
pub(crate) async fn until_real(mut condition: impl FnMut() -> bool) {
    soon(async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

/// Returns the context hash and the fingerprint of `store`.
pub(crate) fn state(store: &Store) -> (u128, u128) {
    let replica = store.status().unwrap().replica;
    (replica.context_hash, replica.fingerprint)
}

/// Returns true if all nodes have the same context and contents.
pub(crate) fn agree(nodes: &[&Node]) -> bool {
    let mut states = nodes.iter().map(|node| state(&node.store));
    let first = states.next();
    states.all(|other| Some(other) == first)
}

/// Returns true if `store` is connected to `peer` and the peer has identified itself.
pub(crate) fn is_up(store: &Store, peer: &str) -> bool {
    let peers = store.status().unwrap().replica.peers;
    peers.iter().any(|known| known.node == id(peer) && known.up)
}

/// Returns the problems of `store` that are of `kind`, by its name in the JSON status.
pub(crate) fn problems_of(store: &Store, kind: &str) -> Vec<Problem> {
    let mut problems = store.problems().unwrap();
    problems.retain(|problem| problem.kind.to_string() == kind);
    problems
}
