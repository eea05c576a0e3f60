//! Tests that nodes do not expire keys, remove members or discard records too early.

use dd_sim::sim::machines::{HISTORIES, play, run, run_sale};

#[test]
fn named_histories_have_the_expected_outcome() {
    let wrong = HISTORIES.iter().filter_map(|history| {
        let outcome = play(history);
        let failed = outcome.is_err();
        let text = outcome.err().unwrap_or_default();
        (failed != history.goes_wrong).then(|| format!("{}:\n{text}", history.name))
    });
    let wrong: Vec<String> = wrong.collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[test]
fn machine_runs_are_deterministic() {
    for seed in 0..3 {
        assert_eq!(run(seed), run(seed));
        assert_eq!(run_sale(seed), run_sale(seed));
    }
}

#[test]
fn stores_that_start_before_joining_sell_all_tickets() {
    for seed in 0..4 {
        let tally = run_sale(seed).unwrap();
        assert_eq!(tally.early_starts > 0, seed % 2 == 1, "seed {seed}");
    }
}

#[test]
fn tickets_are_never_oversold() {
    // The extra seeds cover, in order: all data directories are lost; one node loses its data
    // directory and has a wrong clock; a node is killed before it persists a start with a wrong
    // clock.
    for seed in (0..20).chain([4329, 4379, 63889]) {
        let outcome = run_sale(seed);
        assert!(outcome.is_ok(), "{}", outcome.unwrap_err());
    }
}

#[test]
fn a_wipe_may_lose_writes_that_no_other_member_was_awake_for() {
    for seed in [46_001_888, 46_002_434] {
        assert!(run(seed).is_ok(), "{seed}");
    }
}

#[test]
fn a_wiped_node_that_restarts_alone_does_not_reset_the_others() {
    run(71_000_057).unwrap();
}
