//! `cargo xtask faults`: the end-to-end fault test over many seeds.

use std::ops::Range;
use std::time::Instant;

use anyhow::{Result, bail};
use clap::Args;
use clap::builder::PossibleValuesParser;
use dd_fault_test::{Campaign, run, run_workload, workload_names};

use crate::seeds;

/// Number of seeds from which the ceilings on excuses apply. In fewer, one seed can decide a share.
const MIN_SEEDS_FOR_CEILINGS: usize = 200;

/// Runs real stores and Redis servers under faults in virtual time, and checks what clients see
#[derive(Debug, Args)]
pub(crate) struct Faults {
    /// The seeds, as FROM..TO. To replay one seed: 17..18
    #[arg(long, default_value = "0..1000", value_parser = seeds::parse)]
    seeds: Range<u64>,
    /// Stop after this many seeds have failed
    #[arg(long, default_value_t = 5)]
    max_failures: usize,
    /// Run this workload in every seed
    #[arg(long, value_parser = PossibleValuesParser::new(workload_names()))]
    workload: Option<String>,
}

impl Faults {
    pub(crate) fn run(&self) -> Result<()> {
        let start = Instant::now();
        let workload = self.workload.as_deref();
        let index = workload_names().position(|name| Some(name) == workload);
        let run = |seed| {
            index
                .map_or_else(|| run(seed), |index| run_workload(seed, index))
                .inspect_err(|report| println!("{report}"))
        };
        let outcomes = seeds::run(self.seeds.clone(), self.max_failures, run);
        let mut campaign = Campaign::default();
        let mut failed = Vec::new();
        for (seed, outcome) in &outcomes {
            let (Ok(report) | Err(report)) = outcome;
            campaign.add(report);
            if outcome.is_err() {
                failed.push(*seed);
            }
        }
        println!("{campaign}");
        let seconds = start.elapsed().as_secs_f64();
        println!(
            "{} seeds, {} failures, {seconds:.1} s",
            outcomes.len(),
            failed.len()
        );
        // A replay of a few seeds, or of one workload, cannot reach every check.
        let is_complete = workload.is_none() && outcomes.len() >= workload_names().count();
        let mut gaps = Vec::new();
        if is_complete {
            gaps.extend(
                campaign
                    .never_ran()
                    .iter()
                    .map(|check| format!("never ran: {check}")),
            );
        }
        if is_complete && outcomes.len() >= MIN_SEEDS_FOR_CEILINGS {
            gaps.extend(
                campaign
                    .significantly_overused_excuses()
                    .iter()
                    .map(|excuse| format!("too wide: {excuse}")),
            );
        }
        gaps.iter().for_each(|gap| println!("{gap}"));
        match failed.first() {
            None if gaps.is_empty() => Ok(()),
            None => bail!("some checks never ran, or were excused too often"),
            Some(seed) => bail!(
                "replay the first failure with: cargo xtask faults --seeds {seed}..{}{}",
                seed + 1,
                workload
                    .map(|name| format!(" --workload '{name}'"))
                    .unwrap_or_default()
            ),
        }
    }
}
