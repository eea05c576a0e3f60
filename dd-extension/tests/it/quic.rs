//! Stores over real QUIC on localhost: authentication, refusals, stopping and restarting.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dd_extension::types::{OrSet, PnCounter};
use dd_extension::{
    Authority, Cluster, ClusterConfig, Identity, JoinError, Key, StartError, Store, StoreConfig,
};
use dd_transport_quic::BindError;

use crate::node::{Node, agree, cluster_id, id, is_up, soon, until_real};
use crate::warnings::Warnings;

const HITS: Key<PnCounter> = Key::new("hits");
const CART: Key<OrSet<String>> = Key::new("cart");

fn dev(name: &str) -> Identity {
    Identity::dev(&cluster_id(), &id(name), "a secret").unwrap()
}

fn issued(authority: &Authority, name: &str) -> Identity {
    let issued = authority.issue(&id(name)).unwrap();
    let ca = authority.certificate_pem();
    Identity::from_pem(ca, issued.certificate_pem(), issued.key_pem()).unwrap()
}

/// Returns a configuration that listens on a free port and reconnects quickly.
fn config(identity: Identity) -> ClusterConfig {
    ClusterConfig::new(([127, 0, 0, 1], 0).into())
        .identity(identity)
        .transport(|quic| {
            quic.backoff_min = Duration::from_millis(5);
            quic.backoff_max = Duration::from_millis(50);
        })
}

fn address(node: &Node) -> String {
    node.cluster.local_addr().unwrap().to_string()
}

/// Starts a node that dials the already running `peers`. Only one side has to dial.
async fn join(identity: Identity, peers: &[(&str, &Node)]) -> Node {
    let mut config = config(identity);
    for (name, node) in peers {
        config = config.peer(*name, address(node));
    }
    let cluster = if peers.is_empty() {
        Cluster::bootstrap(config).await.unwrap()
    } else {
        Cluster::join(config).await.unwrap()
    };
    Node::start(cluster, StoreConfig::local()).await
}

fn refusals(store: &Store) -> Vec<(String, String)> {
    store.status().unwrap().refusals
}

/// Waits for a refusal, and asserts that every refusal mentions `whom` and `why`.
async fn refused(store: &Store, whom: &str, why: &str) {
    until_real(|| !refusals(store).is_empty()).await;
    for (who, reason) in refusals(store) {
        assert!(who.contains(whom), "{who} instead of {whom}");
        assert!(reason.contains(why), "{reason:?} says nothing of {why:?}");
    }
}

#[tokio::test]
async fn three_development_nodes_agree() {
    let a = join(dev("a"), &[]).await;
    let b = join(dev("b"), &[("a", &a)]).await;
    let c = join(dev("c"), &[("a", &a), ("b", &b)]).await;
    for node in [&b, &c] {
        soon(node.store.ready()).await.unwrap();
    }
    let mut changes = b.store.subscribe(&CART).unwrap();
    assert!(soon(changes.next()).await.unwrap().is_gone());
    a.store.update(&CART, |cart| cart.insert("apple")).unwrap();
    let change = soon(changes.next()).await.unwrap();
    assert_eq!(change.added().collect::<Vec<_>>(), ["apple"]);

    c.store.update(&CART, |cart| cart.remove("apple")).unwrap();
    for node in [&a, &b, &c] {
        node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    }
    until_real(|| agree(&[&a, &b, &c])).await;
    for node in [&a, &b, &c] {
        assert_eq!(node.store.read(&HITS, |hits| hits.value()), Ok(3));
        assert_eq!(refusals(&node.store), []);
    }
    let transport = a.store.status().unwrap().transport;
    assert!(transport.frames_sent > 0 && transport.bytes_received > 0);
    for node in [&a, &b, &c] {
        node.dd.stop().await.unwrap();
    }
}

#[tokio::test]
async fn certificate_from_another_authority_is_refused() {
    let (ours, theirs) = (Authority::new(&cluster_id()), Authority::new(&cluster_id()));
    let a = join(issued(&ours.unwrap(), "a"), &[]).await;
    let b = join(issued(&theirs.unwrap(), "b"), &[("a", &a)]).await;
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    // Both sides report the reason and the peer: the dialler by name, the listener by address.
    refused(&b.store, &format!("a at {}", address(&a)), "authority").await;
    refused(&a.store, "127.0.0.1", "authority").await;
    assert!(!is_up(&a.store, "b") && !is_up(&b.store, "a"));
    assert_eq!(b.store.status().unwrap().replica.keys, 0);
    assert_eq!(b.store.readiness(), dd_extension::Readiness::Refused);
    assert_eq!(a.store.update(&HITS, |hits| hits.add(1)), Ok(()));
}

#[tokio::test]
async fn refusals_before_the_store_started_are_reported() {
    let [ours, theirs] = [(); 2].map(|()| Authority::new(&cluster_id()).unwrap());
    let a = join(issued(&ours, "a"), &[]).await;
    // b is refused at its first seed, and only later finds its own cluster at the second.
    let second = dd_testkit::free_address().unwrap();
    let (progress, mut waiting) = tokio::sync::watch::channel(String::new());
    let searching = config(issued(&theirs, "b")).nodes(2).tell_waiting(progress);
    let searching = searching.seed(address(&a)).seed(second.to_string());
    let (cluster, _c) = tokio::join!(soon(Cluster::join_or_bootstrap(searching)), async {
        let is_refused = waiting.wait_for(|text| text.contains("authority"));
        soon(is_refused).await.unwrap();
        let c = ClusterConfig::new(second).identity(issued(&theirs, "c"));
        Node::start(Cluster::bootstrap(c).await.unwrap(), StoreConfig::local()).await
    });
    let b = Node::start(cluster.unwrap(), StoreConfig::local()).await;
    let told = refusals(&b.store);
    let of_seed = |(whom, why): &(String, String)| {
        *whom == format!("seed {}", address(&a)) && why.contains("authority")
    };
    assert!(told.iter().any(of_seed), "{told:?}");
}

#[tokio::test]
async fn another_secret_is_refused() {
    let a = join(dev("a"), &[]).await;
    let other = Identity::dev(&cluster_id(), &id("b"), "another secret").unwrap();
    let b = join(other, &[("a", &a)]).await;
    refused(&b.store, "a at ", "secret").await;
    refused(&a.store, "127.0.0.1", "secret").await;
}

#[tokio::test]
async fn peer_with_an_unexpected_name_is_refused() {
    let authority = Authority::new(&cluster_id()).unwrap();
    let a = join(issued(&authority, "a"), &[]).await;
    // The peer list is wrong: the address given for c belongs to a.
    let b = join(issued(&authority, "b"), &[("c", &a)]).await;
    let whom = format!("c at {}", address(&a));
    refused(&b.store, &whom, "does not match the expected node").await;
    refused(&a.store, "127.0.0.1", "b dialled c, but a answered").await;
    assert!(!is_up(&a.store, "b"));
}

#[tokio::test]
async fn refused_stranger_does_not_block_other_peers() {
    let authority = Authority::new(&cluster_id()).unwrap();
    let a = join(issued(&authority, "a"), &[]).await;
    let stranger = issued(&Authority::new(&cluster_id()).unwrap(), "x");
    let x = join(stranger, &[("a", &a)]).await;
    refused(&a.store, "127.0.0.1", "authority").await;
    let b = join(issued(&authority, "b"), &[("a", &a)]).await;
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    until_real(|| agree(&[&a, &b])).await;
    assert!(!is_up(&a.store, "x") && is_up(&a.store, "b"));
    assert_eq!(x.store.status().unwrap().replica.keys, 0);
}

#[tokio::test]
async fn start_after_stop_is_a_new_incarnation_that_catches_up() {
    let a = join(dev("a"), &[]).await;
    let b = join(dev("b"), &[("a", &a)]).await;
    soon(b.store.ready()).await.unwrap();
    b.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let before = b.store.replica_id();
    b.dd.stop().await.unwrap();
    a.store.update(&HITS, |hits| hits.add(2)).unwrap();

    // Restart with the same cluster and address.
    let store = b.dd.start(&b.cluster, StoreConfig::local()).await.unwrap();
    assert!(store.replica_id() > before);
    assert_eq!(store.replica_id().node(), before.node());
    soon(store.ready()).await.unwrap();
    assert_eq!(store.read(&HITS, |hits| hits.value()), Ok(3));
    store.update(&HITS, |hits| hits.add(4)).unwrap();
    until_real(|| a.store.read(&HITS, |hits| hits.value()) == Ok(7)).await;
}

#[tokio::test]
async fn address_in_use_is_an_error() {
    let a = join(dev("a"), &[]).await;
    let taken = a.cluster.local_addr().unwrap();
    let config = ClusterConfig::new(taken).identity(dev("b"));
    let error = Cluster::bootstrap(config).await.unwrap_err();
    assert!(
        matches!(&error, JoinError::Bind(BindError::Socket { address, .. }) if *address == taken),
        "{error}"
    );
    // A second store can't use the cluster until the first has stopped.
    let second = dd_extension::DistributedData::new();
    let error = second.start(&a.cluster, StoreConfig::default()).await;
    assert!(matches!(error, Err(StartError::InUse)), "{error:?}");
    a.dd.stop().await.unwrap();
    let store = second.start(&a.cluster, StoreConfig::default()).await;
    assert_eq!(store.unwrap().node(), &id("a"));
}

#[tokio::test]
async fn a_development_identity_stays_on_this_machine_unless_allowed() {
    let everywhere = ClusterConfig::new(([0, 0, 0, 0], 0).into());
    let error = Cluster::bootstrap(everywhere.clone().identity(dev("a"))).await;
    let error = error.unwrap_err();
    assert!(
        matches!(error, JoinError::Bind(BindError::DevBeyondLoopback { .. })),
        "{error}"
    );
    assert!(error.to_string().contains("127.0.0.1"), "{error}");

    let far = config(dev("a")).peer("b", "192.0.2.1:7400");
    let error = Cluster::join(far).await.unwrap_err();
    assert!(matches!(error, JoinError::Peer { .. }), "{error}");

    let allowed = dev("a").allow_dev_beyond_loopback();
    let everywhere = everywhere.identity(allowed).advertise("127.0.0.1:7400");
    drop(Cluster::bootstrap(everywhere).await.unwrap());
}

#[tokio::test]
async fn invalid_configuration_is_an_error() {
    let listen = ([127, 0, 0, 1], 0).into();
    let error = Cluster::bootstrap(ClusterConfig::new(listen))
        .await
        .unwrap_err();
    assert!(matches!(error, JoinError::NoIdentity), "{error}");
    // The identity is checked before the seeds.
    let error = Cluster::join(ClusterConfig::new(listen)).await.unwrap_err();
    assert!(matches!(error, JoinError::NoIdentity), "{error}");
    let error = Cluster::join(config(dev("a")).peer("No Name", "127.0.0.1:1"));
    let error = error.await.unwrap_err();
    assert!(matches!(error, JoinError::Name(_)), "{error}");
    let error = Cluster::join(config(dev("a")).peer("b", "127.0.0.1"));
    let error = error.await.unwrap_err();
    assert!(error.to_string().starts_with("peer b: "), "{error}");
    // A node ignores its own entry, so all nodes can share one peer list.
    let cluster = Cluster::join(config(dev("a")).peer("a", "127.0.0.1:1")).await;
    let node = Node::start(cluster.unwrap(), StoreConfig::local()).await;
    soon(node.store.ready()).await.unwrap();
}

/// The default provider is global, so no other test in this binary may install one.
#[tokio::test]
async fn the_default_tls_provider_belongs_to_the_application() {
    let a = join(dev("a"), &[]).await;
    // It has no algorithms, so any handshake that used it would fail.
    let unusable = rustls::crypto::CryptoProvider {
        cipher_suites: Vec::new(),
        kx_groups: Vec::new(),
        ..Arc::unwrap_or_clone(dd_identity::tls::provider())
    };
    let installed = unusable.install_default();
    assert!(installed.is_ok(), "starting a node has set the default");

    let b = join(dev("b"), &[("a", &a)]).await;
    a.store.update(&HITS, |hits| hits.add(3)).unwrap();
    until_real(|| b.store.read(&HITS, |hits| hits.value()) == Ok(3)).await;
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn certificate_expiry_is_reported_and_logged() {
        let warnings = Warnings::containing("the certificate");
        let _here = tracing::subscriber::set_default(warnings.clone());
        let said = || warnings.0.lock().unwrap().clone();
        let authority = Authority::new(&cluster_id()).unwrap();
        let of = |seconds| {
            let valid = Duration::from_secs(seconds);
            let issued = authority.issue_for(&id("a"), valid).unwrap();
            let ca = authority.certificate_pem();
            Identity::from_pem(ca, issued.certificate_pem(), issued.key_pem()).unwrap()
        };
        let (short, long) = (of(3), of(3600));
        let until = short.valid_until();
        let a = join(short, &[]).await;
        assert_eq!(a.cluster.valid_until(), Some(until));
        assert_eq!(a.store.status().unwrap().valid_until, Some(until));
        until_real(|| said().len() == 2).await;
        assert!(SystemTime::now() >= until);
        assert!(said()[0].contains("expires soon"), "{:?}", said());
        assert!(said()[1].contains("has expired"), "{:?}", said());
        assert!(said()[1].contains("node=a"), "{:?}", said());

        let until = long.valid_until();
        a.cluster.renew(long).unwrap();
        assert_eq!(a.cluster.valid_until(), Some(until));
        assert_eq!(a.store.status().unwrap().valid_until, Some(until));
        a.dd.stop().await.unwrap();
        assert_eq!(a.cluster.valid_until(), Some(until));
    }
}
