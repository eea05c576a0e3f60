//! The transport over a [`PacketLink`], on an in-memory hub and a paused clock.

use std::time::Duration;

use bytes::Bytes;
use dd_gossip::{NodeId, Transport};
use dd_testkit::transport_suite::{self, TransportFactory};
use dd_testkit::{Hub, HubFaults};
use dd_transport_quic::{Identity, PacketLink, QuicConfig, QuicTransport};
use tokio::time::{Instant, sleep};

use crate::node::{Node, cluster, config, id, soon};

pub(crate) const OUTAGE: HubFaults = HubFaults {
    loss_percent: 100,
    duplicate_percent: 0,
    latency: Duration::ZERO,
    jitter: Duration::ZERO,
    late_percent: None,
    bytes_per_sec: None,
    max_packet: None,
};

pub(crate) fn over(link: PacketLink) -> QuicConfig {
    let mut config = config();
    config.link = Some(link);
    config
}

pub(crate) fn identity(name: &str, secret: &str) -> Identity {
    let identity = Identity::dev(&cluster(), &id(name), secret).unwrap();
    identity.allow_dev_beyond_loopback()
}

pub(crate) fn attached(hub: &Hub, address: &str, packet_size: u16) -> PacketLink {
    let (link, outgoing, incoming) = PacketLink::with_packet_size(address, packet_size);
    hub.attach(address, outgoing, incoming);
    link
}

pub(crate) fn node(hub: &Hub, name: &str, packet_size: u16) -> Node {
    let link = attached(hub, name, packet_size);
    Node::with(identity(name, "secret"), over(link))
}

pub(crate) async fn connect(a: &mut Node, b: &mut Node) {
    a.transport.connect(&id("b"), "b").unwrap();
    a.connected("b").await;
    b.connected("a").await;
}

struct OverHub {
    hub: Hub,
    made: usize,
}

impl TransportFactory for OverHub {
    type Transport = QuicTransport;

    fn make(&mut self, node: &NodeId) -> (QuicTransport, String) {
        self.made += 1;
        let address = format!("{node}-{}", self.made);
        let mut narrow = over(attached(&self.hub, &address, 16_384));
        narrow.receive_window = 128 * 1024;
        narrow.inbox_bytes = 128 * 1024;
        narrow.send_window = 128 * 1024;
        let node = Node::with(identity(node.as_str(), "secret"), narrow);
        (node.transport, address)
    }

    async fn sleep(&self, time: Duration) {
        sleep(time).await;
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(15)
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_passes_the_transport_suite() {
    let hub = Hub::new(HubFaults::default());
    let mut factory = OverHub { hub, made: 0 };
    transport_suite::check_all(&mut factory).await.unwrap();
    let silence = |it: &mut OverHub| it.hub.set_faults(OUTAGE);
    transport_suite::silent_peer(&mut factory, silence)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn packet_sizes_may_differ_or_exceed_what_the_link_carries() {
    for (size_of_b, max_packet) in [(1200, None), (65_527, None), (16_384, Some(1500))] {
        let hub = Hub::new(HubFaults {
            max_packet,
            ..HubFaults::default()
        });
        let (mut a, mut b) = (node(&hub, "a", 16_384), node(&hub, "b", size_of_b));
        connect(&mut a, &mut b).await;
        for _ in 0..3 {
            a.send("b", vec![7; 60_000]).unwrap();
            assert_eq!(b.frame("a").await.len(), 60_000);
            b.send("a", vec![7; 60_000]).unwrap();
            assert_eq!(a.frame("b").await.len(), 60_000);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_senders_does_not_cut_off_a_peer() {
    let hub = Hub::new(HubFaults::default());
    let (mut a, mut b) = (node(&hub, "a", 1200), node(&hub, "b", 1200));
    connect(&mut a, &mut b).await;
    sleep(Duration::from_millis(500)).await;
    for to in ["a", "b"] {
        for number in 0..17_000 {
            let junk = Bytes::from_static(b"x");
            hub.deliver(format!("flood-{number}"), to, junk).await;
        }
    }
    let start = Instant::now();
    a.send("b", "to b").unwrap();
    b.send("a", "to a").unwrap();
    assert_eq!(b.frame("a").await, "to b");
    assert_eq!(a.frame("b").await, "to a");
    assert!(start.elapsed() < Duration::from_millis(100));
}

#[tokio::test(start_paused = true)]
async fn forged_senders_neither_divert_nor_break_a_connection() {
    let hub = Hub::new(HubFaults::default());
    let (link, mut outgoing, incoming) = PacketLink::new("a");
    let (tapped, from_tap) = tokio::sync::mpsc::channel(1);
    hub.attach("a", from_tap, incoming);
    let (to_eve, mut at_eve) = tokio::sync::mpsc::channel(1024);
    hub.attach("eve", tokio::sync::mpsc::channel(1).1, to_eve);
    let (mut a, mut b) = (
        Node::with(identity("a", "secret"), over(link)),
        node(&hub, "b", 1200),
    );
    let (arm, armed) = tokio::sync::watch::channel(false);
    let forger = hub.clone();
    tokio::spawn(async move {
        while let Some((to, packet)) = outgoing.recv().await {
            // Each packet is preceded by copies from other senders, and by damaged ones from `a`.
            if *armed.borrow() {
                for from in ["eve", "", "a b", "a\n", &"x".repeat(261)] {
                    forger.deliver(from.to_owned(), &to, packet.clone()).await;
                }
                let mut damaged = packet.to_vec();
                *damaged.last_mut().unwrap() ^= 1;
                for junk in [damaged, Vec::new(), vec![1; 100_000]] {
                    forger.deliver("a".to_owned(), &to, junk.into()).await;
                }
            }
            tapped.send((to, packet)).await.unwrap();
        }
    });
    connect(&mut a, &mut b).await;
    sleep(Duration::from_secs(1)).await;
    arm.send_replace(true);
    for number in 0..20 {
        a.send("b", vec![number; 3000]).unwrap();
        assert_eq!(b.frame("a").await, vec![number; 3000]);
        b.send("a", "answer").unwrap();
        assert_eq!(a.frame("b").await, "answer");
    }
    assert!(at_eve.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_stranger_at_a_members_address_is_not_taken_for_that_member() {
    let hub = Hub::new(HubFaults::default());
    let mut a = node(&hub, "a", 1200);
    let link = attached(&hub, "b", 1200);
    let mut stranger = Node::with(identity("b", "another secret"), over(link));
    stranger.transport.connect(&id("a"), "a").unwrap();
    let (whom, reason) = a.refused().await;
    assert_eq!(whom, "a node at b");
    assert!(reason.contains("secret"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn messages_speak_of_the_link_and_not_of_udp() {
    let hub = Hub::new(HubFaults::default());
    let (mut a, mut b) = (node(&hub, "a", 1200), node(&hub, "b", 1200));
    connect(&mut a, &mut b).await;
    hub.set_faults(OUTAGE);
    let lost = a.disconnected("b").await;
    tokio::time::sleep(dd_gossip::RESTART_GRACE_PERIOD).await;
    let (whom, unanswered) = a.refused().await;
    assert_eq!(whom, "b at b");
    for reason in [lost, unanswered] {
        assert!(
            reason.contains("the link") && !reason.contains("UDP"),
            "{reason}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_unusable_link_is_refused_with_the_reason() {
    let hub = Hub::new(HubFaults::default());
    let bind = |link| QuicTransport::bind(identity("a", "secret"), over(link));
    let refusal = |link| bind(link).unwrap_err().to_string();
    for address in ["", "a b", "a\0", &"x".repeat(261)] {
        assert!(refusal(attached(&hub, address, 1200)).contains("link address"));
    }
    for size in [0, 1199, 65_528] {
        assert!(refusal(attached(&hub, "a", size)).contains("packet_size"));
    }
    let (link, _outgoing, incoming) = PacketLink::new("a");
    drop(incoming);
    assert!(refusal(link).contains("lost one of its channels"));

    let link = attached(&hub, &"x".repeat(260), 1200);
    let dev = Identity::dev(&cluster(), &id("a"), "secret").unwrap();
    let error = QuicTransport::bind(dev, over(link.clone())).unwrap_err();
    assert!(error.to_string().contains("development identity"));
    let transport = bind(link.clone()).unwrap();
    assert!(refusal(link.clone()).contains("in use"));
    soon(Node { transport }.closed()).await;
    drop(bind(link).unwrap());
}
