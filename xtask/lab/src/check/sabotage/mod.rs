//! `cargo xtask sabotage`: disables rules in the real code, one at a time. The simulator must
//! detect each missing rule, or a test must where the simulator cannot.
//!
//! The code guards each rule by name, as in `holds!("adopt-context-after-last-piece")`. A single
//! special build covers all rules: at run time it disables the one that `DD_LEFT_OUT` names. Other
//! builds always follow every rule, with no overhead.

mod mutants;

use std::ops::Range;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use serde_json::Value;

use xtask::cargo::root;

use crate::check::seeds;
use mutants::{FoundBy, MUTANTS, Mutant};

/// Disable replication rules one at a time, and check that the simulator or a test detects each
#[derive(Debug, Args)]
pub(crate) struct Sabotage {
    /// Range of seeds to try for each rule, as FROM..TO
    #[arg(long, default_value = "0..10000", value_parser = seeds::parse)]
    seeds: Range<u64>,
    /// Move on to the next rule after this many failing seeds. Use 1 to check only that it is
    /// detected
    #[arg(long, default_value_t = 20)]
    enough: usize,
    /// Rules to disable [default: all]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
}

impl Sabotage {
    pub(crate) fn run(&self) -> Result<()> {
        let chosen = self.chosen()?;
        let mut survivors = Vec::new();
        println!(
            "{:<44} {:>10} {:>10}  disabled rule",
            "name", "found in", "runs"
        );
        for mutant in chosen {
            let began = Instant::now();
            let (failed, runs) = self.try_one(mutant)?;
            println!(
                "{:<44} {failed:>10} {runs:>10}  {}{} ({:.0} s)",
                mutant.name,
                mutant.what,
                mutant.found_by,
                began.elapsed().as_secs_f64()
            );
            if failed == 0 {
                survivors.push(mutant.name);
            }
        }
        ensure!(
            survivors.is_empty(),
            "not detected: {}",
            survivors.join(", ")
        );
        Ok(())
    }

    fn chosen(&self) -> Result<Vec<&'static Mutant>> {
        if self.names.is_empty() {
            let mut all: Vec<_> = MUTANTS.iter().collect();
            all.sort_by_key(|mutant| mutant.found_by);
            return Ok(all);
        }
        let find = |name: &String| {
            let known = MUTANTS
                .iter()
                .map(|m| m.name)
                .collect::<Vec<_>>()
                .join(", ");
            let mutant = MUTANTS.iter().find(|mutant| mutant.name == name);
            mutant.with_context(|| format!("unknown rule {name:?}; expected one of {known}"))
        };
        self.names.iter().map(find).collect()
    }

    /// Runs the check for `mutant`. Returns the number of runs that detected it and the total
    /// number of runs.
    fn try_one(&self, mutant: &Mutant) -> Result<(usize, u64)> {
        let outcome = match mutant.found_by {
            FoundBy::Simulator => self.simulate(mutant, &[]),
            FoundBy::Disks => self.simulate(mutant, &["disks"]),
            FoundBy::Deadlines => self.simulate(mutant, &["deadlines"]),
            FoundBy::Budgets => self.simulate(mutant, &["budgets"]),
            FoundBy::Machines => self.simulate(mutant, &["machines"]),
            FoundBy::Test(package, name) => test(mutant, package, &["--test", "it"], name),
            FoundBy::UnitTest(package, name) => test(mutant, package, &["--lib"], name),
        };
        outcome.with_context(|| format!("disabling the rule {}", mutant.name))
    }

    fn simulate(&self, mutant: &Mutant, more: &[&str]) -> Result<(usize, u64)> {
        let output = cargo_without(mutant)
            .env("CARGO_PROFILE_RELEASE_LTO", "off")
            .env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16")
            .args(["run", "--release", "--quiet", "--package", "dd-sim"])
            .args(["--example", "simulate", "--"])
            .arg(format!("{}..{}", self.seeds.start, self.seeds.end))
            .arg(self.enough.to_string())
            .args(more)
            .stderr(Stdio::piped())
            .output()
            .context("running the simulator")?;
        let answer: Option<Value> = serde_json::from_slice(&output.stdout).ok();
        let count = |name: &str| answer.as_ref().and_then(|answer| answer[name].as_u64());
        match (count("failed"), count("runs")) {
            (Some(failed), Some(runs)) => Ok((usize::try_from(failed)?, runs)),
            _ => bail!("no result:\n{}", String::from_utf8_lossy(&output.stderr)),
        }
    }
}

/// Returns a cargo command that builds with switchable rules, in a separate target directory, and
/// disables the rule of `mutant`.
fn cargo_without(mutant: &Mutant) -> Command {
    let mut cargo = xtask::cargo::cargo();
    cargo
        .current_dir(root())
        .env("CARGO_TARGET_DIR", root().join("target/sabotage"))
        .env("RUSTFLAGS", "--cfg dd_rules")
        .env("DD_LEFT_OUT", mutant.name);
    cargo
}

/// Runs the test `name` and reports it as a single run, which counts as a detection if the test
/// fails. `target` selects the test binary, to avoid compiling the package's other tests.
fn test(mutant: &Mutant, package: &str, target: &[&str], name: &str) -> Result<(usize, u64)> {
    let output = cargo_without(mutant)
        .args(["test", "--quiet", "--no-fail-fast", "--package", package])
        .args(target)
        .args(["--", name])
        .output()
        .context("running the test")?;
    let output_text = String::from_utf8_lossy(&output.stdout);
    if output_text.contains("test result: FAILED") {
        return Ok((1, 1));
    }
    ensure!(
        output.status.success() && output_text.contains("1 passed"),
        "the test {name} was not run:\n{output_text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok((0, 1))
}
