//! A connection over UDP follows its dialler to another port.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dd_gossip::TransportEvent;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::node::Node;

/// What a [`Nat`] does with the next packet of the dialler.
#[derive(Clone, Copy)]
enum Step {
    /// Sends it and all later ones from a new port, and closes the old one.
    ChangePort,
    /// Sends a copy from another port first, and gives the target the time to answer there.
    Copy,
}

/// Forwards the packets between one dialler and its target.
struct Nat {
    address: SocketAddr,
    steps: mpsc::UnboundedSender<Step>,
    /// The number of copies that the target has answered.
    diversions: Arc<AtomicUsize>,
}

async fn socket() -> UdpSocket {
    UdpSocket::bind("127.0.0.1:0").await.unwrap()
}

/// Sends `packet` from a new port, and returns whether `target` sends anything back.
async fn is_answered(packet: &[u8], target: SocketAddr) -> bool {
    let stranger = socket().await;
    stranger.send_to(packet, target).await.unwrap();
    let answer = timeout(Duration::from_millis(200), stranger.readable());
    answer.await.is_ok()
}

impl Nat {
    async fn between(dialler: SocketAddr, target: SocketAddr) -> Self {
        let (inside, mut outside) = (socket().await, socket().await);
        let (steps, mut next_steps) = mpsc::unbounded_channel();
        let nat = Self {
            address: inside.local_addr().unwrap(),
            steps,
            diversions: Arc::default(),
        };
        let diversions = Arc::clone(&nat.diversions);
        tokio::spawn(async move {
            let (mut request, mut reply) = ([0; 2048], [0; 2048]);
            loop {
                tokio::select! {
                    Ok(length) = inside.recv(&mut request) => {
                        let packet = &request[..length];
                        match next_steps.try_recv() {
                            Ok(Step::ChangePort) => outside = socket().await,
                            Ok(Step::Copy) => {
                                let is_diverted = is_answered(packet, target).await;
                                diversions.fetch_add(is_diverted.into(), Ordering::Relaxed);
                            }
                            Err(_) => {}
                        }
                        outside.send_to(packet, target).await.unwrap();
                    }
                    Ok(length) = outside.recv(&mut reply) => {
                        inside.send_to(&reply[..length], dialler).await.unwrap();
                    }
                }
            }
        });
        nat
    }
}

/// Returns `a`, and `b` which has dialled it through a NAT.
async fn pair() -> (Node, Node, Nat) {
    let (mut a, mut b) = (Node::dev("a"), Node::dev("b"));
    let nat = Nat::between(b.address(), a.address()).await;
    b.dial("a", nat.address);
    a.connected("b").await;
    b.connected("a").await;
    exchange(&mut a, &mut b).await;
    (a, b, nat)
}

/// Sends a frame each way. This fails if either node has seen the connection close.
async fn exchange(a: &mut Node, b: &mut Node) {
    b.send("a", "question").unwrap();
    assert_eq!(a.frame("b").await, "question");
    a.send("b", "answer").unwrap();
    assert_eq!(b.frame("a").await, "answer");
}

#[tokio::test]
async fn a_connection_survives_new_ports_of_a_nat() {
    let (mut a, mut b, nat) = pair().await;
    for _ in 0..20 {
        nat.steps.send(Step::ChangePort).unwrap();
        exchange(&mut a, &mut b).await;
    }
}

#[tokio::test]
async fn a_connection_returns_after_a_copied_packet_has_diverted_it() {
    let (mut a, mut b, nat) = pair().await;
    for _ in 0..20 {
        nat.steps.send(Step::Copy).unwrap();
        exchange(&mut a, &mut b).await;
    }
    assert_ne!(nat.diversions.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn a_second_process_is_still_reported_after_a_migration() {
    let (mut a, mut b, nat) = pair().await;
    nat.steps.send(Step::ChangePort).unwrap();
    exchange(&mut a, &mut b).await;
    let mut namesake = Node::dev("b");
    namesake.dial("a", a.address());
    loop {
        if let TransportEvent::Refused { reason, .. } = a.event().await {
            return assert!(reason.contains("two processes"), "{reason}");
        }
    }
}
