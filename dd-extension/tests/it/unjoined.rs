//! Stores that start while their membership service is still looking for the cluster.

use std::time::Duration;

use dd_extension::transport::{Swim, SwimTiming};
use dd_extension::types::PnCounter;
use dd_extension::{BarrierError, Cluster, Consistency, Durability, Key, Readiness, StoreConfig};
use dd_testkit::MemoryNetwork;
use tokio::time::sleep;

use crate::members::{swim, three};
use crate::node::{Node, cluster_id, id, problems_of, soon, until};

const HITS: Key<PnCounter> = Key::new("hits");
const MAJORITY: Consistency = Consistency::majority();

async fn start(network: &MemoryNetwork, name: &str, seed: Option<&str>) -> Node {
    Node::start(swim(network, name, 1, seed), StoreConfig::default()).await
}

fn votes(node: &Node) -> bool {
    node.store.status().unwrap().replica.votes
}

async fn assert_no_majority(node: &Node) {
    // Only a member accepts writes, and those here are ready.
    let written = node.store.update(&HITS, |hits| hits.add(1));
    assert_eq!(written.is_ok(), node.store.is_ready());
    let (write, read) = tokio::join!(
        node.store.confirmed(MAJORITY),
        node.store.refreshed(MAJORITY)
    );
    let timed_out = |outcome| matches!(outcome, &Err(BarrierError::TimedOut { .. }));
    assert!(timed_out(&read), "on {}: {read:?}", node.store.node());
    match written {
        Ok(()) => assert!(timed_out(&write), "on {}: {write:?}", node.store.node()),
        Err(refusal) => assert_eq!(write, Err(refusal.into())),
    }
}

#[tokio::test(start_paused = true)]
async fn a_joining_node_is_ready_only_with_the_data_of_the_cluster() {
    let network = MemoryNetwork::new();
    let a = start(&network, "a", None).await;
    a.store.update(&HITS, |hits| hits.add(10)).unwrap();
    network.cut(&id("a"), &id("b"));
    network.cut(&id("a"), &id("c"));
    // Nodes b and c reach each other but not the cluster, so neither may become ready.
    let b = start(&network, "b", Some("a")).await;
    let c = start(&network, "c", Some("b")).await;
    sleep(Duration::from_secs(30)).await;
    for node in [&b, &c] {
        assert!(!node.store.is_ready() && !votes(node));
        assert_eq!(node.store.readiness(), Readiness::WaitingForMembers);
        let problem = &problems_of(&node.store, "not_joined")[0];
        assert!(problem.remedy.contains("Swim::of_nodes"), "{problem}");
        assert_eq!(problems_of(&node.store, "catching_up"), []);
        assert_no_majority(node).await;
    }

    network.heal(&id("a"), &id("b"));
    network.heal(&id("a"), &id("c"));
    soon(b.store.ready()).await.unwrap();
    assert_eq!(problems_of(&b.store, "not_joined"), []);
    assert_eq!(b.store.read(&HITS, |hits| hits.value()), Ok(10));
    until(|| c.store.is_ready() && votes(&b) && votes(&c)).await;
    soon(b.store.confirmed(MAJORITY)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn nodes_that_start_before_joining_do_not_make_a_minority_a_majority() {
    let network = MemoryNetwork::new();
    let voters = three(&network).await;
    until(|| voters.iter().all(votes)).await;
    for minority in ["a", "d", "e"] {
        network.cut(&id(minority), &id("b"));
        network.cut(&id(minority), &id("c"));
    }
    let d = start(&network, "d", Some("a")).await;
    let e = start(&network, "e", Some("a")).await;
    until(|| d.store.is_ready() && e.store.is_ready()).await;
    sleep(Duration::from_secs(30)).await;
    for node in [&voters[0], &d, &e] {
        assert_no_majority(node).await;
        assert!(node.store.is_ready());
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_bootstrap_after_their_stores_start_become_ready() {
    for names in [&["a"][..], &["a", "b", "c"]] {
        let network = MemoryNetwork::new();
        let mut nodes = Vec::new();
        for (seed, name) in (1..).zip(names) {
            let mut transport = Box::new(network.transport(id(name)));
            for seed in names {
                dd_extension::Transport::seed(transport.as_mut(), seed).unwrap();
            }
            let swim = Swim::new(
                id(name),
                (*name).to_owned(),
                1,
                false,
                SwimTiming::default(),
                seed,
            );
            let swim = Box::new(swim.of_nodes(names.len()));
            let cluster = Cluster::with_membership(cluster_id(), id(name), transport, swim);
            nodes.push(Node::start(cluster, StoreConfig::default()).await);
        }
        until(|| {
            nodes
                .iter()
                .all(|node| node.store.is_ready() && votes(node))
        })
        .await;
        soon(nodes[0].store.refreshed(MAJORITY)).await.unwrap();
    }
}

#[tokio::test]
async fn a_vote_from_disk_is_no_majority_before_the_node_has_joined() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = StoreConfig::default();
    config.durability = Durability::Acknowledged;
    let start = |generation, seed, config| {
        let cluster = swim(&MemoryNetwork::new(), "a", generation, seed);
        Node::start(cluster.data(directory.path()).unwrap(), config)
    };
    let first = start(1, None, config).await;
    first.store.update(&HITS, |hits| hits.add(1)).unwrap();
    first.dd.stop().await.unwrap();
    drop(first);

    config.deadline = Duration::from_millis(100);
    let second = start(2, Some("b"), config).await;
    assert!(votes(&second) && !second.store.is_ready());
    assert_no_majority(&second).await;
    second.dd.stop().await.unwrap();
}
