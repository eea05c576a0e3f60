//! Eviction of keys by prefix.

use crdt_core::{Name, PnCounter, ReplicaId};

use crate::catch_up::resume;
use crate::memory_pressure::{
    DAY, SECOND, THREE, cluster, isolate, press, restart, run, set, stores, wall,
};
use crate::support::net::Net;

const LIMIT: u64 = 200_000;

fn enable(net: &mut Net, name: &str, prefix: &str) {
    let now = net.now;
    net[name].set_eviction(now, vec![Name::from(prefix)], LIMIT);
}

/// Writes `count` cache keys on a, with increasing deadlines.
fn fill(net: &mut Net, count: usize, size: usize) {
    for n in 0..count {
        set(net, "a", &format!("c:{n:04}"), size, Some(DAY));
        net.run_millis(5);
    }
}

#[test]
fn the_nearest_deadlines_under_the_prefix_are_evicted() {
    for absent in [None, Some("c")] {
        let mut net = cluster(&THREE);
        set(&mut net, "a", "c:old", 100, Some(DAY / 2));
        set(&mut net, "a", "c:extended", 100, Some(DAY / 2));
        set(&mut net, "a", "c:persistent", 100, None);
        set(&mut net, "a", "lock", 100, Some(DAY / 4));
        net.run_millis(SECOND);
        absent.iter().for_each(|name| isolate(&mut net, name));
        // The node that evicts is not the one that clients write to.
        enable(&mut net, "b", "c:");
        press(&mut net, "b");
        run(&mut net, "a", |tx, wall| {
            assert!(tx.expire_at(b"c:extended", Some(wall + 2 * DAY)));
        });
        fill(&mut net, 300, 2_000);
        let bytes = net["b"].data_bytes();
        assert!((LIMIT * 8 / 10..LIMIT).contains(&bytes), "{bytes}");
        net.connect_all();
        net.converge();
        let evicted = net["b"].counts().keys_evicted;
        assert!((200..250).contains(&evicted), "{evicted}");
        let mut expected: Vec<String> = (evicted - 1..300).map(|n| format!("c:{n:04}")).collect();
        expected.extend(["c:extended", "c:persistent", "lock"].map(String::from));
        let expected: Vec<Name> = expected.iter().map(|key| key.as_str().into()).collect();
        assert_eq!(net["c"].keys(b"", None, 999), expected);
    }
}

#[test]
fn eviction_keeps_most_of_the_cache_while_garbage_collection_is_held_up() {
    let mut net = cluster(&THREE);
    enable(&mut net, "a", "c:");
    press(&mut net, "a");
    net.pause_link("c", "a");
    for n in 0..2_200 {
        set(&mut net, "a", &format!("c:{n:04}"), 1, Some(DAY));
        assert!(net["a"].data_bytes() < LIMIT);
    }
    net.run_millis(SECOND);
    assert!(net["a"].counts().keys_evicted > 0);
    let left = net["a"].expiring_key_count();
    assert!(left > 100, "{left}");
}

#[test]
fn internal_owned_and_budget_keys_are_not_evicted() {
    let mut net = cluster(&["a"]);
    enable(&mut net, "a", "");
    let now = net.now;
    net["a"].own(now, b"online/").unwrap();
    set(&mut net, "a", "online/a/ann", 1, Some(DAY / 2));
    set(&mut net, "a", "\u{1}\u{2}messages", 1, Some(DAY / 2));
    set(&mut net, "a", "page#1", 1, Some(DAY / 2));
    run(&mut net, "a", |tx, wall| {
        tx.edit::<PnCounter>(b"limit#17").add(-1);
        tx.expire_at(b"limit#17", Some(wall + DAY / 2));
    });
    fill(&mut net, 30, 10_000);
    for key in ["online/a/ann", "\u{1}\u{2}messages", "limit#17"] {
        assert!(stores(&net, "a", key), "{key}");
    }
    assert!(!stores(&net, "a", "page#1"));
    set(&mut net, "a", "large", LIMIT as usize, None);
    assert!(!net["a"].can_evict(), "only exempt keys are left");
}

#[test]
fn a_write_that_is_concurrent_with_an_eviction_keeps_the_deadline() {
    let mut net = cluster(&THREE);
    enable(&mut net, "a", "c:");
    run(&mut net, "a", |tx, wall| {
        tx.edit::<PnCounter>(b"c:hits").add(1);
        tx.expire_at(b"c:hits", Some(wall + DAY));
    });
    net.run_millis(SECOND);
    set(&mut net, "a", "large", LIMIT as usize, None);
    assert!(!stores(&net, "a", "c:hits"));
    net.delete("a", "large");
    run(&mut net, "b", |tx, _| {
        tx.edit::<PnCounter>(b"c:hits").add(1);
    });
    net.converge();
    assert!(net["c"].deadline(b"c:hits").is_some());
}

#[test]
fn an_isolated_node_evicts_expired_values_first() {
    let mut net = cluster(&THREE);
    enable(&mut net, "a", "c:");
    set(&mut net, "a", "c:expired", 100_000, Some(2 * SECOND));
    net.run_millis(SECOND);
    isolate(&mut net, "a");
    net.run_millis(10 * SECOND);
    fill(&mut net, 12, 10_000);
    assert!(!stores(&net, "a", "c:expired"));
    assert_eq!(net["a"].expiring_key_count(), 12);
}

#[test]
fn eviction_survives_a_reset() {
    let mut net = cluster(&THREE);
    enable(&mut net, "a", "c:");
    let id = ReplicaId::new(net["a"].replica_id().node(), 2);
    let next = net["a"].reset(id, 77, net.now);
    net.put(next);
    net.connect_all();
    set(&mut net, "b", "c:key", 1, Some(DAY));
    net.run_millis(10 * SECOND);
    assert!(net["a"].can_evict());
}

#[test]
fn a_node_does_not_evict_before_it_has_caught_up() {
    let mut net = cluster(&THREE);
    set(&mut net, "a", "c:key", LIMIT as usize, Some(DAY));
    net.run_millis(SECOND);
    restart(&mut net, "a", &THREE, 0);
    enable(&mut net, "a", "c:");
    net.run_millis(60 * SECOND);
    assert!(stores(&net, "a", "c:key"));
    net.connect_all();
    net.run_millis(10 * SECOND);
    assert!(!stores(&net, "a", "c:key"));
}

#[test]
fn the_survivor_of_a_pair_evicts_after_a_restart() {
    let mut net = cluster(&["a", "b"]);
    set(&mut net, "a", "c:key", LIMIT as usize, Some(DAY));
    net.run_millis(SECOND);
    resume(&mut net, &["a", "b"]);
    let (now, wall) = (net.now, wall(&net));
    net["a"].set_wall(now, wall);
    enable(&mut net, "a", "c:");
    net.run_millis(11 * SECOND);
    assert!(!stores(&net, "a", "c:key"));
}

#[test]
fn a_lower_target_evicts_without_a_write() {
    let mut net = cluster(&THREE);
    enable(&mut net, "a", "c:");
    fill(&mut net, 100, 2_000);
    assert!(net["a"].data_bytes() > LIMIT * 8 / 10);
    net["a"].set_eviction_target(45);
    net.run_millis(10 * SECOND);
    assert!((LIMIT * 35 / 100..LIMIT * 46 / 100).contains(&net["a"].data_bytes()));
}
