//! The end-to-end fault test. This crate is internal and has no stable API.
//!
//! [`run()`] starts real stores, each with the real Redis command layer, on simulated hosts and an
//! in-memory network. Clients keep reading and writing on every node while the nemesis injects
//! faults. The workloads check what the manual promises, as clients see it: during the faults, and
//! again once the cluster has converged.
//!
//! Everything runs on one thread in virtual time, and every choice derives from the seed, so a
//! failing seed replays exactly.
//!
//! | module | job |
//! | --- | --- |
//! | `scenario` | runs with scripted faults, for named tests |
//! | `run` | the stages of a run |
//! | `workloads` | what clients do and check; **add one for every new feature** |
//! | `client`, `resp` | a Redis client that records its writes |
//! | `waits` | the reasons for which a command may wait |
//! | `history`, `ledger` | which acknowledged writes must have survived, and which have |
//! | `monitor`, `startup` | the checks that apply to every workload |
//! | `health` | which nodes are undisturbed, and which are connected |
//! | `checks`, `ceilings` | how often each check ran or was excused |
//! | `nemesis` | picks and injects the faults, and operators' mistakes |
//! | `strays`, `directory`, `canaries` | nodes that ran apart, their data, and what must survive them |
//! | `world`, `process`, `host`, `network`, `forwarding`, `syncs` | the simulated cluster |

mod canaries;
mod ceilings;
mod checks;
mod client;
mod directory;
mod forwarding;
mod health;
mod history;
mod host;
mod ledger;
mod monitor;
mod nemesis;
mod network;
mod process;
mod resp;
mod run;
mod scenario;
mod startup;
mod strays;
mod syncs;
mod waits;
mod workloads;
mod world;

use std::collections::BTreeMap;
use std::fmt;

use dd_testkit::Rng;

use crate::run::{Run, in_virtual_time};
use crate::workloads::{WORKLOADS, full_cache};
use crate::world::Settings;

pub use crate::checks::{Campaign, Check, Tally};
pub use crate::directory::DirectoryCopy;
pub use crate::resp::{Connection, Value};
pub use crate::scenario::{Scenario, Script};
pub use crate::strays::Launch;
pub use crate::world::OldProcess;

/// Share of the seeds in which the workloads run beside a full cache.
const FULL_CACHE_PERCENT: usize = 25;
/// Share of the seeds in which an operator makes mistakes.
const MISTAKES_PERCENT: usize = 40;
/// Share of the seeds in which a partition moves.
const MOVING_PERCENT: usize = 25;
/// Share of the seeds in which the cluster has had [`OLD_NAMES`] other node names.
const OLD_NAMES_PERCENT: usize = 6;
/// More names than fit in one frame.
const OLD_NAMES: u64 = 3000;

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

/// Like [`run()`], but the first workload is the one at `index` in [`workload_names`].
///
/// # Errors
///
/// Returns the report as an error if a promise was violated.
///
/// # Panics
///
/// Panics as `run` does, and if there is no such workload.
pub fn run_workload(seed: u64, index: usize) -> Result<Report, Report> {
    let report = in_virtual_time(play(seed, index));
    match report.violations.is_empty() {
        true => Ok(report),
        false => Err(report),
    }
}

async fn play(seed: u64, index: usize) -> Report {
    let mut rng = Rng::new(seed);
    let (first, _) = WORKLOADS[index];
    let small_memory = workloads::small_memory(first);
    let has_full_cache = small_memory.is_none() && Rng::new(!seed).chance(FULL_CACHE_PERCENT);
    let memory = small_memory.or(has_full_cache.then_some(full_cache::MEMORY));
    let settings = Settings::random(seed, memory, &mut rng);
    let mut run = Run::new(seed, settings, rng);
    if Rng::new(seed.rotate_left(16)).chance(OLD_NAMES_PERCENT) {
        run.world.add_old_names(OLD_NAMES);
    }
    run.nemesis.start_cluster().await;
    if has_full_cache {
        run.fill_cache().await;
    }
    run.start_workload(first, true);
    if let Some(second) = second_workload(first, run.rng.next_u64()) {
        run.start_workload(second, false);
    }
    if small_memory.is_some() {
        run.nemesis.outage().await;
    }
    match Rng::new(seed.rotate_left(8)).chance(MISTAKES_PERCENT) {
        true => run.nemesis.run_with_mistakes().await,
        false => run.nemesis.run().await,
    }
    if run.rng.chance(MOVING_PERCENT) {
        run.nemesis.move_a_partition().await;
    }
    run.finish().await;
    run.world.report()
}

/// Picks the workload that runs beside `first`. Two per seed keep a seed cheap.
///
/// Each workload draws a number, and the highest wins. One that is added at the end of the list
/// therefore only changes the few seeds that it wins.
fn second_workload(first: &str, seed: u64) -> Option<&'static str> {
    // The data of another workload would not fit a small limit, and it expects no refused writes.
    let runs_alone =
        |name| workloads::small_memory(name).is_some() || name == workloads::MEMORY_CEILING;
    let mut rng = Rng::new(seed);
    workload_names()
        .filter(|name| *name != first && !runs_alone(first) && !runs_alone(name))
        .max_by_key(|_| rng.next_u64())
}
