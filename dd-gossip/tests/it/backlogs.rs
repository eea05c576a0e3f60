//! A member that catches up under load gets each part of its backlog once.

use bytes::Bytes;
use dd_gossip::Timing;

use crate::support::net::Net;
use crate::support::{count, craft};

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
