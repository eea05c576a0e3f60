//! A simulated host whose clock, resident memory, disk and network a test controls.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use dd_extension::{Cluster, StoreConfig, Swim, SwimTiming, Transport};
use dd_host::Host;
use dd_test_host::SimHost;
use dd_testkit::{FaultyDisk, MemoryNetwork};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep};

use crate::node::{Node, cluster_id, cluster_over, id, soon};
use crate::tap::{Tap, Tapped};

pub(crate) const MILLISECOND: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const HOUR: Duration = Duration::from_secs(3600);

/// The host of all nodes of a test.
pub(crate) struct Machine {
    /// Queues only a few frames, so that a sender notices a slow receiver.
    pub(crate) network: MemoryNetwork,
    disks: Mutex<BTreeMap<String, FaultyDisk>>,
    host: Arc<SimHost>,
    pub(crate) directory: TempDir,
    taps: Mutex<BTreeMap<String, Arc<Mutex<Tap>>>>,
}

/// Runs `test` in virtual time and with fixed random numbers. The wall clock starts at a full hour.
pub(crate) fn simulate(test: impl AsyncFnOnce(&Machine)) {
    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    let _entered = runtime.enter();
    let machine = Machine::new();
    // Erase the type, or the runtime's code would be compiled again for each test.
    let test: Pin<Box<dyn Future<Output = ()> + '_>> = Box::pin(test(&machine));
    runtime.block_on(machine.host.run(test));
}

/// Returns the output of `future`, and the virtual time that it took.
pub(crate) async fn timed<T>(future: impl Future<Output = T>) -> (T, Duration) {
    let start = Instant::now();
    (soon(future).await, start.elapsed())
}

impl Machine {
    fn new() -> Self {
        Self {
            network: MemoryNetwork::with_queue(8, usize::MAX),
            disks: Mutex::default(),
            host: SimHost::new(1),
            directory: TempDir::new().unwrap(),
            taps: Mutex::default(),
        }
    }

    pub(crate) fn set_resident(&self, bytes: u64) {
        self.host.set_resident_memory(bytes);
    }

    /// Makes all commits hang.
    pub(crate) fn hang_disks(&self) {
        self.host.set_commit_time(Duration::MAX);
    }

    /// Advances the wall clock without letting any task run.
    pub(crate) fn skip(&self, time: Duration) {
        self.host.set_time(self.host.now() + time);
    }

    pub(crate) fn disk(&self, name: &str) -> FaultyDisk {
        self.disks
            .lock()
            .entry(name.to_owned())
            .or_default()
            .clone()
    }

    pub(crate) fn tap(&self, name: &str) -> Arc<Mutex<Tap>> {
        Arc::clone(self.taps.lock().entry(name.to_owned()).or_default())
    }

    pub(crate) fn transport(&self, name: &str) -> Box<dyn Transport> {
        Box::new(Tapped::new(
            self.network.transport(id(name)),
            self.tap(name),
        ))
    }

    /// Starts the node `name` of the static member list `all`.
    pub(crate) async fn start(&self, name: &str, all: &[&str], config: StoreConfig) -> Node {
        Node::start(cluster_over(self.transport(name), name, all), config).await
    }

    /// Like [`start`](Self::start), for the node that creates the cluster, and may write at once.
    pub(crate) async fn start_first(&self, name: &str, all: &[&str], config: StoreConfig) -> Node {
        let cluster = cluster_over(self.transport(name), name, all);
        Node::start(cluster.begun_here(), config).await
    }

    /// Like [`start`](Self::start), with a data directory.
    pub(crate) async fn start_on_disk(
        &self,
        name: &str,
        all: &[&str],
        config: StoreConfig,
    ) -> Node {
        let cluster = cluster_over(self.transport(name), name, all);
        let cluster = cluster.data(self.directory.path().join(name)).unwrap();
        self.host.set_disk(self.disk(name));
        Node::start(cluster, config).await
    }

    /// Starts all nodes of a static member list, and lets them connect.
    pub(crate) async fn listed<const N: usize>(
        &self,
        all: [&str; N],
        config: StoreConfig,
    ) -> [Node; N] {
        let mut nodes = Vec::new();
        for name in all {
            nodes.push(self.start(name, &all, config).await);
        }
        sleep(SECOND).await;
        nodes.try_into().ok().unwrap()
    }

    /// Starts a cluster that nodes can join and leave.
    pub(crate) async fn seeded<const N: usize>(
        &self,
        all: [&str; N],
        config: StoreConfig,
    ) -> [Node; N] {
        let mut nodes = Vec::new();
        for name in all {
            let mut transport = self.transport(name);
            transport.seed(all[0]).unwrap();
            let founds = name == all[0];
            let swim = Swim::new(
                id(name),
                name.to_owned(),
                1,
                founds,
                SwimTiming::default(),
                self.host.random(),
            );
            let cluster =
                Cluster::with_membership(cluster_id(), id(name), transport, Box::new(swim));
            let cluster = if founds {
                cluster.begun_here()
            } else {
                cluster
            };
            nodes.push(Node::start(cluster, config).await);
            sleep(5 * SECOND).await;
        }
        nodes.try_into().ok().unwrap()
    }
}
