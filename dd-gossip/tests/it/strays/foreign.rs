//! After more than a day apart, both sides keep their data and exchange none.

use crdt_core::kernel::{DotStore, VersionVector};
use crdt_core::{Context, ReplicaId};
use dd_gossip::{Config, Replica};

use super::{DAY, MINUTE, Mistake, Phase, World, each};

/// A cluster of an earlier release has no mark, like one whose first node starts as joined.
const WITH_AND_WITHOUT_MARK: [Phase; 2] = [Phase::Bootstrapped, Phase::Joined];

fn after(mistake: Mistake, first: Phase) -> World {
    let mut world = World::new("abc", first);
    mistake.make(&mut world, 2 * DAY);
    world
}

#[test]
fn nodes_that_ran_apart_for_two_days_keep_their_data() {
    let sides = [
        ("bc", "a", "a"),
        ("abc", "d", "d"),
        ("c", "ab", "c"),
        ("c", "ab", "c"),
    ];
    for (mistake, (original, stray, outvoted)) in Mistake::ALL.into_iter().zip(sides) {
        for first in WITH_AND_WITHOUT_MARK {
            let mut world = after(mistake, first);
            world.meet(&world.nodes(|_| true));
            world.net.run(3 * MINUTE);
            let case = format!("{mistake:?}, {first:?}");
            assert_eq!(world.nodes(Replica::is_damaged), "", "{case}");
            assert_eq!(world.holders("original"), original, "{case}");
            assert_eq!(world.holders("stray"), stray, "{case}");
            assert_eq!(world.nodes(|it| !it.is_current()), outvoted, "{case}");
            for (ours, theirs) in [(original, stray), (stray, original)] {
                for name in each(ours) {
                    assert_eq!(world.refused_by(name), theirs, "{case}");
                }
            }
        }
    }
}

#[test]
fn quorums_and_expiry_do_not_wait_for_a_refused_member() {
    let mut world = after(Mistake::EmptiedFounder, Phase::Bootstrapped);
    world.meet("abc");
    for (name, answers) in [("a", 1), ("b", 2)] {
        let refresh = world.net[name].begin_refresh().unwrap();
        world.net.run_millis(100);
        assert_eq!(world.net[name].refreshed_by(refresh).len(), answers);
    }
    assert_eq!(world.nodes(|it| it.can_reach_quorum(world.net.now)), "bc");
    // The first expiry records which values the absent member may have.
    let [_, kept] = ["first", "second"].map(|key| {
        world.write("b", key);
        world.expire("b", key, world.net.now.since_start() + MINUTE / 6);
        world.net.run(MINUTE);
        world.stores_value("b", key)
    });
    assert!(!kept);
}

#[test]
fn a_stray_that_starts_first_is_refused_by_a_cluster_that_was_off() {
    let mut world = World::new("abc", Phase::Bootstrapped);
    Mistake::OpenedBackup.make(&mut world, MINUTE);
    let disks = ["a", "b", "c"].map(|name| (name, world.backup(name)));
    each("abc").for_each(|name| drop(world.net.take(name)));
    world.net.run(2 * DAY);
    for (name, disk) in disks {
        world.start(name, "abc", Phase::Joined, disk);
        world.meet(&world.nodes(|_| true));
        assert!(world.net[name].is_current(), "{name}");
    }
    assert_eq!(world.holders("original"), "abc");
    assert_eq!(world.nodes(Replica::is_outvoted), "d");
}

#[test]
fn a_restarted_member_of_an_idle_cluster_does_not_follow_a_stray() {
    let mut world = World::new("abc", Phase::Bootstrapped);
    world.start("d", "d", Phase::Bootstrapped, world.backup("a"));
    world.write("d", "stray");
    world.net.run(2 * DAY);
    world.restart("c", "abc", Phase::Joined);
    world.meet("abc");
    world.net.connect("c", "d");
    world.net.run(MINUTE);
    world.meet("abcd");
    assert_eq!(world.holders("stray"), "d");
    assert_eq!(world.refused_by("a"), "d");
}

#[test]
fn a_new_node_that_has_loaded_an_idle_cluster_does_not_follow_a_stray() {
    let mut world = World::new("abc", Phase::Bootstrapped);
    world.start("d", "d", Phase::Bootstrapped, world.backup("a"));
    world.write("d", "stray");
    world.net.run(2 * DAY);
    world.start("c", "abc", Phase::Searching, None);
    world.net.connect("a", "c");
    world.net.run(MINUTE / 4);
    assert_eq!(world.holders("of b"), "abcd");
    assert!(!world.net["c"].is_caught_up());
    world.net.connect("c", "d");
    world.net.run(MINUTE);
    world.meet("abcd");
    assert_eq!(world.holders("stray"), "d");
    assert_eq!(world.refused_by("a"), "d");
}

#[test]
fn an_outvoted_node_feeds_no_emptied_member() {
    for first in WITH_AND_WITHOUT_MARK {
        let mut world = after(Mistake::EmptiedFounder, first);
        world.meet("abc");
        for name in each("bc") {
            world.start(name, "abc", Phase::Joined, None);
            world.net.connect("a", name);
            world.net.run_millis(100);
            world.connect("abc");
            world.net.run_millis(100);
            assert_eq!(world.holders("original"), "bc");
            world.net.run(MINUTE / 4);
            assert_eq!(world.nodes(Replica::is_current), "bc");
            assert_eq!(world.holders("stray"), "a");
        }
    }
}

#[test]
fn a_stray_does_not_reset_a_node_in_the_middle_of_its_first_sync() {
    let mut world = World::new("abc", Phase::Bootstrapped);
    (0..5000).for_each(|key| world.write("a", &key.to_string()));
    Mistake::EmptiedFounder.make(&mut world, 2 * DAY);
    world.start("b", "abc", Phase::Joined, None);
    world.net.connect("b", "c");
    while world.net["b"].status().keys == 0 {
        world.net.deliver_one().unwrap();
    }
    world.net.pause_link("c", "b");
    assert!(world.net["b"].status().keys < 5000);
    let (view, now) = (world.view("abc", Phase::Joined), world.net.now);
    world.net["a"].handle_membership(now, &view);
    world.net.connect("a", "b");
    world.net.run_millis(500);
    assert_eq!(world.nodes(Replica::is_damaged), "");
    assert_eq!(world.refused_by("b"), "a");
}

/// The cluster has no mark that is in effect, like one that has just started.
#[test]
fn a_new_node_keeps_what_it_has_loaded_when_its_source_returns_as_a_stray() {
    let mut world = World::new("abc", Phase::Joined);
    world.start("d", "abcd", Phase::Searching, None);
    let view = world.view("abcd", Phase::Joined);
    let now = world.net.now;
    world.net["a"].handle_membership(now, &view);
    world.net.connect("a", "d");
    world.net.run(MINUTE / 4);
    assert_eq!(world.holders("of b"), "abcd");
    Mistake::EmptiedFounder.make(&mut world, 2 * DAY);
    assert!(!world.net["d"].is_caught_up());

    world.meet("ad");
    assert_eq!(world.nodes(Replica::is_damaged), "");
    assert_eq!(world.refused_by("d"), "a");
    world.meet("abcd");
    assert_eq!(world.holders("of b"), "bcd");
    assert_eq!(world.nodes(Replica::is_current), "bcd");
}

#[test]
fn new_nodes_do_not_help_a_stray_to_outvote_the_cluster() {
    for first in WITH_AND_WITHOUT_MARK {
        let mut world = after(Mistake::EmptiedFounder, first);
        for name in each("de") {
            world.start(name, "ade", Phase::Joined, None);
        }
        world.meet("ade");
        world.write("d", "new");
        world.meet("abcde");
        assert_eq!(world.nodes(Replica::is_outvoted), "");
        assert_eq!(world.refused_by("b"), "ade");
        assert_eq!(world.holders("stray"), "ade");

        world.restart("b", "abcde", Phase::Joined);
        each("ade").for_each(|name| world.net.connect(name, "b"));
        world.net.run(MINUTE);
        assert_eq!(world.nodes(Replica::is_outvoted), "");

        for name in each("ade") {
            world.start(name, "abcde", Phase::Joined, None);
        }
        world.meet("abcde");
        world.assert_merged();
        assert_eq!(world.holders("original"), "abcde");
    }
}

#[test]
fn the_writers_of_a_backup_outvote_two_nodes_that_run_it() {
    let mut world = World::new("abc", Phase::Bootstrapped);
    Mistake::OpenedBackup.make(&mut world, 2 * DAY);
    world.start("e", "de", Phase::Joined, None);
    world.meet("de");
    world.meet("abcde");
    assert_eq!(world.nodes(Replica::is_outvoted), "de");
}

#[test]
fn emptying_the_unwanted_side_together_ends_a_refusal() {
    for (unwanted, kept, lost) in [("ab", "original", "stray"), ("c", "stray", "original")] {
        let mut world = after(Mistake::EmptiedMajority, Phase::Bootstrapped);
        world.meet("abc");
        for name in each(unwanted) {
            world.start(name, "abc", Phase::Joined, None);
        }
        world.meet("abc");
        world.assert_merged();
        assert_eq!([world.holders(kept), world.holders(lost)], ["abc", ""]);
    }
}

#[test]
fn regions_and_read_replicas_keep_replicating_beside_a_stray() {
    let mut world = after(Mistake::OpenedBackup, Phase::Bootstrapped);
    world.has_regions = true;
    world.start_reader("r", "b");
    world.meet("abcd");
    world.write("a", "later");
    assert_eq!(world.holders("later"), "abcr");
    world.net.run(2 * MINUTE);
    assert_eq!(world.holders("stray"), "d");
    assert_eq!(world.nodes(Replica::is_current), "abcr");
}

/// The stray has a custom driver, which only sets `Config::bootstrap`.
#[test]
fn a_mark_in_an_earlier_frame_does_not_make_a_seal_binding() {
    let mut world = World::new("abc", Phase::Joined);
    let mut seen = Context::new();
    (0..5_000).for_each(|n| seen.seal(ReplicaId::new((1 << 48) + n, 1), n));
    seen.seal(world.net["a"].replica_id(), 1);
    let config = Config {
        bootstrap: true,
        ..world.config("d")
    };
    let state = DotStore::with(seen, VersionVector::new());
    world
        .net
        .put(Replica::restore(config, state, world.net.now));
    world.net.run(2 * MINUTE);
    world.meet("abcd");
    assert_eq!(world.nodes(Replica::is_current), "abc");
}
