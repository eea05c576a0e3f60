//! A few scaling seeds. `cargo xtask faults --swarm scaling` runs many, and so does
//! `SCALING_SEEDS=0..50` without a release build.

use std::collections::BTreeSet;

use dd_fault_test::{Fleet, Manifest, Swarm, SwarmKind};

/// In this seed, four pods finish loading at the same moment, and briefly begin another sync.
#[test]
fn a_scaling_seed_passes_and_replays() {
    let run = || Fleet::run_seed(1336, Manifest::DEPLOYMENT, &BTreeSet::new());
    let report = run().unwrap_or_else(|report| panic!("{report}"));
    assert_eq!(run(), Ok(report));
}

#[test]
fn scaling_seeds_pass() {
    let seeds = std::env::var("SCALING_SEEDS").map_or(vec![0], |range| {
        let parse = |number: &str| number.parse().expect("SCALING_SEEDS looks like 0..50");
        let (from, to) = range.split_once("..").unwrap_or_default();
        Vec::from_iter(parse(from)..parse(to))
    });
    let swarm = Swarm::new(SwarmKind::Scaling);
    let mut campaign = swarm.campaign();
    let mut failed = Vec::new();
    for seed in seeds {
        campaign.add(&swarm.run(seed).unwrap_or_else(|report| {
            println!("{report}");
            failed.push(seed);
            report
        }));
    }
    println!("{campaign}");
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}
