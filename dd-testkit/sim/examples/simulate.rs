//! Runs the simulator over a range of seeds and prints the number of failed runs as JSON.
//!
//! ```text
//! cargo run --release -p dd-sim --example simulate -- 0..1000 20
//! ```
//!
//! The second argument is the number of failures after which to stop. An optional third argument
//! selects a mode:
//!
//! * `disks`: every process has a faulty disk.
//! * `deadlines`: runs key expiry histories instead.
//! * `machines`: runs nodes on misbehaving machines, starting with the named histories.
//! * `budgets`: runs a ticket sale on such nodes.

use std::process::ExitCode;

use dd_sim::deadlines;
use dd_sim::sim::machines::{self, HISTORIES};
use dd_sim::sim::{Options, campaign, campaign_on_disks};
use serde_json::{Value, json};

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let seeds = args.first().and_then(|seeds| {
        let (from, to) = seeds.split_once("..")?;
        Some(from.parse().ok()?..to.parse().ok()?)
    });
    let stop = args.get(1).map_or(Ok(1), |stop| stop.parse());
    let (Some(seeds), Ok(stop)) = (seeds, stop) else {
        eprintln!("expected a seed range and a failure limit, for example: 0..1000 20");
        return ExitCode::FAILURE;
    };
    let campaign = match args.get(2).map(String::as_str) {
        None => campaign,
        Some("disks") => campaign_on_disks,
        Some("deadlines") => {
            let outcomes = seeds.map(deadlines::run);
            println!("{}", count(outcomes, stop));
            return ExitCode::SUCCESS;
        }
        Some("budgets") => {
            let mut two_majorities = 0;
            let outcomes = seeds.map(machines::run_sale);
            let outcomes = outcomes.inspect(|outcome| {
                two_majorities += outcome.as_ref().map_or(0, |tally| tally.two_majorities);
            });
            let mut counts = count(outcomes, stop);
            // Report the runs in which removing members left two disjoint majorities. A budget may
            // oversell in such a run.
            counts["two_majorities"] = json!(two_majorities);
            println!("{counts}");
            return ExitCode::SUCCESS;
        }
        Some("machines") => {
            let named = HISTORIES.iter().filter(|history| !history.goes_wrong);
            let named = named.map(machines::play);
            let random = seeds.map(|seed| machines::run(seed).map_err(|error| error.to_string()));
            println!("{}", count(named.chain(random), stop));
            return ExitCode::SUCCESS;
        }
        Some(other) => {
            eprintln!("unknown mode {other:?}; expected disks, deadlines, machines or budgets");
            return ExitCode::FAILURE;
        }
    };
    let (tally, failures) = campaign(seeds, Options::default(), stop);
    let first = failures.first().map(ToString::to_string);
    println!(
        "{}",
        json!({ "runs": tally.runs, "failed": failures.len(), "first": first })
    );
    ExitCode::SUCCESS
}

/// Consumes `outcomes` until `stop` of them have failed, and returns a JSON summary.
fn count<T, E: ToString>(outcomes: impl Iterator<Item = Result<T, E>>, stop: usize) -> Value {
    let mut runs = 0;
    let failures = outcomes.inspect(|_| runs += 1).filter_map(Result::err);
    let failures: Vec<E> = failures.take(stop).collect();
    let first = failures.first().map(ToString::to_string);
    json!({ "runs": runs, "failed": failures.len(), "first": first })
}
