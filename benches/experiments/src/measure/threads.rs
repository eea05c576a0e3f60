//! In-process nodes that each have their own runtime and thread, to approximate separate processes.

use std::net::SocketAddr;
use std::path::Path;
use std::thread::JoinHandle;

use anyhow::{Context, Result, bail, ensure};
use dd_extension::{
    Cluster, ClusterConfig, DistributedData, Identity, JoinError, Store, StoreConfig,
};
use dd_testkit::Relay;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::time::{Duration, Instant};

/// Timeout for any wait.
const TIMEOUT: Duration = Duration::from_secs(600);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A node and the thread that runs it.
pub(super) struct Node {
    pub(super) store: Store,
    /// The node's runtime. Tasks spawned on it behave like application code in the node's process.
    pub(super) runtime: Handle,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Result<()>>,
}

/// Picks `count` free addresses up front, so that every node can be given a full peer list.
pub(super) fn addresses(count: usize) -> std::io::Result<Vec<SocketAddr>> {
    (0..count).map(|_| dd_testkit::free_address()).collect()
}

/// Picks `count` free addresses and puts a relay in front of each. `rate` limits the bytes per
/// second to and from each other node; `None` means unlimited.
pub(super) fn relays(count: usize, rate: Option<u32>) -> std::io::Result<Vec<(SocketAddr, Relay)>> {
    let addresses = addresses(count)?;
    let relay = |listen: &SocketAddr| {
        let relay = Relay::new(count)?;
        relay.lead_to(*listen);
        for (dialler, address) in addresses.iter().enumerate() {
            relay.carry_from(dialler, *address);
            relay.set_rate(dialler, rate);
        }
        Ok((*listen, relay))
    };
    addresses.iter().map(relay).collect()
}

/// Returns a development identity for node `at`.
pub(super) fn identity(at: usize) -> Result<Identity> {
    let (cluster, node) = ("bench".parse()?, name(at).parse()?);
    Ok(Identity::dev(&cluster, &node, "loopback")?)
}

pub(super) fn name(at: usize) -> String {
    format!("n{at}")
}

/// Starts `count` nodes with default settings and waits until all are connected.
pub(super) fn start(count: usize) -> Result<Vec<Node>> {
    let addresses = addresses(count)?;
    let nodes: Vec<Node> = (0..count)
        .map(|at| Node::start(at, &addresses))
        .collect::<Result<_>>()?;
    connected(nodes)
}

/// Starts `count` nodes that join through the first one, as in a real deployment, and waits until
/// all are connected.
pub(super) fn start_members(count: usize, settings: StoreConfig) -> Result<Vec<Node>> {
    let addresses = addresses(count)?;
    let start = |at: usize| {
        let config = ClusterConfig::new(addresses[at]).identity(identity(at)?);
        match at {
            0 => Node::start_as(Cluster::bootstrap(config), settings),
            _ => Node::start_as(
                Cluster::join(config.seed(addresses[0].to_string())),
                settings,
            ),
        }
    };
    connected((0..count).map(start).collect::<Result<_>>()?)
}

/// Waits until all `nodes` are connected.
pub(super) fn connected(nodes: Vec<Node>) -> Result<Vec<Node>> {
    for node in &nodes {
        until("the nodes are connected", || {
            is_connected(&node.store, nodes.len())
        })?;
    }
    Ok(nodes)
}

/// Returns whether `store` has a vote, and is connected to the rest of `count` nodes.
pub(super) fn is_connected(store: &Store, count: usize) -> Result<bool> {
    let replica = store.status()?.replica;
    let up = replica.peers.iter().filter(|peer| peer.up).count();
    Ok(replica.votes && up + 1 == count)
}

/// Polls until `holds` returns `true`. `what` describes the condition in the timeout error.
pub(super) fn until(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !holds()? {
        if began.elapsed() > TIMEOUT {
            bail!("timed out after {TIMEOUT:?} waiting until {what}");
        }
        // Short waits are measured precisely, and long ones are disturbed little.
        std::thread::sleep((began.elapsed() / 50).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
    }
    Ok(())
}

/// Waits until all `nodes` have loaded the data.
pub(super) fn ready<'a>(nodes: impl IntoIterator<Item = &'a Node> + Clone) -> Result<()> {
    until("the nodes are ready", || {
        Ok(nodes.clone().into_iter().all(|node| node.store.is_ready()))
    })
}

/// Waits until all `nodes` have seen the same events. Fails if their states then differ.
pub(super) fn equal<'a>(nodes: impl IntoIterator<Item = &'a Node> + Clone) -> Result<()> {
    until("the nodes have converged", || {
        are_equal(nodes.clone().into_iter().map(|node| &node.store))
    })
}

/// Returns whether all `stores` have seen the same events. Fails if they have, but their
/// fingerprints differ.
fn are_equal<'a>(stores: impl IntoIterator<Item = &'a Store>) -> Result<bool> {
    let all = stores.into_iter().map(|store| Ok(store.status()?.replica));
    let all = all.collect::<Result<Vec<_>>>()?;
    let first = &all[0];
    if all.iter().any(|one| one.context_hash != first.context_hash) {
        return Ok(false);
    }
    ensure!(
        all.iter().all(|one| one.fingerprint == first.fingerprint),
        "nodes with equal contexts have different fingerprints"
    );
    Ok(true)
}

impl Node {
    /// Starts a node on `addresses[at]` with default settings and the other addresses as peers.
    pub(super) fn start(at: usize, addresses: &[SocketAddr]) -> Result<Self> {
        Self::start_with(at, addresses, StoreConfig::default())
    }

    pub(super) fn start_with(
        at: usize,
        addresses: &[SocketAddr],
        settings: StoreConfig,
    ) -> Result<Self> {
        let mut config = ClusterConfig::new(addresses[at]).identity(identity(at)?);
        for (other, address) in addresses.iter().enumerate().filter(|(o, _)| *o != at) {
            config = config.peer(name(other), address.to_string());
        }
        Self::start_as(Cluster::join(config), settings)
    }

    /// Starts a single-node cluster, with `folder` as its data directory if given.
    pub(super) fn alone(folder: Option<&Path>) -> Result<Self> {
        let mut config = ClusterConfig::new(dd_testkit::free_address()?).identity(identity(0)?);
        if let Some(folder) = folder {
            config = config.data(folder);
        }
        Self::start_as(Cluster::bootstrap(config), StoreConfig::default())
    }

    /// Starts node `at`, which its peers reach through a relay.
    pub(super) fn start_behind(
        at: usize,
        relays: &[(SocketAddr, Relay)],
        settings: StoreConfig,
    ) -> Result<Self> {
        let (listen, relay) = &relays[at];
        let mut config = ClusterConfig::new(*listen)
            .identity(identity(at)?)
            .advertise(relay.address.to_string());
        for (other, (_, relay)) in relays.iter().enumerate().filter(|(o, _)| *o != at) {
            config = config.peer(name(other), relay.address.to_string());
        }
        Self::start_as(Cluster::join(config), settings)
    }

    /// Waits until all writes are on disk.
    pub(super) fn persist(&self) -> Result<()> {
        let waiting = Builder::new_current_thread().build()?;
        Ok(waiting.block_on(self.store.persisted())?)
    }

    /// Starts a node in the cluster that `joining` returns.
    pub(super) fn start_as(
        joining: impl Future<Output = Result<Cluster, JoinError>> + Send + 'static,
        settings: StoreConfig,
    ) -> Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (started, start) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async {
                let data = DistributedData::new();
                let cluster = joining.await?;
                let store = data.start(&cluster, settings).await?;
                // Sending only fails if the caller is gone.
                let _ = started.send((store, Handle::current()));
                let _ = stopped.await;
                Ok(data.stop().await?)
            })
        });
        let (store, runtime) = start.recv().context("a node did not start")?;
        Ok(Self {
            store,
            runtime,
            stop,
            thread,
        })
    }

    /// Stops the node and joins its thread.
    pub(super) fn stop(self) -> Result<()> {
        let _ = self.stop.send(());
        match self.thread.join() {
            Ok(stopped) => stopped,
            Err(_) => bail!("a node panicked"),
        }
    }
}
