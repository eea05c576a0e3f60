//! A few swarm seeds. `cargo xtask faults --swarm` runs many.

use std::collections::BTreeSet;

use dd_fault_test::{Report, Swarm, SwarmKind};

/// Cheap seeds that cover the deployments between them. Those over QUIC don't replay exactly.
const SEEDS: [(SwarmKind, u64); 6] = [
    (SwarmKind::Mixed, 4),
    (SwarmKind::Mixed, 11),
    (SwarmKind::Mixed, 18),
    (SwarmKind::Registry, 8),
    (SwarmKind::Regions, 9),
    (SwarmKind::Strict, 1),
];

fn pass(swarm: &Swarm, seed: u64) -> Report {
    let outcome = swarm.run(seed);
    outcome.unwrap_or_else(|report| panic!("{report}"))
}

/// Runs a mixed `seed` without the `skipped` steps. Its log must still have all `parts`.
fn pass_shortened(seed: u64, skipped: &[usize], parts: &[&str]) {
    let mut swarm = Swarm::new(SwarmKind::Mixed);
    swarm.skipped = skipped.iter().copied().collect();
    let log = pass(&swarm, seed).log.concat();
    for part in parts {
        assert!(log.contains(part), "the seed has changed: {log}");
    }
}

#[test]
fn seeds_pass_in_every_deployment() {
    let mut campaign = Swarm::new(SwarmKind::Mixed).campaign();
    for (kind, seed) in SEEDS {
        campaign.add(&pass(&Swarm::new(kind), seed));
    }
    for name in [
        "deployment Volumes",
        "deployment StaticList",
        "deployment Diskless",
        "deployment Group",
        "runs with 2 nodes",
        "fault Storm CutReader",
        "fault Storm RestartReader",
        "fault Staggered heal",
    ] {
        assert!(campaign.count(name) > 0, "add a seed with this: {name}");
    }
}

#[test]
fn a_new_node_that_has_met_a_removed_member_does_not_delay_its_return() {
    let skipped = [0, 4, 5, 7, 8, 9, 15, 16, 17, 18];
    pass_shortened(
        8_000_444,
        &skipped,
        &["JoinMinority: [0, 3, 4]", "RemoveAndReturn: n0"],
    );
}

/// In this seed, the members seal a restarted node while a candidate has only some of its events.
#[test]
fn a_candidate_that_is_cut_off_may_load_again() {
    pass_shortened(8_001_071, &[], &["JoinAndSplit: [3, 4]", "WrongClock: n2"]);
}

#[test]
fn a_seed_replays_and_can_skip_a_step() {
    let mut swarm = Swarm::new(SwarmKind::Registry);
    let whole = pass(&swarm, 0);
    assert_eq!(pass(&swarm, 0), whole);

    let steps = whole.steps();
    let (last, rest) = steps.split_last().expect("the seed has steps");
    swarm.skipped = BTreeSet::from([*last]);
    let shorter = pass(&swarm, 0);
    assert_eq!(shorter.steps(), rest);
    assert_ne!(shorter.trace, whole.trace);
}

/// In this seed, the halves of a static list only meet at one node, and the work of the leader
/// fails on all nodes but one.
#[test]
fn the_only_healthy_candidate_gets_its_turn_across_a_bridge() {
    let skipped = [0, 1, 7, 9, 10, 14, 15];
    pass_shortened(1_000_247, &skipped, &["StaticList", "leadership", "Bridge"]);
}

/// In this seed, the source crashes, and the link to the next is cut between two samples.
#[test]
fn a_read_replica_may_lose_a_source_that_it_has_just_found() {
    let parts = ["Crash: [1]", "CutReader: [0],"];
    pass_shortened(8_010_244, &[0, 1, 4, 5, 7, 9, 14, 15], &parts);
}

/// In this seed, the failure detector takes as long as it can, and the deletion crosses a delayed
/// link.
#[test]
fn unlisting_a_silent_node_may_wait_for_a_delayed_link() {
    let skipped = [3, 4, 5, 6, 7, 8, 9, 10, 11, 14, 15, 16];
    pass_shortened(8_010_524, &skipped, &["Mute: [0,", "Delay: [2,"]);
}

/// In this seed, a node's first write after a split is a burst. The silent peers slow it until they
/// have missed that for 750 ms.
#[test]
fn a_silent_peer_only_stalls_once_it_has_missed_a_write() {
    let skipped = [0, 1, 3, 4, 7, 8, 14, 15];
    pass_shortened(
        71_200_312,
        &skipped,
        &["pub/sub", "atomic", "Split: [1, 0]"],
    );
}

/// In this seed, a gateway loses its link to the only member of a region. It fetches that member's
/// writes through the third region and forwards them, so its neighbour takes over late.
#[test]
fn a_gateway_may_keep_forwarding_through_a_third_region() {
    let report = pass(&Swarm::new(SwarmKind::Regions), 27_070_982);
    let fault = "lasting RegionLinks: n3 and [1, 2], primary n0";
    let is_unchanged = report.log.concat().contains(fault);
    assert!(is_unchanged, "the seed has changed: {report}");
}

/// In this seed, a member greets a restarted node, and goes deaf before it has reported its context.
/// The node waits until that member is down, which is late in about a third of the runs.
#[test]
fn a_restarted_node_starts_beside_a_member_that_has_gone_deaf() {
    let mut swarm = Swarm::new(SwarmKind::Quic);
    swarm.workload = Some("presence");
    swarm.skipped = BTreeSet::from([0, 1, 2, 7, 9, 10, 11, 16, 17, 18]);
    // QUIC seeds don't replay exactly. Nine times in ten, one of six runs is late.
    for _ in 0..6 {
        let log = pass(&swarm, 8_200_083).log.concat();
        let has_faults = log.contains("CrashAndRestart: [1]") && log.contains("Deaf: [2]");
        assert!(has_faults, "the seed has changed: {log}");
    }
}
