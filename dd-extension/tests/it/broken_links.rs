//! Checks that owned (ephemeral) keys survive broken links, as long as the node that owns them is
//! still connected to the cluster.

use std::time::Duration;

use dd_extension::transport::{Membership, StaticMembers};
use dd_extension::types::EwFlag;
use dd_extension::{Keys, OwnedKeys, Store, StoreConfig};
use dd_gossip::Time;
use dd_testkit::{MemoryNetwork, TestCluster};
use tokio::time::{sleep, timeout};

use crate::members::three;
use crate::node::{id, until};

const ALIVE: OwnedKeys<EwFlag> = Keys::owned("alive/");
const MINUTE: Duration = Duration::from_secs(60);

fn announce(store: &Store) {
    let key = store.own(&ALIVE, "flag").unwrap();
    store.update(&key, |flag| flag.enable()).unwrap();
}

fn owners(store: &Store) -> usize {
    store.read_all(ALIVE.all()).unwrap().count()
}

/// Asserts that no key changes on `store` for a minute.
async fn assert_stable(store: &Store) {
    let mut changes = store.subscribe_all(ALIVE.all()).unwrap();
    while let Ok(change) = timeout(MINUTE, changes.next()).await {
        let (key, change) = change.unwrap();
        assert!(change.is_initial(), "{key} changed");
    }
}

async fn announced(names: &[&str]) -> TestCluster<StoreConfig> {
    let cluster = TestCluster::with_nodes(StoreConfig::default(), names).await;
    for name in names {
        announce(&cluster.store(name));
    }
    cluster.converged().await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_broken_link_in_a_static_list_deletes_no_owned_keys() {
    let mut cluster = announced(&["a", "b", "c"]).await;
    let a = cluster.store("a");
    cluster.cut("a", "c");
    assert_stable(&a).await;
    assert_eq!(owners(&a), 3);

    // The keys are still deleted once the last route to their owner is gone.
    cluster.crash("b");
    until(|| owners(&a) == 1).await;
}

#[tokio::test(start_paused = true)]
async fn owned_keys_survive_along_a_chain_of_five_nodes_until_their_owner_fails() {
    let names = ["a", "b", "c", "d", "e"];
    let mut cluster = announced(&names).await;
    for (index, one) in names.iter().enumerate() {
        for other in names.iter().skip(index + 2) {
            cluster.cut(one, other);
        }
    }
    assert_stable(&cluster.store("a")).await;

    // The surviving nodes must not keep the failed node alive by repeating each other's reports
    // that it is reachable.
    cluster.crash("e");
    for name in &names[..4] {
        until(|| owners(&cluster.store(name)) == 4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_starts_behind_a_broken_link_deletes_no_owned_keys() {
    let mut cluster = announced(&["a", "b", "c"]).await;
    cluster.cut("a", "c");
    cluster.restart("a").await;
    cluster.converged().await;
    assert_stable(&cluster.store("a")).await;
    assert_eq!(owners(&cluster.store("a")), 2);
}

#[tokio::test(start_paused = true)]
async fn a_broken_link_under_swim_deletes_no_owned_keys() {
    let network = MemoryNetwork::new();
    let nodes = three(&network).await;
    nodes.iter().for_each(|node| announce(&node.store));
    until(|| owners(&nodes[0].store) == 3).await;
    sleep(Duration::from_secs(5)).await;
    network.cut(&id("a"), &id("c"));
    assert_stable(&nodes[0].store).await;
}

#[test]
fn only_valid_reports_from_connected_members_count() {
    let others = ["b", "c"].map(|name| (id(name), name.to_owned()));
    let mut list = StaticMembers::new(id("a"), others);
    let reaches_c = b"\x0a\x01c\x01";
    // Older versions don't report which members they reach. Such a peer is assumed to reach none.
    list.handle_connected(Time::ZERO, &id("b"));
    list.handle_connected(Time::ZERO, &id("stranger"));
    for (from, message) in [
        ("stranger", &reaches_c[..]),
        ("b", b"\x0a\x01c\xff"),
        ("b", b"\x0a\x01z\x01"),
        ("b", b"\x63unknown"),
    ] {
        list.handle_message(Time::ZERO, &id(from), message).unwrap();
        assert!(list.reachable_indirectly().is_empty(), "{message:?}");
    }
    list.handle_message(Time::ZERO, &id("b"), reaches_c)
        .unwrap();
    let truncated = list.handle_message(Time::ZERO, &id("b"), &reaches_c[..3]);
    assert!(truncated.is_err());
    assert_eq!(list.reachable_indirectly(), [id("c")]);
}
