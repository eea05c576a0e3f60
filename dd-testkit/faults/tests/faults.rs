//! A short campaign. `FAULT_SEEDS=17..18` runs other seeds without a release build, and
//! `FAULT_WORKLOAD=stream` adds that workload to every seed.

use std::thread;

use dd_fault_test::{Campaign, Report, run, run_workload, workload_names};
use parking_lot::Mutex;

/// The workloads whose default seeds run twice, to check that a seed replays identically.
const REPLAYED: [&str; 4] = ["sessions", "pub/sub", "throttle", "presence"];

/// Seeds that reach the checks which the first seed of each workload happens to miss, and rare
/// faults: a sender that is wiped after its clock was ahead, and a long partition with new nodes.
const EXTRA_SEEDS: [u64; 3] = [52, 943_511, 944_383];

fn seeds() -> Vec<u64> {
    let Ok(range) = std::env::var("FAULT_SEEDS") else {
        return (0..workload_names().count() as u64)
            .chain(EXTRA_SEEDS)
            .collect();
    };
    let parse = |number: &str| number.parse().expect("FAULT_SEEDS looks like 17..18");
    let (from, to) = range.split_once("..").unwrap_or_default();
    (parse(from)..parse(to)).collect()
}

fn run_named(seed: u64, workload: &str) -> Result<Report, Report> {
    let index = workload_names().position(|name| name == workload);
    run_workload(seed, index.expect("there is a workload of that name"))
}

/// Runs all seeds, on all cores.
fn run_seeds() -> Vec<Result<Report, Report>> {
    let seeds = Mutex::new(seeds().into_iter());
    let run_next = || {
        let seed = seeds.lock().next()?;
        Some(match std::env::var("FAULT_WORKLOAD") {
            Ok(workload) => run_named(seed, &workload),
            Err(_) => run(seed),
        })
    };
    thread::scope(|scope| {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let spawn = |_| scope.spawn(|| Vec::from_iter(std::iter::from_fn(run_next)));
        let threads: Vec<_> = (0..cores).map(spawn).collect();
        let outcomes = threads.into_iter().map(|thread| thread.join());
        outcomes
            .flat_map(|of| of.expect("no seed panics"))
            .collect()
    })
}

#[test]
fn promises_hold_under_faults() {
    let is_default = ["FAULT_SEEDS", "FAULT_WORKLOAD"].map(std::env::var_os) == [None, None];
    let mut campaign = Campaign::default();
    let mut failures = Vec::new();
    for outcome in run_seeds() {
        let report = outcome.unwrap_or_else(|report| {
            failures.push(report.to_string());
            report
        });
        let faults = report
            .counts
            .iter()
            .filter(|(name, _)| name.starts_with("fault"));
        assert!(faults.map(|(_, count)| count).sum::<u64>() >= 3, "{report}");
        assert!(report.counts["virtual seconds"] >= 60, "{report}");
        let first_workload = workload_names().nth(report.seed as usize);
        if is_default && first_workload.is_some_and(|name| REPLAYED.contains(&name)) {
            let (Ok(replay) | Err(replay)) = run(report.seed);
            assert_eq!(report, replay);
        }
        campaign.add(&report);
    }
    println!("{campaign}");
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    if is_default {
        let never_ran = campaign.never_ran();
        assert!(never_ran.is_empty(), "checks never ran: {never_ran:#?}");
        // These checks would pass trivially if the operations never succeeded.
        for name in [
            "writes",
            "cached reads",
            "causal reads",
            "handle writes",
            "majority reads",
            "majority writes",
            "messages received",
            "presence changes",
            "throttle grants",
            "tickets sold",
        ] {
            assert!(campaign.count(name) > 50, "too few {name}");
        }
        assert!(campaign.count("wiped nodes reconciled") > 0);
    }
}

/// A few cheap seeds, for the short test run.
#[test]
fn quick_seeds_pass() {
    for (seed, workload) in [(10, "queue"), (18, "sale"), (26, "handles")] {
        if let Err(report) = run_named(seed, workload) {
            panic!("{report}");
        }
    }
}
