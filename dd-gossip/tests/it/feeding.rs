//! A source sends a read replica its backlog without a reconciliation, at a bounded cost to itself.

use crdt_core::{LwwRegister, OrMap, OrSet, PnCounter};
use dd_gossip::{BacklogLimits, MAX_PUSH_EVENTS, Replica, UpdateError};
use dd_testkit::Rng;

use crate::memory_pressure::{adjust, press};
use crate::readers::{feed, with_reader};
use crate::support::net::Net;
use crate::support::{WALL, config, count, insert, node, reconnect_without_logs, restarted};

/// The largest backlog for which a source keeps tombstones.
const MAX_FED_EVENTS: u64 = 65_536;

fn stall(net: &mut Net, source: &str, reader: &str) {
    net.pause_link(source, reader);
    net.pause_link(reader, source);
}

/// Returns a cluster in which the link from a to the read replica has stalled after it got `key`.
fn with_stalled_reader() -> Net {
    let mut net = with_reader(&["a", "b"]).without_log();
    insert(&mut net, "a", "key", "x");
    net.run_millis(1_000);
    stall(&mut net, "a", "r");
    net
}

/// Lets a send to the read replica. Checks that both are then equal, and returns the number of
/// reconciliations so far.
fn resume(net: &mut Net) -> u64 {
    net.release("a", "r");
    net.settle();
    net.release("r", "a");
    net.run_millis(10);
    net.assert_equal();
    net["r"].counts().comparisons_received
}

/// Creates and deletes each of the `keys` on a, which takes two events.
fn churn(net: &mut Net, keys: std::ops::Range<u64>) {
    for n in keys {
        insert(net, "a", &n.to_string(), "x");
        net.delete("a", &n.to_string());
        if n % 256 == 0 {
            net.run_millis(1);
        }
    }
}

#[test]
fn disconnected_read_replica_holds_back_no_tombstones() {
    let mut net = with_stalled_reader();
    net.delete("b", "key");
    net.run_millis(5_000);
    assert_eq!(net["a"].status().records, 1);
    net.disconnect("a", "r");
    net.run_millis(300);
    assert_eq!(net["a"].status().records, 0);
}

#[test]
fn source_keeps_tombstones_up_to_a_limit() {
    let mut net = with_stalled_reader();
    churn(&mut net, 0..MAX_FED_EVENTS / 2);
    net.run_millis(5_000);
    assert_eq!(net["a"].status().records as u64, MAX_FED_EVENTS / 2);
    insert(&mut net, "a", "one more", "x");
    net.run_millis(5_000);
    assert_eq!(net["a"].status().records, 0);
    assert_eq!(resume(&mut net), 1);
}

#[test]
fn source_under_memory_pressure_keeps_no_tombstones_for_a_read_replica() {
    let mut net = with_stalled_reader();
    press(&mut net, "a");
    net.delete("b", "key");
    net.run_millis(1_000);
    assert_eq!(net["a"].status().records, 0);
    assert_eq!(resume(&mut net), 1);
}

/// The tombstones that b lacks fit in the budget, but not with those of the read replica.
#[test]
fn stalled_read_replica_causes_no_reconciliation_between_members() {
    let mut net = with_stalled_reader();
    adjust(&mut net, "a", |it| it.tombstone_budget = Some(100));
    churn(&mut net, 0..45);
    net.run_millis(5_000);
    assert_eq!(net["a"].status().records, 45);
    stall(&mut net, "a", "b");
    for keys in [45..55, 55..105] {
        churn(&mut net, keys);
        net.run_millis(5_000);
    }
    net.release("a", "b");
    net.release("b", "a");
    net.run_millis(1_000);
    assert_eq!(net["b"].counts().comparisons_received, 0);
    assert_eq!(resume(&mut net), 1);
}

/// Every write to a counter passes all of its tombstones.
#[test]
fn no_source_lets_a_full_read_replica_crowd_a_path() {
    for source in ["a", "r"] {
        let mut net = with_reader(&["a", "b"]).without_log();
        net.put(Replica::reader(config("s", &[]), None, net.now));
        feed(&mut net, source, "s");
        adjust(&mut net, "s", |it| it.pauses_intake = true);
        for _ in 0..1_000 {
            count(&mut net, "a", 1);
            net.write::<PnCounter>("a", "counter", |it| _ = it.reset());
            net.run_millis(10);
        }
        let tombstones = net[source].status().records;
        assert!(tombstones <= 512, "{tombstones} on {source}");
    }
}

#[test]
fn source_keeps_overwrites_for_a_read_replica() {
    let mut net = with_stalled_reader();
    insert(&mut net, "a", "key", "x");
    net.run_millis(1_000);
    assert_eq!(resume(&mut net), 0);
}

#[test]
fn floor_of_another_member_causes_no_reconciliation() {
    let mut net = with_stalled_reader();
    reconnect_without_logs(&mut net, &["a", "b"]);
    net.delete("b", "key");
    net.run_millis(1_000);
    // This push brings the floor of b, which is above what the read replica has.
    insert(&mut net, "b", "other", "x");
    net.settle();
    assert_eq!(resume(&mut net), 0);
}

#[test]
fn read_replica_gets_a_delete_whose_tombstone_was_collected() {
    let mut net = with_stalled_reader();
    adjust(&mut net, "a", |it| it.tombstone_budget = Some(0));
    net.delete("a", "key");
    net.run_millis(5_000);
    assert_eq!(resume(&mut net), 1);
}

#[test]
fn read_replica_gets_an_overwrite_whose_tombstone_was_collected() {
    let mut net = with_stalled_reader();
    let limits = BacklogLimits::default();
    net["a"].set_backlog_limits(BacklogLimits {
        fed_events: 0,
        ..limits
    });
    insert(&mut net, "a", "key", "x");
    net.run_millis(1_000);
    net["a"].set_backlog_limits(limits);
    assert_eq!(resume(&mut net), 1);
}

/// Inserts `n` at two `keys` in one transaction.
fn insert_atomically(net: &mut Net, name: &str, keys: [&str; 2], n: u64) {
    let now = net.now;
    let written = net[name].transaction(now, WALL, |tx| {
        for key in keys {
            tx.edit::<OrSet<u64>>(key.as_bytes()).insert(&n);
        }
        Ok::<_, UpdateError>(())
    });
    written.expect("within the limits");
}

/// Without its record, the read replica could pass a transaction on in pieces.
#[test]
fn read_replica_gets_a_transaction_whose_record_was_collected() {
    let mut net = with_stalled_reader();
    press(&mut net, "a");
    insert_atomically(&mut net, "a", ["x", "y"], 1);
    net.run_millis(1_000);
    assert_eq!(net["a"].status().transactions, 0);
    assert_eq!(resume(&mut net), 1);
}

#[test]
fn read_replica_gets_a_delete_that_its_source_got_without_a_tombstone() {
    let mut net = with_stalled_reader();
    net.disconnect("a", "b");
    adjust(&mut net, "b", |it| it.tombstone_budget = Some(0));
    net.delete("b", "key");
    net.run_millis(5_000);
    net.connect("a", "b");
    net.run_millis(1_000);
    assert_eq!(net["a"].status().records, 0);
    assert_eq!(resume(&mut net), 1);
}

fn write_at_random(net: &mut Net, name: &str, rng: &mut Rng) {
    type Nested = OrMap<u64, OrSet<u64>>;
    let (key, n, m) = (
        ["x", "y", "z"][rng.below(3)],
        rng.below(3) as u64,
        rng.below(2) as u64,
    );
    match rng.below(13) {
        0 => _ = net.delete(name, key),
        1 => net.write::<OrSet<u64>>(name, key, |set| _ = set.remove(&n)),
        2 => net.write::<PnCounter>(name, key, |it| _ = it.reset()),
        3 | 4 => net.write::<PnCounter>(name, key, |it| it.add(1)),
        5 => net.write::<Nested>(name, key, |map| _ = map.remove(&m)),
        6 => net.write::<Nested>(name, key, |map| _ = map.entry(&m).remove(&n)),
        7 | 8 => net.write::<Nested>(name, key, |map| _ = map.entry(&m).insert(&n)),
        9 => insert_atomically(net, name, [key, "w"], n),
        _ => net.write::<OrSet<u64>>(name, key, |set| _ = set.insert(&n)),
    }
}

/// The members collect tombstones, restart and seal, while links of a chain of read replicas stall.
#[test]
fn read_replicas_equal_their_source_after_each_stall() {
    let members = ["a", "b", "c"];
    let (mut pushed, mut seals) = (0, 0);
    for seed in 0..40 {
        let (mut net, mut rng) = (with_reader(&members).without_log(), Rng::new(seed));
        net.put(Replica::reader(config("s", &[]), None, net.now));
        feed(&mut net, "r", "s");
        for round in 2..12 {
            let (source, reader) = [("a", "r"), ("r", "s")][rng.below(2)];
            let before = net[reader].counts().comparisons_received;
            stall(&mut net, source, reader);
            for _ in 0..16 {
                write_at_random(&mut net, members[rng.below(3)], &mut rng);
                net.run_millis(if rng.chance(60) { 300 } else { 0 });
            }
            if rng.chance(30) {
                let name = members[rng.below(3)];
                let config = restarted(name, round, &members);
                net.put(Replica::restore(config, net[name].state(), net.now));
                for other in members.into_iter().filter(|it| *it != name) {
                    net.connect(name, other);
                }
                net.connect("a", "r");
                net.run_millis(if rng.chance(50) { 130_000 } else { 1_000 });
            }
            net.release(source, reader);
            net.settle();
            net.release(reader, source);
            net.run_millis(6_000);
            net.assert_equal();
            pushed += u64::from(net[reader].counts().comparisons_received == before);
        }
        seals += net["s"].status().origins.1;
    }
    assert!(pushed > 250 && seals > 20, "{pushed} {seals}");
}

/// Gives the stalled read replica a backlog of `events` on b, most of which write `len` bytes. It
/// is below the floor of b, so only a push can deliver it without a reconciliation.
fn with_backlog(events: u64, len: usize) -> Net {
    let mut net = with_stalled_reader();
    // This stands for a large store.
    net["a"].set_backlog_limits(BacklogLimits {
        min_fed_room: usize::MAX,
        ..BacklogLimits::default()
    });
    net.delete("b", "key");
    net.run_millis(1_000);
    let value = "x".repeat(len);
    for n in 1..events {
        net.write::<LwwRegister<String>>("b", &n.to_string(), |it| it.set(&value));
        if n % 256 == 0 {
            net.run_millis(1);
        }
    }
    net.run_millis(1_000);
    net
}

fn build_large_push(net: &mut Net) {
    let now = net.now;
    let push = net["a"]
        .large_push(now, &node("r"))
        .expect("a push is due")
        .make();
    net["a"].begin_push(now, &node("r"), push);
}

#[test]
fn largest_backlog_is_built_outside_the_lock_and_pushed() {
    let mut net = with_backlog(MAX_FED_EVENTS, 1);
    build_large_push(&mut net);
    assert_eq!(resume(&mut net), 0);
}

#[test]
fn push_of_many_events_is_replaced_with_a_sync_at_16_mib() {
    let many = MAX_PUSH_EVENTS + 1;
    for (events, len, is_replaced) in [
        (many, 4000, false),
        (many, 4200, true),
        (many - 1, 4200, false),
    ] {
        for is_built_outside in [true, false] {
            let mut net = with_backlog(events, len);
            if is_built_outside {
                build_large_push(&mut net);
            }
            let before = net["a"].counts().bytes_sent;
            assert_eq!(
                resume(&mut net),
                u64::from(is_replaced),
                "{events} of {len} bytes"
            );
            // No part of a replaced push is sent.
            assert!(net["a"].counts().bytes_sent - before < events * len as u64 * 11 / 10);
        }
    }
}

/// The push takes about 2.5 MB on the read replica.
#[test]
fn push_of_many_events_may_take_a_third_of_the_store() {
    for (megabytes, reconciliations) in [(6, 1), (9, 0)] {
        let mut net = with_reader(&["a", "b"]).without_log();
        reconnect_without_logs(&mut net, &["a", "b"]);
        let value = "x".repeat(megabytes * 1_000_000);
        net.write::<LwwRegister<String>>("a", "large", |it| it.set(&value));
        net.run_millis(1_000);
        stall(&mut net, "a", "r");
        for n in 0..=MAX_PUSH_EVENTS {
            insert(&mut net, "b", "key", &n.to_string());
            net.run_millis(u64::from(n % 256 == 0));
        }
        net.delete("b", "key");
        net.run_millis(1_000);
        // This push brings the floor of b, so a sync would be a reconciliation.
        insert(&mut net, "b", "other", "x");
        net.run_millis(10);
        assert_eq!(resume(&mut net), reconciliations, "{megabytes} MB");
    }
}
