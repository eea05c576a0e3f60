//! Starts, stops and kills pods, as an orchestrator does.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dd_gossip::{NodeId, SwimTiming};
use dd_store::types::{Context, ReplicaId};
use dd_store::{
    Cluster, DistributedData, Durability, Readiness, SimulatedNode, Store, StoreConfig,
    start_loading,
};
use dd_test_host::SimHost;
use dd_testkit::FaultyDisk;
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::primary::Port;
use super::transport::PodTransport;
use super::volume::Volume;
use super::{Fleet, Manifest, NODES, Seeds};
use crate::checks::PAUSED;
use crate::host::new_host;
use crate::launch::REGION_DISTANCE;

/// Time after which the connections of a dead pod have timed out.
const IDLE_TIMEOUT: Duration = Duration::from_secs(11);
/// The documented limit for a stop.
const MAX_STOP_TIME: Duration = Duration::from_secs(32);

const STOP_FAILED: &str = "a stop failed";
const STOP_TOO_SLOW: &str = "a stop took too long";
const NOT_HANDED_OVER: &str = "a stop succeeded although no other pod had the pod's writes";
pub(super) const CHECKS: &[&str] = &[STOP_FAILED, STOP_TOO_SLOW, NOT_HANDED_OVER];

/// How long a new pod takes to load the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// A few round trips.
    Fast,
    /// About 3 s.
    Medium,
    /// About 15 s.
    Slow,
}

impl Load {
    fn bytes_per_sec(self) -> u64 {
        match self {
            Self::Fast => 0,
            Self::Medium => 100_000,
            Self::Slow => 20_000,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Running,
    Stopping,
    /// The process has ended at this time.
    Ended(Duration),
}

/// One process. A container that restarts in its pod is another one with the same name.
pub(super) struct Pod {
    pub(super) number: usize,
    pub(super) name: NodeId,
    pub(super) ordinal: Option<usize>,
    pub(super) manifest: Manifest,
    pub(super) volume: Option<Rc<Volume>>,
    pub(super) host: Arc<SimHost>,
    pub(super) phase: Cell<Phase>,
    /// Set once the pod has found its cluster.
    pub(super) node: OnceCell<Node>,
    pub(super) port: OnceCell<Port>,
    /// Whether the pod's store has ever been ready.
    pub(super) has_served: Cell<bool>,
    /// Its own events up to the last request.
    pub(super) writes: RefCell<Context>,
    /// The bytes of data per second that it processes until it has loaded. Zero is unlimited.
    pub(super) load_rate: Arc<AtomicU64>,
    pub(super) was_paused: Cell<bool>,
    /// When its stop began, once that has succeeded.
    pub(super) clean_stop: Cell<Option<Duration>>,
    signal: Notify,
}

pub(super) struct Node {
    pub(super) cluster: Cluster,
    pub(super) store: Store,
    first_replica: ReplicaId,
    data: DistributedData,
}

impl Pod {
    pub(super) fn store(&self) -> Option<&Store> {
        self.node.get().map(|node| &node.store)
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self.phase.get(), Phase::Ended(_))
    }

    /// Returns true if a seed names this pod, so that it stays a member when it stops.
    pub(super) fn is_named(&self) -> bool {
        self.manifest.seeds != Seeds::Group && self.ordinal.is_some_and(|it| it < NODES)
    }

    fn store_config(&self) -> StoreConfig {
        let mut config = match self.manifest.regions {
            0 => StoreConfig::default(),
            _ => StoreConfig::wan(),
        };
        if self.volume.is_some() {
            config.durability = Durability::Acknowledged;
        }
        config
    }

    pub(super) fn serves(&self) -> bool {
        (self.store()).is_some_and(|store| store.readiness() == Readiness::Ready)
    }

    /// Returns the events that this process has, or had when it ended.
    pub(super) fn events(&self) -> Context {
        (self.store()).map_or_else(Context::new, |store| store.by_bytes().context())
    }

    /// Returns the events that this process has created.
    pub(super) fn own_events(&self) -> Context {
        let events = self.events();
        let is_own = |origin: &ReplicaId| {
            let first = self.node.get().map(|node| node.first_replica);
            first.is_some_and(|first| origin.node() == first.node() && *origin >= first)
        };
        events.restrict(events.iter().map(|(origin, _)| origin).filter(is_own))
    }
}

impl Fleet {
    pub(super) fn pod(&self, number: usize) -> Rc<Pod> {
        Rc::clone(&self.pods.borrow()[number])
    }

    pub(super) fn pods_where(&self, is: impl Fn(&Pod) -> bool) -> Vec<Rc<Pod>> {
        self.pods
            .borrow()
            .iter()
            .filter(|it| is(it))
            .cloned()
            .collect()
    }

    pub(super) fn running_pods(&self) -> Vec<Rc<Pod>> {
        self.pods_where(|pod| pod.phase.get() == Phase::Running)
    }

    /// Returns the pods that are running or stopping.
    pub(super) fn live_pods(&self) -> Vec<Rc<Pod>> {
        self.pods_where(|pod| !pod.has_ended())
    }

    /// Returns the pods that are running, and have not been told to stop.
    pub fn running(&self) -> Vec<usize> {
        self.running_pods().iter().map(|pod| pod.number).collect()
    }

    /// Returns true if `pod` passes its readiness probe.
    pub fn serves(&self, pod: usize) -> bool {
        self.pod(pod).serves()
    }

    /// Returns true if `pod` has found its cluster, and has started its store.
    pub fn has_joined(&self, pod: usize) -> bool {
        self.pod(pod).store().is_some()
    }

    /// Calls the API of `pod`, from inside its process.
    ///
    /// # Panics
    ///
    /// Panics if it has not found its cluster.
    pub async fn with_store<T>(&self, pod: usize, call: impl AsyncFnOnce(&Store) -> T) -> T {
        let pod = self.pod(pod);
        let store = pod.store().expect("the pod has joined");
        pod.host.run(call(store)).await
    }

    /// Returns true if `pod` has stopped without an error.
    pub fn has_stopped_cleanly(&self, pod: usize) -> bool {
        self.pod(pod).clean_stop.get().is_some()
    }

    /// Creates a pod with `name`, and returns its process.
    pub(super) fn create(&self, name: NodeId, ordinal: Option<usize>, load: Load) -> usize {
        let earlier = self.pods_where(|pod| pod.name == name);
        assert!(earlier.iter().all(|it| it.has_ended()), "{name} is in use");
        if earlier.is_empty() {
            self.network.add_node(&name);
        }
        self.dns.add(&name);
        let pod = self.launch(name, ordinal, load);
        self.place(&pod);
        let line = format!("{} starts as {}, {load:?}", pod.number, pod.name);
        self.journal.log(line);
        pod.number
    }

    /// Kills the process of `pod`, and starts another under its name. Returns that one.
    pub fn restart(&self, pod: usize, load: Load) -> usize {
        let old = self.pod(pod);
        self.end_abruptly(&old);
        let new = self.launch(old.name.clone(), old.ordinal, load).number;
        self.journal
            .log(format!("{pod} restarts as {new}, {load:?}"));
        new
    }

    fn launch(&self, name: NodeId, ordinal: Option<usize>, load: Load) -> Rc<Pod> {
        let (seed, manifest) = (self.rng.borrow_mut().next_u64(), self.manifest.get());
        let volume = ordinal.filter(|_| manifest.has_volumes).map(|ordinal| {
            let mut volumes = self.volumes.borrow_mut();
            let volume = volumes.entry(ordinal);
            Rc::clone(volume.or_insert_with(|| Rc::new(Volume::new())))
        });
        let disk = (volume.as_ref()).map_or_else(FaultyDisk::new, |it| it.disk.clone());
        let pod = Rc::new(Pod {
            number: self.pods.borrow().len(),
            name,
            ordinal,
            manifest,
            volume,
            host: new_host(self.now(), seed, disk),
            phase: Cell::new(Phase::Running),
            node: OnceCell::new(),
            port: OnceCell::new(),
            has_served: Cell::new(false),
            writes: RefCell::default(),
            load_rate: Arc::new(load.bytes_per_sec().into()),
            was_paused: Cell::new(false),
            clean_stop: Cell::new(None),
            signal: Notify::new(),
        });
        self.pods.borrow_mut().push(Rc::clone(&pod));
        self.journal.count("pods", 1);
        let (fleet, launched) = (self.clone(), Rc::clone(&pod));
        spawn_local(async move { pod.host.run(fleet.run_pod(&pod)).await });
        launched
    }

    async fn join(&self, pod: &Pod) -> Cluster {
        let region = (pod.ordinal).and_then(|it| it.checked_rem(pod.manifest.regions));
        if let Some(region) = region {
            self.network.set_region(&pod.name, region, REGION_DISTANCE);
        }
        let settings = SimulatedNode {
            name: pod.name.clone(),
            address: pod.name.to_string(),
            seeds: pod.manifest.seed_addresses(),
            nodes: NODES,
            join_only: false,
            is_read_replica: false,
            data: pod.volume.as_ref().map(|volume| volume.path()),
            timing: SwimTiming::default(),
            removal_grace: self.removal_grace.get(),
            bootstrap_until: None,
            region: region.map(|it| format!("region{it}").parse().expect("the name is valid")),
        };
        let transport = Box::new(PodTransport::new(self, pod));
        let id = "pods".parse().expect("the name is valid");
        let cluster = Cluster::join_simulated(id, settings, transport).await;
        cluster.expect("the pod joins")
    }

    async fn run_pod(&self, pod: &Rc<Pod>) {
        let cluster = tokio::select! {
            biased;
            () = pod.signal.notified() => return self.exit(pod),
            cluster = self.join(pod) => cluster,
        };
        let data = DistributedData::new();
        let store = start_loading(&data, &cluster, pod.store_config()).await;
        let store = store.expect("the store starts");
        let node = pod.node.get_or_init(|| Node {
            first_replica: store.status().expect("the store runs").replica.replica,
            cluster,
            store,
            data,
        });
        // As in a real service, the campaign runs until the store stops.
        let (fleet, leader) = (self.clone(), Rc::clone(pod));
        spawn_local(async move { leader.host.run(fleet.campaign(&leader)).await });
        let (fleet, reader) = (self.clone(), Rc::clone(pod));
        spawn_local(async move { reader.host.run(fleet.read_until_ready(&reader)).await });
        if pod.manifest.has_ordinals {
            self.open_port(pod, &node.store);
            let (fleet, called) = (self.clone(), Rc::clone(pod));
            spawn_local(async move { called.host.run(fleet.use_primary(&called)).await });
        }
        tokio::select! {
            biased;
            () = pod.signal.notified() => {}
            () = self.serve(pod, &node.store) => unreachable!("the service never returns"),
        }
        self.stop_store(pod, node).await;
        self.exit(pod);
    }

    async fn stop_store(&self, pod: &Pod, node: &Node) {
        let (began, writes) = (self.now(), pod.writes.take());
        if let Some(port) = pod.port.get() {
            port.close().await;
        }
        let result = node.data.stop().await;
        let (journal, took) = (&self.journal, self.now() - began);
        journal.log(format!(
            "{} has stopped after {took:?}: {result:?}",
            pod.number
        ));
        let excuse = pod.was_paused.get().then_some(PAUSED);
        journal.expect_unless(excuse, took <= MAX_STOP_TIME, STOP_TOO_SLOW, took);
        let excuse = self.obstacle_to_majority(began);
        self.record_stop(pod, began);
        let all_lost = self.loss_of_all_data(began);
        journal.expect_unless(excuse.or(all_lost), result.is_ok(), STOP_FAILED, pod.number);
        if result.is_ok() {
            pod.clean_stop.set(Some(began));
            let others = self.pods_where(|other| {
                other.number != pod.number
                    && !matches!(other.phase.get(), Phase::Ended(at) if at < began)
            });
            let is_held = writes.is_empty()
                || pod.volume.is_some() && pod.is_named()
                || others.iter().any(|it| writes.is_subset(&it.events()));
            journal.expect_unless(all_lost, is_held, NOT_HANDED_OVER, pod.number);
        }
    }

    /// Ends the process of a `pod` that was told to stop.
    fn exit(&self, pod: &Pod) {
        self.end_process(pod);
        self.remove(pod, Duration::ZERO);
    }

    fn end_process(&self, pod: &Pod) {
        pod.host.freeze();
        pod.phase.set(Phase::Ended(self.now()));
        self.network.set_awake(&pod.name, false);
        if let Some(volume) = &pod.volume {
            volume.detach(&mut self.rng.borrow_mut());
        }
    }

    /// Sends SIGTERM to `pods`, without waiting for them.
    pub fn stop(&self, pods: &[usize]) {
        self.journal.log(format!("{pods:?} are told to stop"));
        for pod in pods.iter().map(|pod| self.pod(*pod)) {
            let kind = if self.has_loaded(&pod) {
                "loaded"
            } else {
                "loading"
            };
            self.journal
                .count(&format!("fault Stop of a {kind} pod"), 1);
            pod.phase.set(Phase::Stopping);
            pod.signal.notify_one();
        }
        self.change.notify_waiters();
        self.update_risks();
    }

    /// Deletes the volume of `ordinal`, which is not running.
    pub fn delete_volume(&self, ordinal: usize) {
        self.journal.log(format!("volume {ordinal} is deleted"));
        self.volumes.borrow_mut().remove(&ordinal);
    }

    /// Waits until all pods that were told to stop have done so.
    pub async fn stopped(&self) {
        let is_done = async || self.live_pods().len() == self.running().len();
        self.within(2 * MAX_STOP_TIME.as_secs(), is_done).await;
    }

    /// Kills `pods`. DNS lists them for `linger` more seconds, as when their machine has failed.
    pub fn kill(&self, pods: &[usize], linger: u64) {
        let line = format!("{pods:?} are killed, and stay in DNS for {linger} s");
        self.journal.log(line);
        for pod in pods.iter().map(|pod| self.pod(*pod)) {
            self.end_abruptly(&pod);
            self.remove(&pod, Duration::from_secs(linger));
        }
    }

    fn end_abruptly(&self, pod: &Pod) {
        let kind = if self.has_loaded(pod) {
            "loaded"
        } else {
            "loading"
        };
        self.journal
            .count(&format!("fault Kill of a {kind} pod"), 1);
        self.end_process(pod);
        self.record_kill(pod);
        self.change.notify_waiters();
    }

    /// Takes a `pod` whose process has ended off the network, and out of DNS after `linger`.
    fn remove(&self, pod: &Pod, linger: Duration) {
        self.dns.remove(&pod.name, linger);
        // An ordinal may be used again.
        if pod.ordinal.is_some() {
            return;
        }
        let (network, name) = (self.network.clone(), pod.name.clone());
        spawn_local(async move {
            sleep(IDLE_TIMEOUT).await;
            // This closes the port of a killed process, to which new pods could otherwise connect.
            drop(network.transport(&name));
            network.set_awake(&name, false);
            network.remove_node(&name);
        });
    }
}
