//! Marks never keep the nodes of a healthy cluster apart.

use std::iter::from_fn;

use dd_gossip::{Config, Replica, Restored};

use super::{DAY, MINUTE, Phase, World, each};
use crate::support::craft;
use crate::support::node;

#[test]
fn nodes_that_bootstrap_together_merge() {
    for apart in [MINUTE / 60, 2 * DAY] {
        let mut world = World::default();
        for name in each("abc") {
            world.start(name, name, Phase::Bootstrapped, None);
            world.write(name, name);
        }
        world.net.run(apart);
        world.meet("abc");
        world.assert_merged();
        assert_eq!(world.holders("c"), "abc");
    }
}

/// Without a mark, the cluster stands for one that an earlier release has started.
#[test]
fn rolling_restarts_refuse_nobody_and_add_no_marks() {
    for (first, marks) in [(Phase::Bootstrapped, 2), (Phase::Joined, 0)] {
        for has_regions in [false, true] {
            let mut world = World::new("abc", first);
            world.has_regions = has_regions;
            for (step, name) in each("abcabc").enumerate() {
                let disk = world.backup(name).filter(|_| step < 3);
                world.start(name, "abc", Phase::Joined, disk);
                world.write(name, &format!("early {step}"));
                world.meet("abc");
                world.net.run(2 * MINUTE);
                world.write("a", "carries the seals");
                world.assert_merged();
            }
            assert_eq!(world.net["a"].context().seals().len(), 3 + marks);
        }
    }
}

#[test]
fn a_cluster_and_its_read_replica_are_rolled_back_to_a_backup() {
    for restored in each("ac") {
        let mut world = World::new("abc", Phase::Bootstrapped);
        let mut backup = world.backup("b");
        world.start_reader("r", "b");
        world.write("b", "mistake");
        assert_eq!(world.holders("mistake"), "abcr");
        for (name, phase) in each("abc").zip([Phase::Bootstrapped, Phase::Joined, Phase::Joined]) {
            world.start(name, "abc", phase, backup.take_if(|_| name == restored));
            world.write(name, "early");
        }
        world.meet("abc");
        world.net.connect("b", "r");
        world.net.run(3 * MINUTE);
        assert_eq!(world.nodes(Replica::is_damaged), "");
        world.assert_merged();
        assert_eq!(
            [world.holders("of b"), world.holders("mistake")],
            ["abcr", ""]
        );
    }
}

/// Cuts off c, which then writes, and lets the other members remove and seal it.
fn with_c_removed(names: &str, first: Phase) -> World {
    let mut world = World::new(names, first);
    let others = names.replace('c', "");
    each(&others).for_each(|name| world.net.disconnect(name, "c"));
    world.write("c", "unshared");
    world.meet(&others);
    world.net.run(7 * DAY);
    world
}

#[test]
fn a_removed_node_that_returns_after_a_week_is_reset() {
    for (names, first) in [
        ("abc", Phase::Bootstrapped),
        ("ac", Phase::Bootstrapped),
        ("abc", Phase::Joined),
    ] {
        let mut world = with_c_removed(names, first);
        world.restart("c", names, Phase::Joined);
        world.meet(names);
        world.reset("c");
        world.meet(names);
        world.assert_merged();
    }
}

#[test]
fn an_outdated_node_that_happens_to_bootstrap_is_reset() {
    let mut world = with_c_removed("abc", Phase::Bootstrapped);
    world.restart("c", "abc", Phase::Bootstrapped);
    world.meet("abc");
    world.reset("c");
    world.meet("abc");
    world.assert_merged();
}

#[test]
fn an_emptied_node_that_writes_under_a_sealed_id_is_reset() {
    let mut world = with_c_removed("abc", Phase::Bootstrapped);
    // Its clock is behind, and it has a fixed list, so it does not wait for an admission.
    let config = Config {
        replica: node("c").incarnation(1, 0),
        peers: each("ab").map(node).collect(),
        ..world.config("c")
    };
    world.net.put(Replica::new(config, world.net.now));
    world.write("c", "early");
    world.meet("abc");
    world.reset("c");
    world.meet("abc");
    world.assert_merged();
}

/// Connects a to the removed node c, which lacks the mark of d. Also returns data with that mark.
fn with_c_missing_a_mark() -> (World, Option<Restored>) {
    let mut world = with_c_removed("abc", Phase::Bootstrapped);
    world.start("d", "d", Phase::Bootstrapped, None);
    world.net.run(2 * MINUTE);
    let marked = world.backup("d");
    world.meet("abd");
    world.net.connect("a", "c");
    world.net.run(MINUTE);
    (world, marked)
}

#[test]
fn a_refusal_ends_when_the_missing_mark_arrives() {
    let (mut world, marked) = with_c_missing_a_mark();
    assert_eq!(world.refused_by("c"), "a");
    world.start("e", "ce", Phase::Joined, marked);
    world.net.connect("c", "e");
    world.net.run(MINUTE);
    assert_eq!(world.refused_by("a"), "");
    assert_eq!(world.nodes(Replica::is_damaged), "c");
}

#[test]
fn regions_that_are_learned_during_a_refusal_apply_when_it_ends() {
    let (mut world, marked) = with_c_missing_a_mark();
    assert_eq!(world.refused_by("a"), "c");
    world.has_regions = true;
    let (now, view) = (world.net.now, world.view("abcd", Phase::Joined));
    world.net["a"].handle_membership(now, &view);
    world.start("e", "ce", Phase::Joined, marked);
    world.net.connect("c", "e");
    world.net.run(MINUTE);
    assert_eq!(world.refused_by("a"), "");
    // Node c is in another region, and has not asked for pushes.
    world.net.pause_link("a", "c");
    world.write("a", "later");
    let frames: Vec<_> = from_fn(|| world.net.poll("a", "c")).collect();
    assert_eq!(craft::data_bytes(&frames), 0);
}

/// The others lose power at each point of its catch-up.
#[test]
fn a_node_gets_its_vote_although_reported_writes_are_lost() {
    for frames in 0..60 {
        let mut world = World::new("abc", Phase::Bootstrapped);
        let disks = ["a", "b"].map(|name| (name, world.backup(name)));
        world.start("c", "abc", Phase::Joined, None);
        world.net.connect("a", "c");
        let links = [("a", "c"), ("c", "a")];
        for (from, to) in links {
            world.net.pause_link(from, to);
        }
        for (from, to) in links.into_iter().cycle().take(frames) {
            world.write("b", "lost");
            if let Some(frame) = world.net.poll(from, to) {
                world.net.deliver(from, to, &frame);
            }
        }
        for (from, to) in links {
            world.net.release(from, to);
        }
        assert_ne!(world.net["c"].status().without_vote, []);
        for (name, disk) in disks {
            world.start(name, "abc", Phase::Joined, disk);
        }
        world.connect("abc");
        world.net.run_millis(3000);
        assert_eq!(
            world.net["c"].status().without_vote,
            [],
            "after {frames} frames"
        );
    }
}

/// With one of five members down, each of the two needs a vote from the other.
#[test]
fn a_loading_node_gets_its_vote_although_a_member_restarts_after_responding() {
    let mut world = World::new("abcde", Phase::Bootstrapped);
    drop(world.net.take("e"));
    (0..5000).for_each(|key| world.write("b", &key.to_string()));
    world.start("c", "abcde", Phase::Joined, None);
    world.net.connect("b", "c");
    while world.net["c"].status().keys == 0 {
        world.net.deliver_one().unwrap();
    }
    world.net.pause_link("b", "c");
    each("ad").for_each(|name| world.net.connect(name, "c"));
    world.net["c"].begin_refresh().unwrap();
    world.net.run_millis(100);
    world.start("a", "abcde", Phase::Joined, None);
    each("bdc").for_each(|name| world.net.connect("a", name));
    world.net.run_millis(100);
    assert!(world.net["c"].status().keys < 5000);
    assert_eq!(world.nodes(Replica::votes), "bd");

    world.net.release("b", "c");
    world.net.run_millis(3000);
    assert!(world.net["c"].votes());
}

#[test]
fn a_quorum_read_completes_although_reported_writes_are_lost() {
    let mut world = World::new("abc", Phase::Bootstrapped);
    let disks = ["a", "b"].map(|name| (name, world.backup(name)));
    world.net.pause_link("b", "c");
    world.write("b", "lost");
    let read = world.net["c"].begin_refresh().unwrap();
    world.net.settle();
    assert_eq!(world.net["c"].refreshed_by(read).len(), 1);

    world.net.release("b", "c");
    for (name, disk) in disks {
        world.start(name, "abc", Phase::Joined, disk);
    }
    world.connect("abc");
    world.net.run_millis(3000);
    assert_eq!(world.net["c"].refreshed_by(read).len(), 3);
}
