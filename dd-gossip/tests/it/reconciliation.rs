//! Reconciliation by comparing ranges of live events: its cost, and its result when other changes
//! arrive concurrently.

use std::time::Duration;

use bytes::Bytes;
use crdt_core::kernel::{Dot, VersionVector};
use crdt_core::{Context, LwwRegister, OrSet};
use dd_gossip::{Config, FrameError, Replica, Time, Timing};

use crate::support::craft::{self, ScriptedPeer};
use crate::support::net::Net;
use crate::support::{config, node, replica_id, visible, write};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Returns a configuration that stops waiting for absent peers after a minute. Its small chunk size
/// limits how much data is sent unrequested.
fn short_absence_config(name: &str) -> Config {
    let timing = Timing {
        away: Duration::from_secs(60),
        ..Timing::default()
    };
    Config {
        timing,
        chunk: 1024,
        ..config(name, &NAMES)
    }
}

fn put(net: &mut Net, name: &str, key: &str, value: &str) {
    net.write::<LwwRegister<String>>(name, key, |register| register.set(value));
}

/// Creates two replicas with `keys` keys, many of them overwritten so that the live events are not
/// contiguous. Then disconnects them, changes a few keys on a, and collects the tombstones.
fn apart(keys: usize) -> Net {
    let mut net = Net::with(["a", "c"].map(short_absence_config).to_vec());
    net.connect("a", "c");
    for n in 0..keys {
        put(&mut net, "a", &format!("key {n}"), "first");
        // Overwrite old values, some of them repeatedly.
        put(&mut net, "a", &format!("key {}", n * 7919 % keys), "later");
    }
    net.converge();
    net.disconnect("a", "c");
    put(&mut net, "a", "key 7", "changed");
    put(&mut net, "c", "key 8", "changed there");
    net.delete("a", "key 9");
    net.delete("a", "key 10");
    forget(&mut net, "key 11");
    net
}

/// Waits until the peer has been absent for too long, then writes `key` to trigger tombstone
/// collection.
fn forget(net: &mut Net, key: &str) {
    net.run_millis(120_000);
    put(net, "a", key, "late");
    net.run_millis(1_000);
    assert_eq!(net["a"].status().records, 0, "all tombstones are collected");
}

fn is_of_comparison(frame: &Bytes) -> bool {
    let data = craft::data_frame(frame);
    craft::kind(frame) == craft::DIFFERS
        || data.is_some_and(|data| data.flags & 3 == craft::COMPARISON)
}

/// Returns the bytes sent for a reconciliation and the number of ranges compared.
fn cost(keys: usize) -> (usize, u64) {
    let mut net = apart(keys);
    let since = net.sent.len();
    net.connect("a", "c");
    net.settle();
    assert_eq!(net["c"].counts().comparisons_received, 1);
    let sent = net.sent[since..].iter().map(|sent| &sent.frame);
    let bytes = sent
        .filter(|frame| is_of_comparison(frame))
        .map(Bytes::len)
        .sum();
    net.converge();
    assert!(net["c"].shapes(b"key 9").is_empty());
    let there = net["a"]
        .view::<LwwRegister<String>>(b"key 8")
        .get()
        .expect("value decodes as a string");
    assert_eq!(there.as_deref(), Some("changed there"));
    let count = net["a"].status().keys;
    assert!((keys - 3..=keys).contains(&count), "{count}");
    (bytes, net["c"].counts().ranges_compared)
}

#[test]
fn reconciliation_cost_depends_on_the_difference() {
    let (few, _) = cost(1_000);
    let (many, ranges) = cost(8_000);
    assert!((1..64).contains(&ranges), "{ranges}");
    assert!(many < 800, "{many} bytes for three changes in 8 000 keys");
    assert!(
        many < 2 * few,
        "{few} bytes with 1 000 keys, {many} with 8 000"
    );
}

/// Checks that a range does not have to be split if only two of its events differ. The range's
/// fingerprint is enough to identify the two events that are live only on the peer.
#[test]
fn one_fingerprint_identifies_two_removed_events() {
    let mut net = Net::with(["a", "c"].map(short_absence_config).to_vec());
    net.connect("a", "c");
    for n in 0..1_000 {
        put(&mut net, "a", &format!("key {n}"), "once");
        // Overwrite another key in between, so that the live events are not contiguous and listing
        // them takes one range per key.
        put(&mut net, "a", "again", &format!("{n}"));
    }
    net.converge();
    net.disconnect("a", "c");
    net.delete("a", "key 9");
    net.delete("a", "key 10");
    forget(&mut net, "again");
    let since = net.sent.len();
    net.connect("a", "c");
    net.converge();
    assert_eq!(net["c"].counts().comparisons_received, 1);
    assert_eq!(net["c"].counts().ranges_compared, 3, "one for each event");
    let sent = net.sent[since..].iter().map(|sent| &sent.frame);
    let bytes: usize = sent.filter(|f| is_of_comparison(f)).map(|f| f.len()).sum();
    assert!(bytes < 250, "{bytes}");
    for key in ["key 9", "key 10"] {
        assert!(net["c"].shapes(key.as_bytes()).is_empty(), "{key}");
    }
    assert_eq!(net["c"].status().keys, 999);
}

#[test]
fn lost_response_restarts_the_reconciliation() {
    let mut net = apart(1_000);
    net.connect("a", "c");
    net.pause_link("c", "a");
    let mut lost = 0;
    for _ in 0..20 {
        net.settle();
        while let Some(frame) = net.poll("c", "a") {
            if craft::kind(&frame) == craft::DIFFERS {
                lost += 1;
            } else {
                net.deliver("c", "a", &frame);
            }
        }
    }
    assert_eq!(lost, 1);
    net.release("c", "a");
    let before = net["a"].counts().sessions_broken;
    net.converge();
    assert_eq!(net["a"].counts().sessions_broken, before + 1);
    assert_eq!(net["c"].counts().comparisons_received, 1);
    assert!(net["c"].shapes(b"key 9").is_empty());
}

/// Missing events are sent while a response is pending, but not so many that they would delay the
/// next request.
#[test]
fn data_in_flight_is_limited_while_a_response_is_pending() {
    let mut net = apart(1_000);
    for n in 0..40 {
        put(&mut net, "a", &format!("large {n}"), &"x".repeat(50_000));
    }
    net.connect("a", "c");
    net.pause_link("c", "a");
    let since = net.sent.len();
    let mut asked = false;
    for _ in 0..20 {
        net.settle();
        while !asked && let Some(frame) = net.poll("c", "a") {
            // Hold back the response, but deliver the frames before it.
            asked = craft::kind(&frame) == craft::DIFFERS;
            if !asked {
                net.deliver("c", "a", &frame);
                net.settle();
            }
        }
    }
    assert!(asked);
    let sent = craft::data_bytes(&net.frames(since, "a", "c"));
    // One more value is sent while the index is built, before the request.
    assert!((300_000..450_000).contains(&sent), "{sent}");
    net.release("c", "a");
    net.converge();
    assert_eq!(net["c"].status().keys, net["a"].status().keys);
}

#[test]
fn stalled_reconciliation_is_abandoned() {
    let own = config("a", &["c"]);
    let (nonce, retry) = (own.nonce, own.timing.retry);
    let mut a = Replica::new(own, Time::ZERO);
    let mut scripted = ScriptedPeer::connect("c", &mut a, nonce);
    let end = craft::end(&VersionVector::new(), &Context::new());
    let frames = scripted.sync(
        craft::COMPARISON,
        &[craft::ranges(&Context::new(), &[(5, 9)]), end],
    );
    assert_eq!(scripted.send(&mut a, &frames[0]), Ok(()));
    a.handle_timeout(Time::ZERO + retry * 4);
    assert_eq!(a.counts().comparisons_cut, 0);
    a.handle_timeout(Time::ZERO + retry * 5);
    assert_eq!(a.counts().comparisons_cut, 1);
}

/// Checks that a removed event does not survive if it arrives from a third replica during a
/// reconciliation. The event was in none of the compared ranges, so it may stay live only if the
/// reconciliation's sender includes it.
#[test]
fn removed_event_arriving_during_a_reconciliation_does_not_survive() {
    let mut net = Net::with(NAMES.map(short_absence_config).to_vec());
    net.connect_all();
    for n in 0..500 {
        put(&mut net, "a", &format!("key {n}"), "first");
        put(&mut net, "a", &format!("key {}", n / 2), "later");
        put(&mut net, "b", &format!("of b {n}"), "first");
        put(&mut net, "b", &format!("of b {}", n / 3), "later");
    }
    net.converge();
    net.disconnect("a", "c");
    net.pause_link("b", "c");
    net.write::<OrSet<String>>("b", "gone", |set| {
        set.insert("x");
    });
    net.run_millis(1_000);
    net.disconnect("a", "b");
    net.delete("a", "gone");
    net.run_millis(120_000);
    put(&mut net, "a", "key 11", "late");
    net.run_millis(1_000);
    assert_eq!(net["a"].status().records, 0);
    assert!(net["c"].keys(b"gone", None, 1).is_empty());

    net.connect("a", "c");
    while net["c"].counts().ranges_compared == 0 {
        net.deliver_one().expect("a query frame");
    }
    while !net["c"].view::<OrSet<String>>(b"gone").contains("x") {
        let frame = net.poll("b", "c").expect("the delayed frames");
        net.deliver("b", "c", &frame);
    }
    assert_eq!(net["c"].counts().comparisons_received, 0);
    net.settle();
    assert_eq!(net["c"].counts().comparisons_received, 1);
    assert!(net["c"].keys(b"gone", None, 1).is_empty());
    net.release("b", "c");
    net.connect("a", "b");
    net.converge();
}

/// Creates a replica with a scripted peer that needs a reconciliation.
fn asked() -> (Replica, ScriptedPeer) {
    let config = Config {
        peers: vec![node("z")],
        ..short_absence_config("a")
    };
    let nonce = config.nonce;
    let mut a = Replica::new(config, Time::ZERO);
    for n in 0..400 {
        for key in [n, n / 2] {
            write::<LwwRegister<u64>>(&mut a, Time::ZERO, &format!("key {key}"), |r| r.set(&1));
        }
    }
    let seen = a.status().context.clone();
    write::<OrSet<u64>>(&mut a, Time::ZERO, "gone", |set| {
        set.insert(&1);
    });
    a.delete(Time::ZERO, b"gone").expect("valid key");
    let later = Time::ZERO + Duration::from_secs(120);
    write::<LwwRegister<u64>>(&mut a, later, "key 11", |r| r.set(&2));
    // Fire the timer repeatedly, because tombstones are collected in batches.
    for n in 0..20 {
        a.handle_timeout(later + Duration::from_millis(1_000 + n));
    }
    assert_eq!(a.status().records, 0);
    let scripted = ScriptedPeer::connect("c", &mut a, nonce);
    assert_eq!(scripted.send(&mut a, &scripted.want(true, &seen)), Ok(()));
    let heard = scripted.receive(&mut a);
    let questions = heard.iter().filter(|frame| is_of_comparison(frame));
    assert_eq!(
        questions.count(),
        2,
        "a range request and the missing events"
    );
    (a, scripted)
}

#[test]
fn invalid_range_response_is_rejected() {
    let untrue = Err(FrameError::Untrue(
        "response to a request that was not sent",
    ));
    for (number, bits, expected) in [
        (1, 3, Ok(())),
        (1, 2, untrue.clone()),
        (2, 16, untrue),
        (0, 3, Ok(())),
    ] {
        let (mut a, scripted) = asked();
        let result = scripted.send(&mut a, &scripted.differs(1, number, &vec![true; bits]));
        assert_eq!(result, expected, "number {number}, {bits} bits");
    }
    let (mut a, scripted) = asked();
    let other = scripted.send(&mut a, &scripted.differs(9, 1, &[true]));
    assert_eq!(other, Ok(()), "a response for a finished sync is ignored");
    let most = vec![false; 4097];
    let result = scripted.send(&mut a, &scripted.differs(1, 1, &most));
    assert_eq!(
        result,
        Err(FrameError::Limit("number of ranges in a request"))
    );
}

#[test]
fn invalid_range_request_is_rejected_and_changes_nothing() {
    let own = config("a", &["c"]);
    let nonce = own.nonce;
    let mut a = Replica::new(own, Time::ZERO);
    write::<OrSet<u64>>(&mut a, Time::ZERO, "k", |set| {
        set.insert(&1);
    });
    let mut scripted = ScriptedPeer::connect("c", &mut a, nonce);
    let before = visible(&mut a);
    let mut made_up = Context::new();
    made_up.insert_range(replica_id("a"), 1, 5);
    let frames = scripted.sync(
        craft::COMPARISON,
        &[
            craft::ranges(&made_up, &[]),
            craft::end(&VersionVector::new(), &made_up),
        ],
    );
    let untrue = Err(FrameError::Untrue(
        "a context with events that this replica never created",
    ));
    assert_eq!(scripted.send(&mut a, &frames[0]), untrue);
    assert_eq!(visible(&mut a), before);

    // A reconciliation must not end with a different context than its range query had. The receiver
    // would otherwise remove events based on a context that it never compared.
    let mut a = Replica::new(config("a", &["c"]), Time::ZERO);
    let mut scripted = ScriptedPeer::connect("c", &mut a, nonce);
    let mut other = Context::new();
    other.insert_range(replica_id("b"), 1, 5);
    let frames = scripted.sync(
        craft::COMPARISON,
        &[
            craft::ranges(&Context::new(), &[]),
            craft::end(&VersionVector::new(), &other),
        ],
    );
    assert_eq!(scripted.send(&mut a, &frames[0]), Ok(()));
    let untrue = Err(FrameError::Untrue(
        "reconciliation ended with a different context than it announced",
    ));
    assert_eq!(scripted.send(&mut a, &frames[1]), untrue);
    assert!(a.status().context.is_empty());

    // Ranges in descending order are rejected.
    let ascending = craft::ranges(&Context::new(), &[(5, 9), (9, 12), (15, 16)]);
    let backwards = craft::ranges(&Context::new(), &[(9, 12), (5, 9)]);
    for (question, fits) in [(ascending, true), (backwards, false)] {
        let mut a = Replica::new(config("a", &["c"]), Time::ZERO);
        let mut scripted = ScriptedPeer::connect("c", &mut a, nonce);
        let last = craft::end(&VersionVector::new(), &Context::new());
        let frames = scripted.sync(craft::COMPARISON, &[question, last]);
        assert_eq!(scripted.send(&mut a, &frames[0]).is_ok(), fits);
    }
}

/// An overwrite writes a value and also leaves a tombstone for what it replaced. That tombstone can
/// outlive the value, if the value's removal had not seen everything that the overwrite replaced.
/// Checks that a peer still removes the value in that case.
#[test]
fn value_is_removed_although_its_event_arrives_as_a_tombstone() {
    let config = config("b", &["a"]);
    let nonce = config.nonce;
    let mut b = Replica::new(config, Time::ZERO);
    let mut a = ScriptedPeer::connect("a", &mut b, nonce);
    let [first, overwrite, removal] = [1, 2, 3].map(|seq| Dot::new(replica_id("a"), seq));
    let path = craft::path(&[b"key", b"or_set<str>", b"x"]);
    let end = |dots: &[Dot]| craft::end(&VersionVector::new(), &craft::dots(dots));

    let value = craft::unit(&craft::add(&path, overwrite));
    for frame in a.sync(craft::SYNC, &[value, end(&[first, overwrite])]) {
        a.send(&mut b, &frame).unwrap();
    }
    assert_eq!(b.status().keys, 1);

    let tombstone = craft::removal(&path, overwrite, craft::dots(&[first]));
    let part = craft::part(&Context::new(), &tombstone);
    let messages = [part, end(&[first, overwrite, removal])];
    for frame in a.sync(craft::COMPARISON, &messages) {
        a.send(&mut b, &frame).unwrap();
    }
    assert!(b.context().contains(removal));
    assert_eq!(b.status().keys, 0);
}
