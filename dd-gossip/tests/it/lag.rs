//! Peers that fall behind: what the driver learns, what the peer is told, and how it catches up.

use std::time::Duration;

use crdt_core::{LwwRegister, OrSet};
use dd_gossip::{MAX_PUSH_EVENTS, UpdateError};

use crate::push::use_up_burst;
use crate::support::net::Net;
use crate::support::{WALL, config, node, reconnect_without_logs};

fn insert(net: &mut Net, key: &str, count: u64) {
    net.write::<OrSet<u64>>("a", key, |set| {
        for n in 0..count {
            set.insert(&n);
        }
    });
}

#[test]
fn progress_distinguishes_sent_from_acknowledged_events() {
    let mut net = Net::mesh(&["a", "b", "c"]);
    net.disconnect("a", "c");
    let progress = |net: &Net| -> Vec<_> {
        let all = net["a"].peer_progress();
        all.map(|(_, peer)| (peer.sent, peer.acknowledged, peer.is_synced_member))
            .collect()
    };
    net.pause_link("b", "a");
    insert(&mut net, "key", 3);
    assert_eq!(progress(&net), [(0, 0, true)]);
    net.settle();
    assert_eq!(progress(&net), [(3, 0, true)]);
    net.release("b", "a");
    net.settle();
    assert_eq!(progress(&net), [(3, 3, true)]);
}

#[test]
fn peer_is_told_its_lag_once_per_second_of_change() {
    let mut net = Net::mesh(&["a", "b"]);
    for (millis, is_due, told) in [
        (900, false, 0),
        (4200, true, 4),
        (4900, false, 4),
        (0, true, 0),
    ] {
        let lag = Duration::from_millis(millis);
        assert_eq!(net["a"].set_peer_lag(&node("b"), lag), is_due);
        net.settle();
        assert_eq!(net["a"].status().peers[0].behind_by, lag);
        assert_eq!(net["b"].status().peers[0].ahead_by.as_secs(), told);
    }
}

#[test]
fn full_batch_does_not_wait_for_the_push_interval() {
    let configs = ["a", "b"].map(|name| {
        let mut config = config(name, &["a", "b"]);
        config.timing.flush = Duration::from_secs(1);
        config
    });
    let mut net = Net::with(configs.into());
    net.connect_all();
    reconnect_without_logs(&mut net, &["a", "b"]);
    // This leaves one event unsent.
    let burst = use_up_burst(&mut net) as u64;
    for (key, count, pushes) in [("second", 1022, burst), ("third", 1, burst + 1)] {
        insert(&mut net, key, count);
        net.settle();
        assert_eq!(net["a"].counts().flushes_sent, pushes, "{key}");
    }
}

#[test]
fn overlapping_transactions_in_flight_are_not_linked_and_sent_again() {
    const KEYS: u64 = 10;
    let mut net = Net::mesh(&["a", "b"]);
    reconnect_without_logs(&mut net, &["a", "b"]);
    net.pause_link("b", "a");
    for round in 0..2 {
        for n in 0..=MAX_PUSH_EVENTS / KEYS {
            let now = net.now;
            let written = net["a"].transaction::<(), UpdateError>(now, WALL, |tx| {
                for key in n..n + KEYS {
                    let key = format!("{round}/{key}");
                    tx.edit::<LwwRegister<String>>(key.as_bytes()).set("value");
                }
                Ok(())
            });
            assert_eq!(written, Ok(()));
        }
        net.run_millis(10);
    }
    net.release("b", "a");
    net.settle();
    net.assert_equal();
    let counts = net["b"].counts();
    assert_eq!((counts.exchanges_received, counts.events_known), (2, 0));
}
