//! Nodes with real files, but with a simulated date and network.
//!
//! The members in a fixture have the addresses at which they once ran. Here those are only names on
//! an in-memory hub, so no test opens a socket.

use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dd_extension::disk::Durability;
use dd_extension::redis::serve_in_memory;
use dd_extension::transport::PacketLink;
use dd_extension::{
    Cluster, ClusterConfig, Consistency, DistributedData, Identity, MemberState, NodeId, Store,
    StoreConfig,
};
use dd_gossip::Storage;
use dd_host::{Host, inherit, run_on};
use dd_testkit::{Hub, HubFaults, Rng};
use parking_lot::Mutex;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc::{Sender, channel};
use tokio::time::{Instant, sleep, timeout};

/// The average length of a year.
const YEAR: Duration = Duration::from_secs(31_556_952);
/// Limit for a whole scenario, in virtual time.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Short enough to end during a test.
const REMOVAL_GRACE: Duration = Duration::from_secs(60);

/// A host whose wall clock starts at a given time. Its stores use their data directories.
struct DatedHost {
    start: (Instant, SystemTime),
    rng: Mutex<Rng>,
}

impl Host for DatedHost {
    fn now(&self) -> SystemTime {
        self.start.1 + self.start.0.elapsed()
    }

    fn random(&self) -> u64 {
        self.rng.lock().next_u64()
    }

    fn files(&self) -> Option<Box<dyn Storage>> {
        None
    }

    fn poll_running(&self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }
}

/// Runs `scenario` in virtual time, from the start of `year`.
pub(crate) fn run_in_year(year: u32, scenario: impl Future<Output = ()>) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let host = DatedHost {
            start: (Instant::now(), UNIX_EPOCH + YEAR * (year - 1970)),
            rng: Mutex::new(Rng::new(year.into())),
        };
        let finished = timeout(TIMEOUT, run_on(Some(Arc::new(host)), scenario)).await;
        finished.expect("the scenario is stuck");
    });
}

/// Starts nodes that can reach each other.
pub(crate) struct Network(Hub);

impl Network {
    pub(crate) fn new() -> Self {
        Self(Hub::new(HubFaults::default()))
    }

    /// Starts the node `name` on `data`, in a cluster of size `nodes`. It bootstraps a cluster
    /// unless the directory lists it as a member.
    pub(crate) async fn resume(&self, name: &str, data: &Path, nodes: usize) -> Node {
        let config = self.config(name, data).nodes(nodes);
        Node::start(Cluster::bootstrap(config).await.unwrap()).await
    }

    /// Adds the node `name` to the cluster of `a`, which has the size `nodes`.
    pub(crate) async fn join(&self, name: &str, data: &Path, nodes: usize) -> Node {
        let config = self.config(name, data).nodes(nodes).seed(address("a"));
        Node::start(Cluster::join(config).await.unwrap()).await
    }

    fn config(&self, name: &str, data: &Path) -> ClusterConfig {
        let (link, outgoing, incoming) = PacketLink::new(address(name));
        self.0.attach(link.address(), outgoing, incoming);
        let identity = Identity::dev(&"shop".parse().unwrap(), &id(name), "secret").unwrap();
        ClusterConfig::new(([127, 0, 0, 1], 0).into())
            .identity(identity.allow_dev_beyond_loopback())
            .over(link)
            .data(data)
            .removal_grace(REMOVAL_GRACE)
    }
}

/// A running store and its Redis server.
pub(crate) struct Node {
    dd: DistributedData,
    pub(crate) cluster: Cluster,
    pub(crate) store: Store,
    redis: Sender<DuplexStream>,
}

impl Node {
    async fn start(cluster: Cluster) -> Self {
        let dd = DistributedData::new();
        let mut config = StoreConfig::default();
        config.durability = Durability::Acknowledged;
        let store = dd.start(&cluster, config).await.unwrap();
        let (redis, incoming) = channel(1);
        tokio::spawn(inherit(serve_in_memory(store.clone(), incoming)));
        Self {
            dd,
            cluster,
            store,
            redis,
        }
    }

    /// Opens a connection to the Redis server.
    pub(crate) async fn connect(&self) -> DuplexStream {
        let (client, server) = duplex(1 << 16);
        self.redis.send(server).await.unwrap();
        client
    }

    /// Returns the names of the other members, in order.
    pub(crate) fn peers(&self) -> Vec<String> {
        let mut members = self.cluster.members();
        members.retain(|it| it.node != *self.store.node() && it.state != MemberState::Left);
        let mut names = Vec::from_iter(members.iter().map(|it| it.node.to_string()));
        names.sort();
        names
    }

    pub(crate) async fn stop(self) {
        self.dd.stop().await.unwrap();
    }
}

/// Waits until `nodes` are ready, have the same data, and know that a majority has it.
pub(crate) async fn converge(nodes: &[&Node]) {
    let state = |node: &Node| {
        let replica = node.store.status().unwrap().replica;
        (replica.context_hash, replica.fingerprint)
    };
    for node in nodes {
        node.store.ready().await.unwrap();
    }
    until(|| nodes.iter().all(|node| state(node) == state(nodes[0]))).await;
    for node in nodes {
        node.store.confirmed(Consistency::majority()).await.unwrap();
    }
}

/// Polls until `condition` returns true.
pub(crate) async fn until(mut condition: impl FnMut() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(50)).await;
    }
}

pub(crate) fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

/// Returns the address of the node `name`, which is a letter: port 7401 for `a`, and so on.
fn address(name: &str) -> String {
    let port = 7401 + u16::from(name.as_bytes()[0] - b'a');
    format!("127.0.0.1:{port}")
}
