//! Snapshots that the replica gives up by itself when changes would copy too much of the store.

use crdt_core::LwwRegister;
use dd_gossip::{Replica, Time, Timing};

use crate::memory_pressure::{SECOND, THREE, adjust, cluster, isolate, press, set};
use crate::support::net::Net;
use crate::support::reconnect_without_logs;

const KEYS: usize = 6000;
/// Memory ceilings as multiples of the data, and whether a snapshot of everything fits below them.
const CEILINGS: [(u64, bool); 2] = [(2, false), (6, true)];

/// Writes all keys on `name`, in several pushes.
fn write_all(net: &mut Net, name: &str) {
    for n in 0..KEYS {
        set(net, name, &format!("user:{n}"), 100, None);
        if n % 500 == 0 {
            net.run_millis(2);
        }
    }
    net.run_millis(2);
}

fn staged_events(replica: &Replica) -> u64 {
    replica.memory_readings().staged.map_or(0, |it| it.events)
}

fn limit_a(net: &mut Net, factor: u64) {
    let ceiling = factor * net["a"].data_bytes();
    adjust(net, "a", |it| {
        it.snapshot_room = Some(ceiling / 4 * 3);
        it.is_snapshot_room_strict = true;
    });
}

/// Returns a cluster in which a is sending all keys to c, which has stopped reading.
fn stalled_transfer(names: &[&str], ceiling_factor: u64) -> Net {
    let mut net = cluster(names);
    reconnect_without_logs(&mut net, names);
    isolate(&mut net, "c");
    write_all(&mut net, "a");
    net.connect("a", "c");
    while !net["a"].memory_readings().is_sending {
        assert!(net.deliver_one().is_some());
    }
    net.pause_link("a", "c");
    limit_a(&mut net, ceiling_factor);
    net
}

#[test]
fn a_reconciliation_abandons_a_transfer_whose_snapshot_would_not_fit() {
    for (factor, fits) in CEILINGS {
        let mut net = stalled_transfer(&THREE, factor);
        isolate(&mut net, "b");
        press(&mut net, "b");
        write_all(&mut net, "b");
        net.run_millis(SECOND);
        net.connect("a", "b");
        while staged_events(&net["a"]) == 0 {
            assert!(net.deliver_one().is_some());
        }
        assert!(staged_events(&net["a"]) >= KEYS as u64);
        let view = net["a"].stale_views().revocable(net["a"].freeze());
        net.run_millis(SECOND);
        assert_eq!(view.get().is_some(), fits);
        assert_eq!(net["a"].counts().comparisons_received, 1);
        assert_eq!(net["a"].memory_readings().is_sending, fits);
        net.release("a", "c");
        net.converge();
    }
}

#[test]
fn a_backlog_of_pushes_abandons_a_transfer_whose_snapshot_would_not_fit() {
    for (factor, fits) in CEILINGS {
        let mut net = stalled_transfer(&["a", "b", "c", "d"], factor);
        net.pause_link("d", "a");
        set(&mut net, "d", "cause", 100, None);
        net.run_millis(2);
        write_all(&mut net, "b");
        assert!(net["a"].memory_readings().is_sending);
        net.release("d", "a");
        net.settle();
        assert_eq!(net["a"].context(), net["b"].context());
        assert_eq!(net["a"].memory_readings().is_sending, fits);
        net.release("a", "c");
        net.converge();
    }
}

#[test]
fn one_large_push_of_overwrites_abandons_no_transfer() {
    let mut net = stalled_transfer(&THREE, 2);
    let pushes = net["a"].counts().flushes_received;
    for n in 0..3000 {
        net.write::<LwwRegister<Vec<u8>>>("b", &format!("user:{n}"), |it| it.set(&vec![1_u8; 100]));
    }
    net.run_millis(2);
    assert_eq!(net["a"].counts().flushes_received, pushes + 1);
    assert!(net["a"].memory_readings().is_sending);
}

#[test]
fn a_scrub_whose_snapshot_would_not_fit_waits_for_a_quiet_time() {
    let interval = Timing::default().scrub;
    for (factor, fits) in CEILINGS {
        let mut net = cluster(&["a"]);
        write_all(&mut net, "a");
        limit_a(&mut net, factor);
        net.run(interval - net.now.since(Time::ZERO));
        write_all(&mut net, "a");
        net.run_millis(10 * SECOND);
        assert_eq!(net["a"].counts().scrubs, u64::from(fits));
        net.run(2 * interval);
        assert!(net["a"].counts().scrubs > u64::from(fits));
    }
}

/// The search for missing events skips the keys that the peer has, and so overtakes the index.
#[test]
fn a_reconciliation_of_the_last_keys_keeps_the_others() {
    let mut net = cluster(&THREE);
    write_all(&mut net, "a");
    net.converge();
    isolate(&mut net, "c");
    press(&mut net, "a");
    net.delete("a", "user:0");
    for n in 0..200 {
        set(&mut net, "a", &format!("view:{n}"), 4000, None);
    }
    net.run_millis(10 * SECOND);
    net.connect("a", "c");
    net.run_millis(SECOND);
    assert_eq!(net["c"].counts().comparisons_received, 1);
    assert_eq!(net["c"].status().fingerprint, net["a"].status().fingerprint);
}

/// Returns a cluster in which c has missed 4 MB of values and a collected delete. The links from a
/// and b to c are paused.
fn far_behind_two_writers() -> Net {
    let mut net = cluster(&THREE).without_log();
    reconnect_without_logs(&mut net, &THREE);
    set(&mut net, "a", "old", 100, None);
    net.run_millis(SECOND);
    for name in ["a", "b"] {
        net.pause_link(name, "c");
        adjust(&mut net, name, |it| it.tombstone_budget = Some(0));
    }
    net.delete("a", "old");
    // Each of them writes more than fits in a push.
    for n in 0..2 * KEYS {
        set(&mut net, THREE[n % 2], &format!("page:{n}"), 330, None);
        if n % 500 == 0 {
            net.run_millis(2);
        }
    }
    net.run_millis(10 * SECOND);
    net
}

/// Delivers the next frame from `sender` to c, if there is one, and lets `millis` pass.
fn deliver_to_c(net: &mut Net, sender: &str, millis: u64) {
    if let Some(frame) = net.poll(sender, "c") {
        net.deliver(sender, "c", &frame);
    }
    net.run_millis(millis);
}

mod slow {
    use super::*;

    #[test]
    fn a_stalled_or_slow_transfer_is_discarded_for_another() {
        for (millis_per_frame, pause) in [(1, SECOND), (51, 0)] {
            let mut net = far_behind_two_writers();
            let staged = |net: &Net| net["c"].memory_readings().staged;
            while staged(&net).map_or(0, |it| it.bytes) < 3_200_000 {
                deliver_to_c(&mut net, "a", millis_per_frame);
            }
            net.run_millis(pause);
            let mut largest = 0;
            for _ in 0..200 {
                deliver_to_c(&mut net, "b", 1);
                let Some(staged) = staged(&net) else { break };
                if staged.sender.as_str() == "b" {
                    largest = staged.bytes;
                    break;
                }
            }
            assert!((2_000_000..2_500_000).contains(&largest), "{largest}");
            net.release("a", "c");
            net.release("b", "c");
            net.converge();
        }
    }

    #[test]
    fn a_fast_reconciliation_overtakes_a_slow_one() {
        let mut net = far_behind_two_writers();
        while net["c"].memory_readings().staged.map_or(0, |it| it.bytes) < 2_000_000 {
            deliver_to_c(&mut net, "a", 51);
        }
        for _ in 0..200 {
            deliver_to_c(&mut net, "b", 1);
        }
        assert_eq!(net["c"].counts().comparisons_received, 1);
    }
}
