//! `cargo xtask soak`: the soak test at full length, in an optimized build.

use anyhow::{Context, Result, ensure};
use clap::Args;
use dd_processes::cargo::Profile;

/// Repeat common Redis patterns, and check that work and memory stay flat
#[derive(Debug, Args)]
pub(crate) struct Soak {
    /// Number of rounds of each pattern
    #[arg(long, default_value_t = 20_000)]
    rounds: u64,
    /// Run only the patterns whose name contains this text
    pattern: Option<String>,
}

impl Soak {
    pub(crate) fn run(&self) -> Result<()> {
        let status = Profile::Optimized
            .cargo(&["test", "--test", "soak"])
            .args(["--", "--nocapture"])
            .env("SOAK_ROUNDS", self.rounds.to_string())
            .env("SOAK_PATTERN", self.pattern.as_deref().unwrap_or_default())
            .status()
            .context("starting cargo")?;
        ensure!(status.success(), "the soak test failed");
        Ok(())
    }
}
