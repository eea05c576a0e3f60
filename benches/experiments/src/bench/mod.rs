//! `cargo xtask bench`: side-by-side comparisons with other libraries.

pub(crate) mod instructions;

use anyhow::Result;
use clap::Subcommand;

use crate::measure::RedisBench;

/// Benchmark against other libraries, side by side in one run
#[derive(Debug, Subcommand)]
pub(crate) enum Bench {
    /// Compare the instruction counts of the data types with `crdts`. Requires valgrind
    Types,
    Instructions(instructions::Instructions),
    Redis(RedisBench),
}

impl Bench {
    pub(crate) fn run(&self) -> Result<()> {
        match self {
            Bench::Types => instructions::compare_types(),
            Bench::Instructions(instructions) => instructions.run(),
            Bench::Redis(redis) => redis.run(),
        }
    }
}
