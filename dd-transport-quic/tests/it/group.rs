//! The group address of a link, on an in-memory hub and a paused clock.

use std::time::Duration;

use bytes::Bytes;
use dd_gossip::Transport;
use dd_testkit::{Hub, HubFaults};
use dd_transport_quic::{QuicConfig, QuicTransport};
use tokio::time::sleep;

use crate::links::{OUTAGE, attached, identity, node, over};
use crate::node::Node;

// These are the formats on the link, which other versions rely on.
const CALL: Bytes = Bytes::from_static(b"dd?");
const ANSWER: Bytes = Bytes::from_static(b"dd!");

/// Starts a node with the default backoff.
fn member(hub: &Hub, name: &str) -> Node {
    let mut config = QuicConfig::new(([127, 0, 0, 1], 0).into());
    config.link = Some(attached(hub, name, 1200).with_group(Hub::GROUP));
    Node::with(identity(name, "secret"), config)
}

#[tokio::test(start_paused = true)]
async fn the_group_leads_to_a_distant_node_although_the_first_call_is_lost() {
    let hub = Hub::new(OUTAGE);
    let (mut a, mut b) = (member(&hub, "a"), member(&hub, "b"));
    a.transport.seed(Hub::GROUP).unwrap();
    sleep(Duration::from_millis(1)).await;
    hub.set_faults(HubFaults {
        latency: Duration::from_millis(300),
        ..HubFaults::default()
    });
    a.connected("b").await;
    b.connected("a").await;
}

#[tokio::test(start_paused = true)]
async fn a_link_without_the_group_does_not_answer_and_the_caller_says_so() {
    let hub = Hub::new(HubFaults::default());
    let (mut a, _b) = (member(&hub, "a"), node(&hub, "b", 1200));
    a.transport.seed(Hub::GROUP).unwrap();
    let (whom, reason) = a.refused().await;
    assert_eq!(whom, "seed all");
    assert!(reason.contains("with_group"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_calls_gets_few_answers() {
    let hub = Hub::new(HubFaults::default());
    let _a = member(&hub, "a");
    for number in 0..2000 {
        hub.deliver(format!("caller-{number}"), "a", CALL).await;
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(hub.bytes(), 2 * 32 * ANSWER.len() as u64);
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_answers_causes_few_dials_and_none_without_a_lookup() {
    let hub = Hub::new(HubFaults::default());
    let mut a = member(&hub, "a");
    let flood = async |seconds: u64| {
        let before = hub.bytes();
        for number in 0..100 * seconds {
            hub.deliver(format!("nobody-{number}"), "a", ANSWER).await;
            sleep(Duration::from_millis(10)).await;
        }
        (hub.bytes() - before) / seconds
    };
    assert_eq!(flood(5).await, 0);
    a.transport.seed(Hub::GROUP).unwrap();
    let bytes_per_sec = flood(60).await;
    assert!((1000..8000).contains(&bytes_per_sec), "{bytes_per_sec}");

    let _b = member(&hub, "b");
    a.refused().await;
    while !matches!(a.event().await, dd_gossip::TransportEvent::Connected { .. }) {}
}

#[tokio::test(start_paused = true)]
async fn an_unusable_group_address_is_refused() {
    let hub = Hub::new(HubFaults::default());
    for group in ["", "all nodes", "a"] {
        let link = attached(&hub, "a", 1200).with_group(group);
        let error = QuicTransport::bind(identity("a", "secret"), over(link)).unwrap_err();
        assert!(error.to_string().contains("group address"), "{error}");
    }
}
