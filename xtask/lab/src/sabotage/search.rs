//! Detects a disabled rule with a simulator or the fault test.
//!
//! A *case* is a seed, or the name of a scripted history. A process can disable only one rule, so
//! the cases run in a child process.

use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use dd_sim::sim::machines::{self, HISTORIES};
use dd_sim::sim::{self, Options};

use super::mutants::{FoundBy, MUTANTS, Mutant};
use super::{LEFT_OUT, run};

/// Returns a case that passes with the rule of `mutant` and fails without it. Tries `recorded`
/// first, and then searches up to `seeds` seeds.
pub(super) fn detect(mutant: &Mutant, recorded: Option<&str>, seeds: u64) -> Result<String> {
    let search = |rule: &str, cases: &[String]| -> Result<Option<String>> {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg("sabotage-search")
            .arg(mutant.found_by.to_string());
        let (passed, output) = run(command.args(cases).env(LEFT_OUT, rule))?;
        let last = output.lines().last().context("no case was run")?;
        Ok((!passed).then(|| last.to_owned()))
    };
    let mut cases = cases(mutant.found_by, seeds);
    if let Some(recorded) = recorded.filter(|case| is_allowed(mutant.found_by, case, &cases)) {
        cases.retain(|case| case != recorded);
        cases.insert(0, recorded.to_owned());
    }
    let Some(case) = search(mutant.name, &cases)? else {
        bail!("{} passes all {} cases", mutant.found_by, cases.len());
    };
    ensure!(
        search("", std::slice::from_ref(&case))?.is_none(),
        "{} fails at {case} even with all rules",
        mutant.found_by
    );
    Ok(case)
}

/// Lists the cases to search.
fn cases(check: FoundBy, seeds: u64) -> Vec<String> {
    let seeds = match check {
        FoundBy::Faults => 0..dd_fault_test::workload_names().count() as u64,
        _ => 0..seeds,
    };
    let histories = HISTORIES.iter().filter(|history| !history.goes_wrong);
    let histories = histories.filter(|_| check == FoundBy::Machines);
    let names = histories.map(|history| history.name.to_owned());
    names.chain(seeds.map(|seed| seed.to_string())).collect()
}

/// Returns whether a recorded `case` still counts. A simulator may use any seed, but the fault test
/// must detect its mutants with the seeds that it runs by default.
fn is_allowed(check: FoundBy, case: &str, cases: &[String]) -> bool {
    let is_simulator_seed = check.is_simulator() && case.parse::<u64>().is_ok();
    is_simulator_seed || cases.iter().any(|listed| listed == case)
}

/// Run cases until one fails. Each is printed before it runs, because a failure may be a panic
#[derive(Debug, Args)]
pub(crate) struct Search {
    check: String,
    cases: Vec<String>,
}

impl Search {
    pub(crate) fn run(&self) -> Result<()> {
        let mut checks = MUTANTS.iter().map(|mutant| mutant.found_by);
        let check = checks.find(|check| check.to_string() == self.check);
        let check = check.context("unknown check")?;
        for case in &self.cases {
            println!("{case}");
            ensure!(passes(check, case)?, "{check} fails at {case}");
        }
        Ok(())
    }
}

fn passes(check: FoundBy, case: &str) -> Result<bool> {
    if let Some(history) = HISTORIES.iter().find(|history| history.name == case) {
        return Ok(machines::play(history).is_ok());
    }
    let seed = case.parse()?;
    Ok(match check {
        FoundBy::Simulator => sim::run(seed, Options::default()).is_ok(),
        FoundBy::Disks => sim::run_on_disks(seed, Options::default()).is_ok(),
        FoundBy::Machines => machines::run(seed).is_ok(),
        FoundBy::Budgets => machines::run_sale(seed).is_ok(),
        FoundBy::Faults => dd_fault_test::run(seed).is_ok(),
        FoundBy::Test(..) | FoundBy::UnitTest(..) => bail!("a test has no seeds"),
    })
}
