//! `cargo xtask memory`: checks how real nodes behave when memory is short or writers are too fast.
//!
//! Unless a scenario says otherwise, it runs three nodes with data directories and a 100 MB limit,
//! each in a 200 MB cgroup. A scenario fails if a node is killed.

mod cgroup;
mod clients;
mod expiry;
mod load;
mod nodes;
mod overload;
mod probes;
mod storage;

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::Args;
use xtask::cargo::{Profile, build};
use xtask::cluster::Transcript;

use cgroup::Hierarchy;

const MB: u64 = 1_000_000;
/// The default `--max-memory` of the nodes, in bytes.
const LIMIT: u64 = 100 * MB;
/// Number of lines of the nodes' output to print after a failure.
const PRINTED_LINES: usize = 12;

/// Check the memory limit and backpressure on real nodes, in cgroups if possible. Takes about half
/// an hour. TMPDIR must be on a disk, because files in a tmpfs count as memory
#[derive(Debug, Args)]
pub(crate) struct MemoryLimits {
    /// Run only scenarios whose name contains one of these strings [default: all]
    names: Vec<String>,
    /// List the scenarios instead of running them
    #[arg(long)]
    list: bool,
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

type Scenario = (&'static str, fn(&Run) -> Result<()>);

const ALL: &[Scenario] = &[
    ("data-size", storage::data_size),
    ("client-mget", clients::large_read),
    ("client-subscribers", clients::stalled_subscribers),
    ("client-script", clients::large_script),
    ("client-restore", clients::large_restore),
    ("client-set", clients::large_write),
    ("client-publish", clients::many_messages),
    ("delete-all-up", |run| storage::delete_half(run, false)),
    ("delete-one-down", |run| storage::delete_half(run, true)),
    ("stalled-backup", storage::stalled_backup),
    ("stalled-peer", storage::stalled_peer),
    ("ttl-small-of-three", |run| expiry::churn(run, 100, 3)),
    ("ttl-small-of-two", |run| expiry::churn(run, 100, 2)),
    ("ttl-large-of-three", |run| expiry::churn(run, 10_000, 3)),
    ("ttl-large-of-two", |run| expiry::churn(run, 10_000, 2)),
    ("ttl-random-keys", expiry::random_keys),
    ("full-store-expires", expiry::full_store),
    ("wrong-clock", expiry::wrong_clock),
    ("isolated-node", expiry::isolated_node),
    ("replace-node", storage::replace_node),
    ("restore-keys", storage::restore_keys),
    ("evict-all-up", |run| expiry::eviction(run, false)),
    ("evict-one-down", |run| expiry::eviction(run, true)),
    ("overload-lag", overload::lag),
    ("overload-stopped-peer", overload::stopped_peer),
];

/// The environment and the results of one scenario.
struct Run {
    program: PathBuf,
    before: Option<PathBuf>,
    cgroups: Option<Hierarchy>,
    transcript: Transcript,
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

    /// Runs `scenario` and prints its result. Returns whether it passed.
    fn report(self, (name, scenario): &Scenario) -> bool {
        let began = Instant::now();
        if let Err(error) = scenario(&self) {
            self.check(false, format!("{error:#}"));
        }
        self.note(format!("peak resident memory: {} MB", self.peak.get() / MB));
        let failures = self.failures.take();
        let verdict = if failures.is_empty() { "PASS" } else { "FAIL" };
        println!("{verdict} {name} ({} s)", began.elapsed().as_secs());
        for figure in self.figures.take() {
            println!("       {figure}");
        }
        for failure in &failures {
            println!("     ! {failure}");
        }
        if !failures.is_empty() {
            let lines = self.transcript.lines();
            for line in &lines[lines.len().saturating_sub(PRINTED_LINES)..] {
                println!("     | {line}");
            }
        }
        failures.is_empty()
    }
}

impl MemoryLimits {
    pub(crate) fn run(&self) -> Result<()> {
        for part in &self.names {
            let is_known = ALL.iter().any(|(name, _)| name.contains(part));
            ensure!(is_known, "no scenario matches {part:?}: see --list");
        }
        let chosen = ALL.iter().filter(|(name, _)| {
            self.names.is_empty() || self.names.iter().any(|part| name.contains(part))
        });
        if self.list {
            chosen.for_each(|(name, _)| println!("{name}"));
            return Ok(());
        }
        ensure!(cfg!(target_os = "linux"), "this check requires Linux");
        let program = match &self.node {
            Some(program) => program.clone(),
            None => build("dd-node", Profile::Release)?,
        };
        let cgroups = match (!self.no_cgroups).then(Hierarchy::find) {
            Some(Ok(cgroups)) => Some(cgroups),
            Some(Err(error)) => {
                println!("Checking peak resident memory instead of using cgroups: {error:#}");
                None
            }
            None => None,
        };
        let mut failed = Vec::new();
        for scenario in chosen {
            let run = Run {
                program: program.clone(),
                before: self.before.clone(),
                cgroups: cgroups.clone(),
                transcript: Transcript::default(),
                peak: Cell::default(),
                figures: RefCell::default(),
                failures: RefCell::default(),
            };
            if !run.report(scenario) {
                failed.push(scenario.0);
            }
        }
        ensure!(failed.is_empty(), "failed: {}", failed.join(" "));
        Ok(())
    }
}
