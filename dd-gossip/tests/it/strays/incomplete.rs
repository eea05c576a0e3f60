//! A cluster that lacks members waits a day before it seals.

use crdt_core::PnCounter;
use dd_gossip::{MemberState, Replica};

use super::{DAY, MINUTE, Mistake, Phase, World, each};

#[test]
fn nodes_that_ran_apart_for_less_than_a_day_merge() {
    for mistake in Mistake::ALL {
        let mut world = World::new("abc", Phase::Bootstrapped);
        mistake.make(&mut world, DAY - 5 * MINUTE);
        let all = world.nodes(|_| true);
        world.meet(&all);
        for key in ["of a", "of b", "original", "stray"] {
            assert_eq!(world.holders(key), all, "{mistake:?}: {key}");
        }
        world.assert_merged();
    }
}

#[test]
fn a_single_replica_seals_after_a_day_by_default() {
    let mut world = World::new("a", Phase::Bootstrapped);
    let past = world.net["a"].replica_id();
    let replica = Replica::restore(world.config("a"), world.net["a"].state(), world.net.now);
    world.net.put(replica);
    world.net.run(DAY - MINUTE);
    assert!(!world.net["a"].context().is_sealed(past));
    world.net.run(3 * MINUTE);
    assert!(world.net["a"].context().is_sealed(past));
}

#[test]
fn an_image_of_a_node_that_was_long_alone_still_waits_a_day() {
    let mut world = World::new("a", Phase::Bootstrapped);
    world.net.run(2 * DAY);
    let waited = world.net["a"].incomplete_for(world.net.now).unwrap();
    let image = world.backup("a");
    world.start("b", "ab", Phase::Joined, None);
    world.meet("ab");
    world.write("a", "after the image");

    world.start("a", "a", Phase::Joined, image);
    world.net["a"].recall_incomplete_for(waited);
    world.net.run(5 * MINUTE);
    world.meet("ab");
    assert_eq!(world.holders("after the image"), "ab");
    world.assert_merged();
}

#[test]
fn a_node_that_has_not_joined_never_seals() {
    let mut world = World::new("abc", Phase::Bootstrapped);
    world.restart("a", "a", Phase::Searching);
    world.net.run(2 * DAY);
    assert_eq!(world.net["a"].status().origins, (3, 0));
    world.meet("abc");
    world.assert_merged();
}

#[test]
fn many_deleted_counters_end_the_wait() {
    let mut world = World::new("a", Phase::Bootstrapped);
    let keys: Vec<_> = (0..=4096).map(|n| format!("hits {n}")).collect();
    for key in &keys {
        world.net.write::<PnCounter>("a", key, |hits| hits.add(1));
    }
    world.restart("a", "a", Phase::Joined);
    for (deleted, tombstones) in [(&keys[1..], 4096), (&keys[..1], 0)] {
        assert!(deleted.iter().all(|key| world.net.delete("a", key)));
        world.net.run(2 * MINUTE);
        assert_eq!(world.net["a"].status().records, tombstones);
    }
}

/// Simulator seed 70002894 found this history, in which the restarted a was reset.
#[test]
fn a_newcomer_that_only_met_a_leaving_node_merges_later() {
    let mut world = World::new("abc", Phase::Bootstrapped);
    let mut view = world.view("abc", Phase::Joined);
    view.0[2].state = MemberState::Left;
    let now = world.net.now;
    for name in each("abc") {
        world.net[name].handle_membership(now, &view);
    }
    world.start("d", "d", Phase::Searching, None);
    world.net.connect("c", "d");
    world.net.run(MINUTE / 6);
    assert_eq!(world.holders("of c"), "abc");
    world.net.take("c");
    world.net.run(3 * MINUTE);

    world.start("a", "a", Phase::Searching, None);
    world.net.connect("a", "d");
    world.net.run_millis(100);
    world.meet("abd");
    world.assert_merged();
    assert_eq!(world.holders("of c"), "abd");
}
