//! Tests for seeds, unreliable frames and forgetting peers.

use std::time::Duration;

use bytes::Bytes;
use dd_gossip::{MAX_PACKET, SendError, Transport};
use dd_transport_quic::{Authority, Identity, QuicTransport};

use crate::node::{Node, cluster, config, id, issued, soon};

#[tokio::test]
async fn any_node_of_the_cluster_may_answer_at_a_seed_address() {
    let authority = Authority::new(&cluster()).unwrap();
    let mut a = Node::with(issued(&authority, "a"), config());
    let mut b = Node::with(issued(&authority, "b"), config());
    a.transport.seed(&b.address().to_string()).unwrap();
    a.connected("b").await;
    b.connected("a").await;
}

#[tokio::test]
async fn a_seed_that_starts_late_or_restarts_is_connected() {
    let (mut a, b) = (Node::dev("a"), Node::dev("b"));
    let address = b.address();
    drop(b);
    a.transport.seed(&address.to_string()).unwrap();
    let (whom, reason) = a.refused().await;
    assert_eq!(whom, format!("seed {address}"));
    assert!(!reason.is_empty());
    for _ in 0..2 {
        // The port is released shortly after its transport is dropped.
        let identity = Identity::dev(&cluster(), &id("c"), "secret").unwrap();
        let mut config = config();
        config.listen = address;
        let bind = || QuicTransport::bind(identity.clone(), config.clone()).ok();
        let c = soon(async {
            loop {
                match bind() {
                    Some(transport) => break transport,
                    None => tokio::time::sleep(Duration::from_millis(5)).await,
                }
            }
        });
        let c = c.await;
        loop {
            match a.event().await {
                dd_gossip::TransportEvent::Connected { peer } => {
                    assert_eq!(peer, id("c"), "another node may be there by now");
                    break;
                }
                dd_gossip::TransportEvent::Refused { .. } => {}
                other => panic!("{other:?}"),
            }
        }
        drop(c);
        a.disconnected("c").await;
    }
}

#[tokio::test]
async fn a_seed_with_the_local_address_is_skipped() {
    let (mut a, mut b) = (Node::dev("a"), Node::dev("b"));
    let own = a.address().to_string();
    a.transport.seed(&own).unwrap();
    a.transport.seed(&b.address().to_string()).unwrap();
    // Connecting to b must be the first event. The seed with a's own address must not cause a
    // `Refused` event.
    a.connected("b").await;
    b.connected("a").await;
}

#[tokio::test]
async fn a_seed_of_another_cluster_or_authority_is_refused() {
    let authority = Authority::new(&cluster()).unwrap();
    let mut a = Node::with(issued(&authority, "a"), config());
    let stranger = Authority::new(&cluster()).unwrap();
    let b = Node::with(issued(&stranger, "b"), config());
    a.transport.seed(&b.address().to_string()).unwrap();
    let (_, reason) = a.refused().await;
    assert!(reason.contains("authority"), "{reason}");

    let other = Authority::new(&"mall".parse().unwrap()).unwrap();
    let mut a = Node::with(issued(&authority, "a"), config());
    let b = Node::with(issued(&other, "b"), config());
    a.transport.seed(&b.address().to_string()).unwrap();
    let (whom, reason) = a.refused().await;
    assert_eq!(whom, format!("seed {}", b.address()));
    assert!(!reason.is_empty());
}

#[tokio::test]
async fn a_seed_with_the_same_authority_must_be_in_the_same_cluster() {
    // A node of another cluster is rejected even if it shares our authority.
    let common = crate::trust::Common::new();
    let mut a = Node::with(common.identity("a.shop.dd"), config());
    let b = Node::with(common.identity("b.mall.dd"), config());
    a.transport.seed(&b.address().to_string()).unwrap();
    let (_, reason) = a.refused().await;
    // The error names both clusters.
    assert!(reason.contains("\"shop.dd\""), "{reason}");
    assert!(reason.contains("b.mall.dd"), "{reason}");
}

#[tokio::test]
async fn lossy_frames_arrive_and_have_a_size_limit() {
    let (mut a, mut b) = (Node::dev("a"), Node::dev("b"));
    let lossy = |a: &mut Node, frame: Bytes| a.transport.send_lossy(&id("b"), frame);
    assert_eq!(lossy(&mut a, "early".into()), Err(SendError::NotConnected));
    a.dial("b", b.address());
    a.connected("b").await;
    b.connected("a").await;
    let largest = Bytes::from(vec![7; MAX_PACKET + 8]);
    lossy(&mut a, largest.clone()).unwrap();
    assert_eq!(b.frame("a").await, largest);
    let too_large = Bytes::from(vec![7; 64 * 1024]);
    assert_eq!(lossy(&mut a, too_large), Err(SendError::Size(64 * 1024)));
    a.send("b", "still here").unwrap();
    assert_eq!(b.frame("a").await, "still here");
}

#[tokio::test]
async fn unread_lossy_frames_use_bounded_memory() {
    let mut small = config();
    small.inbox_frames = 64;
    let (mut a, mut b) = (Node::dev("a"), Node::dev_with("b", small));
    a.dial("b", b.address());
    a.connected("b").await;
    b.connected("a").await;
    for n in 0..2_000u32 {
        let _ = a
            .transport
            .send_lossy(&id("b"), n.to_be_bytes().to_vec().into());
        if n % 50 == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    a.send("b", "last").unwrap();
    let mut taken = 0;
    while b.frame("a").await != "last" {
        taken += 1;
    }
    assert!((1..2_000).contains(&taken), "{taken}");
}

#[tokio::test]
async fn a_forgotten_node_is_no_longer_dialled() {
    let (mut a, mut b) = (Node::dev("a"), Node::dev("b"));
    a.dial("b", b.address());
    a.connected("b").await;
    b.connected("a").await;
    a.transport.forget(&id("b"));
    a.disconnected("b").await;
    b.disconnected("a").await;
    // Wait until a has redialled another node several times. If it dialled b too, it would report
    // that connection among these events, however slow the machine is.
    let mut c = Node::dev("c");
    a.dial("c", c.address());
    for _ in 0..10 {
        a.connected("c").await;
        c.connected("a").await;
        c.transport.forget(&id("a"));
        c.disconnected("a").await;
        a.disconnected("c").await;
    }
    a.connected("c").await;
    // The forgotten node can still connect.
    b.dial("a", a.address());
    b.connected("a").await;
    a.connected("b").await;
}

#[tokio::test]
async fn seeds_are_redialled_only_while_a_peer_is_missing() {
    let seed = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (mut a, b, c) = (Node::dev("a"), Node::dev("b"), Node::dev("c"));
    for (name, node) in [("b", &b), ("c", &c)] {
        a.dial(name, node.address());
        a.connected(name).await;
    }
    a.transport
        .seed(&seed.local_addr().unwrap().to_string())
        .unwrap();
    a.refused().await;
    let is_dialled_within = async |seconds| {
        let mut packet = [0; 2048];
        tokio::time::timeout(Duration::from_secs(seconds), seed.recv(&mut packet))
            .await
            .is_ok()
    };
    soon(async { while is_dialled_within(3).await {} }).await;
    drop(c);
    assert!(is_dialled_within(15).await);
}
