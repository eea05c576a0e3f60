//! Pushes: when local writes are sent, what they wait for, and the order in which they become
//! visible.

use std::time::Duration;

use bytes::Bytes;
use crdt_core::{LwwRegister, OrSet};
use dd_gossip::{Changed, Event, FRAME_VERSION, MAX_PART, MadePush, Replica, Time, TrafficByKind};

use crate::support::insert;
use crate::support::net::Net;
use crate::support::{Rng, config, craft, node, restarted, visible};

fn has(net: &Net, name: &str, key: &str) -> bool {
    !net[name].view::<OrSet<String>>(key.as_bytes()).is_empty()
}

fn pushes(net: &Net, since: usize, from: &str, to: &str) -> usize {
    let frames = net.frames(since, from, to);
    let data = frames.iter().filter_map(|frame| craft::data_frame(frame));
    data.filter(|data| data.flags & 3 == craft::PUSH).count()
}

/// Writes on `a` until a write is not pushed to `b` at once, and returns how many were.
pub(crate) fn use_up_burst(net: &mut Net) -> usize {
    let is_pushed = |_: &usize| {
        let key = format!("burst-{}", net["a"].context().len());
        insert(net, "a", &key, "x");
        net.settle();
        has(net, "b", &key)
    };
    (0..100).take_while(is_pushed).count()
}

/// Returns two nodes that don't compare their contexts, so that only pushes deliver writes.
fn pair_with_interval(interval: Duration) -> Net {
    let hour = Duration::from_secs(3600);
    let configs = ["a", "b"].map(|name| {
        let mut config = config(name, &["a", "b"]);
        let timing = &mut config.timing;
        timing.flush = interval;
        (timing.relay, timing.exchange, timing.exchange_idle) = (hour, hour, hour);
        config
    });
    let mut net = Net::with(configs.into());
    net.connect_all();
    net
}

#[test]
fn a_burst_is_pushed_immediately_and_later_writes_are_batched() {
    let mut net = pair_with_interval(Duration::from_millis(20));
    let since = net.sent.len();
    assert_eq!(use_up_burst(&mut net), 8);
    assert_eq!(pushes(&net, since, "a", "b"), 8);
    for n in 0..10 {
        insert(&mut net, "a", &format!("more-{n}"), "x");
        net.run_millis(1);
    }
    assert_eq!(pushes(&net, since, "a", "b"), 8, "the interval is not over");
    net.run_millis(10);
    assert_eq!(pushes(&net, since, "a", "b"), 9, "they share one push");
    assert!((0..10).all(|n| has(&net, "b", &format!("more-{n}"))));
    assert_eq!(net["a"].counts().flushes_sent, 9);
    assert_eq!(net["b"].counts().flushes_received, 9);
}

#[test]
fn each_idle_interval_restores_one_push_of_the_burst() {
    for (idle_millis, burst) in [(19, 0), (20, 1), (79, 3), (160, 8), (60_000, 8)] {
        let mut net = pair_with_interval(Duration::from_millis(20));
        use_up_burst(&mut net);
        // The write that ended the burst is pushed after one interval.
        net.run_millis(20 + idle_millis);
        assert_eq!(use_up_burst(&mut net), burst, "after {idle_millis} ms");
    }
}

#[test]
fn sustained_writes_cause_one_push_per_interval() {
    let mut net = pair_with_interval(Duration::from_millis(20));
    use_up_burst(&mut net);
    for n in 0..200 {
        insert(&mut net, "a", "key", &n.to_string());
        net.run_millis(3);
    }
    assert_eq!(net["a"].counts().flushes_sent, 8 + 600 / 20);
}

#[test]
fn push_now_does_not_wait_for_the_interval() {
    let mut net = pair_with_interval(Duration::from_secs(5));
    use_up_burst(&mut net);
    insert(&mut net, "a", "second", "x");
    net.settle();
    assert!(!has(&net, "b", "second"));
    assert!(!net["a"].has_sent_all(&node("b")));
    let now = net.now;
    net["a"].push_now(now);
    net.settle();
    assert!(has(&net, "b", "second"));
    assert!(net["a"].has_sent_all(&node("b")));
}

#[test]
fn a_write_crosses_each_link_of_a_mesh_once() {
    let mut net = Net::mesh(&["a", "b", "c", "d"]);
    net.run_millis(20_000);
    let since = net.sent.len();
    insert(&mut net, "a", "key", &"x".repeat(1_000));
    net.run_millis(20_000);
    net.assert_equal();
    for from in ["a", "b", "c", "d"] {
        for to in ["a", "b", "c", "d"].iter().filter(|to| **to != from) {
            let bytes = craft::data_bytes(&net.frames(since, from, to));
            let expected = if from == "a" { 1_000..1_200 } else { 0..1 };
            assert!(expected.contains(&bytes), "{bytes} from {from} to {to}");
        }
    }
}

/// Creates two networks in which `a` has a pending push for `b` of 20 keys and more than 20 frames.
/// The push is a single message in the first network, and many in the second.
fn long_pushes() -> [Net; 2] {
    [MAX_PART, 200].map(|part| {
        let mut config_a = config("a", &["b"]);
        (config_a.chunk, config_a.part) = (128, part);
        let mut net = Net::with(vec![config_a, config("b", &["a"])]);
        net.connect_all();
        for n in 0..20 {
            insert(&mut net, "a", &format!("key-{n}"), &format!("{n:130}"));
        }
        net
    })
}

#[test]
fn push_applies_atomically() {
    for mut net in long_pushes() {
        let mut frames = 0;
        while net.deliver_one().is_some() {
            frames += 1;
            let keys = net["b"].keys(b"", None, 100).len();
            assert!(keys == 0 || keys == 20, "{keys} keys are visible");
        }
        assert!(frames > 20);
        assert_eq!(net["b"].counts().flushes_received, 1);
        assert_eq!(net["b"].keys(b"", None, 100).len(), 20);
    }
}

#[test]
fn interrupted_push_is_not_visible() {
    for mut net in long_pushes() {
        let before = visible(&mut net["b"]);
        for _ in 0..15 {
            net.deliver_one().expect("frames are left");
        }
        net.disconnect("a", "b");
        assert_eq!(visible(&mut net["b"]), before);
        net.connect("a", "b");
        net.settle();
        net.assert_equal();
    }
}

/// Creates a network in which c's write is still in flight to b, while a has received it and made a
/// write that depends on it.
fn overtaken() -> (Net, Vec<Bytes>) {
    let mut net = Net::mesh(&["a", "b", "c"]);
    net.run_millis(5_000);
    insert(&mut net, "c", "question", "x");
    let under_way: Vec<Bytes> = std::iter::from_fn(|| net.poll("c", "b")).collect();
    assert_eq!(under_way.len(), 1);
    net.settle();
    assert!(has(&net, "a", "question"));
    insert(&mut net, "a", "answer", "x");
    net.settle();
    assert!(has(&net, "c", "answer"));
    assert!(
        !has(&net, "b", "answer"),
        "the push waits for its dependencies"
    );
    (net, under_way)
}

#[test]
fn push_waits_for_its_dependencies() {
    let (mut net, under_way) = overtaken();
    net.run_millis(100);
    assert!(!has(&net, "b", "answer"));
    let since = net.sent.len();
    net.deliver("c", "b", &under_way[0]);
    assert!(has(&net, "b", "question") && has(&net, "b", "answer"));
    net.settle();
    assert_eq!(net["b"].counts().sessions_broken, 0);
    assert_eq!(
        craft::data_bytes(&net.frames(since, "a", "b")),
        0,
        "nothing was sent twice"
    );
    net.assert_equal();
}

#[test]
fn push_buffered_too_long_triggers_a_sync() {
    let (mut net, _) = overtaken();
    let hold = net["b"].poll_timeout().since(net.now);
    assert!(
        hold <= Duration::from_millis(250),
        "the timeout is reported to the driver: {hold:?}"
    );
    net.run_millis(240);
    assert!(!has(&net, "b", "answer"));
    net.run_millis(20);
    assert_eq!(net["b"].counts().sessions_broken, 1);
    assert!(has(&net, "b", "question") && has(&net, "b", "answer"));
    net.converge();
}

#[test]
fn mutually_dependent_pushes_trigger_a_sync() {
    let mut net = Net::mesh(&["a", "b", "c"]);
    net.run_millis(5_000);
    net.pause_link("c", "b");
    insert(&mut net, "c", "question", "x");
    net.settle();
    insert(&mut net, "a", "answer", "x");
    net.settle();
    // The push from c is only built now, when c's context already includes a's event.
    net.release("c", "b");
    net.run_millis(300);
    assert!(has(&net, "b", "question") && has(&net, "b", "answer"));
    net.converge();
}

#[test]
fn buffered_pushes_apply_in_order() {
    let (mut net, under_way) = overtaken();
    for n in 0..5 {
        net.run_millis(2);
        net.write::<LwwRegister<u64>>("a", "answers", |register| register.set(&n));
        net.settle();
    }
    assert!(net["b"].keys(b"", None, 9).is_empty());
    net.deliver("c", "b", &under_way[0]);
    assert_eq!(
        net["b"].view::<LwwRegister<u64>>(b"answers").get(),
        Ok(Some(4))
    );
    assert_eq!(
        net["b"].counts().flushes_received,
        7,
        "one from c and six from a"
    );
    net.settle();
    net.assert_equal();
}

#[test]
fn events_are_relayed_along_a_line() {
    let mut net = Net::of(&["a", "b", "c"]);
    net.connect("a", "b");
    net.connect("b", "c");
    net.run_millis(60_000);
    for (from, to) in [("a", "c"), ("c", "a")] {
        insert(&mut net, from, from, "x");
        net.settle();
        assert!(has(&net, "b", from));
        assert!(!has(&net, to, from), "they are not connected");
        // Forwarding through b takes only the `relay` delay, no matter how far anti-entropy has
        // backed off.
        net.run_millis(510);
        assert!(has(&net, to, from), "from {from} to {to}");
    }
    net.converge();
}

const MANY: [&str; 16] = [
    "a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n", "o", "p",
];

#[test]
fn a_quiet_mesh_soon_knows_that_all_have_the_last_change() {
    let mut net = Net::mesh(&MANY);
    net.run_millis(60_000);
    insert(&mut net, "a", "key", "x");
    net.run_millis(60_000);
    for name in MANY {
        let peers = net[name].status().peers;
        assert!(peers.iter().all(|peer| peer.unconfirmed == 0), "{name}");
    }
}

#[test]
fn a_peer_that_never_confirms_does_not_take_all_comparisons() {
    for is_deaf in [false, true] {
        let mut net = Net::mesh(&["a", "b", "c"]);
        net.run_millis(60_000);
        for other in ["a", "b"] {
            net.pause_link("c", other);
            if is_deaf {
                net.pause_link(other, "c");
            }
        }
        insert(&mut net, "a", "key", "x");
        net.run_millis(60_000);
        let since = net.sent.len();
        net.run_millis(120_000);
        let frames = net.frames(since, "b", "a");
        let has_compared = frames.iter().any(|it| craft::kind(it) == craft::DIGEST);
        assert!(has_compared, "deaf: {is_deaf}");
    }
}

#[test]
fn change_in_a_large_mesh_triggers_few_comparisons() {
    let mut net = Net::mesh(&MANY);
    net.run_millis(60_000);
    let since = net.sent.len();
    insert(&mut net, "a", "key", "x");
    // Run well past `relay`, but stop before the next anti-entropy round.
    net.run_millis(700);
    let frames = net.sent[since..].iter().map(|sent| &sent.frame);
    let digests = frames.filter(|frame| craft::kind(frame) == craft::DIGEST);
    let digests = digests.count();
    // Each of the 15 receivers checks 4 peers, and the next anti-entropy round may have started.
    // Without the limit there would be 105 digests.
    assert!((1..=15 * 4 + 16).contains(&digests), "{digests}");
    net.assert_equal();
}

#[test]
fn received_events_are_not_echoed() {
    let mut net = Net::of(&["a", "b", "c"]);
    net.connect("a", "b");
    net.connect("b", "c");
    net.run_millis(10_000);
    let since = net.sent.len();
    insert(&mut net, "a", "key", &"x".repeat(1_000));
    net.run_millis(20_000);
    net.assert_equal();
    assert_eq!(craft::data_bytes(&net.frames(since, "b", "a")), 0);
    assert_eq!(craft::data_bytes(&net.frames(since, "c", "b")), 0);
    let bytes = craft::data_bytes(&net.frames(since, "b", "c"));
    assert!((1_000..1_200).contains(&bytes), "{bytes}");
}

#[test]
fn changes_are_reported_once_per_unit() {
    let mut net = Net::mesh(&["a", "b"]);
    while net["b"].poll_event().is_some() {}
    for n in 0..3 {
        insert(&mut net, "a", "key", &format!("element-{n}"));
    }
    insert(&mut net, "a", "other", "x");
    net.settle();
    let expected = [("key".into(), 1), ("other".into(), 1)];
    let changed = Event::Changed(Changed::Keys(expected.into_iter().collect()));
    assert_eq!(net["b"].poll_event(), Some(changed));
    assert_eq!(net["b"].poll_event(), None);
    // The writing node reports three changes to "key", whereas b saw them as one.
    let expected = [("key".into(), 3), ("other".into(), 1)];
    let told = std::iter::from_fn(|| net["a"].poll_event()).find_map(|event| match event {
        Event::Changed(changed) => Some(changed),
        _ => None,
    });
    assert_eq!(told, Some(Changed::Keys(expected.into_iter().collect())));
}

#[test]
fn status_reports_peer_lag() {
    let mut net = Net::mesh(&["a", "b"]);
    let behind = |net: &mut Net| {
        let peers = net["a"].status().peers;
        let peer = peers.into_iter().find(|peer| peer.node == node("b"));
        peer.and_then(|peer| peer.behind)
    };
    net.pause_link("a", "b");
    insert(&mut net, "a", "key", "x");
    insert(&mut net, "a", "key", "y");
    net.settle();
    assert_eq!(behind(&mut net), Some(2));
    net.release("a", "b");
    net.settle();
    assert_eq!(behind(&mut net), Some(0), "it has acknowledged");
    net.disconnect("a", "b");
    assert_eq!(behind(&mut net), None);
    let nobody = Replica::new(config("z", &[]), net.now);
    assert!(nobody.has_sent_all(&node("b")), "no frames can be sent");
}

#[test]
fn status_keeps_the_last_known_lag_of_a_peer() {
    let mut net = Net::mesh(&["a", "b"]);
    insert(&mut net, "a", "key", "x");
    net.run_millis(10_000);
    let lacks = |net: &mut Net| {
        let peer = net["a"].status().peers.remove(0);
        (peer.behind, peer.unconfirmed, peer.ahead)
    };
    assert_eq!(lacks(&mut net), (Some(0), 0, 0));
    net.disconnect("a", "b");
    assert_eq!(lacks(&mut net), (None, 0, 0));
    insert(&mut net, "a", "key", "y");
    insert(&mut net, "b", "key", "z");
    assert_eq!(lacks(&mut net), (None, 1, 0));
    // After reconnecting, the peers catch up and all counts return to zero.
    net.connect("a", "b");
    net.run_millis(10_000);
    assert_eq!(lacks(&mut net), (Some(0), 0, 0));
}

#[test]
fn frames_are_counted_by_kind() {
    let mut net = Net::of(&["a", "b"]);
    insert(&mut net, "a", "key", "x");
    net.connect_all();
    net.run_millis(10_000);
    insert(&mut net, "a", "key", "y");
    net.run_millis(10_000);
    let (a, b) = (net["a"].counts(), net["b"].counts());
    for counts in [a, b] {
        let sum = |all: TrafficByKind| {
            let kinds = all.kinds().into_iter();
            kinds.fold((0, 0), |sum, (_, of)| (sum.0 + of.frames, sum.1 + of.bytes))
        };
        assert_eq!(sum(counts.sent), (counts.frames_sent, counts.bytes_sent));
        let received = (counts.frames_received, counts.bytes_received);
        assert_eq!(sum(counts.received), received);
    }
    // No frames were lost, so each side received exactly what the other sent.
    assert_eq!((a.sent, b.sent), (b.received, a.received));
    for (kind, of) in a.sent.kinds() {
        let is_used = matches!(kind, "hello" | "digest" | "exchange" | "flush");
        assert!(!is_used || of.frames > 0, "{kind}");
    }
    assert!(b.sent.ack.frames > 0 && b.sent.flush.frames == 0);
    // A rejected frame is not counted under any kind.
    let frame = Bytes::from_static(&[FRAME_VERSION, 2, 1, 0]);
    assert!(
        net["b"]
            .handle_frame(Time::ZERO, &node("a"), &frame)
            .is_err()
    );
    assert_eq!(net["b"].counts().received, b.received);
}

fn is_push(frame: &Bytes) -> bool {
    craft::data_frame(frame).is_some_and(|data| data.flags & 3 == craft::PUSH)
}

#[test]
fn continuously_pushing_nodes_rarely_compare() {
    let names = ["a", "b", "c", "d"];
    let mut net = Net::mesh(&names);
    net.run_millis(5_000);
    let since = net.sent.len();
    for n in 0..200 {
        insert(&mut net, names[n % 4], "key", &n.to_string());
        net.run_millis(100);
    }
    let pairs = names.iter().flat_map(|a| names.map(|b| (*a, b)));
    let frames = pairs.filter(|(a, b)| a != b);
    let frames: Vec<Bytes> = frames.flat_map(|(a, b)| net.frames(since, a, b)).collect();
    let digests = frames
        .iter()
        .filter(|frame| craft::kind(frame) == craft::DIGEST);
    // Each node still sends a digest every 8 s to share its clock.
    assert!((4..=16).contains(&digests.count()));
    let reports = frames
        .iter()
        .filter(|it| craft::kind(it) == craft::WANT)
        .count();
    assert!(reports <= 64, "{reports}");
    net.converge();
}

#[test]
fn interdependent_pushes_apply_together() {
    let mut net = Net::mesh(&["a", "b", "c"]);
    net.run_millis(1_000);
    // Milliseconds from each write on a until it reaches c.
    let mut delays = Vec::new();
    for n in 0..200_u64 {
        // Node c receives frames every five milliseconds.
        for from in ["a", "b"] {
            match n % 5 {
                0 => net.release(from, "c"),
                _ => net.pause_link(from, "c"),
            }
        }
        net.settle();
        while has(&net, "c", &format!("a {}", delays.len())) {
            delays.push(n - delays.len() as u64);
        }
        if n % 5 == 0 && n > 0 {
            for from in ["a", "b"] {
                let key = format!("{from} {}", n - 5);
                assert!(has(&net, "c", &key), "{key} is late");
            }
        }
        for from in ["a", "b"] {
            insert(&mut net, from, &format!("{from} {n}"), "x");
        }
        net.run_millis(1);
    }
    assert_eq!(net["c"].counts().sessions_broken, 0);
    delays.sort_unstable();
    assert_eq!((delays[delays.len() / 2], delays.last()), (2, Some(&4)));
}

/// Writes `keys` keys on `a`, numbered starting at `from`.
fn burst(net: &mut Net, from: usize, keys: usize) {
    (from..from + keys).for_each(|n| insert(net, "a", &format!("key-{n}"), "x"));
}

/// Builds the push from `a` to `peer` in a separate step, as a store does to avoid holding its
/// lock.
fn made_for(net: &Net, peer: &str) -> Option<MadePush> {
    Some(net["a"].large_push(net.now, &node(peer))?.make())
}

fn begin_push(net: &mut Net, peer: &str, push: MadePush) {
    let now = net.now;
    net["a"].begin_push(now, &node(peer), push);
}

#[test]
fn large_push_is_built_once_outside_the_replica_during_writes() {
    let mut net = Net::mesh(&["a", "b", "c"]);
    let before = 2 * use_up_burst(&mut net) as u64 + 2;
    net.run_millis(2);
    burst(&mut net, 0, 63);
    assert!(made_for(&net, "b").is_none());
    burst(&mut net, 63, 1);
    let push = made_for(&net, "b").unwrap();
    insert(&mut net, "a", "meanwhile", "x");
    begin_push(&mut net, "b", push);
    assert!(made_for(&net, "c").is_none(), "the peer gets the same push");
    net.settle();
    for peer in ["b", "c"] {
        assert!(has(&net, peer, "key-0") && has(&net, peer, "key-63"));
        assert!(!has(&net, peer, "meanwhile"));
    }
    net.run_millis(1);
    net.assert_equal();
    let counts = net["a"].counts();
    assert_eq!(
        (counts.flushes_sent, counts.exchanges_sent),
        (before + 4, 0)
    );
}

#[test]
fn push_carries_only_the_latest_overwrite() {
    let mut net = Net::mesh(&["a", "b"]);
    let (since, large) = (net.sent.len(), "x".repeat(300_000));
    for key in ["one", "two"].repeat(5) {
        net.write::<LwwRegister<String>>("a", key, |register| register.set(&large));
    }
    net.settle();
    net.assert_equal();
    let bytes = craft::data_bytes(&net.frames(since, "a", "b"));
    assert!((600_000..601_000).contains(&bytes), "{bytes}");
}

/// Checks concurrent deletes of one key on a and b, where each node receives a tombstone equivalent
/// to its own. Both must keep the same one. If each kept the other's, neither would push the
/// removal to c.
#[test]
fn concurrent_deletes_leave_the_same_tombstone_everywhere() {
    let mut net = Net::mesh(&["a", "b", "c"]);
    insert(&mut net, "c", "key", "x");
    net.run_millis(1_000);
    net.disconnect("a", "c");
    net.disconnect("b", "c");
    assert!(net.delete("a", "key") && net.delete("b", "key"));
    net.run_millis(100);
    let kept = ["a", "b"].map(|name| net[name].state().tombstones().collect::<Vec<_>>());
    assert_eq!(kept[0].len(), 1);
    assert_eq!(kept[0], kept[1], "the nodes swapped their tombstones");
    net.connect_all();
    net.converge();
    assert!(!has(&net, "c", "key"));
}

mod slow {
    use super::*;

    #[test]
    fn no_node_sees_an_effect_without_its_cause() {
        // Build a causal chain across keys: each replica writes the next link once it sees the previous
        // one.
        let names = ["a", "b", "c"];
        for held in [None, Some(("a", "b")), Some(("b", "c")), Some(("c", "a"))] {
            let mut net = Net::mesh(&names);
            net.run_millis(5_000);
            if let Some((from, to)) = held {
                net.pause_link(from, to);
            }
            insert(&mut net, "a", "link-00", "x");
            for link in 1..30 {
                let name = names[link % 3];
                let (cause, effect) = (format!("link-{:02}", link - 1), format!("link-{link:02}"));
                while !has(&net, name, &cause) {
                    if net.deliver_one().is_none() {
                        net.run_millis(1);
                    }
                    for seen in names {
                        let keys = net[seen].keys(b"link-", None, 99);
                        let expected = (0..keys.len()).map(|n| format!("link-{n:02}"));
                        let found = keys.iter().map(|key| String::from_utf8_lossy(key));
                        assert!(found.eq(expected), "{seen} sees {keys:?}");
                    }
                }
                insert(&mut net, name, &effect, "x");
            }
            if let Some((from, to)) = held {
                net.release(from, to);
            }
            net.converge();
            assert_eq!(net["a"].keys(b"link-", None, 99).len(), 30);
        }
    }

    #[test]
    fn change_entering_through_one_node_spreads_to_all() {
        let mut net = Net::of(&MANY);
        // Two fully connected groups that have only "a" in common.
        for group in [&MANY[..8], &[&MANY[..1], &MANY[8..]].concat()] {
            for (at, one) in group.iter().enumerate() {
                group[at + 1..]
                    .iter()
                    .for_each(|other| net.connect(one, other));
            }
        }
        net.run_millis(60_000);
        for n in 0..20 {
            let key = n.to_string();
            insert(&mut net, MANY[1 + n % 7], &key, "x");
            net.run_millis(10_000);
            for name in MANY {
                assert!(has(&net, name, &key), "{name} lacks {key}");
            }
        }
    }

    /// Checks that a push lists every node that has written, using one byte for each instead of its
    /// full ID.
    #[test]
    fn push_lists_each_writer_in_one_byte() {
        let names: Vec<String> = ('a'..='t').map(String::from).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let mut net = Net::mesh(&names);
        let all_write = |net: &mut Net, round: usize| {
            for name in &names {
                insert(net, name, name, &round.to_string());
            }
            net.run_millis(20);
        };
        (0..3).for_each(|round| all_write(&mut net, round));
        let since = net.sent.len();
        all_write(&mut net, 3);
        let frames = net.frames(since, "a", "b");
        let pushes: Vec<&Bytes> = frames.iter().filter(|frame| is_push(frame)).collect();
        assert_eq!(pushes.len(), 1);
        assert!(pushes[0].len() < 180, "{} bytes", pushes[0].len());

        // Losing a push makes the next one unusable, so the receiver requests a sync.
        insert(&mut net, "a", "a", "lost");
        let lost = net.poll("a", "b").expect("a push");
        assert!(is_push(&lost));
        net.settle();
        let asked = net["a"].counts().exchanges_sent;
        all_write(&mut net, 4);
        net.converge();
        net.assert_equal();
        assert!(net["a"].counts().exchanges_sent > asked);
    }

    #[test]
    fn outdated_prebuilt_push_is_harmless() {
        for seed in 1..=60 {
            let (mut net, mut rng) = (Net::mesh(&["a", "b", "c"]), Rng(seed));
            let (mut made, mut begun) = (Vec::new(), 0);
            for step in 0..60 {
                let peer = ["b", "c"][rng.below(2)];
                match rng.below(8) {
                    0 | 1 => {
                        burst(&mut net, rng.below(200), 64 + rng.below(9));
                        net["a"].push_now(Time::ZERO);
                        made.extend(made_for(&net, peer));
                    }
                    2 | 3 if !made.is_empty() => {
                        begin_push(&mut net, peer, made.swap_remove(rng.below(made.len())));
                        begun += 1;
                    }
                    4 => {
                        _ = net.delete(["a", "b"][rng.below(2)], &format!("key-{}", rng.below(200)))
                    }
                    5 => {
                        net.settle();
                        net.take("c");
                        net.put(Replica::new(restarted("c", step + 2, &["a", "b"]), net.now));
                        net.connect("a", "c");
                        net.connect("b", "c");
                    }
                    6 => net.run_millis(300),
                    _ => _ = net.deliver_one(),
                }
            }
            assert!(begun > 0, "{seed}");
            net.converge();
            // A push based on the wrong state would have made b request a new sync.
            assert_eq!(net["b"].counts().sessions_broken, 0, "{seed}");
        }
    }
}
