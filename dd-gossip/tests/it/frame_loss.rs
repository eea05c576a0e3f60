//! A transport that loses frames, which only large values suffer from.

use std::time::Duration;

use crdt_core::LwwRegister;
use dd_gossip::{Config, Replica};

use crate::support::net::Net;
use crate::support::{Rng, config, restarted};

const NAMES: [&str; 2] = ["a", "b"];

/// Creates two connected replicas with the store's frame size. The test carries the frames of `a`.
fn pair() -> Net {
    let config = |name| Config {
        chunk: 4096,
        ..config(name, &NAMES)
    };
    let mut net = Net::with(NAMES.map(config).into()).without_log();
    net.connect_all();
    net.pause_link("a", "b");
    net
}

fn write(net: &mut Net, key: &str, bytes: usize) {
    let text = "x".repeat(bytes);
    net.write::<LwwRegister<String>>("a", key, |value| value.set(&text));
}

/// Runs for `seconds`, and returns how many bytes `a` sent. `is_lost` gets the position of each
/// frame in its burst.
fn run(net: &mut Net, seconds: u64, mut is_lost: impl FnMut(usize) -> bool) -> usize {
    let mut bytes = 0;
    for _ in 0..seconds * 20 {
        let burst: Vec<_> = std::iter::from_fn(|| net.poll("a", "b")).collect();
        for (position, frame) in burst.iter().enumerate() {
            bytes += frame.len();
            if !is_lost(position) {
                net.deliver("a", "b", frame);
            }
        }
        net.run(Duration::from_millis(50));
    }
    bytes
}

fn is_reported(net: &mut Net) -> bool {
    net["b"].status().peers[0].loses_frames
}

#[test]
fn a_large_value_is_retried_with_backoff_until_the_next_connection() {
    // Either single frames are lost, or all that overflow a receive buffer.
    let losses: [fn(usize) -> bool; 2] = [|at| at % 50 == 5, |at| at >= 50];
    for is_lost in losses {
        let mut net = pair();
        write(&mut net, "large", 500_000);
        let attempts = run(&mut net, 180, is_lost) / 500_000;
        assert!(is_reported(&mut net));
        assert!((4..=12).contains(&attempts), "{attempts} attempts");

        net.disconnect("a", "b");
        net.connect("a", "b");
        run(&mut net, 1, |_| false);
        assert!(!is_reported(&mut net));
        net.assert_equal();
    }
}

#[test]
fn many_small_values_arrive_without_a_report() {
    let (mut net, mut rng) = (pair(), Rng(1));
    for number in 0..1000 {
        write(&mut net, &number.to_string(), 1000);
    }
    for _ in 0..30 {
        run(&mut net, 1, |_| rng.below(100) < 5);
        assert!(!is_reported(&mut net));
    }
    net.assert_equal();
}

#[test]
fn a_reconciliation_of_small_values_is_retried_at_once() {
    let (mut net, mut rng) = (pair(), Rng(1));
    for number in 0..200 {
        write(&mut net, &number.to_string(), 1000);
    }
    net.delete("a", "0");
    // The tombstone is collected, so the empty replica needs a reconciliation.
    run(&mut net, 10, |_| false);
    net.put(Replica::new(restarted("b", 2, &NAMES), net.now));
    net.connect("a", "b");
    for _ in 0..30 {
        run(&mut net, 1, |_| rng.below(100) < 5);
        assert!(!is_reported(&mut net));
    }
    let counts = net["b"].counts();
    assert!(counts.comparisons_received > 0 && counts.sessions_broken > 3);
    net.assert_equal();
}

#[test]
fn the_backoff_ends_when_the_value_has_arrived() {
    let mut net = pair();
    write(&mut net, "large", 500_000);
    run(&mut net, 100, |at| at >= 50);
    assert!(is_reported(&mut net));
    for _ in 0..70 {
        if is_reported(&mut net) {
            run(&mut net, 1, |_| false);
        }
    }
    // The next push reveals that this one is lost, and its events are requested at once.
    write(&mut net, "lost", 10);
    run(&mut net, 1, |_| true);
    write(&mut net, "next", 10);
    run(&mut net, 1, |_| false);
    net.assert_equal();
}

#[test]
fn unfinished_syncs_on_a_reliable_transport_are_no_loss() {
    let mut net = pair();
    net["b"].set_transport_reliable(true);
    write(&mut net, "large", 500_000);
    run(&mut net, 60, |at| at >= 50);
    assert!(!is_reported(&mut net));
}
