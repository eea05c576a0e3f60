//! Events that are queued on a slow link are not requested again.

use std::collections::VecDeque;

use bytes::Bytes;
use crdt_core::OrSet;
use dd_gossip::{Consistency, Time};

use crate::support::net::Net;
use crate::support::{count, craft, insert};

/// Time between two writes of a, in milliseconds.
const STEP: u64 = 50;

/// A mesh in which a writes steadily, and its frames reach b `delay` milliseconds late.
struct SlowLink {
    net: Net,
    delay: u64,
    queue: VecDeque<(Time, Bytes)>,
}

impl SlowLink {
    fn new(names: &[&str], delay: u64) -> Self {
        let mut net = Net::mesh(names);
        net.run_millis(5000);
        net.pause_link("a", "b");
        let queue = VecDeque::new();
        Self { net, delay, queue }
    }

    fn run_millis(&mut self, millis: u64) {
        let Self { net, delay, queue } = self;
        for _ in 0..millis / STEP {
            count(net, "a", 1);
            while let Some(frame) = net.poll("a", "b") {
                queue.push_back((net.now, frame));
            }
            net.run_millis(STEP);
            let now = net.now;
            let is_due = |at: Time| now.since(at).as_millis() >= u128::from(*delay);
            while let Some((_, frame)) = queue.pop_front_if(|(at, _)| is_due(*at)) {
                net.deliver("a", "b", &frame);
            }
        }
    }

    /// Returns the milliseconds after which b has a write of `writer`, which depends on those of a.
    fn time_a_write_of(&mut self, writer: &str, key: &str) -> u64 {
        insert(&mut self.net, writer, key, "x");
        let mut waited = 0;
        while self.net["b"]
            .view::<OrSet<String>>(key.as_bytes())
            .is_empty()
        {
            assert!(waited < 10_000, "the write never arrived");
            self.run_millis(STEP);
            waited += STEP;
        }
        waited
    }
}

#[test]
fn anti_entropy_does_not_request_events_that_are_on_their_way() {
    let mut link = SlowLink::new(&["a", "b"], 300);
    link.run_millis(30_000);
    assert_eq!(link.net["b"].counts().events_known, 0);
    // The last pushes are still repaired if they are lost.
    link.net.release("a", "b");
    link.net.converge();
}

#[test]
fn followers_rarely_request_a_writers_pushes_from_each_other() {
    let mut link = SlowLink::new(&["a", "b", "c"], 150);
    link.run_millis(1000);
    let syncs = |net: &Net| net["b"].counts().exchanges_sent + net["c"].counts().exchanges_sent;
    let before = syncs(&link.net);
    link.run_millis(30_000);
    // Each still sends a digest every 8 s, which can start a sync in both directions.
    let syncs = syncs(&link.net) - before;
    assert!(syncs <= 16, "{syncs}");
}

#[test]
fn overdue_pushes_are_requested_from_another_follower() {
    let mut link = SlowLink::new(&["a", "b", "c"], 3000);
    link.run_millis(5000);
    for round in 0..10 {
        let waited = link.time_a_write_of("a", &round.to_string());
        assert!(waited <= 1000, "{waited}");
    }
}

#[test]
fn one_writers_pushes_do_not_delay_the_relay_of_anothers() {
    let mut link = SlowLink::new(&["a", "b", "c", "d"], 100);
    link.net.disconnect("a", "d");
    link.net.disconnect("b", "d");
    link.run_millis(3000);
    for round in 0..10 {
        let waited = link.time_a_write_of("d", &round.to_string());
        assert!(waited <= 500 + STEP, "{waited}");
    }
}

#[test]
fn a_slow_link_holds_up_other_writers_only_briefly() {
    let mut link = SlowLink::new(&["a", "b", "c"], 2000);
    link.run_millis(3000);
    for round in 0..10 {
        let waited = link.time_a_write_of("c", &round.to_string());
        assert!(waited <= 250, "{waited}");
    }
}

#[test]
fn a_skipped_request_is_made_when_the_pushes_end() {
    let mut net = Net::mesh(&["a", "b"]);
    net.run_millis(60_000);
    let frames = net.frames(0, "a", "b");
    let digest = frames.iter().find(|it| craft::kind(it) == craft::DIGEST);
    count(&mut net, "a", 1);
    net.settle();
    count(&mut net, "a", 1);
    net.poll("a", "b").expect("a push to lose");
    net.deliver("a", "b", digest.unwrap());
    net.run_millis(240);
    assert_ne!(net["a"].context(), net["b"].context());
    net.run_millis(20);
    net.assert_equal();
}

/// The pushes of a never deliver the write of c, but depend on it.
#[test]
fn pushes_delay_a_relayed_write_by_at_most_half_a_second() {
    let mut net = Net::mesh(&["a", "b", "c"]);
    net.run_millis(5000);
    net.disconnect("b", "c");
    for round in 0..20 {
        let key = round.to_string();
        count(&mut net, "a", 1);
        net.settle();
        insert(&mut net, "c", &key, "x");
        for _ in 0..2 {
            net.run_millis(240);
            count(&mut net, "a", 1);
        }
        net.run_millis(20);
        assert!(!net["b"].view::<OrSet<String>>(key.as_bytes()).is_empty());
    }
}

#[test]
fn a_write_that_is_on_its_way_is_confirmed_to_a_third_node_when_it_arrives() {
    for has_pushed in [false, true] {
        let mut net = Net::mesh(&["a", "b", "c"]);
        net.run_millis(5000);
        count(&mut net, "a", 1);
        if has_pushed {
            count(&mut net, "c", 1);
        }
        net.run_millis(STEP);
        net.pause_link("a", "b");
        count(&mut net, "a", 1);
        net.settle();
        let confirm = net["c"].begin_confirm_seen(Consistency::All).unwrap();
        net.settle();
        net.release("a", "b");
        net.settle();
        assert_eq!(net["c"].confirmed_by(confirm).len(), 3, "{has_pushed}");
    }
}

#[test]
fn a_quorum_read_does_not_wait_for_the_pushes_of_a_disconnected_writer() {
    let mut net = Net::mesh(&["a", "b", "c"]);
    net.run_millis(5000);
    net.disconnect("b", "c");
    for round in 0..20 {
        count(&mut net, "a", 1);
        net.run_millis(STEP);
        count(&mut net, "c", 1);
        net.run_millis(STEP);
        let read = net["b"].begin_refresh().unwrap();
        net.settle();
        assert_eq!(net["b"].refreshed_by(read).len(), 2, "round {round}");
    }
}

#[test]
fn a_quorum_read_waits_for_the_pushes_of_a_connected_writer() {
    let mut net = Net::mesh(&["a", "b", "c"]);
    net.run_millis(5000);
    net.pause_link("c", "b");
    count(&mut net, "c", 1);
    net.settle();
    let read = net["b"].begin_refresh().unwrap();
    net.settle();
    assert_eq!(net["b"].refreshed_by(read).len(), 1);
    net.release("c", "b");
    net.settle();
    assert_eq!(net["b"].refreshed_by(read).len(), 3);
}

/// Neither writer's pushes depend on that write, and c starts no comparison with a pushing node.
#[test]
fn busy_writers_fetch_a_write_that_only_a_quiet_node_has() {
    let mut net = Net::mesh(&["a", "b", "c", "d"]);
    net.run_millis(5000);
    net.disconnect("a", "d");
    net.disconnect("b", "d");
    let write_for = |net: &mut Net, millis| {
        for _ in 0..millis / STEP {
            count(net, "a", 1);
            count(net, "b", 1);
            net.run_millis(STEP);
        }
    };
    write_for(&mut net, 1000);
    for round in 0..10 {
        let key = round.to_string();
        insert(&mut net, "d", &key, "x");
        write_for(&mut net, 2500);
        let set = net["a"].view::<OrSet<String>>(key.as_bytes());
        assert!(!set.is_empty(), "round {round}");
    }
}

#[test]
fn the_later_of_two_overlapping_reads_requests_a_push_that_was_lost() {
    let mut net = Net::mesh(&["a", "b", "c"]);
    net.run_millis(5000);
    net.pause_link("c", "b");
    let write_and_read = |net: &mut Net| {
        count(net, "c", 1);
        net.run_millis(STEP);
        let push: Vec<_> = std::iter::from_fn(|| net.poll("c", "b")).collect();
        let read = net["b"].begin_refresh().unwrap();
        net.settle();
        (push, read)
    };
    let (first_push, first) = write_and_read(&mut net);
    let (_, second) = write_and_read(&mut net);
    for frame in &first_push {
        net.deliver("c", "b", frame);
    }
    assert_eq!(net["b"].refreshed_by(first).len(), 2);
    assert_eq!(net["b"].refreshed_by(second).len(), 1);
    net.disconnect("b", "c");
    net.run_millis(250);
    assert_eq!(net["b"].refreshed_by(second).len(), 2);
}
