//! Marks never keep the nodes of a healthy cluster apart.

use dd_gossip::{Config, Replica};

use super::{DAY, MINUTE, Phase, World, each};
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
    // Its clock is behind.
    let config = Config {
        replica: node("c").incarnation(1, 0),
        ..world.config("c")
    };
    world.net.put(Replica::joining(config, None, world.net.now));
    world.write("c", "early");
    world.meet("abc");
    world.reset("c");
    world.meet("abc");
    world.assert_merged();
}

#[test]
fn a_refusal_ends_when_the_missing_mark_arrives() {
    let mut world = with_c_removed("abc", Phase::Bootstrapped);
    world.start("d", "d", Phase::Bootstrapped, None);
    world.net.run(2 * MINUTE);
    let marked = world.backup("d");
    world.meet("abd");
    world.net.connect("a", "c");
    world.net.run(MINUTE);
    assert_eq!(world.refused_by("c"), "a");
    world.start("e", "ce", Phase::Joined, marked);
    world.net.connect("c", "e");
    world.net.run(MINUTE);
    assert_eq!(world.refused_by("a"), "");
    assert_eq!(world.nodes(Replica::is_damaged), "c");
}
