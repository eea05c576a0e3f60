//! Counter inheritance: a node takes over the counts of its previous incarnations, so counters
//! don't grow with restarts. Counts that other nodes remove concurrently stay removed.

use std::time::Duration;

use bytes::Bytes;
use crdt_core::PnCounter;
use crdt_core::kernel::ValueRef;
use dd_gossip::{Replica, carries_data};

use crate::support::net::Net;
use crate::support::restarted;

const NAMES: [&str; 3] = ["a", "b", "c"];
/// Milliseconds to wait until every node knows that the dead incarnations are sealed (closed to
/// further events).
const SEALED: u64 = 200_000;

fn count(net: &mut Net, name: &str, n: i64) {
    net.write::<PnCounter>(name, "hits", |hits| hits.add(n));
}

fn value(net: &Net, name: &str) -> i128 {
    net[name].view::<PnCounter>(b"hits").value()
}

/// Returns the number of per-incarnation totals stored in all of a replica's counters.
fn runs(net: &Net, name: &str) -> usize {
    let mut runs = 0;
    let state = net[name].state();
    state.root().visit(&mut Vec::new(), &mut |_, entry| {
        runs += usize::from(matches!(entry.value, ValueRef::Run(_)));
    });
    runs
}

fn restart(net: &mut Net, name: &str, n: u64) {
    net.put(Replica::new(restarted(name, n, &NAMES), net.now));
    net.connect_all();
    net.run_millis(3_000);
}

/// Creates a cluster in which c added 10 to a counter and restarted. Its new incarnation is now
/// allowed to take over that count.
fn with_inheritance() -> Net {
    let mut net = Net::mesh(&NAMES);
    count(&mut net, "a", 100);
    count(&mut net, "c", 10);
    net.run_millis(1_000);
    restart(&mut net, "c", 2);
    net.run_millis(SEALED);
    net
}

#[test]
fn single_node_inherits_its_counts() {
    let alone = &NAMES[..1];
    let mut net = Net::mesh(alone);
    count(&mut net, "a", 10);
    let state = net["a"].state();
    let mut config = restarted("a", 2, alone);
    // A single node waits this long before it seals.
    config.timing.away = Duration::from_secs(60);
    net.put(Replica::restore(config, state, net.now));
    count(&mut net, "a", 1);
    assert_eq!(runs(&net, "a"), 2);
    net.run_millis(SEALED);
    count(&mut net, "a", 1);
    assert_eq!((runs(&net, "a"), value(&net, "a")), (1, 12));
}

/// Checks that a counter stays deleted if b deletes it while c concurrently takes over the count of
/// its previous incarnation. Node b has seen that count, but not the takeover.
#[test]
fn removal_concurrent_with_inheritance_stays_effective() {
    for first in ["a", "b"] {
        let mut net = with_inheritance();
        net.disconnect("b", "c");
        net.disconnect("b", "a");
        count(&mut net, "c", 3);
        assert_eq!(runs(&net, "c"), 2, "c has inherited the count");
        assert!(net.delete("b", "hits"));
        // Node a learns of c's takeover of the old count either before or after b's delete.
        let other = if first == "a" { "c" } else { "a" };
        net.connect("b", other);
        net.run_millis(5_000);
        net.connect_all();
        net.converge();
        for name in NAMES {
            assert_eq!(value(&net, name), 3, "{name}, {first} first");
        }
    }
}

/// Node b resets the counter repeatedly, while c hears of no reset. It first adds to a run of its
/// own, and then inherits the total that the first reset has removed.
#[test]
fn several_resets_concurrent_with_inheritance_stay_effective() {
    for resets in 2..5 {
        let mut net = with_inheritance();
        net.disconnect("a", "b");
        net.pause_link("b", "c");
        // A new connection suspends inheritance until the peer has reported its context.
        net.disconnect("a", "c");
        net.connect("a", "c");
        let hello = net.poll("a", "c").expect("a greets c");
        net.deliver("a", "c", &hello);
        net.pause_link("a", "c");
        for _ in 1..resets {
            assert!(net.delete("b", "hits"));
            count(&mut net, "c", 5);
            net.run_millis(1_000);
        }
        assert_eq!(runs(&net, "c"), 3, "c has not inherited yet");
        assert_eq!(value(&net, "b"), 5);
        assert!(net.delete("b", "hits"));

        net.release("a", "c");
        net.run_millis(15_000);
        count(&mut net, "c", 1);
        assert_eq!(runs(&net, "c"), 2, "c has inherited");
        net.release("b", "c");
        net.connect("a", "b");
        net.converge();
        assert_eq!(NAMES.map(|name| value(&net, name)), [1; 3], "{resets}");
    }
}

#[test]
fn removal_of_an_inherited_local_run_subtracts_only_the_observed_amount() {
    let mut net = Net::mesh(&NAMES);
    count(&mut net, "c", 10);
    net.run_millis(1_000);
    restart(&mut net, "c", 2);
    count(&mut net, "c", 5);
    net.run_millis(SEALED);
    net.disconnect("b", "c");
    net.disconnect("b", "a");
    count(&mut net, "c", 3);
    assert_eq!(runs(&net, "c"), 1);
    assert!(net.delete("b", "hits"));
    net.connect_all();
    net.converge();
    assert_eq!(NAMES.map(|name| value(&net, name)), [3; 3]);
    // The counter works normally afterwards.
    count(&mut net, "c", 4);
    net.converge();
    assert_eq!(NAMES.map(|name| value(&net, name)), [7; 3]);
}

/// Checks that a node does not take over its old counts until every peer has advertised support for
/// that. The first release with frame version 1 neither sends nor reads the features frame.
#[test]
fn inheritance_waits_for_peers_that_lack_support() {
    let mut net = Net::mesh(&NAMES);
    count(&mut net, "c", 10);
    net.run_millis(1_000);
    net.put(Replica::new(restarted("c", 2, &NAMES), net.now));
    net.connect("a", "b");
    net.connect("a", "c");
    net.connect("b", "c");
    net.pause_link("b", "c");
    let passed_over = run_without(&mut net, SEALED, |frame| frame[1] == 13);
    assert_eq!(passed_over, 1);
    count(&mut net, "c", 3);
    assert_eq!(runs(&net, "c"), 2);
    assert_eq!(value(&net, "c"), 13);
}

/// Runs for `millis`, dropping the frames from b to c that match `is_lost`. Returns the number of
/// dropped frames.
fn run_without(net: &mut Net, millis: u64, is_lost: fn(&[u8]) -> bool) -> usize {
    let mut lost = 0;
    for _ in 0..millis / 100 {
        net.run_millis(100);
        while let Some(frame) = net.poll("b", "c") {
            if is_lost(&frame) {
                lost += 1;
            } else {
                net.deliver("b", "c", &frame);
            }
        }
    }
    lost
}

/// Creates nodes b and c, increments a counter on c, and restarts c. Disconnects the nodes once c's
/// previous incarnation has been sealed (closed to further events).
///
/// If c then learns that it is missing an event from b, it cannot tell what that event does. It
/// could be a counter removal that saw only some of the previous incarnation's increments, so c
/// must receive it before inheriting that incarnation's count.
fn cut_off_from_data() -> Net {
    let two = &NAMES[1..];
    let mut net = Net::mesh(two);
    count(&mut net, "c", 10);
    net.run_millis(1_000);
    net.put(Replica::new(restarted("c", 2, two), net.now));
    net.connect_all();
    net.run_millis(SEALED);
    net.disconnect("b", "c");
    net
}

#[test]
fn inheritance_waits_for_missing_events() {
    for writes in [true, false] {
        let mut net = cut_off_from_data();
        if writes {
            net.write::<PnCounter>("b", "other", |other| other.add(1));
        }
        net.connect("b", "c");
        net.pause_link("b", "c");
        run_without(&mut net, 20_000, carries_data);
        count(&mut net, "c", 3);
        assert_eq!(runs(&net, "c"), if writes { 2 } else { 1 });
        assert_eq!(value(&net, "c"), 13);
    }
}

/// Checks that a counter's tombstone is kept until c's concurrent takeover of its old count has
/// arrived, even if c's acknowledgement of the delete overtakes that data.
#[test]
fn tombstone_is_kept_until_a_concurrent_inheritance_arrives() {
    let mut net = with_inheritance();
    net.pause_link("c", "a");
    net.pause_link("c", "b");
    count(&mut net, "c", 3);
    net.run_millis(10);
    let mut held = deliver_control_frames(&mut net);
    assert_eq!(held.len(), 2, "a push to each");
    assert!(net.delete("a", "hits"));
    for _ in 0..20 {
        net.run_millis(100);
        held.extend(deliver_control_frames(&mut net));
    }
    for (to, frame) in held {
        net.deliver("c", to, &frame);
    }
    assert_eq!(NAMES.map(|name| value(&net, name)), [3; 3]);
    net.release("c", "a");
    net.release("c", "b");
    net.converge();
    assert_eq!(NAMES.map(|name| value(&net, name)), [3; 3]);
}

/// Checks that a node restored from an old disk deletes only the increments that it has seen. That
/// disk has the original per-incarnation totals, but not the tombstone that refers to them.
#[test]
fn removal_after_restoring_an_old_disk_subtracts_the_observed_amount() {
    let mut net = with_inheritance();
    let disk = net["b"].state();
    count(&mut net, "c", 3);
    net.run(Duration::from_secs(10 * 60));
    let returned = Replica::restore(restarted("b", 2, &NAMES), disk, net.now);
    net.put(returned);
    assert!(net.delete("b", "hits"));
    net.connect_all();
    net.converge();
    assert_eq!(NAMES.map(|name| value(&net, name)), [3; 3]);
}

/// Delivers c's control frames, and returns its data frames with their recipients.
fn deliver_control_frames(net: &mut Net) -> Vec<(&'static str, Bytes)> {
    let mut held = Vec::new();
    for to in ["a", "b"] {
        while let Some(frame) = net.poll("c", to) {
            if carries_data(&frame) {
                held.push((to, frame));
            } else {
                net.deliver("c", to, &frame);
            }
        }
    }
    held
}

mod slow {
    use super::*;

    #[test]
    fn collection_rests_while_many_inheritance_tombstones_are_retained() {
        const COUNTERS: usize = 20_000;
        let add_to_all = |net: &mut Net| {
            for number in 0..COUNTERS {
                net.write::<PnCounter>("c", &format!("hits{number}"), |hits| hits.add(1));
            }
            net.run_millis(3_000);
        };
        let mut net = Net::mesh(&NAMES).without_log();
        add_to_all(&mut net);
        restart(&mut net, "c", 2);
        net.run_millis(SEALED);
        add_to_all(&mut net);
        assert_eq!(net["a"].status().records, COUNTERS);

        // Each step of a pass is a timeout of its own, a millisecond after the previous one.
        let mut steps = 0;
        for _ in 0..100 {
            count(&mut net, "b", 1);
            let end = net.now + Duration::from_millis(100);
            while net.now < end {
                net.run_millis(1);
                steps += usize::from(net["a"].poll_timeout() <= net.now + Duration::from_millis(1));
            }
        }
        assert!(steps < 1_000, "{steps}");

        // Other tombstones end the rest.
        for number in 0..300 {
            let key = format!("flag{number}");
            net.write::<crdt_core::EwFlag>("b", &key, |flag| flag.enable());
            assert!(net.delete("b", &key));
        }
        net.run_millis(1_500);
        assert_eq!(net["a"].status().records, COUNTERS);
    }

    #[test]
    fn counter_keeps_one_run_per_node_across_restarts() {
        let mut net = Net::mesh(&NAMES);
        for n in 2..=12 {
            for name in NAMES {
                count(&mut net, name, 1);
            }
            net.run_millis(1_000);
            // Increment the counter both before and after the cluster seals (finalizes) c's previous
            // incarnation.
            restart(&mut net, "c", n);
            count(&mut net, "c", 1);
            net.run_millis(SEALED);
            assert!(runs(&net, "a") <= 4, "{} runs after {n}", runs(&net, "a"));
        }
        count(&mut net, "c", 1);
        net.converge();
        for name in NAMES {
            assert_eq!(value(&net, name), 11 * 4 + 1, "{name}");
            assert_eq!(runs(&net, name), 3, "{name}");
        }
        net.run(Duration::from_secs(3 * 60 * 60));
        let tombstones = NAMES.map(|name| net[name].status().records);
        assert_eq!(tombstones, [0, 0, 0], "no other state remains");
    }

    #[test]
    fn removal_by_a_long_absent_node_subtracts_the_observed_amount() {
        let mut net = with_inheritance();
        net.disconnect("a", "b");
        net.disconnect("b", "c");
        count(&mut net, "c", 3);
        assert!(net.delete("b", "hits"));
        net.run(Duration::from_secs(26 * 60 * 60));
        net.connect_all();
        net.converge();
        assert_eq!(NAMES.map(|name| value(&net, name)), [3; 3]);
    }
}
