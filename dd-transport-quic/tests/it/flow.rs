//! Tests for backpressure from a slow receiver to the sender.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dd_gossip::{SendError, TransportEvent};
use dd_testkit::Relay;

use crate::node::{Node, config, id};

#[tokio::test]
async fn frames_are_counted_as_well_as_bytes() {
    let mut few = config();
    few.send_queue_frames = 2;
    let (mut a, mut b) = (Node::dev_with("a", few), Node::dev("b"));
    a.dial("b", b.address());
    a.connected("b").await;
    b.connected("a").await;
    // The runtime is single-threaded, so the writer task cannot run between these calls.
    assert_eq!(a.send("b", "1"), Ok(()));
    assert_eq!(a.send("b", "2"), Ok(()));
    assert_eq!(a.send("b", "3"), Err(SendError::Full));
    assert_eq!(a.send("b", "3"), Err(SendError::Full));
    assert_eq!(a.event().await, TransportEvent::Writable { peer: id("b") });
    assert_eq!(a.send("b", "3"), Ok(()));
    for expected in ["1", "2", "3"] {
        assert_eq!(b.frame("a").await, expected);
    }
    // The two failed sends produced only one `Writable`, so the next event is the frame.
    b.send("a", "end").unwrap();
    assert_eq!(a.frame("b").await, "end");
}

mod slow {
    use super::*;

    /// New frames queue behind the data that QUIC has buffered, so it must buffer only enough to keep a
    /// slow path busy, however large the configured windows are.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn buffering_for_a_slow_peer_is_limited_to_what_the_path_needs() {
        const FRAME: usize = 8 * 1024;
        const FRAMES: usize = 768;
        /// Maximum number of bytes sent but not yet received. Allows for a send window of twice the
        /// data in flight, a send queue of half that size, one write in progress, the relay's buffer
        /// and retransmissions. This is about a tenth of the configured windows.
        const AHEAD: usize = 2 * 1024 * 1024;
        let (mut a, mut b) = (Node::dev("a"), Node::dev("b"));
        let relay = Relay::new(1).unwrap();
        relay.lead_to(b.address());
        relay.carry_from(0, a.address());
        relay.set_rate(0, Some(4_000_000));
        a.dial("b", relay.address);
        a.connected("b").await;
        b.connected("a").await;
        let received = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&received);
        let reader = tokio::spawn(async move {
            for _ in 0..FRAMES {
                counted.fetch_add(b.frame("a").await.len(), Ordering::Relaxed);
            }
        });
        let (mut sent, mut most) = (0, 0);
        while sent < FRAMES * FRAME {
            match a.send("b", vec![0; FRAME]) {
                Ok(()) => sent += FRAME,
                Err(SendError::Full) => {
                    assert_eq!(a.event().await, TransportEvent::Writable { peer: id("b") });
                }
                Err(other) => panic!("{other}"),
            }
            most = most.max(sent - received.load(Ordering::Relaxed));
        }
        reader.await.unwrap();
        assert!(most <= AHEAD, "{most} bytes were buffered at once");
    }
}
