//! Tests for addresses, statistics and rejected frames. The conformance suite covers the rest.

use dd_gossip::{Transport, TransportEvent};

use crate::node::{Node, id};

#[tokio::test]
async fn bytes_on_the_network_are_counted() {
    let (mut a, mut b) = (Node::dev("a"), Node::dev("b"));
    a.dial("b", b.address());
    a.connected("b").await;
    b.connected("a").await;
    a.send("b", vec![7; 5000]).unwrap();
    b.frame("a").await;
    let (sent, received) = (a.stats().wire_bytes_sent, b.stats().wire_bytes_received);
    assert!(sent > 5000 && received > 5000, "{sent} {received}");
}

#[tokio::test]
async fn names_are_resolved() {
    let (mut a, mut b) = (Node::dev("a"), Node::dev("b"));
    let address = format!("localhost:{}", b.address().port());
    a.transport.connect(&id("b"), &address).unwrap();
    a.connected("b").await;
    b.connected("a").await;
}

#[tokio::test]
async fn a_name_that_does_not_resolve_is_reported_and_a_new_address_is_tried() {
    let (mut a, mut b) = (Node::dev("a"), Node::dev("b"));
    a.transport
        .connect(&id("b"), "no-such-host.invalid:7400")
        .unwrap();
    let (whom, reason) = a.refused().await;
    assert!(whom.contains("b at no-such-host.invalid:7400"), "{whom}");
    assert!(reason.contains("DNS"), "{reason}");
    a.dial("b", b.address());
    loop {
        match a.event().await {
            TransportEvent::Connected { peer } if peer == id("b") => break,
            TransportEvent::Refused { .. } => {}
            other => panic!("{other:?}"),
        }
    }
    b.connected("a").await;
}

#[tokio::test]
async fn invalid_addresses_are_rejected_immediately() {
    let mut a = Node::dev("a");
    assert!(a.transport.connect(&id("b"), "nowhere").is_err());
    let own = a.address().to_string();
    let error = a.transport.connect(&id("a"), &own).unwrap_err();
    assert!(error.reason.contains("own address"), "{error}");
}

#[tokio::test]
async fn a_peer_whose_frame_was_rejected_is_disconnected_and_may_reconnect() {
    let (mut a, mut b) = (Node::dev("a"), Node::dev("b"));
    a.dial("b", b.address());
    a.connected("b").await;
    b.connected("a").await;
    b.transport.disconnect(&id("a"), "a damaged frame");
    let own = b.disconnected("a").await;
    let told = a.disconnected("b").await;
    assert!(own.contains("a damaged frame"), "{own}");
    assert!(told.contains("a damaged frame"), "{told}");
    a.connected("b").await;
    b.connected("a").await;
}
