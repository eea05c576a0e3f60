//! `cargo xtask bench instructions`: instruction counts, which are reproducible, unlike timings.
//!
//! Each operation runs in a separate process under valgrind's callgrind, which counts only the
//! instructions of one function in `benches/src/bin/count-instructions`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

use dd_processes::cargo::{WRAPPER, cargo, is_installed, root};

/// The baseline file. It only contains counts for our implementation.
const RECORD: &str = "benches/instructions.json";
/// Maximum allowed increase over the baseline, in percent.
const TOLERANCE: f64 = 10.0;
/// Number of keys in the store for the baseline.
const DEFAULT_KEYS: u64 = 20_000;
/// Callgrind pattern for the function to measure.
const COUNTED: &str = "*count_instructions::counted*";

/// Count instructions per operation and compare with the `crdts` crate. Requires valgrind
#[derive(Debug, Args)]
pub(crate) struct Instructions {
    /// Run only operations whose name contains this string. Can be repeated
    #[arg(long)]
    only: Vec<String>,
    /// Number of keys in the store, or elements in its set. The baseline uses the default
    #[arg(long, default_value_t = DEFAULT_KEYS, conflicts_with_all = ["check", "record"])]
    keys: u64,
    /// Compare with the recorded baseline instead, and fail if an operation regressed by more than
    /// 10%
    #[arg(long, conflicts_with = "record")]
    check: bool,
    /// Record our counts as the baseline for `--check`
    #[arg(long, conflicts_with = "only")]
    record: bool,
}

impl Instructions {
    pub(crate) fn run(&self) -> Result<()> {
        find_valgrind()?;
        // The other libraries take minutes to build, and the store operations do not need them.
        let is_of_store = |part: &String| part.starts_with("store");
        let program = build(!self.only.is_empty() && self.only.iter().all(is_of_store))?;
        let operations = list(&program)?;
        let mut operations: Vec<&str> = operations.lines().collect();
        for part in &self.only {
            let is_known = operations.iter().any(|name| name.contains(part));
            ensure!(is_known, "no operation matches {part:?}");
        }
        if !self.only.is_empty() {
            operations.retain(|name| self.only.iter().any(|part| name.contains(part)));
        }
        if self.check {
            check(&program, &operations, self.keys)
        } else if self.record {
            record(&program, &operations, self.keys)
        } else {
            compare(&program, &operations, self.keys)
        }
    }
}

/// Compares the operations of the data types, without those of the store.
pub(super) fn compare_types() -> Result<()> {
    find_valgrind()?;
    let program = build(false)?;
    let operations = list(&program)?;
    let of_types = operations.lines().filter(|name| !name.starts_with("store"));
    compare(&program, &Vec::from_iter(of_types), DEFAULT_KEYS)
}

fn compare(program: &Path, operations: &[&str], keys: u64) -> Result<()> {
    println!(
        "{:<50} {:>12} {:>12} {:>8}",
        "instructions per operation", "crdt-core", "crdts", "ratio"
    );
    for name in operations {
        let ours = count(program, name, "ours", keys)?
            .context("every operation is implemented for this store")?;
        match count(program, name, "crdts", keys)? {
            Some(theirs) => println!(
                "  {name:<48} {ours:>12.1} {theirs:>12.1} {:>8.2}",
                theirs / ours
            ),
            None => println!("  {name:<48} {ours:>12.1}"),
        }
    }
    Ok(())
}

fn record(program: &Path, operations: &[&str], keys: u64) -> Result<()> {
    let mut counts = BTreeMap::new();
    for name in operations {
        let count = count(program, name, "ours", keys)?
            .context("every operation is implemented for this store")?;
        let count = count.round() as u64;
        println!("  {name:<48} {count:>12}");
        counts.insert(*name, count);
    }
    let text = serde_json::to_string_pretty(&counts)? + "\n";
    let path = recorded_at();
    std::fs::write(&path, text).with_context(|| format!("writing {}", path.display()))
}

fn check(program: &Path, operations: &[&str], keys: u64) -> Result<()> {
    let path = recorded_at();
    let text =
        std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
    let recorded: BTreeMap<String, u64> =
        serde_json::from_str(&text).with_context(|| format!("reading {}", path.display()))?;
    println!(
        "{:<50} {:>12} {:>12} {:>8}",
        "instructions per operation", "recorded", "now", "change"
    );
    let mut failed = Vec::new();
    for name in operations {
        let now = count(program, name, "ours", keys)?
            .context("every operation is implemented for this store")?;
        let Some(before) = recorded.get(*name).map(|count| *count as f64) else {
            failed.push(format!("{name}: no baseline yet, takes {now:.0}"));
            continue;
        };
        let change = (now / before - 1.0) * 100.0;
        println!("  {name:<48} {before:>12.0} {now:>12.0} {change:>+7.1}%");
        if change > TOLERANCE {
            failed.push(format!("{name}: {before:.0} to {now:.0}, {change:+.1} %"));
        }
    }
    if failed.is_empty() {
        return Ok(());
    }
    bail!(
        "operations that take over {TOLERANCE} % more instructions than recorded in {RECORD}:\n  \
         {}\nIf this is intended or the compiler has changed, update the baseline with `cargo \
         xtask bench instructions --record` and explain why in the commit.",
        failed.join("\n  ")
    )
}

/// Returns the instruction count per operation for `name`, or `None` if `library` does not have
/// that operation.
fn count(program: &Path, name: &str, library: &str, keys: u64) -> Result<Option<f64>> {
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .arg(format!("--toggle-collect={COUNTED}"))
        .arg(program)
        .args([name, library, &keys.to_string()])
        .output()
        .context("starting valgrind")?;
    let (output_text, report) = (
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    ensure!(output.status.success(), "{name} of {library}:\n{report}");
    let operations: f64 = output_text
        .trim()
        .parse()
        .with_context(|| format!("{name}: {output_text}"))?;
    if operations == 0.0 {
        return Ok(None);
    }
    let instructions: f64 = report
        .lines()
        .find_map(|line| line.split_once("Collected : "))
        .and_then(|(_, count)| count.trim().parse().ok())
        .with_context(|| format!("{name}: valgrind reported no count:\n{report}"))?;
    ensure!(
        instructions > 0.0,
        "{name}: no instructions were counted; does {COUNTED} still match the function's name?"
    );
    Ok(Some(instructions / operations))
}

fn find_valgrind() -> Result<()> {
    ensure!(
        is_installed("valgrind"),
        "valgrind is not installed: run `apt-get install valgrind`, `dnf install valgrind` or \
         your system's equivalent"
    );
    Ok(())
}

/// Builds `count-instructions` in release mode, but without LTO, and returns its path.
fn build(without_libraries: bool) -> Result<PathBuf> {
    let output = cargo()
        .current_dir(root())
        .env_remove(WRAPPER)
        .args(["build", "--profile=optimized", "--package=benches"])
        .args(without_libraries.then_some("--no-default-features"))
        .args(["--bin", "count-instructions"])
        .args(["--message-format", "json-render-diagnostics"])
        .stderr(std::process::Stdio::inherit())
        .output()
        .context("building count-instructions")?;
    ensure!(
        output.status.success(),
        "building count-instructions failed"
    );
    String::from_utf8(output.stdout)?
        .lines()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok())
        .find_map(|message| Some(PathBuf::from(message["executable"].as_str()?)))
        .context("cargo did not report the path of count-instructions")
}

fn list(program: &Path) -> Result<String> {
    let output = Command::new(program)
        .output()
        .context("listing the operations")?;
    Ok(String::from_utf8(output.stdout)?)
}

fn recorded_at() -> PathBuf {
    root().join(RECORD)
}
