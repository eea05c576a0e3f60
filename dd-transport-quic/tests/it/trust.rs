//! Tests for which nodes are accepted, and for the reasons that both sides report on rejection.

use std::time::Duration;

use dd_gossip::{Transport, TransportEvent};
use dd_transport_quic::{Authority, BindError, Identity, QuicConfig, QuicTransport};

use crate::node::{Node, cluster, config, id, issued};
use crate::rogue::{DUPLICATE_NAME, REFUSED, REPLACED, Rogue, closed, hello};

/// Asserts that both sides report a refusal containing `word`, without first seeing a connection.
async fn refuse_each_other(a: &mut Node, b: &mut Node, word: &str) {
    let address = b.address();
    a.dial("b", address);
    let (whom, reason) = a.refused().await;
    assert_eq!(whom, format!("b at {address}"));
    assert!(reason.contains(word), "{reason}");
    let (whom, reason) = b.refused().await;
    assert!(whom.contains("127.0.0.1"), "{whom}");
    assert!(reason.contains(word), "{reason}");
}

#[tokio::test]
async fn certificates_of_one_authority_work() {
    let authority = Authority::new(&cluster()).unwrap();
    let mut a = Node::with(issued(&authority, "a"), config());
    let mut b = Node::with(issued(&authority, "b"), config());
    a.dial("b", b.address());
    a.connected("b").await;
    b.connected("a").await;
}

#[tokio::test]
async fn another_authority_is_refused() {
    let mut a = Node::with(issued(&Authority::new(&cluster()).unwrap(), "a"), config());
    let mut b = Node::with(issued(&Authority::new(&cluster()).unwrap(), "b"), config());
    refuse_each_other(&mut a, &mut b, "authority").await;
}

#[tokio::test]
async fn a_client_that_trusts_the_server_but_is_not_trusted_is_never_connected() {
    // In TLS 1.3, the client's handshake succeeds before the server has seen its certificate.
    let old = Authority::new(&cluster()).unwrap();
    let new = Authority::new(&cluster()).unwrap();
    let own = old.issue(&id("a")).unwrap();
    let both = format!("{}{}", old.certificate_pem(), new.certificate_pem());
    let a = Identity::from_pem(&both, own.certificate_pem(), own.key_pem()).unwrap();
    let mut a = Node::with(a, config());
    let mut b = Node::with(issued(&new, "b"), config());
    refuse_each_other(&mut a, &mut b, "authority").await;
}

#[tokio::test]
async fn renewing_an_identity_keeps_connections_open() {
    let [old, new] = [0, 1].map(|_| Authority::new(&cluster()).unwrap());
    let mut a = Node::with(issued(&old, "a"), config());
    let mut b = Node::with(issued(&old, "b"), config());
    a.dial("b", b.address());
    a.connected("b").await;
    b.connected("a").await;
    // Another node's identity is rejected and has no effect.
    let renewal = a.transport.renewal();
    let error = renewal.renew(&issued(&new, "b")).unwrap_err();
    assert!(
        error.to_string().contains("identity is for b of shop"),
        "{error}"
    );
    renewal.renew(&between(&old, &new, "a")).unwrap();
    a.send("b", "over the connection from before").unwrap();
    assert!(matches!(b.event().await, TransportEvent::Frame { .. }));
    // The new identity is used for dialled, seed and incoming connections.
    let mut c = Node::with(issued(&new, "c"), config());
    a.dial("c", c.address());
    a.connected("c").await;
    c.connected("a").await;
    let mut d = Node::with(issued(&new, "d"), config());
    a.transport.seed(&d.address().to_string()).unwrap();
    a.connected("d").await;
    d.connected("a").await;
    let mut e = Node::with(issued(&new, "e"), config());
    e.dial("a", a.address());
    e.connected("a").await;
    a.connected("e").await;
    // Renewing a dropped transport does nothing.
    a.closed().await;
    drop(a);
    renewal.renew(&issued(&new, "a")).unwrap();
}

/// Returns an identity for use during a CA rotation: issued by `new`, and trusting both
/// authorities.
fn between(old: &Authority, new: &Authority, name: &str) -> Identity {
    let own = new.issue(&id(name)).unwrap();
    let both = format!("{}{}", new.certificate_pem(), old.certificate_pem());
    Identity::from_pem(&both, own.certificate_pem(), own.key_pem()).unwrap()
}

#[tokio::test]
async fn connections_close_when_their_authority_is_no_longer_trusted() {
    let [old, new] = [0, 1].map(|_| Authority::new(&cluster()).unwrap());
    let [mut a, mut b, mut thief] =
        ["a", "b", "thief"].map(|name| Node::with(issued(&old, name), config()));
    a.dial("b", b.address());
    a.connected("b").await;
    b.connected("a").await;
    thief.dial("a", a.address());
    thief.connected("a").await;
    a.connected("thief").await;
    for (node, name) in [(&a, "a"), (&b, "b")] {
        let renewal = node.transport.renewal();
        renewal.renew(&between(&old, &new, name)).unwrap();
    }
    a.send("thief", "while both are trusted").unwrap();
    assert_eq!(thief.frame("a").await, "while both are trusted");

    a.transport.renewal().renew(&issued(&new, "a")).unwrap();
    for _ in 0..2 {
        let TransportEvent::Disconnected { reason, .. } = a.event().await else {
            panic!("a connection from the old authority is still open");
        };
        assert!(reason.contains("no longer trusted"), "{reason}");
    }
    assert!(thief.disconnected("a").await.contains("newer certificate"));
    // The peer with a new certificate reconnects immediately, and the other one is rejected.
    b.disconnected("a").await;
    b.connected("a").await;
    let mut refused = false;
    while !refused {
        match a.event().await {
            TransportEvent::Connected { peer } => assert_eq!(peer, id("b")),
            TransportEvent::Refused { reason, .. } => {
                assert!(reason.contains("authority"), "{reason}");
                refused = true;
            }
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn another_secret_is_refused() {
    let mut a = Node::dev("a");
    let other = Identity::dev(&cluster(), &id("b"), "another secret").unwrap();
    let mut b = Node::with(other, config());
    refuse_each_other(&mut a, &mut b, "secret").await;
}

#[tokio::test]
async fn an_address_answered_by_another_node_is_refused() {
    let (mut a, mut b) = (Node::dev("a"), Node::dev("b"));
    a.dial("c", b.address());
    let (whom, reason) = a.refused().await;
    assert_eq!(whom, format!("c at {}", b.address()));
    assert!(
        reason.contains("does not match the expected node"),
        "{reason}"
    );
    let (_, reason) = b.refused().await;
    assert!(reason.contains("a dialled c, but b answered"), "{reason}");
}

/// Asserts that `node` reports no refusal before `peer` connects to it.
async fn connect_without_refusal(node: &mut Node, peer: &mut Node) {
    let (name, peer_name) = (node.transport.node().clone(), peer.transport.node().clone());
    peer.dial(name.as_str(), node.address());
    for (side, other) in [(node, peer_name), (peer, name)] {
        match side.event().await {
            TransportEvent::Connected { peer } if peer == other => {}
            event => panic!("{event:?}"),
        }
    }
}

#[tokio::test]
async fn taking_over_the_address_of_a_restarting_node_is_no_refusal() {
    let (mut a, mut c) = (Node::dev("a"), Node::dev("c"));
    let mut reused = config();
    reused.listen = c.address();
    a.dial("c", c.address());
    a.connected("c").await;
    c.transport.close();
    c.closed().await;
    drop(c);
    a.disconnected("c").await;
    let mut b = Node::dev_with("b", reused);
    // Give the dials for c time to reach b.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    connect_without_refusal(&mut b, &mut a).await;
}

#[tokio::test]
async fn a_dial_that_outlives_its_address_is_no_refusal() {
    let (mut a, c) = (Node::dev("a"), Node::dev("c"));
    let mut reused = config();
    reused.listen = dd_testkit::free_address().unwrap();
    a.dial("c", reused.listen);
    tokio::time::sleep(Duration::from_millis(100)).await;
    a.transport.forget(&id("c"));
    a.dial("c", c.address());
    a.connected("c").await;
    let mut b = Node::dev_with("b", reused);
    // The first packet of the old dial is retransmitted after a second.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    connect_without_refusal(&mut b, &mut a).await;
}

#[tokio::test]
async fn another_node_at_the_old_address_is_neither_a_namesake_nor_refused() {
    let mut b = Node::dev("b");
    let (mut a, original) = (Node::dev("a"), Node::dev("a"));
    assert!(
        a.transport
            .has_namesake_at(&original.address().to_string())
            .await
    );
    assert!(!a.transport.has_namesake_at(&b.address().to_string()).await);
    connect_without_refusal(&mut b, &mut a).await;
}

#[tokio::test]
async fn another_cluster_under_one_authority_is_refused() {
    let common = Common::new();
    let mut a = Node::with(common.identity("a.shop.dd"), config());
    let mut b = Node::with(common.identity("b.mall.dd"), config());
    a.dial("b", b.address());
    let (_, reason) = a.refused().await;
    assert!(
        reason.contains("does not match the expected node"),
        "{reason}"
    );
    assert!(
        reason.contains("shop.dd") && reason.contains("b.mall.dd"),
        "{reason}"
    );
    b.refused().await;
}

#[tokio::test]
async fn the_accepting_side_checks_the_cluster_itself() {
    let common = Common::new();
    let mut b = Node::with(common.identity("b.mall.dd"), config());
    let (certificate, key) = common.issue("a.shop.dd");
    let rogue = Rogue::with(&common.certificate, &certificate, &key);
    let connection = rogue.connect(b.address(), "b.mall.dd").await;
    let (code, told) = closed(&connection).await;
    assert_eq!(code, REFUSED);
    assert!(told.contains("cluster shop"), "{told}");
    let (_, reason) = b.refused().await;
    assert!(
        reason.contains("cluster shop") && reason.contains("cluster mall"),
        "{reason}"
    );
}

#[tokio::test]
async fn a_node_that_claims_another_name_is_refused() {
    let authority = Authority::new(&cluster()).unwrap();
    let mut b = Node::with(issued(&authority, "b"), config());
    let rogue = Rogue::issued(&authority, "c");
    for (node, of) in [("a", "shop"), ("c", "mall")] {
        let link = rogue
            .greet(b.address(), "b.shop.dd", &hello(node, of, 1, (0, 0)))
            .await;
        let (code, told) = link.closed().await;
        assert_eq!(code, REFUSED);
        let claim = format!("claims to be node {node} of cluster {of}");
        assert!(told.contains(&claim), "{told}");
        let (whom, reason) = b.refused().await;
        assert!(whom.starts_with("c at 127.0.0.1"), "{whom}");
        assert!(reason.contains(&claim), "{reason}");
    }
}

#[tokio::test]
async fn a_dialled_node_that_claims_another_name_is_refused() {
    let authority = Authority::new(&cluster()).unwrap();
    let mut a = Node::with(issued(&authority, "a"), config());
    let rogue = Rogue::issued(&authority, "b");
    a.dial("b", rogue.endpoint.local_addr().unwrap());
    let incoming = crate::node::soon(rogue.endpoint.accept()).await.unwrap();
    let connection = crate::node::soon(incoming.accept().unwrap()).await.unwrap();
    let mut send = connection.open_uni().await.unwrap();
    send.write_all(&hello("c", "shop", 1, (0, 0)))
        .await
        .unwrap();
    assert_eq!(closed(&connection).await.0, REFUSED);
    let (whom, reason) = a.refused().await;
    assert!(whom.starts_with("b at "), "{whom}");
    assert!(reason.contains("claims to be node c"), "{reason}");
}

#[tokio::test]
async fn two_processes_with_the_same_name_refuse_each_other() {
    let authority = Authority::new(&cluster()).unwrap();
    let mut a = Node::with(issued(&authority, "a"), config());
    let rogue = Rogue::issued(&authority, "a");
    let link = rogue
        .greet(a.address(), "a.shop.dd", &hello("a", "shop", 1, (0, 0)))
        .await;
    assert_eq!(link.closed().await.0, REFUSED);
    assert!(
        a.refused()
            .await
            .1
            .contains("two processes are running as node a")
    );
}

#[tokio::test]
async fn a_peer_distinguishes_duplicate_names_from_a_restart_and_settles_on_one_process() {
    for own in ["a", "c"] {
        // The node with the smaller name chooses which connection to keep. Cover both roles: "a"
        // chooses, and "c" follows the choice of its peer "b".
        let authority = Authority::new(&cluster()).unwrap();
        let mut node = Node::with(issued(&authority, own), config());
        let rogue = Rogue::issued(&authority, "b");
        let address = node.address();
        let mut number = 0;
        let mut greet = async |process| {
            number += 1;
            let hello = hello("b", "shop", process, (0, 0));
            let name = format!("{own}.shop.dd");
            let mut link = rogue.greet(address, &name, &hello).await;
            if own > "b" {
                // Confirm the connection. Ignore errors, because the node may have rejected it
                // already.
                let _ = link.send.write_all(&u64::to_be_bytes(number)).await;
            }
            link
        };
        let _first = greet(1).await;
        let second = greet(2).await;
        let third = greet(3).await;
        node.connected("b").await;
        for _ in 0..2 {
            assert!(node.disconnected("b").await.contains("restarted"));
            node.connected("b").await;
        }
        assert_eq!(second.closed().await.0, REPLACED);
        // The second process returns, so it must be running alongside the third. Both are notified,
        // and the message includes both addresses.
        let back = greet(2).await;
        let (whom, reason) = node.refused().await;
        assert_eq!(whom, "b");
        for link in [&back, &third] {
            let (code, told) = link.closed().await;
            assert_eq!((code, &told), (DUPLICATE_NAME, &reason));
        }
        assert!(
            reason.contains("two processes are running as node b"),
            "{reason}"
        );
        let address = rogue.endpoint.local_addr().unwrap().to_string();
        assert_eq!(reason.matches(&address).count(), 2, "{reason}");
        node.disconnected("b").await;
        // From now on the third process wins, and the node gets no more events about the duplicate.
        let _third = greet(3).await;
        node.connected("b").await;
        for _ in 0..3 {
            assert_eq!(greet(2).await.closed().await.0, DUPLICATE_NAME);
        }
        let mut fourth = greet(4).await;
        assert!(node.disconnected("b").await.contains("restarted"));
        node.connected("b").await;
        fourth.send.write_all(b"\0\0\0\x03new").await.unwrap();
        assert_eq!(node.frame("b").await, "new");
    }
}

#[tokio::test]
async fn a_client_without_a_certificate_is_refused() {
    let authority = Authority::new(&cluster()).unwrap();
    let mut b = Node::with(issued(&authority, "b"), config());
    let rogue = Rogue::anonymous(authority.certificate_pem());
    let connecting = rogue.endpoint.connect(b.address(), "b.shop.dd").unwrap();
    // The handshake may or may not appear to succeed on the client.
    let _connection = connecting.await;
    assert!(b.refused().await.1.contains("no certificate"));
}

#[tokio::test]
async fn a_development_identity_stays_on_this_machine_unless_allowed() {
    let dev = Identity::dev(&cluster(), &id("a"), "secret").unwrap();
    let everywhere = QuicConfig::new(([0, 0, 0, 0], 0).into());
    let error = QuicTransport::bind(dev.clone(), everywhere.clone()).unwrap_err();
    assert!(
        matches!(error, BindError::DevBeyondLoopback { .. }),
        "{error}"
    );
    assert!(
        error.to_string().contains("allow_dev_beyond_loopback"),
        "{error}"
    );

    let mut a = QuicTransport::bind(dev.clone(), config()).unwrap();
    let error = a.connect(&id("b"), "192.0.2.1:7400").unwrap_err();
    assert!(
        error.reason.contains("allow_dev_beyond_loopback"),
        "{error}"
    );

    let allowed = dev.allow_dev_beyond_loopback();
    let mut a = QuicTransport::bind(allowed, everywhere).unwrap();
    a.connect(&id("b"), "192.0.2.1:7400").unwrap();
}

#[test]
fn without_a_runtime_there_is_an_error_and_no_panic() {
    let dev = Identity::dev(&cluster(), &id("a"), "secret").unwrap();
    assert!(matches!(
        QuicTransport::bind(dev, config()),
        Err(BindError::NoRuntime)
    ));
}

#[tokio::test]
async fn a_persistent_refusal_is_reported_once() {
    let (mut a, mut b) = (Node::dev("a"), Node::dev("b"));
    a.dial("c", b.address());
    // The accepting side reports every attempt.
    for _ in 0..3 {
        b.refused().await;
    }
    a.refused().await;
    b.dial("a", a.address());
    assert_eq!(a.event().await, TransportEvent::Connected { peer: id("b") });
}

/// A hand-built authority shared by several clusters, like a company-wide CA.
pub(crate) struct Common {
    certificate: String,
    issuer: rcgen::Issuer<'static, rcgen::KeyPair>,
}

impl Common {
    pub(crate) fn new() -> Self {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.self_signed(&key).unwrap().pem();
        Self {
            certificate,
            issuer: rcgen::Issuer::new(params, key),
        }
    }

    fn issue(&self, name: &str) -> (String, String) {
        let params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        (
            params.signed_by(&key, &self.issuer).unwrap().pem(),
            key.serialize_pem(),
        )
    }

    pub(crate) fn identity(&self, name: &str) -> Identity {
        let (certificate, key) = self.issue(name);
        Identity::from_pem(&self.certificate, &certificate, &key).unwrap()
    }
}
