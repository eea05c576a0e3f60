//! A replica that ignores incoming data for a while.

use crdt_core::PnCounter;
use dd_gossip::{Member, MemberState, Replica};

use crate::memory_pressure::{SECOND, THREE, adjust, cluster, set, stores};
use crate::support::net::Net;
use crate::support::{config, node};

#[test]
#[expect(
    deprecated,
    reason = "the readings only have `is_contained_in` for a staged transfer"
)]
fn ignored_events_are_requested_when_the_pause_ends() {
    let mut net = Net::mesh(&["a", "b", "c"]);
    adjust(&mut net, "b", |it| it.pauses_intake = true);
    for name in ["a", "b", "c"] {
        net.write::<PnCounter>(name, "hits", |hits| hits.add(1));
    }
    assert!(!net["b"].is_contained_in(&node("a")));
    net.run_millis(30_000);
    let hits = |net: &Net, name: &str| net[name].view::<PnCounter>(b"hits").value();
    assert_eq!(["a", "b", "c"].map(|name| hits(&net, name)), [3, 1, 3]);
    assert!(net["b"].is_contained_in(&node("a")));

    adjust(&mut net, "b", |it| it.pauses_intake = false);
    // Node b catches up as soon as it accepts data again, without waiting for a timer.
    net.settle();
    assert_eq!(hits(&net, "b"), 3);
    net.converge();
}

#[test]
fn expired_keys_and_tombstones_stay_during_a_pause() {
    let mut net = cluster(&THREE);
    set(&mut net, "a", "expired", 100, Some(SECOND));
    set(&mut net, "a", "deleted", 100, None);
    net.run_millis(100);
    net.delete("a", "deleted");
    adjust(&mut net, "a", |it| it.pauses_removals = true);
    // The other members would delete the expired key after a few more seconds.
    net.run_millis(5 * SECOND);
    assert!(stores(&net, "a", "expired"));
    assert_eq!(net["a"].status().records, 1);

    adjust(&mut net, "a", |it| it.pauses_removals = false);
    net.run_millis(3 * SECOND);
    assert!(!stores(&net, "a", "expired"));
    assert_eq!(net["a"].status().records, 0);
}

#[test]
fn replica_is_sending_until_the_last_message_of_a_transfer_is_encoded() {
    let mut net = Net::mesh(&["a", "b"]);
    net.pause_link("a", "b");
    set(&mut net, "a", "single", 100_000, None);
    net.run_millis(100);
    while let Some(frame) = net.poll("a", "b") {
        assert!(
            !net["a"].memory_readings().is_sending,
            "an encoded push keeps no snapshot"
        );
        net.deliver("a", "b", &frame);
    }
    set(&mut net, "a", "large", 1_000_000, None);
    set(&mut net, "a", "larger", 2_000_000, None);
    net.run_millis(100);
    assert!(!net["a"].memory_readings().is_sending);
    while !net["a"].memory_readings().is_sending {
        let frame = net.poll("a", "b").expect("the value needs several frames");
        net.deliver("a", "b", &frame);
    }
    net.release("a", "b");
    net.settle();
    assert!(stores(&net, "b", "large") && !net["a"].memory_readings().is_sending);
}

#[test]
fn empty_replica_is_not_caught_up_while_a_peer_has_events() {
    let mut net = Net::of(&["a", "b"]);
    net.write::<PnCounter>("a", "hits", |hits| hits.add(1));
    let now = net.now;
    net.put(Replica::joining(config("b", &["a", "b"]), None, now));
    adjust(&mut net, "b", |it| it.pauses_intake = true);
    net.connect_all();
    net.settle();
    net["b"].handle_joined(now);
    // Each change to the member list makes b check whether there is anything left to wait for.
    let members = ["a", "b"].map(|name| Member::new(node(name), String::new(), 1, MemberState::Up));
    for _ in 0..30 {
        net.run_millis(1000);
        let now = net.now;
        net["b"].set_members(now, &members);
        assert!(!net["b"].is_caught_up());
    }

    adjust(&mut net, "b", |it| it.pauses_intake = false);
    net.run_millis(10_000);
    assert!(net["b"].is_caught_up());
    assert_eq!(net["b"].view::<PnCounter>(b"hits").value(), 1);
}
