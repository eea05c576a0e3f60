//! A source sends a read replica its backlog without a reconciliation, at a bounded cost to itself.

use crdt_core::{OrSet, PnCounter};
use dd_gossip::Replica;

use crate::memory_pressure::{adjust, press};
use crate::readers::{feed, with_reader};
use crate::support::net::Net;
use crate::support::{config, count, insert};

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
    net.write::<OrSet<String>>("a", "key", |set| _ = set.insert("x"));
    net.run_millis(1_000);
    assert_eq!(resume(&mut net), 0);
}
