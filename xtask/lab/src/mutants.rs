//! `cargo xtask mutants`: mutation testing for `crdt-core`.

use std::process::{Command, ExitStatus};

use anyhow::{Context, Result, ensure};
use clap::Args;

use dd_processes::cargo::root;

/// The files that are always mutated: causality, the kernel's joins and differences, and the code
/// built on them.
const FILES: [&str; 5] = [
    "src/causal.rs",
    "src/delta.rs",
    "causality/src/{clock,context,id,origins,seals,seqs,version_vector}.rs",
    "causality/src/collections/*.rs",
    "kernel/src/**/*.rs",
];

/// The packages whose files can be mutated.
const PACKAGES: [&str; 4] = [
    "crdt-core",
    "dd-crdt-causality",
    "dd-crdt-encoding",
    "dd-crdt-kernel",
];

/// The output directory of cargo-mutants, relative to the workspace root.
const OUTPUT: &str = "target/mutants";

/// Run mutation tests on `crdt-core` with cargo-mutants
///
/// Applies one mutation at a time and runs the tests. A surviving mutant indicates a gap in the
/// tests, code without effect, or an equivalent implementation. Known equivalent mutants are listed
/// in `.cargo/mutants.toml`. A full run takes hours; `--shard 0/20` tests every twentieth mutant.
#[derive(Debug, Args)]
pub(crate) struct Mutants {
    /// Run only shard K of N. Each shard covers all files
    #[arg(long, value_name = "K/N")]
    shard: Option<String>,
    /// Additional files to mutate, relative to the workspace root
    files: Vec<String>,
}

impl Mutants {
    pub(crate) fn run(&self) -> Result<()> {
        ensure!(
            is_installed(),
            "cargo-mutants is not installed: cargo install cargo-mutants --locked"
        );
        let mut args: Vec<String> = ["mutants", "--output", OUTPUT].map(String::from).to_vec();
        args.extend(PACKAGES.map(|package| format!("--package={package}")));
        let files = FILES.map(|files| format!("crdt-core/{files}"));
        for file in files.iter().chain(&self.files) {
            args.extend(["--file".into(), file.clone()]);
        }
        if let Some(shard) = &self.shard {
            let sharding = ["--sharding", "round-robin", "--shard", shard];
            args.extend(sharding.map(String::from));
        }
        println!("$ cargo {}", args.join(" "));
        std::fs::create_dir_all(root().join(OUTPUT)).context("creating the output directory")?;
        let status = cargo().args(args).status().context("starting cargo")?;
        summarize()?;
        ensure!(status.success(), "{}", describe_status(status));
        println!("all mutants were caught");
        Ok(())
    }
}

fn cargo() -> Command {
    let mut command = dd_processes::cargo::cargo();
    command.current_dir(root());
    command
}

fn is_installed() -> bool {
    let version = cargo().args(["mutants", "--version"]).output();
    version.is_ok_and(|output| output.status.success())
}

/// Prints the number of mutants per outcome and lists the surviving ones.
fn summarize() -> Result<()> {
    let out = root().join(OUTPUT).join("mutants.out");
    for outcome in ["caught", "timeout", "unviable", "missed"] {
        let file = out.join(format!("{outcome}.txt"));
        let text = std::fs::read_to_string(&file)
            .with_context(|| format!("reading {}", file.display()))?;
        println!("{outcome}: {}", text.lines().count());
        if outcome == "missed" {
            text.lines().for_each(|mutant| println!("  {mutant}"));
        }
    }
    Ok(())
}

/// Describes an exit status of cargo-mutants.
fn describe_status(status: ExitStatus) -> String {
    match status.code() {
        Some(2) => "some mutants were not caught by any test".into(),
        Some(3) => "some mutants timed out or were not caught".into(),
        Some(4) => "the tests fail without any mutation".into(),
        _ => format!("cargo-mutants failed: {status}"),
    }
}
