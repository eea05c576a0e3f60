//! Tests that a graceful close delivers queued frames, and that a drop disconnects immediately.

use dd_gossip::{SendError, Transport, TransportEvent};
use dd_transport_quic::{Authority, QuicTransport};

use crate::node::{LIMIT, Node, cluster, config, issued, soon};
use crate::rogue::Rogue;

const FRAMES: u32 = 5000;

async fn pair() -> (Node, Node) {
    // A close discards what it has not sent by its timeout, and a busy machine sends slowly.
    let mut patient = config();
    patient.close_timeout = LIMIT;
    patient.idle_timeout = LIMIT;
    let mut wide = patient.clone();
    wide.send_queue_frames = FRAMES as usize;
    wide.send_queue_bytes = 16 * 1024 * 1024;
    let (mut a, mut b) = (Node::dev_with("a", wide), Node::dev_with("b", patient));
    a.dial("b", b.address());
    a.connected("b").await;
    b.connected("a").await;
    (a, b)
}

#[tokio::test]
async fn everything_accepted_before_the_close_arrives() {
    let (mut a, mut b) = pair().await;
    for n in 0..FRAMES {
        let mut frame = vec![1; 1000];
        frame[..4].copy_from_slice(&n.to_be_bytes());
        a.send("b", frame).unwrap();
    }
    // The frames do not all fit in b's inbox, so b has to read while a closes.
    let reader = tokio::spawn(async move {
        for n in 0..FRAMES {
            assert_eq!(b.frame("a").await[..4], n.to_be_bytes());
        }
        assert!(b.disconnected("a").await.contains("shut down"));
    });
    a.closed().await;
    reader.await.unwrap();
    assert_eq!(a.send("b", "late"), Err(SendError::NotConnected));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(a.transport.poll_event(&mut context).is_pending());
    assert!(a.transport.poll_closed(&mut context).is_ready());
}

#[tokio::test]
async fn frames_can_still_be_read_after_the_sender_closes() {
    let (mut a, mut b) = pair().await;
    for n in 0..500u32 {
        a.send("b", n.to_be_bytes().to_vec()).unwrap();
    }
    a.closed().await;
    for n in 0..500u32 {
        assert_eq!(b.frame("a").await, n.to_be_bytes().to_vec());
    }
    b.disconnected("a").await;
}

#[tokio::test]
async fn a_peer_that_never_reads_delays_a_close_only_until_the_timeout() {
    let mut impatient = config();
    impatient.close_timeout = std::time::Duration::from_millis(200);
    impatient.send_queue_bytes = 4 * 1024 * 1024;
    let mut narrow = config();
    narrow.receive_window = 32 * 1024;
    narrow.inbox_bytes = 64 * 1024;
    let (mut a, mut b) = (Node::dev_with("a", impatient), Node::dev_with("b", narrow));
    a.dial("b", b.address());
    a.connected("b").await;
    b.connected("a").await;
    for _ in 0..3000 {
        a.send("b", vec![1; 1000]).unwrap();
    }
    a.closed().await;
    // Buffered frames are delivered before the disconnect. They are bounded by the inbox, the
    // receive window and the reader's current chunk.
    let mut held = 0;
    while let TransportEvent::Frame { frame, .. } = b.event().await {
        held += frame.len();
    }
    assert!(held <= (64 + 32 + 64) * 1024, "{held} bytes were held");
}

#[tokio::test]
async fn both_can_close_at_once() {
    let (mut a, mut b) = pair().await;
    a.send("b", "x").unwrap();
    b.send("a", "y").unwrap();
    a.transport.close();
    b.closed().await;
    a.closed().await;
}

#[tokio::test]
async fn a_transport_without_peers_closes() {
    Node::dev("a").closed().await;
}

#[tokio::test]
async fn closing_releases_the_address() {
    let (mut a, _b) = pair().await;
    let mut config = config();
    config.listen = a.address();
    a.closed().await;
    // The address is free although the transport has not been dropped.
    assert_eq!(Node::dev_with("a", config).address(), a.address());
}

#[tokio::test]
async fn dropping_a_transport_disconnects_immediately() {
    let (a, mut b) = pair().await;
    drop(a);
    assert!(b.disconnected("a").await.contains("without a clean close"));
    assert_eq!(b.send("a", "x"), Err(SendError::NotConnected));
}

#[tokio::test]
async fn an_aborted_dial_does_not_delay_a_close() {
    let authority = Authority::new(&cluster()).unwrap();
    let rogue = Rogue::issued(&authority, "b");
    for clean in [true, false] {
        let mut patient = config();
        patient.close_timeout = std::time::Duration::from_secs(3600);
        let mut a = Node::with(issued(&authority, "a"), patient.clone());
        patient.listen = a.address();
        // Abandon a connection at once, so that its first packet also closes it.
        drop(rogue.endpoint.connect(a.address(), "a.shop.dd").unwrap());
        // The abandoned connection must not be reported as refused, so the first `Refused` event is
        // for this one, whose hello claims the wrong name.
        let greeting = crate::rogue::hello("c", "shop", 1, (0, 0));
        let _link = rogue.greet(a.address(), "a.shop.dd", &greeting).await;
        let (_, reason) = a.refused().await;
        assert!(reason.contains("claims to be node c"), "{reason}");
        if clean {
            a.closed().await;
        }
        drop(a);
        soon(async {
            while QuicTransport::bind(issued(&authority, "a"), patient.clone()).is_err() {
                tokio::task::yield_now().await;
            }
        })
        .await;
    }
}
