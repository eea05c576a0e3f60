//! `cargo xtask sim`: runs the simulator with many seeds.

use std::ops::Range;
use std::time::Instant;

use anyhow::{Result, bail};
use clap::Args;
use dd_sim::sim::{self, Failure, Options, Tally};
use serde_json::{Map, json};

use crate::seeds;

/// Number of failures after which the run stops and prints them.
const MAX_FAILURES: usize = 5;

/// Simulate networks, crashes and clocks from seeds, checking every replica against the oracle
/// after each step
#[derive(Debug, Args)]
pub(crate) struct Sim {
    /// Range of seeds, as FROM..TO. To reproduce a failure, pass a single seed, such as 17..18
    #[arg(long, default_value = "0..1000", value_parser = seeds::parse)]
    seeds: Range<u64>,
    /// Inject disk faults in every run instead of every seventh
    #[arg(long)]
    disks: bool,
    /// Simulate faulty machines instead: wrong clocks, stalled processes, removed nodes that
    /// return, and TTLs that change during partitions
    #[arg(long, visible_alias = "deadlines", conflicts_with = "disks")]
    machines: bool,
    /// Simulate ticket sales from a budget on such machines
    #[arg(long, conflicts_with_all = ["disks", "machines"])]
    budgets: bool,
    /// Print a JSON object instead of text
    #[arg(long)]
    json: bool,
}

impl Sim {
    pub(crate) fn run(&self) -> Result<()> {
        let began = Instant::now();
        let run = |seed| match self {
            Self { machines: true, .. } => sim::machines::run(seed),
            Self { budgets: true, .. } => sim::machines::run_sale(seed),
            Self { disks: true, .. } => sim::run_on_disks(seed, Options::default()),
            _ => sim::run(seed, Options::default()),
        };
        let option = match self {
            Self { machines: true, .. } => " --machines",
            Self { budgets: true, .. } => " --budgets",
            Self { disks: true, .. } => " --disks",
            _ => "",
        };
        let outcomes = seeds::run(self.seeds.clone(), MAX_FAILURES, run);
        let (mut tally, mut failures) = (Tally::default(), Vec::new());
        for (_, outcome) in outcomes {
            match outcome {
                Ok(one) => tally.add(&one),
                Err(failure) => {
                    tally.runs += 1;
                    failures.push(failure);
                }
            }
        }
        let seconds = began.elapsed().as_secs_f64();
        if self.json {
            println!("{}", as_json(&tally, &failures, seconds));
        } else {
            print(&tally, &failures, seconds);
        }
        match failures.first() {
            None => Ok(()),
            Some(first) => bail!(
                "{} of {} runs failed; replay the first with: cargo xtask sim{} --seeds {}..{}",
                failures.len(),
                tally.runs,
                option,
                first.seed,
                first.seed + 1
            ),
        }
    }
}

fn as_json(tally: &Tally, failures: &[Failure], seconds: f64) -> serde_json::Value {
    let counts: Map<String, _> = tally
        .fields()
        .iter()
        .map(|(name, count)| ((*name).to_owned(), json!(count)))
        .collect();
    let failures: Vec<_> = failures
        .iter()
        .map(|failure| json!({ "seed": failure.seed, "what": failure.what }))
        .collect();
    let trace = format!("{:016x}", tally.trace);
    json!({ "seconds": seconds, "counts": counts, "trace": trace, "failures": failures })
}

fn print(tally: &Tally, failures: &[Failure], seconds: f64) {
    for failure in failures {
        println!("{failure}\n");
    }
    for (name, count) in tally.fields() {
        println!("{:<26} {count:>12}", name.replace('_', " "));
    }
    println!("{:<26} {:>12}", "trace", format!("{:016x}", tally.trace));
    println!("{} failures, {seconds:.1} s", failures.len());
}
