//! The end-to-end fault test. This crate is internal and has no stable API.
//!
//! [`run`] starts real stores, each with the real Redis command layer, on simulated hosts and an
//! in-memory network. Clients keep reading and writing on every node while the nemesis injects
//! faults. The workloads check what the manual promises, as clients see it: during the faults, and
//! again once the cluster has converged.
//!
//! Everything runs on one thread in virtual time, and every choice derives from the seed, so a
//! failing seed replays exactly.
//!
//! | module | job |
//! | --- | --- |
//! | `workloads` | what clients do and check; **add one for every new feature** |
//! | `client`, `resp` | a Redis client that records its writes |
//! | `history` | which acknowledged writes must have survived |
//! | `monitor` | the checks that apply to every workload |
//! | `health` | which nodes are undisturbed, and which are connected |
//! | `checks` | how often each check ran or was excused |
//! | `nemesis` | picks and injects the faults |
//! | `world`, `process`, `host`, `network`, `syncs` | the simulated cluster |

mod checks;
mod client;
mod health;
mod history;
mod host;
mod monitor;
mod nemesis;
mod network;
mod process;
mod resp;
mod syncs;
mod workloads;
mod world;

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use dd_testkit::Rng;
use tokio::runtime::Builder;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::sleep;

use crate::nemesis::Nemesis;
use crate::workloads::{Setup, WORKLOADS, full_cache};
use crate::world::{CLUSTER, Phase, World};

pub use crate::checks::{Campaign, Check, Tally};

/// Number of workloads that run together in one seed. A few per seed keep a seed cheap, so a
/// campaign covers more combinations of faults.
const WORKLOADS_PER_SEED: usize = 2;
/// Share of the seeds in which the workloads run beside a full cache.
const FULL_CACHE_PERCENT: usize = 25;
/// Time for the last short TTLs to run out before the final checks.
const SETTLE_TIME: Duration = Duration::from_secs(workloads::SESSION_TTL_SECS + 3);

/// What happened in one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The seed of the run.
    pub seed: u64,
    /// Hash of every frame, command and reply, with its time.
    pub trace: u64,
    /// Number of faults, workloads and operations, by name.
    pub counts: BTreeMap<String, u64>,
    /// How often each declared check ran or was excused.
    pub checks: BTreeMap<Check, Tally>,
    /// The setup and the faults, in order.
    pub log: Vec<String>,
    /// The first violation of each promise. Empty if the run passed.
    pub violations: BTreeMap<String, String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}", self.seed)?;
        for line in &self.log {
            writeln!(f, "  {line}")?;
        }
        for (promise, example) in &self.violations {
            writeln!(f, "  VIOLATION {promise}: {example}")?;
        }
        Ok(())
    }
}

/// Returns the names of all workloads. Consecutive seeds cycle through them.
pub fn workload_names() -> impl Iterator<Item = &'static str> {
    WORKLOADS.iter().map(|(name, _)| *name)
}

/// Runs one seed: at least 60 virtual seconds and three faults.
///
/// # Errors
///
/// Returns the report as an error if a promise was violated.
///
/// # Panics
///
/// Panics if no runtime or temporary directory can be created.
pub fn run(seed: u64) -> Result<Report, Report> {
    run_workload(seed, (seed % WORKLOADS.len() as u64) as usize)
}

/// Like [`run`], but the first workload is the one at `index` in [`workload_names`].
///
/// # Errors
///
/// Returns the report as an error if a promise was violated.
///
/// # Panics
///
/// Panics as `run` does, and if there is no such workload.
pub fn run_workload(seed: u64, index: usize) -> Result<Report, Report> {
    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("failed to create a runtime");
    let report = LocalSet::new().block_on(&runtime, play(seed, index));
    match report.violations.is_empty() {
        true => Ok(report),
        false => Err(report),
    }
}

async fn play(seed: u64, first_workload: usize) -> Report {
    let mut rng = Rng::new(seed);
    let small_memory = workloads::small_memory(WORKLOADS[first_workload].0);
    let has_full_cache = small_memory.is_none() && Rng::new(!seed).chance(FULL_CACHE_PERCENT);
    let memory = small_memory.or(has_full_cache.then_some(full_cache::MEMORY));
    let world = World::new(seed, memory, &mut rng);
    world.declare(CLUSTER, monitor::CHECKS);
    spawn_local(monitor::run(Rc::clone(&world)));
    let mut nemesis = Nemesis::new(Rc::clone(&world), Rng::new(rng.next_u64()));
    nemesis.start_cluster().await;

    let mut chosen = WORKLOADS.to_vec();
    chosen.rotate_left(first_workload);
    // A workload with a small limit runs alone, because the data of another would not fit.
    match small_memory {
        Some(_) => chosen.truncate(1),
        None => chosen.retain(|(name, _)| workloads::small_memory(name).is_none()),
    }
    rng.shuffle(&mut chosen[1..]);
    // The other workloads don't expect a node to refuse their writes.
    if chosen[0].0 == workloads::MEMORY_CEILING {
        chosen.truncate(1);
    } else {
        chosen.retain(|(name, _)| *name != workloads::MEMORY_CEILING);
    }
    let overloads = chosen[0].0 == "overload";
    let mut tasks = Vec::new();
    if has_full_cache {
        let setup = Setup::announce(full_cache::NAME, &world, &mut rng, false);
        tasks.push((full_cache::NAME, spawn_local(full_cache::fill(setup).await)));
        nemesis.converge().await;
    }
    for (index, (name, start)) in chosen.into_iter().take(WORKLOADS_PER_SEED).enumerate() {
        let setup = Setup::announce(name, &world, &mut rng, index == 0);
        tasks.push((name, spawn_local(start(setup))));
    }

    if small_memory.is_some() {
        nemesis.outage().await;
    }
    nemesis.run().await;
    world.phase.set(Phase::Settling);
    sleep(SETTLE_TIME).await;
    world.await_seal().await;
    nemesis.converge().await;
    world.compare_replicas();
    world.phase.set(Phase::Checking);
    for (name, task) in tasks {
        if let Err(error) = task.await {
            world.violation(&format!("{name}: the workload panicked"), error);
        }
    }
    if overloads {
        workloads::overload_a_slow_link(&world, rng).await;
    }
    world.report()
}
