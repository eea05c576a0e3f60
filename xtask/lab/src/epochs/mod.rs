//! `cargo xtask epochs`: checks a model of the rules in `docs/design/epochs.md` exhaustively.
//!
//! A replica is a set of events. Any node may claim a term at any time, any transfer may happen or
//! not, and a deposed primary may keep writing. That covers partitions, pauses and wrong suspicions. A
//! confirmation is a moment at which a majority of disks has the events.
//!
//! The model has no witnesses, membership changes, collected tombstones, expiry or blocking pops.

mod cases;
mod rules;
mod search;
mod steps;
mod world;

use anyhow::{Result, ensure};
use clap::Args;

/// Check a model of the epochs, and that it fails without each of its rules
#[derive(Debug, Args)]
pub(crate) struct Epochs {
    /// Also run the searches that have millions of states
    #[arg(long)]
    large: bool,
}

impl Epochs {
    pub(crate) fn run(&self) -> Result<()> {
        let large = self.large.then(cases::large).into_iter().flatten();
        let mut surprises = Vec::new();
        for (name, must_hold, case) in cases::small().into_iter().chain(large) {
            let (states, failure) = search::search(&case);
            match &failure {
                None => println!("{name}: holds in {states} states"),
                Some(steps) => println!("{name}: fails after {states} states: {steps}"),
            }
            if failure.is_none() != must_hold {
                surprises.push(name);
            }
        }
        ensure!(surprises.is_empty(), "unexpected results: {surprises:?}");
        Ok(())
    }
}
