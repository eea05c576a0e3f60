//! `cargo xtask bench`: side-by-side comparisons with other libraries.

pub(crate) mod instructions;

use anyhow::{Context, Result, ensure};
use clap::Subcommand;

use dd_processes::cargo::cargo;

use crate::measure::RedisBench;

/// Benchmark against other libraries, side by side in one run
#[derive(Debug, Subcommand)]
pub(crate) enum Bench {
    /// Compare the data types with `crdts`: time, heap usage and encoded size
    Types,
    Instructions(instructions::Instructions),
    Redis(RedisBench),
}

impl Bench {
    pub(crate) fn run(&self) -> Result<()> {
        match self {
            Bench::Types => {
                run("bench", &["--bench", "criterion", "--", "^libraries/"])?;
                run("run", &["--release", "--bin", "compare-memory"])
            }
            Bench::Instructions(instructions) => instructions.run(),
            Bench::Redis(redis) => redis.run(),
        }
    }
}

/// Runs the cargo `subcommand` with `args` on the `benches` package.
fn run(subcommand: &str, args: &[&str]) -> Result<()> {
    let status = cargo()
        .args([subcommand, "--quiet", "--package", "benches"])
        .args(args)
        .status()
        .with_context(|| format!("running {}", args.join(" ")))?;
    ensure!(status.success(), "{} failed: {status}", args.join(" "));
    Ok(())
}
