//! Bursts of writes, which a peer applies in short steps.

use std::time::Duration;

use crdt_core::{LwwRegister, PnCounter};
use dd_gossip::{Replica, UpdateError};

use crate::memory_pressure::{DAY, SECOND, THREE, run, set, set_clock};
use crate::support::net::{Net, node};

/// The events of a full step, and those between two checks for one.
const MAX_STEP: u64 = 500;

/// Connects three replicas that accept each other's logs.
fn cluster() -> Net {
    let mut net = Net::of(&THREE).without_log();
    for name in THREE {
        net[name].advertise_app_feature();
        set_clock(&mut net, name, 0);
    }
    net.connect_all();
    net.run_millis(20 * SECOND);
    for name in THREE {
        net.write::<PnCounter>(name, "first", |it| it.add(1));
        net.run_millis(SECOND);
    }
    net
}

/// Writes `count` keys on a, with two events each, before anything is sent.
fn burst(net: &mut Net, count: usize) {
    for n in 0..count {
        set(net, "a", &format!("key:{n}"), 100, Some(DAY));
    }
}

/// Delivers the frames from a to `to`, and returns how many events each step has applied.
fn steps(net: &mut Net, to: &str, mut inspect: impl FnMut(&Replica)) -> Vec<u64> {
    let mut steps = Vec::new();
    while let Some(frame) = net.poll("a", to) {
        let before = net[to].context().len();
        net.deliver("a", to, &frame);
        steps.push(net[to].context().len() - before);
        inspect(&net[to]);
    }
    steps.retain(|events| *events > 0);
    steps
}

fn syncs(net: &Net) -> u64 {
    let counts = net.replicas().map(Replica::counts);
    counts
        .map(|it| it.exchanges_sent + it.comparisons_sent)
        .sum()
}

#[test]
fn a_burst_arrives_in_short_steps() {
    let mut net = cluster();
    let before = syncs(&net);
    burst(&mut net, 1500);
    for peer in ["b", "c"] {
        let steps = steps(&mut net, peer, |replica| assert!(!replica.syncing().0));
        assert!(steps.iter().sum::<u64>() >= 3000);
        assert!(steps.iter().all(|events| *events <= MAX_STEP), "{steps:?}");
    }
    net.assert_equal();
    assert_eq!(syncs(&net), before);
}

#[test]
fn each_step_of_a_burst_is_a_state_that_the_writer_had() {
    let mut net = cluster();
    for n in 1..=700 {
        run(&mut net, "a", |tx, _| {
            for prefix in ["left", "middle", "right"] {
                tx.edit::<LwwRegister<u64>>(format!("{prefix}:{n}").as_bytes())
                    .set(&n);
            }
        });
        net.write::<PnCounter>("a", "count", |it| it.add(1));
    }
    let steps = steps(&mut net, "b", |replica| {
        let [left, right] = [&b"left:"[..], b"right:"].map(|it| replica.keys(it, None, 9999).len());
        assert_eq!(left, right, "a transaction was split");
        let count = replica.view::<PnCounter>(b"count").value() as usize;
        assert!(count == left || count + 1 == left, "{count} of {left}");
    });
    assert!(steps.len() > 4, "{steps:?}");
}

#[test]
fn transactions_that_fill_a_step_are_pushed_one_by_one() {
    let mut net = cluster();
    for n in 0..5 {
        run(&mut net, "a", |tx, _| {
            for key in 0..400 {
                tx.edit::<PnCounter>(format!("{n}:{key}").as_bytes()).add(1);
            }
        });
    }
    assert_eq!(steps(&mut net, "b", |_| {}), [400; 5]);
}

#[test]
fn a_burst_of_overwrites_stays_one_push() {
    for keys in [1, 100, 600, 1500] {
        let mut net = cluster();
        let mut write = |rounds: usize| {
            for n in 0..rounds {
                net.write::<PnCounter>("a", &format!("key:{}", n % keys), |it| it.add(1));
            }
            net.now = net.now + Duration::from_millis(1);
            steps(&mut net, "b", |_| {}).len()
        };
        write(keys);
        assert_eq!(write(3000), 1, "{keys} keys");
    }
}

#[test]
fn a_burst_beyond_the_prepared_pushes_still_arrives() {
    let mut net = cluster();
    burst(&mut net, 10_000);
    net.run_millis(SECOND);
    net.assert_equal();
}

#[test]
fn prepared_pushes_are_dropped_with_the_connection_or_for_a_sync() {
    for delivered in 0..4 {
        let mut net = cluster();
        burst(&mut net, 1500);
        for _ in 0..delivered {
            let frame = net.poll("a", "b").unwrap();
            net.deliver("a", "b", &frame);
        }
        net.poll("a", "b").expect("a frame to lose");
        net.disconnect("a", "c");
        net.connect("a", "c");
        net.delete("a", "key:0");
        net.run_millis(SECOND);
        net.assert_equal();
    }
}

#[test]
fn buffered_pushes_are_applied_in_short_steps() {
    let mut net = cluster();
    let before = syncs(&net);
    net.pause_link("c", "b");
    net.write::<PnCounter>("c", "cause", |it| it.add(1));
    net.run_millis(2);
    burst(&mut net, 1500);
    net.run_millis(2);
    let (now, from, mut seen) = (net.now, node("c"), net["b"].context().len());
    let cause = net.poll("c", "b").unwrap();
    let mut has_more = net["b"].begin_frame(now, &from, &cause).unwrap();
    loop {
        let step = net["b"].context().len() - seen;
        assert!(step <= 2 * MAX_STEP, "a step of {step}");
        net.write::<PnCounter>("b", "between", |it| it.add(1));
        seen += step + 1;
        if !has_more {
            break;
        }
        has_more = net["b"].continue_frame(now, &from).unwrap();
    }
    assert!(net["b"].has_seen(net["a"].context()));
    net.release("c", "b");
    net.run_millis(2);
    assert_eq!(syncs(&net), before);
    // The expiry index has followed the steps.
    assert_eq!(net["b"].expiring_key_count(), 1500);
}

#[test]
fn a_sync_sends_the_same_after_a_deferred_search() {
    // The peer asks for the sync, or is too far behind for a push.
    for reconnects in [true, false] {
        let frames = [true, false].map(|defers| {
            let mut net = cluster();
            if reconnects {
                net.disconnect("a", "b");
            }
            let now = net.now;
            for n in 0..5000 {
                let written = net["a"].transaction(now, 0, |tx| {
                    tx.edit::<PnCounter>(format!("from:{n}").as_bytes()).add(-1);
                    tx.edit::<PnCounter>(format!("to:{n}").as_bytes()).add(1);
                    Ok::<_, UpdateError>(())
                });
                written.unwrap();
            }
            if reconnects {
                net.connect("a", "b");
            }
            let (b, mut searches, mut frames) = (node("b"), 0, Vec::new());
            while !net["b"].has_seen(net["a"].context()) {
                if defers && let Some(search) = net["a"].defer_sync_search(now, &b) {
                    search();
                    searches += 1;
                }
                let frame = net.poll("a", "b").expect("the sync has stalled");
                net.deliver("a", "b", &frame);
                frames.push(frame);
                while let Some(reply) = net.poll("b", "a") {
                    net.deliver("b", "a", &reply);
                }
            }
            assert_eq!(searches > 0, defers);
            frames
        });
        assert!(frames[0] == frames[1]);
    }
}

/// Runs the timers of a for `millis`. Unlike [`Net::run`], it lets each step take some time.
fn run_writer(net: &mut Net, millis: u64) {
    for _ in 0..millis * 10 {
        let now = net.now + Duration::from_micros(100);
        net.now = now;
        net["a"].handle_timeout(now);
        net.settle();
    }
}

#[test]
fn mass_expiry_waits_briefly_for_a_peer_that_falls_behind() {
    const KEYS: usize = 12_000;
    for (pause, needs_sync) in [(50, false), (2 * SECOND, true)] {
        let mut net = cluster();
        for n in 0..KEYS {
            set(&mut net, "a", &format!("key:{n}"), 10, Some(SECOND));
            net.settle();
        }
        net.run_millis(SECOND / 2);
        let (before, written) = (syncs(&net), net["a"].events_written());
        // Stop at the first batch of deletes.
        while net["a"].events_written() == written {
            net.now = net.now.max(net["a"].poll_timeout());
            let now = net.now;
            net["a"].handle_timeout(now);
            net.settle();
        }
        net.pause_link("a", "b");
        run_writer(&mut net, pause);
        assert_eq!(
            net["c"].status().keys == 1,
            needs_sync,
            "a stalled peer stops no deletes"
        );
        net.release("a", "b");
        run_writer(&mut net, 100);
        assert_eq!(syncs(&net) > before, needs_sync);
        assert_eq!(net["b"].status().keys, 1);
        assert!(net["a"].has_received_all(&node("b")));
    }
}
