//! Causal order during syncs: a short sync is applied in one step, and a long one sets `syncing`.

use std::time::Duration;

use crdt_core::{LwwRegister, PnCounter};
use dd_gossip::{Config, Member, MemberState, Replica};
use dd_testkit::FaultyDisk;

use crate::disk::open;
use crate::support::net::Net;
use crate::support::{config, node, restarted};

/// Numbers of filler keys for a sync of a few frames (`SHORT`) and of many frames (`LONG`).
const SHORT: usize = 40;
const LONG: usize = 1_000;

/// Starts a cluster that has caught up, and then disconnects all nodes.
fn partitioned(names: &[&str]) -> Net {
    let with_chunk = |name: &&str| Config {
        chunk: 4096,
        ..config(name, names)
    };
    let mut net = Net::with(names.iter().map(with_chunk).collect());
    net.connect_all();
    net.run_millis(2_000);
    for a in names {
        names.iter().for_each(|b| net.disconnect(a, b));
    }
    net
}

/// Writes a cause, its effect and filler, and then touches the cause again. A sync skips
/// overwritten values, so it sends the effect first and the cause last.
fn write_cause_and_effect(net: &mut Net, name: &str, filler: usize) {
    net.write::<PnCounter>(name, "cause", |cause| cause.add(2));
    net.write::<PnCounter>(name, "effect", |effect| effect.add(1));
    for n in 0..filler {
        let key = format!("filler {name} {n}");
        net.write::<LwwRegister<String>>(name, &key, |value| value.set(&"x".repeat(200)));
    }
    net.write::<PnCounter>(name, "cause", |cause| cause.add(-1));
}

fn shows_effect_without_cause(net: &Net, name: &str) -> bool {
    let count = |key: &[u8]| net[name].view::<PnCounter>(key).value();
    count(b"effect") > count(b"cause")
}

fn syncing(net: &mut Net, name: &str) -> (bool, u64) {
    let status = net[name].status();
    assert!(status.caught_up);
    (status.syncing, status.syncs_started)
}

/// Delivers all frames, and checks that node `name` reports `syncing` whenever it shows an effect
/// without its cause. Fails if that never happens.
fn settle_checking(net: &mut Net, name: &str) {
    let mut violations = 0;
    while net.deliver_one().is_some() {
        if shows_effect_without_cause(net, name) {
            assert!(syncing(net, name).0);
            violations += 1;
        }
    }
    assert!(violations > 0, "the causal order was never at risk");
}

/// Cuts a sync from a to b once b shows the effect without its cause.
fn interrupt_sync(net: &mut Net) {
    write_cause_and_effect(net, "a", LONG);
    net.connect("a", "b");
    while !shows_effect_without_cause(net, "b") {
        net.deliver_one().expect("the sync is applied in pieces");
    }
    net.disconnect("a", "b");
}

#[test]
fn a_short_sync_is_applied_in_one_step() {
    let mut net = partitioned(&["a", "b"]);
    write_cause_and_effect(&mut net, "a", SHORT);
    net.connect("a", "b");
    while net.deliver_one().is_some() {
        assert!([0, SHORT + 2].contains(&net["b"].keys(b"", None, 99).len()));
    }
    net.assert_equal();
    assert_eq!(syncing(&mut net, "b"), (false, 0));
}

#[test]
fn a_short_sync_on_a_slow_link_is_applied_in_pieces_and_flagged() {
    let mut net = partitioned(&["a", "b"]);
    write_cause_and_effect(&mut net, "a", SHORT);
    net.connect("a", "b");
    while !shows_effect_without_cause(&net, "b") {
        net.now = net.now + Duration::from_secs(1);
        net.deliver_one().expect("the sync is applied in pieces");
    }
    assert_eq!(syncing(&mut net, "b"), (true, 1));
    net.converge();
    assert_eq!(syncing(&mut net, "b"), (false, 1));
}

#[test]
fn a_link_that_always_breaks_early_still_delivers_everything() {
    let mut net = partitioned(&["a", "b"]);
    write_cause_and_effect(&mut net, "a", LONG);
    for attempt in 1..=100 {
        net.connect("a", "b");
        for _ in 0..12 {
            net.deliver_one();
        }
        net.disconnect("a", "b");
        assert!(!shows_effect_without_cause(&net, "b") || syncing(&mut net, "b").0);
        assert_eq!(net["b"].keys(b"", None, 1).is_empty(), attempt <= 3);
    }
    net.assert_equal();
    assert_eq!(syncing(&mut net, "b"), (false, 1));
}

#[test]
fn each_long_sync_is_flagged_and_counted() {
    let mut net = partitioned(&["a", "b"]);
    for round in 1..=2 {
        write_cause_and_effect(&mut net, "a", LONG);
        net.connect("a", "b");
        settle_checking(&mut net, "b");
        net.assert_equal();
        assert_eq!(syncing(&mut net, "a"), (false, 0));
        assert_eq!(syncing(&mut net, "b"), (false, round));
        net.disconnect("a", "b");
    }
}

#[test]
fn an_interrupted_sync_stays_flagged_until_the_rest_arrives() {
    let mut net = partitioned(&["a", "b"]);
    interrupt_sync(&mut net);
    net.run_millis(60_000);
    assert_eq!(syncing(&mut net, "b"), (true, 1));
    net.connect("a", "b");
    settle_checking(&mut net, "b");
    assert_eq!(syncing(&mut net, "b"), (false, 1));
}

#[test]
fn a_node_that_receives_a_partial_state_is_flagged_too() {
    let mut net = partitioned(&["a", "b", "c"]);
    interrupt_sync(&mut net);
    net.connect("b", "c");
    settle_checking(&mut net, "c");
    net.run_millis(60_000);
    assert!(shows_effect_without_cause(&net, "c"));
    assert_eq!(syncing(&mut net, "b"), (true, 1));
    assert_eq!(syncing(&mut net, "c"), (true, 1));
    net.connect("a", "b");
    net.converge();
    assert!(!syncing(&mut net, "b").0 && !syncing(&mut net, "c").0);
}

#[test]
fn long_syncs_in_both_directions_clear_the_flag_while_a_member_is_down() {
    let mut net = partitioned(&["a", "b", "c"]);
    write_cause_and_effect(&mut net, "a", LONG);
    write_cause_and_effect(&mut net, "b", LONG);
    net.connect("a", "b");
    net.settle();
    assert_eq!(syncing(&mut net, "a"), (false, 1));
    assert_eq!(syncing(&mut net, "b"), (false, 1));
}

#[test]
fn the_flag_clears_when_the_missing_events_are_lost_for_good() {
    let mut net = partitioned(&["a", "b"]);
    interrupt_sync(&mut net);
    let without_data = restarted("a", 2, &["a", "b"]);
    net.put(Replica::new(without_data, net.now));
    net.connect("a", "b");
    net.run_millis(600_000);
    assert!(!syncing(&mut net, "a").0 && !syncing(&mut net, "b").0);
}

#[test]
fn the_flag_clears_if_the_lost_sender_returns_as_a_lower_incarnation() {
    let names = ["a", "b", "c"];
    let mut net = partitioned(&names);
    interrupt_sync(&mut net);
    net.put(Replica::new(restarted("a", 0, &names), net.now));
    net.connect("a", "b");
    net.run_millis(60_000);
    assert!(syncing(&mut net, "b").0, "c may have the rest");
    net.connect("a", "c");
    net.connect("b", "c");
    net.run_millis(60_000);
    assert_eq!(names.map(|name| syncing(&mut net, name).0), [false; 3]);
}

#[test]
fn the_flag_clears_on_a_lone_node_once_the_sender_is_removed() {
    let mut net = partitioned(&["a", "b"]);
    interrupt_sync(&mut net);
    let members = [("a", MemberState::Removed), ("b", MemberState::Up)]
        .map(|(name, state)| Member::new(node(name), String::new(), 1, state));
    let now = net.now;
    net["b"].set_members(now, &members);
    net.run_millis(600_000);
    assert_eq!(syncing(&mut net, "b"), (false, 1));
}

#[test]
fn a_node_that_restarts_in_the_middle_of_a_sync_is_flagged_again() {
    let mut net = partitioned(&["b", "a"]);
    write_cause_and_effect(&mut net, "b", LONG);
    net.connect("a", "b");
    while !shows_effect_without_cause(&net, "a") {
        net.deliver_one().expect("the sync is applied in pieces");
    }
    let disk = FaultyDisk::new();
    open(&disk).log.commit(&net["a"].disk_snapshot()).unwrap();
    let restored = open(&disk).restored.unwrap();
    let config = restarted("a", 2, &["a", "b"]);
    net.put(Replica::resume(config, restored, net.now));
    assert!(shows_effect_without_cause(&net, "a"));
    assert_eq!(net["a"].syncing(), (true, 1));
    net.connect("a", "b");
    net.converge();
    assert_eq!(syncing(&mut net, "a"), (false, 1));
}
