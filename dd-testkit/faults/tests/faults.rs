//! A short campaign. `FAULT_SEEDS=17..18` runs other seeds without a release build, and
//! `FAULT_WORKLOAD=stream` adds that workload to every seed.

use std::ops::Range;
use std::thread;

use dd_fault_test::{Campaign, Report, run, run_workload, workload_names};
use parking_lot::Mutex;

fn seeds() -> Range<u64> {
    let Ok(range) = std::env::var("FAULT_SEEDS") else {
        return 0..workload_names().count() as u64;
    };
    let parse = |number: &str| number.parse().expect("FAULT_SEEDS looks like 17..18");
    let (from, to) = range.split_once("..").unwrap_or_default();
    parse(from)..parse(to)
}

fn run_named(seed: u64, workload: &str) -> Result<Report, Report> {
    let index = workload_names().position(|name| name == workload);
    run_workload(seed, index.expect("there is a workload of that name"))
}

/// Runs all seeds, on all cores.
fn run_seeds() -> Vec<Result<Report, Report>> {
    let seeds = Mutex::new(seeds());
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
        campaign.add(&report);
    }
    println!("{campaign}");
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    if std::env::var_os("FAULT_SEEDS").is_none() {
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

#[test]
fn a_seed_replays_identically() {
    for (seed, workload) in [
        (9, "sessions"),
        (12, "pub/sub"),
        (14, "throttle"),
        (16, "presence"),
    ] {
        assert_eq!(run_named(seed, workload), run_named(seed, workload));
    }
}
