//! A member that catches up under load gets each part of its backlog once.

use bytes::Bytes;
use dd_gossip::{Consistency, Timing};

use crate::memory_pressure::adjust;
use crate::support::net::{Net, Sent};
use crate::support::{count, craft, insert, node};

fn drain(net: &mut Net, from: &str, to: &str) -> Vec<Bytes> {
    std::iter::from_fn(|| net.poll(from, to)).collect()
}

/// Returns a pair with paused links, after b has missed a push of a and got the next one.
fn after_lost_push(is_reliable: bool) -> Net {
    let mut net = Net::mesh(&["a", "b"]);
    net["b"].set_transport_reliable(is_reliable);
    net.run_millis(5_000);
    net.pause_link("a", "b");
    net.pause_link("b", "a");
    count(&mut net, "a", 1);
    drain(&mut net, "a", "b");
    push(&mut net);
    net
}

/// Writes on a, and delivers what it then sends to b.
fn push(net: &mut Net) {
    count(net, "a", 1);
    net.run_millis(2);
    for frame in drain(net, "a", "b") {
        net.deliver("a", "b", &frame);
    }
}

#[test]
fn pushes_that_were_queued_before_a_request_do_not_repeat_it() {
    let mut net = after_lost_push(true);
    let mut requests = drain(&mut net, "b", "a");
    for _ in 0..40 {
        push(&mut net);
        requests.extend(drain(&mut net, "b", "a"));
    }
    let before = net["a"].counts().exchanges_sent;
    for frame in &requests {
        net.deliver("b", "a", frame);
        push(&mut net);
    }
    assert_eq!(net["a"].counts().exchanges_sent - before, 1);
    net.assert_equal();
}

/// Opens the links, and checks that b catches up in time while a keeps writing.
fn assert_recovers(mut net: Net, is_reliable: bool) {
    let (start, Timing { retry, hold, .. }) = (net.now, Timing::default());
    net.release("a", "b");
    net.release("b", "a");
    while net["a"].context() != net["b"].context() {
        let limit = if is_reliable { retry } else { hold };
        assert!(net.now.since(start) <= limit, "reliable: {is_reliable}");
        count(&mut net, "a", 1);
        net.run_millis(10);
    }
}

#[test]
fn lost_request_is_repeated() {
    for is_reliable in [true, false] {
        let mut net = after_lost_push(is_reliable);
        assert!(!drain(&mut net, "b", "a").is_empty());
        net.run_millis(10);
        assert_recovers(net, is_reliable);
    }
}

#[test]
fn sync_that_loses_its_first_frame_is_repeated() {
    for (is_reliable, lost) in [(true, 1), (false, 1), (true, 9), (false, 9)] {
        let mut net = after_lost_push(is_reliable);
        for frame in drain(&mut net, "b", "a") {
            net.deliver("b", "a", &frame);
        }
        let mut frames = drain(&mut net, "a", "b");
        frames.retain(|frame| craft::kind(frame) == craft::DATA);
        assert!(frames.len() > 1);
        for frame in frames.iter().skip(lost) {
            net.deliver("a", "b", frame);
        }
        net.run_millis(10);
        assert_recovers(net, is_reliable);
    }
}

/// How long the sync of [`after_long_sync`] takes, in milliseconds.
const SYNC_TIME: u64 = 2_000;

/// Returns a cluster in which b has just got a long sync from a, which has written 100 events since.
/// Only a and b are connected, and the link from b to a is paused.
fn after_long_sync() -> Net {
    let mut net = Net::mesh(&["a", "b", "c"]);
    net.run_millis(5_000);
    for (one, other) in [("a", "b"), ("a", "c"), ("b", "c")] {
        net.disconnect(one, other);
    }
    insert(&mut net, "a", "old", "x");
    // Collecting a tombstone that b lacks makes the sync a reconciliation, which is never rebased.
    adjust(&mut net, "a", |it| it.tombstone_budget = Some(0));
    insert(&mut net, "a", "gone", "x");
    net.delete("a", "gone");
    net.run_millis(5_000);
    net.connect("a", "b");
    let is_sync_to_b = |sent: Sent| sent.to == node("b") && craft::kind(&sent.frame) == craft::DATA;
    while !is_sync_to_b(net.deliver_one().expect("a sync follows")) {}
    net.pause_link("a", "b");
    (0..100).for_each(|n| insert(&mut net, "a", "new", &n.to_string()));
    net.run_millis(SYNC_TIME);
    net.release("a", "b");
    while net["b"].counts().comparisons_received == 0 {
        net.deliver_one().expect("the sync goes on");
    }
    net.pause_link("b", "a");
    net
}

fn has_backlog(net: &Net) -> bool {
    net["b"].has_seen(&net["a"].context().unsealed())
}

#[test]
fn backlog_of_a_long_sync_waits_as_long_as_the_sync_took() {
    let mut net = after_long_sync();
    net.run_millis(SYNC_TIME - 1);
    assert!(!has_backlog(&net));
    net.run_millis(1);
    assert!(has_backlog(&net));
}

#[test]
fn majority_write_during_a_holdback_is_confirmed_once_the_member_asks() {
    let mut net = after_long_sync();
    count(&mut net, "a", 1);
    let write = net["a"].begin_confirm_at(Consistency::majority()).unwrap();
    net.run_millis(100);
    assert!(!has_backlog(&net));
    net.release("b", "a");
    net.run_millis(1);
    assert_eq!(net["a"].confirmed_by(write).len(), 2);
}

/// Dropping the requests of b stands for a slow member that keeps it busy.
#[test]
fn majority_write_waits_at_most_as_long_as_the_sync_took() {
    let mut net = after_long_sync();
    let start = net.now;
    let write = net["a"].begin_confirm_at(Consistency::majority()).unwrap();
    while net["a"].confirmed_by(write).len() < 2 {
        assert!(net.now.since(start).as_millis() <= u128::from(SYNC_TIME));
        net.run_millis(10);
        for frame in drain(&mut net, "b", "a") {
            if craft::kind(&frame) != craft::WANT {
                net.deliver("b", "a", &frame);
            }
        }
    }
}

#[test]
fn majority_read_during_a_holdback_gets_the_backlog() {
    let mut net = after_long_sync();
    let read = net["b"].begin_refresh().unwrap();
    net.run_millis(100);
    assert!(!has_backlog(&net));
    net.release("b", "a");
    net.run_millis(1);
    assert_eq!(net["b"].refreshed_by(read).len(), 2);
    assert!(has_backlog(&net));
}

/// A store that stops or leaves calls `push_now`, and then runs no more timers.
#[test]
fn leaving_node_sends_what_it_has_held_back() {
    let mut net = after_long_sync();
    let now = net.now;
    net["a"].push_now(now);
    net.settle();
    assert!(net["a"].has_sent_all(&node("b")) && has_backlog(&net));
}
