//! An in-process cluster in which each node has its own store and socket.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use dd_extension::types::PnCounter;
use dd_extension::{Cluster, ClusterConfig, DistributedData, Key, Store, StoreConfig};
use tokio::time::{Instant, sleep};

use super::report::median;
use super::threads::{addresses, are_equal, identity, name};

const TIMEOUT: Duration = Duration::from_secs(300);
/// Time allowed for a node to wake up and handle pending work.
const WAKEUP_DELAY: Duration = Duration::from_millis(20);
/// A key that is never written.
const UNUSED_KEY: Key<PnCounter> = Key::new("nothing");
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A set of connected nodes.
#[derive(Default)]
pub(crate) struct Nodes {
    data: Vec<DistributedData>,
    pub(crate) stores: Vec<Store>,
}

/// Traffic totals across all nodes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sent {
    /// Number of digest frames, which ask whether contexts are equal.
    pub(crate) digests: u64,
    /// Bytes of frames that the replicas passed to the transport.
    pub(crate) frames: u64,
    /// All bytes passed to the transport, including membership packets.
    pub(crate) packets: u64,
    /// Bytes of UDP datagrams, including QUIC overhead.
    pub(crate) udp: u64,
}

/// Traffic per second across all nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rates {
    pub(crate) digests: f64,
    pub(crate) frames: f64,
    pub(crate) packets: f64,
    pub(crate) udp: f64,
}

impl Sent {
    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            digests: self.digests - earlier.digests,
            frames: self.frames - earlier.frames,
            packets: self.packets - earlier.packets,
            udp: self.udp - earlier.udp,
        }
    }
}

impl Nodes {
    /// Starts `count` nodes with default settings and a static peer list instead of membership, and
    /// waits until all are connected.
    pub(crate) async fn listed(count: usize) -> Result<Self> {
        let addresses = addresses(count)?;
        let mut nodes = Self::default();
        for at in 0..count {
            let mut config = ClusterConfig::new(addresses[at]).identity(identity(at)?);
            for (other, address) in addresses.iter().enumerate().filter(|(o, _)| *o != at) {
                config = config.peer(name(other), address.to_string());
            }
            nodes
                .add(&Cluster::join(config).await?, StoreConfig::default())
                .await?;
        }
        nodes.connected().await
    }

    /// Starts `count` nodes that join through the first one, as in a real deployment, and waits
    /// until all are connected.
    pub(crate) async fn members(count: usize, config: StoreConfig) -> Result<Self> {
        let mut nodes = Self::default();
        let mut seed = None;
        for at in 0..count {
            let member = ClusterConfig::new(([127, 0, 0, 1], 0).into()).identity(identity(at)?);
            let cluster = match &seed {
                None => Cluster::bootstrap(member).await?,
                Some(seed) => Cluster::join(member.seed(seed)).await?,
            };
            let address = cluster
                .local_addr()
                .context("the node has no listen address")?;
            seed.get_or_insert(address.to_string());
            nodes.add(&cluster, config).await?;
        }
        nodes.connected().await
    }

    async fn add(&mut self, cluster: &Cluster, config: StoreConfig) -> Result<()> {
        let one = DistributedData::new();
        self.stores.push(one.start(cluster, config).await?);
        self.data.push(one);
        Ok(())
    }

    async fn connected(self) -> Result<Self> {
        let others = self.stores.len() - 1;
        self.until("connected", |stores| {
            for store in stores {
                let peers = store.status()?.replica.peers;
                if peers.len() < others || !peers.iter().all(|peer| peer.up) {
                    return Ok(false);
                }
            }
            Ok(true)
        })
        .await?;
        Ok(self)
    }

    /// Waits until all nodes have seen the same events. Fails if their states then differ.
    pub(crate) async fn equal(&self) -> Result<()> {
        self.until("equal", |stores| are_equal(stores)).await
    }

    async fn until(&self, what: &str, is: impl Fn(&[Store]) -> Result<bool>) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        while !is(&self.stores)? {
            if Instant::now() > deadline {
                bail!("the nodes are still not {what} after {TIMEOUT:?}");
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(crate) async fn sent(&self) -> Result<Sent> {
        // A node only refreshes its transport counters when it wakes up. Deleting a nonexistent key
        // wakes it, provided that the key has a subscriber.
        let mut subscribers = Vec::new();
        for store in &self.stores {
            subscribers.push(store.subscribe(&UNUSED_KEY)?);
            store.delete(&UNUSED_KEY)?;
        }
        sleep(WAKEUP_DELAY).await;
        drop(subscribers);
        let mut sum = Sent::default();
        for store in &self.stores {
            let status = store.status()?;
            sum.digests += status.replica.counts.sent.digest.frames;
            sum.frames += status.replica.counts.bytes_sent;
            sum.packets += status.transport.bytes_sent;
            sum.udp += status.transport.wire_bytes_sent;
        }
        Ok(sum)
    }

    /// Measures the idle traffic per second over `span`.
    pub(crate) async fn idle(&self, span: Duration) -> Result<Rates> {
        let (before, began) = (self.sent().await?, Instant::now());
        sleep(span).await;
        let (sent, took) = (
            self.sent().await?.since(before),
            began.elapsed().as_secs_f64(),
        );
        let rate = |count: u64| count as f64 / took;
        Ok(Rates {
            digests: rate(sent.digests),
            frames: rate(sent.frames),
            packets: rate(sent.packets),
            udp: rate(sent.udp),
        })
    }

    /// Applies `count` changes one at a time.
    ///
    /// Returns three medians: the milliseconds until all nodes have a change, the frame bytes, and
    /// the UDP bytes in excess of `idle`. Traffic is counted until `settle` after convergence.
    pub(crate) async fn changes(
        &self,
        count: usize,
        settle: Duration,
        idle: &Rates,
        change: impl Fn(&Store, usize) -> Result<()>,
    ) -> Result<[f64; 3]> {
        let (mut times, mut frames, mut udp) = (Vec::new(), Vec::new(), Vec::new());
        for at in 0..count {
            let (before, began) = (self.sent().await?, Instant::now());
            change(&self.stores[0], at)?;
            self.equal().await?;
            times.push(began.elapsed().as_secs_f64() * 1e3);
            sleep(settle).await;
            let sent = self.sent().await?.since(before);
            frames.push(sent.frames as f64);
            udp.push(sent.udp as f64 - idle.udp * began.elapsed().as_secs_f64());
        }
        Ok([times, frames, udp].map(median))
    }

    pub(crate) async fn stop(self) -> Result<()> {
        for one in &self.data {
            one.stop().await?;
        }
        Ok(())
    }
}
