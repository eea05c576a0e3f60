//! Writes made during a sync are delivered without waiting for it to finish.

use std::time::Duration;

use crdt_core::{LwwRegister, OrSet, PnCounter};
use dd_gossip::{Config, MemoryPolicy, Transaction, UpdateError};

use crate::support::assert_invariants;
use crate::support::config;
use crate::support::craft::{self, ENDS_MESSAGE, INTERLEAVED};
use crate::support::net::Net;

const MIB: usize = 1024 * 1024;
/// Data bytes per frame, matching the size that stores use.
const CHUNK: usize = 8 * 1024;

/// Returns a network in which `b` is partway through syncing a large backlog that `a` wrote during
/// a partition.
fn catching_up() -> Net {
    catching_up_in(&["a", "b"])
}

/// Like `catching_up`, with additional nodes that are disconnected from `b`.
fn catching_up_in(names: &[&str]) -> Net {
    let with_chunk = |name: &&str| Config {
        chunk: CHUNK,
        ..config(name, names)
    };
    let mut net = Net::with(names.iter().map(with_chunk).collect());
    net.connect_all();
    net.run_millis(2_000);
    for other in &names[1..] {
        net.disconnect("b", other);
    }
    net.disconnect("a", "b");
    net.write::<OrSet<u64>>("a", "many", |set| {
        (0..20_000).for_each(|n| _ = set.insert(&n));
    });
    set_large(&mut net, "x");
    net.connect("a", "b");
    // The first frames carry no data, because `a` is still finding the events that `b` is missing.
    for _ in 0..20 {
        net.deliver_one().expect("the sync is far from complete");
    }
    net.sent.clear();
    net
}

fn set_large(net: &mut Net, letter: &str) {
    net.write::<LwwRegister<String>>("a", "large", |large| large.set(&letter.repeat(MIB)));
}

/// Advances the clock by 1 ms and increments the counter on `a`.
fn count(net: &mut Net) {
    net.now = net.now + Duration::from_millis(1);
    net.write::<PnCounter>("a", "hits", |hits| hits.add(1));
}

/// Increments the counter and runs `other` in one transaction.
fn count_and(net: &mut Net, other: impl FnOnce(&mut Transaction<'_>)) {
    net.now = net.now + Duration::from_millis(1);
    let now = net.now;
    let both = |tx: &mut Transaction<'_>| {
        tx.edit::<PnCounter>(b"hits").add(1);
        other(tx);
        Ok(())
    };
    let done = net["a"].transaction::<_, UpdateError>(now, 0, both);
    done.expect("within the limits");
}

fn counted(net: &Net) -> i128 {
    net["b"].view::<PnCounter>(b"hits").value()
}

fn large(net: &Net) -> Option<char> {
    let large = net["b"].view::<LwwRegister<String>>(b"large");
    large
        .get()
        .expect("value decodes as a string")
        .and_then(|text| text.chars().next())
}

/// Delivers frames until the counter on `b` equals `value`. Returns the number of frames.
fn deliver_until(net: &mut Net, value: i128) -> usize {
    let frames = (0..10_000).find(|_| {
        net.deliver_one();
        counted(net) == value
    });
    frames.expect("the update never arrived") + 1
}

/// Counts the sent frames that were interleaved with another message.
fn interleaved_frames(net: &Net) -> usize {
    let data = net
        .sent
        .iter()
        .filter_map(|sent| craft::data_frame(&sent.frame));
    data.filter(|data| data.flags & INTERLEAVED != 0).count()
}

#[test]
fn small_update_overtakes_the_backlog() {
    let mut net = catching_up();
    let updates = 12;
    for n in 1..=updates {
        count(&mut net);
        assert!(deliver_until(&mut net, n.into()) < 4, "the {n}-th");
    }
    assert_eq!(large(&net), None, "while the rest is on its way");
    let many = net["b"].view::<OrSet<u64>>(b"many").len();
    assert!((1..20_000).contains(&many), "{many}");
    net.settle();
    assert_eq!(large(&net), Some('x'));
    let renewed = net["a"].counts().exchanges_renewed;
    assert_eq!(renewed, updates);
    net.assert_equal();
    // No update was pushed again, and the sync was not restarted.
    assert_eq!(net["a"].counts().flushes_sent, 0);
    assert_eq!(net["a"].counts().exchanges_sent, 1);
    let known = net["b"].counts().events_known;
    assert_eq!(known, 0, "nothing came twice");
    assert_invariants(&mut net["b"]);
}

#[test]
fn small_update_overtakes_a_large_value_in_flight() {
    let mut net = catching_up();
    let is_amidst = |frame: &[u8]| {
        let data = craft::data_frame(frame);
        data.is_some_and(|data| data.flags & ENDS_MESSAGE == 0)
    };
    while !is_amidst(&net.deliver_one().expect("the large value comes last").frame) {}
    count(&mut net);
    assert!(deliver_until(&mut net, 1) < 4);
    assert_eq!((interleaved_frames(&net), large(&net)), (1, None));
    // An update too large to interleave waits for the end of the large value, and only delays other
    // updates until it has arrived.
    let names: Vec<String> = (0..2000).map(|n| format!("element {n}")).collect();
    net.now = net.now + Duration::from_millis(1);
    net.write::<OrSet<String>>("a", "words", |set| {
        names.iter().for_each(|name| _ = set.insert(name.as_str()));
    });
    net.settle();
    net.assert_equal();
    assert_eq!(net["b"].view::<OrSet<String>>(b"words").len(), 2000);
    assert_eq!(large(&net), Some('x'));
}

#[test]
fn new_events_leave_half_of_the_frames_to_the_backlog() {
    let mut net = catching_up();
    let mut frames = 0;
    while large(&net).is_none() {
        frames += 1;
        assert!(frames < 3_000, "the backlog is starved");
        count(&mut net);
        net.deliver_one();
    }
    net.settle();
    net.assert_equal();
}

#[test]
fn sync_ends_under_continuous_writes() {
    let mut net = catching_up();
    let (mut frames, mut late) = (0, 0);
    while net["a"].counts().exchanges_sent == 0 {
        frames += 1;
        late += usize::from(large(&net).is_some());
        assert!(
            frames < 3_000 && late < 6,
            "{late} after the end of the backlog"
        );
        count(&mut net);
        count(&mut net);
        net.deliver_one();
    }
    assert_eq!(large(&net), Some('x'));
    assert!(net["a"].counts().exchanges_renewed > 100);
    let pushes = net["a"].counts().flushes_sent;
    for _ in 0..20 {
        net.deliver_one();
    }
    assert!(net["a"].counts().flushes_sent > pushes, "as before");
    net.settle();
    net.assert_equal();
}

#[test]
fn longer_syncs_are_rebased_less_often() {
    let mut net = catching_up();
    // After 1024 s of syncing, the sync switches to a newer snapshot at most once per second.
    count(&mut net);
    net.deliver_one();
    net.now = net.now + Duration::from_secs(1024);
    count(&mut net);
    assert!(deliver_until(&mut net, 2) < 4);
    let before = net["a"].counts().exchanges_renewed;
    for _ in 0..100 {
        net.now = net.now + Duration::from_millis(8);
        count(&mut net);
        net.deliver_one();
    }
    assert_eq!(net["a"].counts().exchanges_renewed, before);
    net.now = net.now + Duration::from_secs(1);
    count(&mut net);
    assert!(deliver_until(&mut net, 103) < 4);
    assert_eq!(net["a"].counts().exchanges_renewed, before + 1);
    assert_eq!(large(&net), None);
}

#[test]
fn new_events_wait_when_transactions_link_too_much() {
    let mut net = catching_up();
    count_and(&mut net, |tx| {
        let mut words = tx.edit::<OrSet<u64>>(b"words");
        (0..2_000).for_each(|n| _ = words.insert(&n));
    });
    for n in 0..50 {
        count(&mut net);
        net.deliver_one();
        assert_eq!(counted(&net), 0, "{n}");
    }
    assert_eq!(net["a"].counts().exchanges_renewed, 0);
    net.settle();
    assert_eq!(counted(&net), 51);
    net.assert_equal();
}

#[test]
fn new_transactions_arrive_atomically() {
    let mut net = catching_up();
    count_and(&mut net, |tx| {
        tx.edit::<LwwRegister<String>>(b"large")
            .set(&"z".repeat(MIB));
    });
    while counted(&net) == 0 {
        assert_eq!(large(&net), None);
        net.deliver_one()
            .expect("the transaction has not arrived yet");
    }
    assert_eq!(large(&net), Some('z'), "both at once");
    net.settle();
    net.assert_equal();
}

#[test]
fn an_update_does_not_overtake_the_transaction_that_it_builds_on() {
    let mut net = Net::mesh(&["a", "b"]);
    net.disconnect("a", "b");
    count_and(&mut net, |tx| {
        tx.edit::<LwwRegister<String>>(b"large")
            .set(&"z".repeat(MIB));
    });
    net.connect("a", "b");
    while large(&net).is_none() {
        assert_eq!(counted(&net), 0);
        count(&mut net);
        net.deliver_one().expect("the transaction is in flight");
    }
}

#[test]
fn a_delete_arrives_although_its_tombstone_is_collected_during_the_sync() {
    let mut net = catching_up();
    count(&mut net);
    deliver_until(&mut net, 1);
    net.pause_link("a", "b");
    let mut policy = MemoryPolicy::default();
    policy.tombstone_budget = Some(0);
    net.delete("a", "hits");
    let now = net.now;
    net["a"].set_memory_policy(now, policy);
    net.run_millis(3_000);
    assert_eq!(net["a"].status().records, 0);
    net.release("a", "b");
    net.converge();
    assert_eq!(counted(&net), 0);
}

mod slow {
    use super::*;

    #[test]
    fn writes_of_other_nodes_overtake_the_backlog() {
        let mut net = catching_up_in(&["a", "b", "c"]);
        net.now = net.now + Duration::from_millis(1);
        net.write::<PnCounter>("c", "hits", |hits| hits.add(1));
        // The write reaches `b` through `a`, while `c` is also catching up with `a`.
        let frames = deliver_until(&mut net, 1);
        assert_eq!(large(&net), None, "after {frames} frames");
        net.settle();
        net.assert_equal();
    }

    #[test]
    fn value_in_flight_can_be_overwritten_and_deleted() {
        for deleted in [false, true] {
            let mut net = catching_up();
            for round in 0..600 {
                if round == 300 && deleted {
                    net.delete("a", "large");
                    net.delete("a", "many");
                } else if round % 100 == 50 {
                    set_large(&mut net, "y");
                    count(&mut net);
                }
                net.now = net.now + Duration::from_millis(1);
                net.deliver_one();
            }
            net.settle();
            net.assert_equal();
            assert_eq!(large(&net), Some('y'));
            let many = net["b"].view::<OrSet<u64>>(b"many").len();
            assert_eq!(many, if deleted { 0 } else { 20_000 });
            assert!(net["a"].counts().exchanges_renewed > 0);
            assert_invariants(&mut net["b"]);
        }
    }
}
