//! Test helpers that start nodes with a Redis server.

use std::net::SocketAddr;
use std::time::Duration;

use dd_extension::redis::{RedisConfig, RedisServer};
use dd_extension::{
    Cluster, ClusterConfig, DistributedData, Identity, MaxMemory, Store, StoreConfig,
};

use crate::client::Client;

pub(crate) fn dev(name: &str) -> ClusterConfig {
    let identity = Identity::dev(&"shop".parse().unwrap(), &name.parse().unwrap(), "secret");
    ClusterConfig::new("127.0.0.1:0".parse().unwrap()).identity(identity.unwrap())
}

/// Returns settings under which a script may run for longer than a test client waits for its reply.
/// The default limit is in real time, so a busy machine can reach it.
pub(crate) fn patient() -> RedisConfig {
    RedisConfig::default().script_time(Duration::from_secs(120))
}

pub(crate) struct Served {
    cluster: Cluster,
    // Dropping this stops the store.
    pub(crate) dd: DistributedData,
    pub(crate) store: Store,
    pub(crate) redis: RedisServer,
}

impl Served {
    /// Starts a single-node cluster.
    pub(crate) async fn alone() -> Self {
        Self::alone_with(patient()).await
    }

    pub(crate) async fn alone_with(redis: RedisConfig) -> Self {
        Self::start("a", None, redis).await
    }

    /// Starts a single-node cluster with a memory limit.
    pub(crate) async fn alone_within(max_memory: MaxMemory) -> Self {
        let mut config = StoreConfig::default();
        config.max_memory = Some(max_memory);
        Self::over(dev("a"), None, patient(), config).await
    }

    /// Starts a single-node cluster that evicts any key of database 0 beyond 1 MB.
    pub(crate) async fn small_cache() -> Self {
        let mut config = StoreConfig::default();
        config.max_memory = Some(MaxMemory::new(1_000_000));
        config.cache = &[(0, "")];
        Self::over(dev("a"), None, patient(), config).await
    }

    /// Starts three nodes and waits until they have caught up with each other.
    pub(crate) async fn three() -> [Self; 3] {
        let a = Self::start("a", None, patient()).await;
        let b = Self::start("b", Some(&a), patient()).await;
        let c = Self::start("c", Some(&a), patient()).await;
        let all = [a, b, c];
        let is_connected = |node: &Self| {
            let peers = node.store.status().unwrap().replica.peers;
            peers.len() == 2 && peers.iter().all(|peer| peer.up)
        };
        while !all.iter().all(is_connected) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        for node in &all {
            node.store.ready().await.unwrap();
        }
        all
    }

    /// Starts a read replica of this node.
    pub(crate) async fn reader(&self) -> Self {
        let seed = self.cluster.local_addr().unwrap().to_string();
        let cluster = Cluster::read(dev("r").seed(seed)).await.unwrap();
        let reader = Self::of(cluster, patient(), StoreConfig::default()).await;
        reader.store.ready().await.unwrap();
        reader
    }

    async fn start(name: &str, seed: Option<&Self>, redis: RedisConfig) -> Self {
        Self::over(dev(name), seed, redis, StoreConfig::default()).await
    }

    /// Starts a node that stays in the loading state, because its only peer never comes up.
    pub(crate) async fn loading() -> Self {
        let unused_address = dd_testkit::free_address().unwrap().to_string();
        let config = dev("a").peer("b", unused_address);
        Self::over(config, None, patient(), StoreConfig::default()).await
    }

    async fn over(
        config: ClusterConfig,
        seed: Option<&Self>,
        redis: RedisConfig,
        store: StoreConfig,
    ) -> Self {
        let cluster = match seed.and_then(|seed| seed.cluster.local_addr()) {
            None => Cluster::bootstrap(config).await.unwrap(),
            Some(seed) => {
                let config = config.seed(seed.to_string());
                Cluster::join(config).await.unwrap()
            }
        };
        Self::of(cluster, redis, store).await
    }

    pub(crate) async fn of(cluster: Cluster, redis: RedisConfig, store: StoreConfig) -> Self {
        let dd = DistributedData::new();
        let store = dd.start(&cluster, store).await.unwrap();
        let redis = RedisServer::serve(store.clone(), "127.0.0.1:0".parse().unwrap(), redis);
        Self {
            cluster,
            dd,
            store,
            redis: redis.await.unwrap(),
        }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.redis.local_addr()
    }

    /// Returns the address at which other nodes can join this one.
    pub(crate) fn cluster_address(&self) -> String {
        self.cluster.local_addr().unwrap().to_string()
    }

    pub(crate) fn connect(&self) -> Client {
        Client::connect(self.address())
    }
}
