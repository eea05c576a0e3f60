//! `cargo xtask sabotage`: disables rules in the real code, one at a time, and expects a named
//! test, a simulator or the fault test to fail.
//!
//! The code guards each rule by name, as in `holds!("collect-needs-remover-context")`. A single
//! special build covers all rules: at run time it disables the one that `DD_LEFT_OUT` names. Other
//! builds always follow every rule, with no overhead.

mod detections;
mod mutants;
mod named_tests;
mod search;

use std::io::{Read, Seek};
use std::process::Command;
use std::sync::Mutex;
use std::thread::{available_parallelism, scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

use detections::Detections;
use mutants::{FoundBy, MUTANTS, Mutant};
use named_tests::NamedTests;
pub(crate) use search::Search;

/// The variable that names the disabled rule.
const LEFT_OUT: &str = "DD_LEFT_OUT";
/// How long a test or a seed may run. Without its rule, the code may never finish.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Delay between two checks for the exit of a child process.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Disable replication rules one at a time, and check that a test or a simulator detects each
#[derive(Debug, Args)]
pub(crate) struct Sabotage {
    /// Number of simulator seeds to search if the recorded one no longer detects a rule
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    search: u64,
    /// Save the seeds that a search finds, so that the next run tries them first
    #[arg(long)]
    record: bool,
    /// Leave out the rules that only a simulator detects, because a search can take long
    #[arg(long)]
    no_simulators: bool,
    /// Rules to disable [default: all]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
}

impl Sabotage {
    pub(crate) fn run(&self) -> Result<()> {
        if !cfg!(dd_rules) {
            bail!("this build cannot disable rules: run `cargo xtask sabotage`");
        }
        let chosen = self.chosen()?;
        let tests = NamedTests::build(&chosen)?;
        let recorded = Detections::load()?;
        let (mut found, mut failures) = (recorded.clone(), Vec::new());
        let check = |mutant: &Mutant| {
            let began = Instant::now();
            let outcome = match mutant.found_by {
                FoundBy::Test(..) | FoundBy::UnitTest(..) => tests.detect(mutant),
                _ => search::detect(mutant, recorded.get(mutant), self.search),
            };
            let (name, seconds) = (mutant.name, began.elapsed().as_secs_f64());
            match &outcome {
                Ok(case) => println!("{name:<44} {seconds:>6.1} s  {}: {case}", mutant.found_by),
                Err(error) => println!("{name:<44} {seconds:>6.1} s  FAILED: {error:#}"),
            }
            outcome
        };
        for (mutant, outcome) in on_all_cores(&chosen, check) {
            match outcome {
                Ok(case) => found.set(mutant, case),
                Err(_) => failures.push(format!("{} ({})", mutant.name, mutant.what)),
            }
        }
        if self.record {
            found.save()?;
        } else if found != recorded {
            println!("Some seeds had to be searched for. Pass --record to save them.");
        }
        ensure!(
            failures.is_empty(),
            "not detected:\n{}",
            failures.join("\n")
        );
        println!("All {} mutants were detected.", chosen.len());
        Ok(())
    }

    fn chosen(&self) -> Result<Vec<&'static Mutant>> {
        for name in &self.names {
            ensure!(
                MUTANTS.iter().any(|mutant| mutant.name == name),
                "unknown rule {name:?}: see xtask/lab/src/sabotage/mutants.rs"
            );
        }
        let mut chosen: Vec<_> = MUTANTS.iter().collect();
        chosen
            .retain(|mutant| self.names.is_empty() || self.names.iter().any(|n| n == mutant.name));
        chosen.retain(|mutant| !(self.no_simulators && mutant.found_by.is_simulator()));
        // Searches come first, so that no long one is left running alone at the end.
        chosen.sort_by_key(|mutant| mutant.found_by);
        Ok(chosen)
    }
}

/// Calls `check` for each of `mutants`, with one thread per core.
fn on_all_cores<T: Send>(
    mutants: &[&'static Mutant],
    check: impl Fn(&Mutant) -> T + Sync,
) -> Vec<(&'static Mutant, T)> {
    let queue = Mutex::new(mutants.iter().copied());
    let next = || queue.lock().ok()?.next();
    let work = || Vec::from_iter(std::iter::from_fn(next).map(|mutant| (mutant, check(mutant))));
    scope(|scope| {
        let cores = available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        let outcomes = threads.into_iter().map(|thread| thread.join());
        outcomes
            .flat_map(|of| of.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

/// Runs `command`, and returns whether it succeeded and its standard output. Fails if it is killed,
/// or prints nothing for [`TIMEOUT`].
fn run(command: &mut Command) -> Result<(bool, String)> {
    let mut output = tempfile::tempfile().context("creating a file for the output")?;
    command.stdout(output.try_clone()?);
    command.stderr(std::process::Stdio::null());
    let mut child = command.spawn().context("starting the check")?;
    let (mut printed, mut printed_at) = (0, Instant::now());
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        let length = output.metadata()?.len();
        if length != printed {
            (printed, printed_at) = (length, Instant::now());
        } else if printed_at.elapsed() > TIMEOUT {
            child.kill()?;
            child.wait()?;
            bail!("the check hangs: {command:?}");
        }
        sleep(POLL_INTERVAL);
    };
    // Being killed, for lack of memory for example, says nothing about what the check detects.
    ensure!(status.code().is_some(), "the check ended with {status}");
    let mut bytes = Vec::new();
    output.rewind()?;
    output.read_to_end(&mut bytes)?;
    Ok((
        status.success(),
        String::from_utf8_lossy(&bytes).into_owned(),
    ))
}
