//! The speed of large transfers on imperfect paths, on an in-memory hub and a paused clock. Links
//! and UDP share their loss detection and congestion control.

use std::time::Duration;

use dd_gossip::{SendError, Transport, TransportEvent};
use dd_testkit::{Hub, HubFaults};
use dd_transport_quic::QuicTransport;
use tokio::time::{Instant, advance, sleep};

use crate::links::{OUTAGE, attached, connect, identity, node, over};
use crate::node::{Node, id};

const FRAME: usize = 50_000;

/// Returns a path of 100 Mbit/s, with a round trip of 40 ms.
fn wide_area() -> HubFaults {
    HubFaults {
        latency: Duration::from_millis(20),
        bytes_per_sec: Some(12_500_000),
        ..HubFaults::default()
    }
}

async fn pair(hub: &Hub) -> (Node, Node) {
    let (mut a, mut b) = (node(hub, "a", 1200), node(hub, "b", 1200));
    connect(&mut a, &mut b).await;
    (a, b)
}

/// Returns the seconds in which 4 MB get from `a` to `b`.
async fn transfer(a: &mut Node, b: &mut Node) -> f64 {
    let (start, frames) = (Instant::now(), 4_000_000 / FRAME);
    let send = async {
        for _ in 0..frames {
            while let Err(error) = a.send("b", vec![7; FRAME]) {
                assert_eq!(error, SendError::Full);
                assert_eq!(a.event().await, TransportEvent::Writable { peer: id("b") });
            }
        }
    };
    let receive = async {
        for _ in 0..frames {
            assert_eq!(b.frame("a").await.len(), FRAME);
        }
    };
    tokio::join!(send, receive);
    start.elapsed().as_secs_f64()
}

async fn transfer_over(faults: HubFaults) -> f64 {
    let (mut a, mut b) = pair(&Hub::new(faults)).await;
    transfer(&mut a, &mut b).await
}

#[tokio::test(start_paused = true)]
async fn late_packets_hardly_slow_a_transfer_down() {
    let in_order = transfer_over(wide_area()).await;
    for late_ms in [2, 10] {
        let seconds = transfer_over(HubFaults {
            jitter: Duration::from_millis(late_ms),
            late_percent: Some(1),
            ..wide_area()
        })
        .await;
        assert!(seconds < 1.5 * in_order, "{seconds} s, not {in_order} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_loss_on_an_idle_connection_does_not_slow_the_next_transfer_down() {
    let without_loss = transfer_over(wide_area()).await;
    // The longer outage counts as persistent congestion.
    for outage_ms in [1, 3000] {
        let hub = Hub::new(wide_area());
        let (mut a, mut b) = pair(&hub).await;
        sleep(Duration::from_secs(2)).await;
        hub.set_faults(OUTAGE);
        a.send("b", "lost at first").unwrap();
        sleep(Duration::from_millis(outage_ms)).await;
        hub.set_faults(wide_area());
        b.frame("a").await;
        sleep(Duration::from_millis(500)).await;
        let seconds = transfer(&mut a, &mut b).await;
        assert!(
            seconds < 1.2 * without_loss,
            "{seconds} s, not {without_loss} s"
        );
    }
}

/// Checks that a transfer begins at the usual speed once `a`'s dial has been answered.
async fn assert_usual_speed(mut a: Node, mut b: Node) {
    a.connected("b").await;
    b.connected("a").await;
    let seconds = transfer(&mut a, &mut b).await;
    let usual = transfer_over(wide_area()).await;
    assert!(seconds < 1.2 * usual, "{seconds} s, not {usual} s");
}

#[tokio::test(start_paused = true)]
async fn a_dial_that_waited_for_a_paused_node_does_not_slow_the_first_transfer_down() {
    const PAUSE: Duration = Duration::from_secs(2);
    const MOMENT: Duration = Duration::from_millis(10);
    // The first packet arrives just after the pause, and its retransmissions don't.
    let hub = Hub::new(HubFaults {
        latency: PAUSE + 3 * MOMENT,
        ..HubFaults::default()
    });
    let (mut a, b) = (node(&hub, "a", 1200), node(&hub, "b", 1200));
    a.transport.connect(&id("b"), "b").unwrap();
    sleep(MOMENT).await;
    hub.set_faults(OUTAGE);
    advance(PAUSE).await;
    sleep(MOMENT).await;
    hub.set_faults(wide_area());
    assert_usual_speed(a, b).await;
}

#[tokio::test(start_paused = true)]
async fn a_dial_that_waited_for_a_starting_node_does_not_slow_the_first_transfer_down() {
    let hub = Hub::new(wide_area());
    let config = over(attached(&hub, "b", 1200));
    let transport = QuicTransport::bind_paused(identity("b", "secret"), config).unwrap();
    let mut a = node(&hub, "a", 1200);
    a.transport.connect(&id("b"), "b").unwrap();
    sleep(Duration::from_millis(2500)).await;
    transport.start_accepting();
    assert_usual_speed(a, Node { transport }).await;
}
