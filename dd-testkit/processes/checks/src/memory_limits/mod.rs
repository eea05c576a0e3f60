//! `cargo xtask memory`: checks how real nodes behave when memory is short or writers are too fast.
//!
//! Unless a scenario says otherwise, it runs three nodes with data directories and a 100 MB limit,
//! each in a 200 MB cgroup. Every scenario fails if a node is killed, sets a data file aside, or
//! discards its store after it has caught up, or if the nodes take over two minutes to converge.

mod cache;
mod catch_up;
mod cgroup;
mod clients;
mod expiry;
mod faulty_disk;
mod load;
mod merges;
mod monitor;
mod nodes;
mod overload;
mod probes;
mod scenarios;
mod sessions;
mod shaping;
mod sick_member;
mod storage;

use std::cell::{Cell, RefCell};
use std::fs;
use std::num::NonZeroUsize;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{available_parallelism, scope};
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use dd_processes::cargo::{Profile, build};

use cgroup::Hierarchy;
use scenarios::{EXCLUSIVE, ON_REQUEST, SHARED, Scenario};

const MB: u64 = 1_000_000;
/// The default `--max-memory` of the nodes, in bytes.
const LIMIT: u64 = 100 * MB;
/// The limit in scenarios that wait for a store to fill up. It is the lowest one whose ceiling is
/// still twice the limit.
const SMALL_LIMIT: u64 = 32 * MB;

/// Check the memory limit and backpressure on real nodes, in cgroups if possible. Takes about half
/// an hour. TMPDIR must be on a disk, because files in a tmpfs count as memory
#[derive(Debug, Args)]
pub(crate) struct MemoryLimits {
    /// Run only scenarios whose name contains one of these strings [default: all but `gigabyte`]
    names: Vec<String>,
    /// List the scenarios instead of running them
    #[arg(long)]
    list: bool,
    /// How many scenarios to run side by side. Those that depend on speed always run alone
    /// [default: the number of cores plus one]
    #[arg(long, value_name = "N")]
    jobs: Option<NonZeroUsize>,
    /// Test this dd-node binary instead of a new release build
    #[arg(long, value_name = "PATH")]
    node: Option<PathBuf>,
    /// Require at least the throughput of this older dd-node binary under overload
    #[arg(long, value_name = "PATH")]
    before: Option<PathBuf>,
    /// Create no cgroups, and only check the peak resident memory
    #[arg(long)]
    no_cgroups: bool,
}

/// The environment and the results of one scenario.
struct Run {
    program: PathBuf,
    before: Option<PathBuf>,
    cgroups: Option<Hierarchy>,
    /// The directory for the nodes' logs and the timeline. It is kept if the scenario fails.
    logs: PathBuf,
    /// The highest resident memory of any node that has been stopped, in bytes.
    peak: Cell<u64>,
    figures: RefCell<Vec<String>>,
    failures: RefCell<Vec<String>>,
}

impl Run {
    /// Records a measurement for the report.
    fn note(&self, figure: String) {
        self.figures.borrow_mut().push(figure);
    }

    /// Records a measurement, as a failure unless `is_ok`. The scenario continues either way.
    fn check(&self, is_ok: bool, figure: String) {
        let list = if is_ok { &self.figures } else { &self.failures };
        list.borrow_mut().push(figure);
    }

    /// Runs `scenario` and prints its result on one line. Returns whether it passed.
    fn report(self, (name, scenario): &Scenario) -> bool {
        let began = Instant::now();
        let result = catch_unwind(AssertUnwindSafe(|| {
            fs::create_dir(&self.logs).context("creating the log directory")?;
            scenario(&self)
        }));
        if let Err(error) = result.unwrap_or_else(|_| Err(anyhow!("the scenario panicked"))) {
            self.check(false, format!("{error:#}"));
        }
        self.note(format!("peak {} MB resident", self.peak.get() / MB));
        let (seconds, figures) = (began.elapsed().as_secs(), self.figures.take().join("; "));
        let failures = self.failures.take().join("; ");
        if failures.is_empty() {
            println!("PASS {name} ({seconds} s): {figures}");
        } else {
            println!("FAIL {name} ({seconds} s): {failures} | {figures}");
        }
        failures.is_empty()
    }
}

impl MemoryLimits {
    pub(crate) fn run(&self) -> Result<()> {
        let shared = self.chosen(SHARED);
        let mut exclusive = self.chosen(EXCLUSIVE);
        let is_named = |(name, _): &&Scenario| self.names.iter().any(|given| given == name);
        exclusive.extend(ON_REQUEST.iter().filter(is_named));
        let names = shared.iter().chain(&exclusive).map(|(name, _)| *name);
        let names: Vec<&str> = names.collect();
        for part in &self.names {
            let is_known = names.iter().any(|name| name.contains(part));
            ensure!(is_known, "no scenario matches {part:?}: see --list");
        }
        if self.list {
            names.iter().for_each(|name| println!("{name}"));
            return Ok(());
        }
        ensure!(cfg!(target_os = "linux"), "this check requires Linux");
        let program = match &self.node {
            Some(program) => program.clone(),
            None => build("dd-node", Profile::Release)?,
        };
        let cgroups = self.cgroups()?;
        let logs = tempfile::Builder::new()
            .prefix("dd-memory-")
            .tempdir()?
            .keep();
        println!("Logs are in {}.", logs.display());
        let passes = |scenario: &Scenario| {
            let run = Run {
                program: program.clone(),
                before: self.before.clone(),
                cgroups: cgroups.clone(),
                logs: logs.join(scenario.0),
                peak: Cell::default(),
                figures: RefCell::default(),
                failures: RefCell::default(),
            };
            run.report(scenario)
        };
        let jobs = match self.jobs {
            Some(jobs) => jobs.get(),
            None => available_parallelism()?.get() + 1,
        };
        let mut failed = failures(&shared, jobs, &passes)?;
        failed.extend(failures(&exclusive, 1, &passes)?);
        for name in names.iter().filter(|name| !failed.contains(name)) {
            fs::remove_dir_all(logs.join(name)).context("removing logs")?;
        }
        let (names, folder) = (failed.join(" "), logs.display());
        ensure!(failed.is_empty(), "failed: {names}. Logs are in {folder}");
        Ok(fs::remove_dir(logs)?)
    }

    /// Returns those of `scenarios` that the command line selects.
    fn chosen(&self, scenarios: &'static [Scenario]) -> Vec<&'static Scenario> {
        let is_chosen = |(name, _): &&Scenario| {
            self.names.is_empty() || self.names.iter().any(|part| name.contains(part))
        };
        scenarios.iter().filter(is_chosen).collect()
    }

    /// Returns `None` if the scenarios have to check peak resident memory instead.
    fn cgroups(&self) -> Result<Option<Hierarchy>> {
        let found = (!self.no_cgroups).then(Hierarchy::find).transpose();
        found.or_else(|error| {
            dd_processes::skip::skip("the cgroup limits", &format!("{error:#}")).map(|()| None)
        })
    }
}

/// Runs `scenarios` on `jobs` threads, and returns the names of those that don't pass.
fn failures(
    scenarios: &[&Scenario],
    jobs: usize,
    passes: &(impl Fn(&Scenario) -> bool + Sync),
) -> Result<Vec<&'static str>> {
    let next = AtomicUsize::new(0);
    let work = || -> Vec<&'static str> {
        let taken = std::iter::from_fn(|| scenarios.get(next.fetch_add(1, Ordering::Relaxed)));
        // Each gets a new thread, because a scenario may move its thread into a network namespace.
        let failed = taken.filter(|scenario| {
            !scope(|scope| scope.spawn(|| passes(scenario)).join().unwrap_or(false))
        });
        failed.map(|(name, _)| *name).collect()
    };
    scope(|scope| {
        let threads: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        let mut failed = Vec::new();
        for thread in threads {
            failed.extend(thread.join().map_err(|_| anyhow!("a job panicked"))?);
        }
        Ok(failed)
    })
}
