//! `cargo xtask laws`: checks the laws of the data types on many random histories and on all short
//! ones.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;

/// Check the laws of every data type, on N random histories per property and on all short histories
/// of three replicas
#[derive(Debug, Args)]
pub(crate) struct Laws {
    /// Number of random histories per property and type
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    cases: u32,
    /// Seed for the random histories [default: the seed that the tests use]
    #[arg(long)]
    seed: Option<u64>,
    /// Maximum length of the exhaustively checked histories
    #[arg(long, value_name = "N", default_value_t = 4)]
    steps: u32,
}

impl Laws {
    pub(crate) fn run(&self) -> Result<()> {
        let args = [
            "test",
            "--release",
            "--package",
            "crdt-core",
            "--test",
            "histories",
            "--",
            "laws::",
            "exhaustive::",
            "--nocapture",
        ];
        let mut env = vec![
            ("LAW_CASES", self.cases.to_string()),
            ("EXHAUSTIVE_STEPS", self.steps.to_string()),
        ];
        env.extend(self.seed.map(|seed| ("TEST_SEED", seed.to_string())));
        let settings = env.iter().map(|(name, value)| format!("{name}={value}"));
        let settings: Vec<String> = settings.collect();
        println!("$ {} cargo {}", settings.join(" "), args.join(" "));
        let begun = Instant::now();
        let status = dd_processes::cargo::cargo()
            .args(args)
            .envs(env)
            .current_dir(dd_processes::cargo::root())
            .status()
            .context("starting cargo")?;
        ensure!(status.success(), "the laws failed: {status}");
        println!("all laws hold; {} s", begun.elapsed().as_secs());
        Ok(())
    }
}
