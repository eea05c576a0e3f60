//! A service whose pods come and go, as under an autoscaler.
//!
//! The pods belong to a Deployment or a StatefulSet, find each other through simulated DNS, and run
//! the same service. A seed or a script scales the fleet and injects faults. The run then heals the
//! network, and checks that the cluster recovers without an operator.
//!
//! | module | job |
//! | --- | --- |
//! | `manifest`, `controller`, `pods`, `volume` | the orchestrator |
//! | `links`, `dns`, `transport` | its network and its name service |
//! | `steps` | what a seed does |
//! | `service`, `primary` | what each pod runs and checks |
//! | `risks` | what the faults so far may have broken, from which all excuses derive |
//! | `recovery` | the final checks |

mod controller;
mod dns;
mod links;
mod manifest;
mod pods;
mod primary;
mod recovery;
mod risks;
mod service;
mod steps;
mod transport;
mod volume;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dd_store::types::Context;
use dd_testkit::{Rng, SimulatedNetwork};
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::sleep;

use self::dns::Dns;
use self::links::Cut;
pub use self::manifest::{Manifest, Seeds};
pub use self::pods::Load;
use self::pods::{Phase, Pod};
use self::primary::Replies;
use self::risks::Risks;
use self::service::History;
use self::transport::Starved;
use self::volume::Volume;
use crate::journal::{CLUSTER, Journal};
use crate::run::in_virtual_time;
use crate::{Report, judge, loads};

/// The configured size, which is the minimum.
const NODES: usize = 3;
const BYTES_PER_SEC: u64 = 20_000_000;
/// Interval at which the harness looks at the pods.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The pods of one run. Clones share them. Pods are numbered in the order of their starts.
#[derive(Clone)]
pub struct Fleet(Rc<FleetState>);

/// The state behind a [`Fleet`].
pub struct FleetState {
    journal: Journal,
    network: SimulatedNetwork,
    dns: Dns,
    starved: Starved,
    manifest: Cell<Manifest>,
    /// The volume of each ordinal.
    volumes: RefCell<BTreeMap<usize, Rc<Volume>>>,
    /// How long a removed member may return.
    removal_grace: Cell<Duration>,
    /// Every process so far. Dropping a killed one would run its destructors.
    pods: RefCell<Vec<Rc<Pod>>>,
    /// The partition into which new pods are started, if any.
    cut: RefCell<Option<Cut>>,
    /// The events of the data that every pod has to load.
    ballast: RefCell<Context>,
    risks: RefCell<Risks>,
    history: History,
    replies: Replies,
    /// Signals that the members or their links are changing.
    change: Notify,
    rng: RefCell<Rng>,
}

impl Deref for Fleet {
    type Target = FleetState;

    fn deref(&self) -> &FleetState {
        &self.0
    }
}

type Script<'s> = Box<dyn FnOnce(Fleet) -> Pin<Box<dyn Future<Output = ()> + 's>> + 's>;

impl Fleet {
    /// Runs the steps of `seed`, apart from those that are `skipped`.
    ///
    /// # Errors
    ///
    /// Returns the report as an error if a promise was violated, or anything panicked.
    pub fn run_seed(
        seed: u64,
        manifest: Manifest,
        skipped: &BTreeSet<usize>,
    ) -> Result<Report, Report> {
        Self::run(seed, manifest, async |fleet| {
            fleet.deploy().await;
            fleet.take_steps(skipped).await;
        })
    }

    /// Runs `script` on a fleet without pods, and then the final checks.
    ///
    /// # Errors
    ///
    /// Returns the report as an error if a promise was violated, or anything panicked.
    pub fn run(
        seed: u64,
        manifest: Manifest,
        script: impl AsyncFnOnce(&Self),
    ) -> Result<Report, Report> {
        let script = |fleet| Box::pin(async move { script(&fleet).await }) as Pin<Box<_>>;
        Self::run_boxed(seed, manifest, Box::new(script))
    }

    fn run_boxed(seed: u64, manifest: Manifest, script: Script<'_>) -> Result<Report, Report> {
        let started = OnceCell::new();
        let play = async {
            let fleet = started.get_or_init(|| Self::new(seed, manifest));
            script(fleet.clone()).await;
            fleet.recover().await;
            let journal = &fleet.journal;
            journal.count("virtual seconds", journal.now().as_secs());
            // The pods refer to the fleet.
            fleet.pods.take();
            fleet.volumes.take();
            journal.finish()
        };
        let outcome = catch_unwind(AssertUnwindSafe(|| in_virtual_time(play)));
        // Keep the log if an assertion of the script has failed.
        let report_so_far = || started.get().map(|fleet| fleet.journal.finish());
        judge(seed, outcome.or_else(|panic| report_so_far().ok_or(panic)))
    }

    fn new(seed: u64, manifest: Manifest) -> Self {
        let mut rng = Rng::new(seed);
        let latency = Duration::from_millis([1, 1, 5, 15][rng.below(4)]);
        let network = SimulatedNetwork::new(Vec::new(), latency, BYTES_PER_SEC, Rng::new(!seed));
        spawn_local(network.clone().maintain_connections());
        let journal = Journal::new(seed);
        journal.log(format!("{manifest:?}, latency {latency:?}"));
        for checks in [
            loads::CHECKS,
            pods::CHECKS,
            service::CHECKS,
            recovery::CHECKS,
        ] {
            journal.declare(CLUSTER, checks);
        }
        if manifest.has_ordinals {
            journal.declare(CLUSTER, primary::CHECKS);
        }
        let fleet = Self(Rc::new(FleetState {
            journal,
            network,
            dns: Dns::default(),
            starved: Starved::default(),
            manifest: Cell::new(manifest),
            volumes: RefCell::default(),
            removal_grace: Cell::new(Duration::from_secs(600)),
            pods: RefCell::default(),
            cut: RefCell::default(),
            ballast: RefCell::default(),
            risks: RefCell::default(),
            history: History::default(),
            replies: Replies::default(),
            change: Notify::new(),
            rng: RefCell::new(rng),
        }));
        spawn_local(fleet.clone().monitor());
        fleet
    }

    /// Starts the first pods, and gives them data for later ones to load.
    ///
    /// # Panics
    ///
    /// Panics if they form no cluster.
    pub async fn deploy(&self) {
        let first = self.start(NODES, Load::Fast);
        assert!(self.all_serve_within(30).await, "no cluster has formed");
        self.write_ballast(&self.pod(first[0])).await;
        self.wait(5).await;
    }

    /// Sets the seeds of the pods that start from now on.
    pub fn set_seeds(&self, seeds: Seeds) {
        self.manifest.update(|it| Manifest { seeds, ..it });
    }

    /// Sets the grace period of the pods that start from now on.
    pub fn set_removal_grace(&self, seconds: u64) {
        self.removal_grace.set(Duration::from_secs(seconds));
    }

    /// Lets `seconds` of virtual time pass.
    pub async fn wait(&self, seconds: u64) {
        sleep(Duration::from_secs(seconds)).await;
    }

    /// Waits for up to `seconds` until `holds` returns true, and returns whether it has.
    pub async fn within(&self, seconds: u64, mut holds: impl AsyncFnMut() -> bool) -> bool {
        let end = self.now() + Duration::from_secs(seconds);
        while !holds().await {
            if self.now() >= end {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// Waits for up to `seconds` until all running pods pass their readiness probe.
    pub async fn all_serve_within(&self, seconds: u64) -> bool {
        let all_serve = async || self.running_pods().iter().all(|pod| pod.serves());
        self.within(seconds, all_serve).await
    }

    fn now(&self) -> Duration {
        self.journal.now()
    }

    /// Keeps the risks up to date, and makes the checks that hold at every moment.
    async fn monitor(self) {
        loop {
            self.update_risks();
            self.check_leader();
            self.check_primary();
            for pod in self.pods_where(|pod| pod.load_rate.load(Ordering::Relaxed) > 0) {
                match pod.phase.get() == Phase::Running && !self.has_loaded(&pod) {
                    true => self.check_loading(&pod),
                    false => pod.load_rate.store(0, Ordering::Relaxed),
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
