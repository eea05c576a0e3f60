//! Tests for certificates and authorities that have expired or are not valid yet.

use std::time::{Duration, SystemTime};

use dd_transport_quic::{Authority, Identity};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};

use crate::node::{Node, cluster, config, issued};
use crate::rogue::Rogue;

const DAY: u64 = 24 * 60 * 60;

/// A hand-built authority that can issue certificates with arbitrary validity periods.
struct Dated {
    certificate: String,
    issuer: Issuer<'static, KeyPair>,
}

/// Returns certificate parameters valid from `ago` days ago until `days` days from now.
fn params(name: &str, ago: u64, days: i64) -> CertificateParams {
    let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let now = now.unwrap().as_secs();
    let at = |seconds| date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    params.not_before = at(now - ago * DAY);
    params.not_after = at(now.saturating_add_signed(days * DAY as i64));
    params
}

impl Dated {
    fn new(name: &str, ago: u64, days: i64) -> Self {
        let mut params = params(name, ago, days);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name = rcgen::DistinguishedName::new();
        let common_name = rcgen::DnType::CommonName;
        params.distinguished_name.push(common_name, name);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(params, key);
        Self {
            certificate,
            issuer,
        }
    }

    /// Creates an intermediate authority signed by this one.
    fn intermediate(&self, name: &str, days: i64) -> Self {
        let mut made = Self::new(name, 1, days);
        let mut params = params(name, 1, days);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name = rcgen::DistinguishedName::new();
        let common_name = rcgen::DnType::CommonName;
        params.distinguished_name.push(common_name, name);
        let signed = params.signed_by(made.issuer.key(), &self.issuer);
        made.certificate = signed.unwrap().pem();
        made
    }

    fn issue(&self, node: &str, days: i64) -> (String, String) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let params = params(&format!("{node}.shop.dd"), 1, days);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        (certificate.pem(), key.serialize_pem())
    }
}

fn days_left(identity: &Identity) -> u64 {
    let left = identity.valid_until().duration_since(SystemTime::now());
    (left.unwrap().as_secs() + DAY / 2) / DAY
}

#[test]
fn an_identity_expires_with_the_earliest_certificate_in_its_chain() {
    for (authority, intermediate, leaf, ends) in
        [(90, 60, 30, 30), (90, 20, 30, 20), (10, 20, 30, 10)]
    {
        let authority = Dated::new("top", 1, authority);
        let intermediate = authority.intermediate("middle", intermediate);
        let (certificate, key) = intermediate.issue("a", leaf);
        let chain = format!("{certificate}{}", intermediate.certificate);
        let identity = Identity::from_pem(&authority.certificate, &chain, &key).unwrap();
        assert_eq!(days_left(&identity), ends);
        // An unrelated authority does not affect the expiry.
        let other = Dated::new("other", 1, 5).certificate;
        let both = format!("{other}{}", authority.certificate);
        let identity = Identity::from_pem(&both, &chain, &key).unwrap();
        assert_eq!(days_left(&identity), ends);
    }
}

#[test]
fn a_node_with_an_invalid_authority_fails_to_start_and_suggests_a_fix() {
    let over = Dated::new("old", 100, -1);
    let (certificate, key) = over.issue("a", 30);
    let error = Identity::from_pem(&over.certificate, &certificate, &key).unwrap_err();
    let error = error.to_string();
    assert!(
        error.contains("the authority that issued it expired on")
            && error.contains("--renew-authority"),
        "{error}"
    );
    // Trusting a second, valid authority does not help.
    let other = Dated::new("new", 1, 30);
    let both = format!("{}{}", over.certificate, other.certificate);
    let error = Identity::from_pem(&both, &certificate, &key).unwrap_err();
    assert!(error.to_string().contains("expired on"), "{error}");
}

#[tokio::test]
async fn a_peer_with_an_expired_authority_is_refused_with_a_reason() {
    let over = Dated::new("old", 100, -1);
    let valid = Authority::new(&cluster()).unwrap();
    let own = valid.issue(&"b".parse().unwrap()).unwrap();
    let both = format!("{}{}", over.certificate, valid.certificate_pem());
    let b = Identity::from_pem(&both, own.certificate_pem(), own.key_pem()).unwrap();
    let mut b = Node::with(b, config());
    // Simulate an older version that does not check its own authority's dates.
    let (certificate, key) = over.issue("a", 30);
    let rogue = Rogue::with(valid.certificate_pem(), &certificate, &key);
    let connecting = rogue.endpoint.connect(b.address(), "b.shop.dd").unwrap();
    if let Ok(connection) = crate::node::soon(connecting).await {
        let refused = crate::node::soon(connection.closed()).await;
        assert!(refused.to_string().contains("expired"), "{refused}");
    }
    let (_, reason) = b.refused().await;
    assert!(
        reason.contains("or the authority that issued it, has expired"),
        "{reason}"
    );
    // Outgoing connections to that peer are rejected too.
    let address = rogue.endpoint.local_addr().unwrap();
    tokio::spawn(async move {
        while let Some(incoming) = rogue.endpoint.accept().await {
            // The handshake is expected to fail.
            let _ = incoming.await;
        }
    });
    b.dial("a", address);
    let (_, reason) = b.refused().await;
    assert!(
        reason.contains("or the authority that issued it, has expired"),
        "{reason}"
    );
}

#[tokio::test]
async fn an_authority_can_be_rotated_while_nodes_run() {
    let [old, new] = [0, 1].map(|_| Authority::new(&cluster()).unwrap());
    // Equivalent to `cat old/ca.pem >> new/ca.pem`.
    let both = format!("{}{}", new.certificate_pem(), old.certificate_pem());
    let new = Authority::from_pem(&both, &new.to_pem().1).unwrap();
    let mut a = Node::with(issued(&old, "a"), config());
    let mut b = Node::with(issued(&old, "b"), config());
    // All nodes first trust both authorities, then switch to certificates from the new one.
    for (authority, node) in [(&old, &a), (&old, &b), (&new, &a), (&new, &b)] {
        let name = node.transport.node();
        let own = authority.issue(name).unwrap();
        let identity = Identity::from_pem(&both, own.certificate_pem(), own.key_pem());
        node.transport.renewal().renew(&identity.unwrap()).unwrap();
    }
    a.dial("b", b.address());
    a.connected("b").await;
    b.connected("a").await;
    // A node that still has a certificate from the old authority is accepted too.
    let own = old.issue(&"c".parse().unwrap()).unwrap();
    let late = Identity::from_pem(&both, own.certificate_pem(), own.key_pem()).unwrap();
    let mut c = Node::with(late, config());
    c.dial("a", a.address());
    c.connected("a").await;
    a.connected("c").await;
}
