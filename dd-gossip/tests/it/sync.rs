//! Tests the traffic cost of syncs and reconciliations, and their behavior when interrupted.

use std::time::Duration;

use bytes::Bytes;
use crdt_core::kernel::{Dot, DotStore, VersionVector};
use crdt_core::{Context, LwwRegister, OrSet, PnCounter, ReplicaId};
use dd_gossip::{Config, Event, MAX_FRAME, Replica, Time, Timing};

use crate::support::craft::ScriptedPeer;
use crate::support::insert;
use crate::support::net::Net;
use crate::support::{assert_invariants, config, craft, node, replica_id, visible, write};

/// Returns the frame kinds and total bytes that two idle, equal replicas with `keys` keys exchange.
fn idle_traffic(keys: usize) -> (Vec<u8>, usize) {
    let mut net = Net::mesh(&["a", "b"]);
    for n in 0..keys {
        insert(&mut net, "a", &format!("key-{n}"), "element");
    }
    net.run_millis(60_000);
    net.assert_equal();
    let since = net.sent.len();
    net.run_millis(600_000);
    let frames = net.sent[since..].iter().map(|sent| &sent.frame);
    let mut kinds: Vec<u8> = frames.clone().map(|frame| craft::kind(frame)).collect();
    let bytes = frames.map(|frame| frame.len()).sum();
    kinds.sort_unstable();
    (kinds, bytes)
}

#[test]
fn two_idle_replicas_compare_one_hash() {
    let (kinds, bytes) = idle_traffic(10);
    let digests = kinds.iter().filter(|kind| **kind == craft::DIGEST).count();
    let same = kinds.iter().filter(|kind| **kind == craft::SAME).count();
    assert_eq!(digests + same, kinds.len(), "nothing else is sent");
    assert_eq!(digests, same, "each is answered");
    // Each side sends a digest every 8 s, with 25% jitter.
    assert!((120..=200).contains(&digests), "{digests}");
    assert!(
        bytes <= 64 * digests,
        "{bytes} bytes for {digests} comparisons"
    );
    assert_eq!(
        idle_traffic(1_000),
        (kinds, bytes),
        "more keys cost nothing"
    );
}

/// Returns the bytes sent to a peer that is missing updates to ten out of `keys` keys.
fn catching_up(keys: usize) -> usize {
    let mut net = Net::mesh(&["a", "b"]);
    for n in 0..keys {
        insert(&mut net, "a", &format!("key-{n}"), "element");
    }
    net.run_millis(1_000);
    net.assert_equal();
    net.disconnect("a", "b");
    for n in 0..10 {
        insert(
            &mut net,
            "a",
            &format!("key-{n}"),
            "thirty-two bytes of new element.",
        );
    }
    let since = net.sent.len();
    net.connect("a", "b");
    net.settle();
    net.assert_equal();
    assert_eq!(craft::data_bytes(&net.frames(since, "b", "a")), 0);
    let frames = net.frames(since, "a", "b");
    frames.iter().map(|frame| frame.len()).sum()
}

#[test]
fn catching_up_costs_the_difference() {
    let (few, many) = (catching_up(20), catching_up(3_000));
    let optimal = 10 * ("key-0".len() + 32);
    assert!(
        many <= optimal * 5 / 4 + 1_024,
        "{many} bytes for {optimal}"
    );
    assert!(many <= few + 50, "{many} bytes where {few} would do");
}

#[test]
fn sync_sends_each_side_only_its_missing_events() {
    let mut net = Net::of(&["a", "b"]);
    insert(&mut net, "a", "big", &"a".repeat(40_000));
    insert(&mut net, "b", "big", &"b".repeat(30_000));
    net.connect_all();
    net.assert_equal();
    net.run_millis(60_000);
    for (from, to, size) in [("a", "b", 40_000), ("b", "a", 30_000)] {
        let bytes = craft::data_bytes(&net.frames(0, from, to));
        assert!((size..size + 500).contains(&bytes), "{bytes} from {from}");
    }
}

#[test]
fn large_value_is_split_across_frames() {
    let mut net = Net::mesh(&["a", "b"]);
    let value: String = (0..400_000).map(|n| format!("{n:08}")).collect();
    net.write::<LwwRegister<String>>("a", "large", |large| large.set(&value));
    let since = net.sent.len();
    net.settle();
    let frames = net.frames(since, "a", "b");
    assert!(frames.iter().all(|frame| frame.len() <= MAX_FRAME));
    assert_eq!(frames.len(), value.len().div_ceil(MAX_FRAME - 64));
    let found = net["b"].view::<LwwRegister<String>>(b"large").get();
    assert!(found == Ok(Some(value.clone())), "the value is whole");
    // A joining node receives the value through a sync.
    net.put(Replica::new(config("c", &["a", "b"]), net.now));
    net.connect("b", "c");
    net.settle();
    let found = net["c"].view::<LwwRegister<String>>(b"large").get();
    assert!(found == Ok(Some(value)), "the value is whole");
    net.assert_equal();
}

fn small_frames(name: &str, peers: &[&str]) -> Config {
    Config {
        chunk: 256,
        ..config(name, peers)
    }
}

/// Returns two disconnected replicas, each missing several frames of data from the other.
fn apart() -> Net {
    let names = ["a", "b"];
    let mut net = Net::with(names.map(|name| small_frames(name, &names)).to_vec());
    for n in 0..30 {
        let key = format!("key-{n}");
        insert(&mut net, "a", &key, &"x".repeat(20 * (n % 15)));
        insert(&mut net, "a", &key, "gone");
        net.write::<OrSet<String>>("a", &key, |set| {
            set.remove("gone");
        });
        net.write::<PnCounter>("a", "count", |count| count.add(1));
        net.write::<LwwRegister<String>>("b", &key, |register| register.set(&"y".repeat(100)));
    }
    net.delete("a", "key-3");
    net.delete("b", "key-4");
    net
}

/// Returns a network in which `c` synced with `a` and was then partitioned. Since then, `a` has
/// changed and removed keys and garbage-collected the tombstones.
fn behind() -> Net {
    let mut a = small_frames("a", &["b", "c"]);
    a.timing.away = Duration::from_secs(10);
    let mut net = Net::with(vec![
        a,
        small_frames("b", &["a"]),
        small_frames("c", &["a"]),
    ]);
    net.connect("a", "b");
    net.connect("a", "c");
    for n in 0..12 {
        insert(&mut net, "a", &format!("key-{n}"), "element");
    }
    net.write::<PnCounter>("a", "count", |count| count.add(5));
    net.run_millis(1_000);
    net.disconnect("a", "c");
    insert(&mut net, "c", "own", "of c");
    for n in 0..12 {
        let key = format!("key-{n}");
        match n % 3 {
            0 => drop(net.delete("a", &key)),
            1 => insert(&mut net, "a", &key, &"z".repeat(300)),
            _ => {}
        }
    }
    net.write::<PnCounter>("a", "count", |count| {
        count.reset();
        count.add(2);
    });
    net.run_millis(30_000);
    assert_eq!(
        net["a"].status().records,
        0,
        "all tombstones were collected"
    );
    net
}

#[test]
fn reconciliation_interrupted_at_any_frame_shows_nothing() {
    let mut net = behind();
    let since = net.sent.len();
    net.connect("a", "c");
    net.settle();
    assert_eq!(net["a"].counts().comparisons_sent, 1);
    assert_eq!(net["c"].counts().comparisons_received, 1);
    let frames = net.frames(since, "a", "c");
    let is_comparison = |frame: &&Bytes| {
        craft::data_frame(frame).is_some_and(|data| data.flags & 3 == craft::COMPARISON)
    };
    let all = frames.iter().filter(is_comparison).count();
    assert!(all > 8, "{all} frames of the comparison");
    net.converge();
    let state = net["a"].state();

    for after in 1..all {
        let mut net = behind();
        let before = visible(&mut net["c"]);
        net.connect("a", "c");
        net.pause_link("c", "b");
        let mut seen = 0;
        while seen < after {
            let sent = net.deliver_one().expect("frames are left");
            let comparison = sent.to == node("c") && is_comparison(&&sent.frame);
            seen += usize::from(comparison);
            assert_eq!(visible(&mut net["c"]), before, "visible before the commit");
        }
        net.disconnect("a", "c");
        assert_eq!(net["c"].counts().comparisons_cut, 1);
        assert_eq!(visible(&mut net["c"]), before, "something was left behind");
        net.connect("a", "c");
        net.settle();
        assert_eq!(net["c"].counts().comparisons_received, 1);
        net.converge();
        assert_eq!(net["a"].state().root(), state.root());
    }
}

#[test]
fn reconciliation_keeps_events_that_only_the_receiver_has() {
    let mut net = behind();
    net.connect("a", "c");
    net.converge();
    for name in ["a", "b", "c"] {
        assert!(net[name].view::<OrSet<String>>(b"own").contains("of c"));
        assert!(
            net[name].keys(b"key-0", None, 1).is_empty(),
            "it was deleted"
        );
        assert_eq!(net[name].view::<PnCounter>(b"count").value(), 2);
    }
}

#[test]
fn lost_sync_request_is_retried() {
    let mut net = Net::of(&["a", "b"]);
    // Too many events to be pushed unasked.
    (0..300).for_each(|n| insert(&mut net, "a", "key", &n.to_string()));
    net.connect("a", "b");
    // Drop the `want` frames from `b`.
    let mut lost = 0;
    net.pause_link("b", "a");
    net.settle();
    while let Some(frame) = net.poll("b", "a") {
        match craft::kind(&frame) {
            craft::WANT => lost += 1,
            _ => net.deliver("b", "a", &frame),
        }
        net.settle();
    }
    net.release("b", "a");
    assert!(lost > 0);
    assert!(net["b"].keys(b"", None, 9).is_empty());
    net.run(Timing::default().retry * 2);
    net.assert_equal();
    assert_eq!(net["b"].keys(b"", None, 9).len(), 1);
}

#[test]
fn replica_reports_when_it_has_caught_up() {
    let mut net = Net::of(&["a", "b"]);
    insert(&mut net, "a", "key", "element");
    assert!(!net["b"].is_caught_up());
    net.connect("a", "b");
    while net["b"].counts().exchanges_received == 0 {
        assert!(
            !net["b"].is_caught_up(),
            "not before the exchange is complete"
        );
        net.deliver_one().expect("frames are left");
    }
    assert!(net["b"].is_caught_up());
    let events: Vec<Event> = std::iter::from_fn(|| net["b"].poll_event()).collect();
    assert!(events.contains(&Event::PeerUp(node("a"))));
    assert!(events.contains(&Event::CaughtUp));
    // A replica without peers has nothing to catch up with.
    assert!(Replica::new(config("z", &[]), net.now).is_caught_up());
}

#[test]
fn equal_contexts_with_different_states_are_reported() {
    // Simulate memory corruption: both stores have seen the event, but their states differ.
    let dot = Dot::new(replica_id("z"), 1);
    let path = craft::path(&[b"key", b"or_set<str>", b"element"]);
    let (mut store, mut faulty) = (DotStore::new(), DotStore::new());
    store.apply(&craft::add(&path, dot), &mut ());
    faulty.merge_context(&craft::dots(&[dot]), &Default::default());
    let mut net = Net::default();
    let now = net.now;
    net.put(Replica::restore(config("a", &["b"]), store, now));
    net.put(Replica::restore(config("b", &["a"]), faulty, now));
    net.connect("a", "b");
    net.settle();
    let events: Vec<Event> = std::iter::from_fn(|| net["b"].poll_event()).collect();
    assert!(events.contains(&Event::Diverged(node("a"))), "{events:?}");
}

/// After sending its full context, a replica sends only deltas until a response times out.
#[test]
fn full_context_is_sent_once() {
    let mut own = config("b", &["a"]);
    // A replica that waits for the cluster's data sends its context as soon as it has them.
    own.bootstrap = true;
    let (nonce, retry) = (own.nonce, own.timing.retry);
    let mut b = Replica::new(own, Time::ZERO);
    let mut scripted = ScriptedPeer::connect("a", &mut b, nonce);
    let mut many = Context::new();
    for node in 1..=50 {
        many.insert_range(ReplicaId::new(node, 1), 1, node);
    }
    let end = craft::end(&VersionVector::new(), &many);
    for frame in scripted.sync(craft::SYNC, &[end]) {
        assert_eq!(scripted.send(&mut b, &frame), Ok(()));
    }
    scripted.receive(&mut b);
    let stated = |b: &mut Replica, seen: &Context| {
        assert_eq!(scripted.send(b, &scripted.digest(seen, 0)), Ok(()));
        let heard = scripted.receive(b);
        let wants = heard
            .iter()
            .filter(|frame| craft::kind(frame) == craft::WANT);
        wants.map(Bytes::len).sum::<usize>()
    };
    let first = stated(&mut b, &Context::new());
    assert!(first > 50 * 18, "{first}");
    write::<OrSet<String>>(&mut b, Time::ZERO, "k", |set| {
        set.insert("x");
    });
    let news = stated(&mut b, &Context::new());
    assert!(news < 60, "{news}");
    b.handle_timeout(Time::ZERO + retry);
    let again = stated(&mut b, &Context::new());
    assert!(again > first, "{again}");
}

/// Checks that an empty node does not request events from one peer while they are in flight from
/// another.
#[test]
fn empty_node_syncs_from_only_one_of_two_peers() {
    let mut net = Net::of(&["a", "b", "c"]);
    net.connect("a", "b");
    for n in 0..100 {
        net.write::<OrSet<u64>>("a", &format!("key {n}"), |set| {
            set.insert(&n);
        });
    }
    net.run_millis(20_000);
    // Both digests reach `c` before it responds to either.
    for other in ["a", "b"] {
        net.pause_link(other, "c");
        net.connect(other, "c");
    }
    net.settle();
    for other in ["a", "b"] {
        net.pause_link("c", other);
        net.release(other, "c");
    }
    net.settle();
    for other in ["a", "b"] {
        net.release("c", other);
    }
    net.converge();
    let counts = net["c"].counts();
    assert_eq!(counts.events_received, 100, "{counts:?}");
    assert_eq!(counts.exchanges_received, 1);
}

#[test]
fn joining_replicas_do_not_exchange_their_progress() {
    const WANT: u8 = 4;
    let mut net = Net::of(&["a", "b", "c", "d", "e"]);
    for key in 0..2_000 {
        net.write::<PnCounter>("a", &format!("key {key:04}"), |hits| hits.add(1));
    }
    net.connect_all();
    net.run_millis(60_000);
    net.assert_equal();
    let wants = net.sent.iter().filter(|sent| sent.frame[1] == WANT);
    let wants = wants.count();
    assert!(wants < 100, "{wants}");
}

#[test]
fn replica_whose_floor_is_ahead_of_its_context_can_still_send() {
    let names = ["a", "b", "c"];
    let configs = ["b", "c"].map(|name| config(name, &names));
    let nonce = configs[0].nonce;
    let mut net = Net::with(configs.to_vec());
    // A sync from `a` breaks off before its first event, after delivering only the floor (the
    // newest collected tombstone of each replica).
    let mut a = ScriptedPeer::connect("a", &mut net["b"], nonce);
    let mut floor = VersionVector::new();
    floor.raise(replica_id("a"), 5);
    let begin = craft::begin(&floor);
    let frames = a.sync(craft::SYNC, &[begin.clone(), begin]);
    a.send(&mut net["b"], &frames[0]).unwrap();
    assert_eq!(*net["b"].state().floor(), floor);

    net.connect("b", "c");
    for key in ["synced", "pushed"] {
        net.write::<PnCounter>("b", key, |counter| counter.add(1));
        net.run_millis(10_000);
        assert_eq!(net["c"].shapes(key.as_bytes()).len(), 1, "{key}");
    }
    assert_eq!(net["c"].counts().frames_refused, 0);
}

mod slow {
    use super::*;

    #[test]
    fn sync_interrupted_at_any_frame_resumes() {
        let mut whole = apart();
        whole.connect("a", "b");
        whole.settle();
        whole.assert_equal();
        let (all, state) = (whole.sent.len(), whole["a"].state());
        let bytes_whole = craft::data_bytes(&whole.frames(0, "a", "b"));
        assert!(all > 40, "{all} frames");
        let (mut cut, mut resumed) = (0, 0);
        for after in 1..all {
            let mut net = apart();
            net.connect("a", "b");
            for _ in 0..after {
                net.deliver_one().expect("frames are left");
            }
            net.disconnect("a", "b");
            assert_invariants(&mut net["a"]);
            assert_invariants(&mut net["b"]);
            cut += net["a"].counts().exchanges_cut + net["b"].counts().exchanges_cut;
            // The receiver buffers the first frames of a sync. If the sync is interrupted that early,
            // those frames are discarded and sent again.
            let mut sent = net.frames(0, "a", "b");
            sent.retain(|frame| craft::kind(frame) == craft::DATA);
            let discarded = match sent.len() < craft::SHORT_SYNC_FRAMES {
                true => craft::data_bytes(&sent),
                false => 0,
            };
            resumed += usize::from(discarded == 0 && net["b"].syncing().0);
            net.connect("a", "b");
            net.settle();
            net.assert_equal();
            assert_eq!(net["a"].state().root(), state.root(), "cut after {after}");
            // Events that were already applied are not sent again. The allowance covers one repeated
            // unit of data, which is about a frame, and the end marker.
            let bytes = craft::data_bytes(&net.frames(0, "a", "b"));
            assert!(
                bytes < bytes_whole + discarded + 1_200,
                "{bytes} bytes, {bytes_whole} in one go"
            );
        }
        assert!(cut > 20, "{cut} of {all} were cut midway");
        assert!(resumed > 20, "{resumed} of {all} were applied in part");
    }
}
