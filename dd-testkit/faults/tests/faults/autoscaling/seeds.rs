//! A few scaling seeds. `cargo xtask faults --swarm scaling` runs many.

use std::collections::BTreeSet;

use dd_fault_test::{Fleet, Scaling, Swarm, SwarmKind};

/// In this seed, four pods finish loading at the same moment, and briefly begin another sync.
#[test]
fn a_scaling_seed_passes_and_replays() {
    let run = || Swarm::new(SwarmKind::Scaling).run(1336);
    let report = run().unwrap_or_else(|report| panic!("{report}"));
    assert_eq!(run(), Ok(report));
}

/// `SCALING_SEEDS=200` also counts how many seeds find each fault.
#[test]
fn without_the_setting_seeds_find_its_reasons() {
    let faults = [
        "cluster: the majority did not return",
        "cluster: a pod became ready without the data",
        "cluster: a majority call failed",
        "cluster: the leader was missing for too long",
    ];
    let count = std::env::var("SCALING_SEEDS").ok();
    let seeds = count.map_or(vec![17], |it| Vec::from_iter(0..it.parse().unwrap()));
    let run = |seed: &u64| Fleet::run_seed(*seed, Scaling::LeaveOnStop, &BTreeSet::new()).err();
    let failures = Vec::from_iter(seeds.iter().filter_map(run));
    for fault in faults {
        let found = failures
            .iter()
            .filter(|it| it.violations.contains_key(fault));
        let found = Vec::from_iter(found.map(|report| report.seed));
        println!("{fault}: {} seeds, {found:?}", found.len());
        assert!(!found.is_empty(), "no seed found this: {fault}");
    }
}
