//! A peer that was paused answers the dials that have queued up, long after they were given up.

use dd_transport_quic::Identity;
use tokio::net::UdpSocket;

use crate::node::{Node, cluster, config, id, soon};

/// Number of late replies. About one in four looks like the start of a new connection.
const REPLIES: usize = 64;

#[tokio::test]
async fn replies_to_forgotten_dials_are_no_refusals_but_a_wrong_secret_is() {
    let (mut a, b) = (Node::dev("a"), Node::dev("b"));
    let relay = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    // Another transport dials in place of a, which therefore knows none of the connections.
    let mut dialler = Node::dev("a");
    let mut packet = [0; 2048];
    for number in 0..REPLIES {
        dialler.dial(&format!("b{number}"), relay.local_addr().unwrap());
        loop {
            let (length, from) = soon(relay.recv_from(&mut packet)).await.unwrap();
            let is_reply = from == b.address();
            let to = if is_reply { a.address() } else { b.address() };
            if from != a.address() {
                relay.send_to(&packet[..length], to).await.unwrap();
            }
            if is_reply {
                break;
            }
        }
    }

    let identity = Identity::dev(&cluster(), &id("c"), "another secret").unwrap();
    let mut stranger = Node::with(identity, config());
    stranger.dial("a", a.address());
    let (whom, reason) = a.refused().await;
    assert_eq!(whom, stranger.address().to_string(), "{reason}");
    assert!(reason.contains("the same secret"), "{reason}");
}
