//! Tests that reconnects back off, whatever keeps closing the connections.

use std::time::{Duration, Instant};

use dd_gossip::{Transport, TransportEvent};

use crate::node::{Node, config, id};

/// Measures how long `a` takes to connect `connections` times if it disconnects immediately each
/// time.
async fn time_for(connections: usize, a: &mut Node) -> Duration {
    let start = Instant::now();
    let mut seen = 0;
    while seen < connections {
        if let TransportEvent::Connected { peer } = a.event().await {
            a.transport.disconnect(&peer, "its frames are refused");
            seen += 1;
        }
    }
    start.elapsed()
}

#[tokio::test]
async fn repeatedly_refused_connections_back_off() {
    for seeds in [false, true] {
        let mut config = config();
        config.backoff_min = Duration::from_millis(20);
        config.backoff_max = Duration::from_secs(10);
        let (mut a, mut b) = (
            Node::dev_with("a", config.clone()),
            Node::dev_with("b", config),
        );
        let (to_a, to_b) = (a.address().to_string(), b.address().to_string());
        if seeds {
            a.transport.seed(&to_b).unwrap();
            b.transport.seed(&to_a).unwrap();
        } else {
            a.dial("b", b.address());
            b.dial("a", a.address());
        }
        // The backoff delays are at least 10, 20, 40, 80, 160 and 320 ms, so each side dials at
        // most 7 times in 630 ms. Making 15 connections must therefore take at least that long.
        let taken = time_for(15, &mut a).await;
        assert!(taken >= Duration::from_millis(630), "{seeds} {taken:?}");
    }
}

#[tokio::test]
async fn constant_address_changes_do_not_cause_constant_dialling() {
    let mut config = config();
    config.backoff_min = Duration::from_millis(20);
    config.backoff_max = Duration::from_secs(10);
    let (mut a, b) = (
        Node::dev_with("a", config.clone()),
        Node::dev_with("b", config),
    );
    let addresses = [
        b.address().to_string(),
        format!("localhost:{}", b.address().port()),
    ];
    let start = Instant::now();
    let mut seen = 0;
    a.transport.connect(&id("b"), &addresses[0]).unwrap();
    while seen < 8 {
        if let TransportEvent::Connected { peer } = a.event().await {
            seen += 1;
            a.transport.disconnect(&peer, "its frames are refused");
            // Simulate membership removing the node and rediscovering it at another address.
            a.transport.forget(&peer);
            a.transport.connect(&peer, &addresses[seen % 2]).unwrap();
        }
    }
    // The first dial is immediate. The rest wait at least 10, 20, 40, 80, 160 and 320 ms.
    let taken = start.elapsed();
    assert!(taken >= Duration::from_millis(630), "{taken:?}");
}
