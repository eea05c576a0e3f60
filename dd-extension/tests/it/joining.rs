//! Nodes started with identical settings, over real QUIC on localhost.

use std::net::SocketAddr;
use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{Cluster, ClusterConfig, Identity, JoinError, Key, MemberState, StoreConfig};

use crate::node::{Node, agree, cluster_id, id, soon, until_real};

const HITS: Key<PnCounter> = Key::new("hits");

fn free_address() -> SocketAddr {
    dd_testkit::free_address().unwrap()
}

/// Returns a configuration that differs between nodes only in `name` and `listen`.
pub(crate) fn config(name: &str, listen: SocketAddr, all: &[SocketAddr]) -> ClusterConfig {
    let identity = Identity::dev(&cluster_id(), &id(name), "a secret").unwrap();
    let config = ClusterConfig::new(listen)
        .identity(identity)
        .nodes(all.len());
    let config = config.transport(|quic| {
        quic.backoff_min = Duration::from_millis(5);
        quic.backoff_max = Duration::from_millis(50);
    });
    let seeds = all.iter().map(ToString::to_string);
    seeds.fold(config, ClusterConfig::seed)
}

async fn start(name: &str, listen: SocketAddr, all: &[SocketAddr]) -> Node {
    let cluster = soon(Cluster::join_or_bootstrap(config(name, listen, all)));
    Node::start(cluster.await.unwrap(), StoreConfig::local()).await
}

#[tokio::test]
async fn identically_configured_nodes_form_one_cluster_and_rejoin_it() {
    let all = [free_address(), free_address(), free_address()];
    let (a, b, c) = tokio::join!(
        start("a", all[0], &all),
        start("b", all[1], &all),
        start("c", all[2], &all)
    );
    for node in [&a, &b, &c] {
        soon(node.store.ready()).await.unwrap();
        node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    }
    until_real(|| agree(&[&a, &b, &c])).await;
    // Restart the node that bootstrapped the cluster, with the same configuration.
    a.dd.stop().await.unwrap();
    drop(a);
    let a = start("a", all[0], &all).await;
    soon(a.store.ready()).await.unwrap();
    assert_eq!(a.store.read(&HITS, |hits| hits.value()), Ok(3));
    assert_eq!(a.cluster.members().len(), 3);
}

/// Its first check of the seeds was before it had connected.
#[tokio::test]
async fn an_additional_node_with_a_disk_leaves_if_it_stops_right_after_its_start() {
    let data = tempfile::tempdir().unwrap();
    let named = [free_address(), free_address()];
    let start = async |name: &str, listen| {
        let config = config(name, listen, &named).data(data.path().join(name));
        let cluster = soon(Cluster::join_or_bootstrap(config)).await.unwrap();
        Node::start(cluster, StoreConfig::local()).await
    };
    let (a, b) = tokio::join!(start("a", named[0]), start("b", named[1]));
    let votes = |node: &Node| node.store.status().unwrap().replica.votes;
    until_real(|| votes(&a) && votes(&b)).await;
    let c = start("c", free_address()).await;
    c.dd.stop().await.unwrap();
    let state = || crate::members::state(&a, "c");
    until_real(|| matches!(state(), Some(MemberState::Left | MemberState::Down))).await;
    assert_eq!(state(), Some(MemberState::Left));
}

#[tokio::test]
async fn single_node_bootstraps_and_a_second_does_not_bootstrap_another_cluster() {
    let (first, other) = (free_address(), free_address());
    let late = soon(Cluster::join_or_bootstrap(config("b", other, &[first])));
    let late = tokio::spawn(late);
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert!(!late.is_finished(), "the node must not bootstrap a cluster");
    let a = config("a", first, &[first, other]).nodes(1);
    let a = soon(Cluster::join_or_bootstrap(a)).await.unwrap();
    let b = late.await.unwrap().unwrap();
    assert_eq!(b.members().len(), 2);
    // Each may use its store as soon as that has started.
    let start = async |cluster| {
        let node = Node::start(cluster, StoreConfig::local()).await;
        node.store.update(&HITS, |hits| hits.add(1)).unwrap();
        node
    };
    tokio::join!(start(a), start(b));
}

#[tokio::test]
async fn joining_nodes_do_not_bootstrap_together() {
    let all = [free_address(), free_address()];
    let join = |at: usize, name| {
        let config = config(name, all[at], &all).join_timeout(Duration::from_secs(3));
        soon(Cluster::join(config))
    };
    // Both joins must time out. With `join_or_bootstrap`, the two nodes would form a cluster after
    // one second.
    let (a, b) = tokio::join!(join(0, "a"), join(1, "b"));
    for error in [a.unwrap_err(), b.unwrap_err()] {
        assert!(matches!(error, JoinError::NoAnswer { .. }), "{error}");
    }
}

#[tokio::test]
async fn join_errors_name_the_missing_setting() {
    let listen = free_address();
    let identity = Identity::dev(&cluster_id(), &id("a"), "a secret").unwrap();
    let bare = ClusterConfig::new(listen).identity(identity);
    let join = async |config| Cluster::join_or_bootstrap(config).await.unwrap_err();
    let error = join(bare.clone()).await;
    assert!(matches!(error, JoinError::Nodes), "{error}");
    let error = join(bare.clone().nodes(0)).await;
    assert!(error.to_string().contains("nodes"), "{error}");
    let error = join(bare.clone().nodes(3)).await;
    assert!(matches!(error, JoinError::NoSeeds), "{error}");
    let error = join(bare.nodes(1).advertise("0.0.0.0:1")).await;
    assert!(error.to_string().contains("all addresses"), "{error}");
}
