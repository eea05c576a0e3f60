//! A short campaign. `FAULT_SEEDS=17..18` runs other seeds without a release build, and
//! `FAULT_WORKLOAD=stream` adds that workload to every seed. The modules hold scripted scenarios.

mod autoscaling;
mod availability;
mod cache_recovery;
mod catching_up;
mod cleared_registers;
mod copies;
mod deadlines;
mod float_increments;
mod garbage;
mod harness;
mod jobs;
mod kept_values;
mod lasting_faults;
mod late_writes;
mod leadership;
mod loads;
mod memory;
mod mode_changes;
mod new_nodes;
mod operators;
mod past_seeds;
mod pods;
mod primary;
mod primary_fences;
mod primary_history;
mod primary_links;
mod primary_outages;
mod primary_pipelines;
mod registry;
mod restarts;
mod returning_nodes;
mod rolling_restart;
mod saturated_link;
mod shared_memory;
mod stale_nodes;
mod swarm;
mod web;

use std::thread;

use dd_fault_test::{Campaign, Report, run, run_workload, workload_names};
use parking_lot::Mutex;

/// The workloads whose default seeds run twice, to check that a seed replays identically. The
/// first has the recommended setup, with concurrent clients on the primary port. A swarm seed
/// replays "presence".
const REPLAYED: [&str; 3] = ["sessions", "pub/sub", "throttle"];

/// The seeds that run by default besides the first of each workload.
const EXTRA_SEEDS: [(u64, &str); 9] = [
    // The kinds of outages that the first seeds miss, and the merge of two full caches.
    (101, "full store"),
    (102, "eviction"),
    (107, "full store"),
    (125, "cache"),
    // A sender is wiped after its clock was ahead.
    (943_511, "restore"),
    // A long partition with new nodes.
    (944_383, "pub/sub"),
    // A clock jumps while clients cache keys with a TTL.
    (4_200_009, "tracking"),
    // Roles and the port itself in the recommended setup.
    (44, "leadership"),
    (49, "primary"),
];

/// Returns the seeds to run, each with its first workload unless the seed picks that.
fn seeds() -> Vec<(u64, Option<&'static str>)> {
    let Ok(range) = std::env::var("FAULT_SEEDS") else {
        let seeds = (0..).zip(workload_names()).chain(EXTRA_SEEDS);
        return seeds.map(|(seed, name)| (seed, Some(name))).collect();
    };
    let parse = |number: &str| number.parse().expect("FAULT_SEEDS looks like 17..18");
    let (from, to) = range.split_once("..").unwrap_or_default();
    (parse(from)..parse(to)).map(|seed| (seed, None)).collect()
}

/// Returns a pipeline of `count` commands, with its number in place of `{}` in each.
fn numbered(count: u64, command: &str) -> String {
    (0..count)
        .map(|number| command.replace("{}", &number.to_string()) + "\n")
        .collect()
}

fn run_named(seed: u64, workload: &str) -> Result<Report, Report> {
    let index = workload_names().position(|name| name == workload);
    run_workload(seed, index.expect("there is a workload of that name"))
}

/// Runs all seeds, on all cores.
fn run_seeds() -> Vec<Result<Report, Report>> {
    let seeds = Mutex::new(seeds().into_iter());
    let chosen = std::env::var("FAULT_WORKLOAD").ok();
    let run_next = || {
        let (seed, workload) = seeds.lock().next()?;
        Some(match chosen.as_deref().or(workload) {
            Some(workload) => run_named(seed, workload),
            None => run(seed),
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
        let missing = campaign.missing_faults();
        assert!(missing.is_empty(), "add seeds with these: {missing:#?}");
        let overused = campaign.overused_excuses();
        assert!(overused.is_empty(), "excuses are too wide: {overused:#?}");
        // These checks would pass trivially if the operations never succeeded.
        for name in [
            "writes",
            "cached reads",
            "causal reads",
            "handle writes",
            "leader confirmations",
            "majority reads",
            "majority writes",
            "messages received",
            "presence changes",
            "primary replies",
            "reads refused during a load",
            "recorded primary calls",
            "throttle grants",
            "tickets sold",
        ] {
            assert!(campaign.count(name) > 50, "too few {name}");
        }
        assert!(campaign.count("campaigns cancelled") > 0);
        assert!(campaign.count("updates of expired keys refused") > 0);
        assert!(campaign.count("leader tasks failed") > 0);
        assert!(campaign.count("wiped nodes reconciled") > 0);
        assert!(campaign.count("runs with old names") > 0);
        assert!(campaign.count("runs with the recommended setup") * 5 >= seeds().len() as u64);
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
