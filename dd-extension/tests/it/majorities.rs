//! Majority barriers while members join, restart and are removed.

use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{BarrierError, Consistency, Key, MemberState, StoreConfig};
use dd_testkit::MemoryNetwork;

use crate::members::{state, swim, three};
use crate::node::{Node, id, soon, until};

const HITS: Key<PnCounter> = Key::new("hits");
const MAJORITY: Consistency = Consistency::majority();

fn votes(node: &Node) -> bool {
    node.store.status().unwrap().replica.votes
}

async fn three_voters(network: &MemoryNetwork) -> [Node; 3] {
    let nodes = three(network).await;
    until(|| nodes.iter().all(votes)).await;
    nodes
}

/// Calls `change` for every link between the two sides.
fn links(one: &[&str], other: &[&str], change: impl Fn(&str, &str)) {
    for a in one {
        for b in other {
            change(a, b);
        }
    }
}

async fn join(network: &MemoryNetwork, name: &str, generation: u64) -> Node {
    let cluster = swim(network, name, generation, Some("a"));
    // Like `Cluster::join`, learn the members before the store starts.
    until(|| cluster.members().len() >= 3).await;
    Node::start(cluster, StoreConfig::default()).await
}

#[tokio::test(start_paused = true)]
async fn new_nodes_do_not_make_a_minority_a_majority() {
    let network = MemoryNetwork::new();
    let [a, b, _c] = three_voters(&network).await;
    let minority = ["a", "d", "e", "f", "g"];
    links(&minority, &["b", "c"], |a, b| network.cut(&id(a), &id(b)));
    let mut side = vec![a];
    for name in &minority[1..] {
        side.push(join(&network, name, 1).await);
        tokio::time::sleep(Duration::from_secs(10)).await;
        for node in &side {
            node.store.update(&HITS, |hits| hits.add(1)).unwrap();
            let outcome = node.store.confirmed(MAJORITY).await;
            assert!(
                matches!(&outcome, Err(BarrierError::TimedOut { needed, answered, .. })
                    if answered.len() < *needed),
                "on {} after {name} joined: {outcome:?}",
                node.cluster.node()
            );
        }
    }
    // The new nodes don't count towards majorities yet, but waiting for a fixed number of copies
    // already works.
    let copies = Consistency::nodes(5).unwrap();
    soon(side[0].store.confirmed(copies)).await.unwrap();
    soon(b.store.refreshed(MAJORITY)).await.unwrap();

    links(&minority, &["b", "c"], |a, b| network.heal(&id(a), &id(b)));
    until(|| side.iter().all(votes)).await;
    for node in &side {
        soon(node.store.confirmed(MAJORITY)).await.unwrap();
    }
    soon(b.store.refreshed(MAJORITY)).await.unwrap();
    assert_eq!(b.store.read(&HITS, |hits| hits.value()), Ok(14));
}

#[tokio::test(start_paused = true)]
async fn new_nodes_do_not_make_a_majority_after_a_removal() {
    let network = MemoryNetwork::new();
    let [a, b, _c] = three_voters(&network).await;
    links(&["a", "d"], &["b", "c"], |a, b| network.cut(&id(a), &id(b)));
    let _d = join(&network, "d", 1).await;
    until(|| state(&a, "c") == Some(MemberState::Down)).await;
    a.cluster.remove(&id("c")).unwrap();
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let outcome = a.store.confirmed(MAJORITY).await;
    assert!(matches!(outcome, Err(BarrierError::TimedOut { .. })));
    // This read would have missed the write.
    soon(b.store.refreshed(MAJORITY)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_waiting_write_needs_a_larger_majority_after_a_join() {
    let network = MemoryNetwork::new();
    let [a, _b, _c] = three_voters(&network).await;
    links(&["a", "d"], &["b", "c"], |a, b| network.cut(&id(a), &id(b)));
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let wait_across_join = async {
        loop {
            let error = a.store.confirmed(MAJORITY).await.unwrap_err();
            if state(&a, "d").is_some() {
                return error.to_string();
            }
        }
    };
    let (error, _d) = tokio::join!(soon(wait_across_join), join(&network, "d", 1));
    assert!(error.contains("3 of 4"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn waiting_barriers_need_fewer_nodes_after_a_removal() {
    let network = MemoryNetwork::new();
    let [a, _b, c] = three_voters(&network).await;
    drop(c);
    until(|| state(&a, "c") == Some(MemberState::Down)).await;
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let outcomes = tokio::join!(
        a.store.confirmed(Consistency::All),
        a.store.refreshed(Consistency::All),
        async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            a.cluster.remove(&id("c"))
        },
    );
    assert_eq!(outcomes, (Ok(()), Ok(()), Ok(())));
}

#[tokio::test(start_paused = true)]
async fn a_restarted_member_confirms_writes_while_another_is_down() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three_voters(&network).await;
    drop((b, c));
    until(|| state(&a, "b") == Some(MemberState::Down)).await;
    let b = join(&network, "b", 2).await;
    until(|| state(&a, "b") == Some(MemberState::Up) && state(&b, "c").is_some()).await;
    for node in [&a, &b] {
        node.store.update(&HITS, |hits| hits.add(1)).unwrap();
        soon(node.store.confirmed(MAJORITY)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn bootstrapping_node_of_five_confirms_with_two_members_down() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three_voters(&network).await;
    let others = [join(&network, "d", 1).await, join(&network, "e", 1).await];
    until(|| others.iter().all(votes) && state(&a, "e").is_some()).await;
    drop((b, c));
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    soon(a.store.confirmed(MAJORITY)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn static_peer_list_confirms_as_soon_as_its_last_node_has_started() {
    let network = MemoryNetwork::new();
    let a = Node::in_memory(&network, "a", &["a", "b", "c"]).await;
    let _b = Node::in_memory(&network, "b", &["a", "b", "c"]).await;
    let refusal = dd_extension::StoreError::NotReady;
    assert_eq!(a.store.confirmed(MAJORITY).await, Err(refusal.into()));
    let _c = Node::in_memory(&network, "c", &["a", "b", "c"]).await;
    soon(a.store.ready()).await.unwrap();
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    soon(a.store.confirmed(MAJORITY)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn two_partitioned_nodes_cannot_hand_over_to_each_other() {
    let network = MemoryNetwork::new();
    let [a, _b, _c] = three_voters(&network).await;
    let (d, e) = (join(&network, "d", 1).await, join(&network, "e", 1).await);
    until(|| {
        [&a, &d, &e]
            .iter()
            .all(|node| node.cluster.members().len() == 5)
    })
    .await;
    let (minority, majority) = (["d", "e"], ["a", "b", "c"]);
    links(&minority, &majority, |a, b| network.cut(&id(a), &id(b)));
    d.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let outcome = d.store.handed_over().await;
    assert!(
        matches!(outcome, Err(BarrierError::TimedOut { .. })),
        "{outcome:?}"
    );
    links(&minority, &majority, |a, b| network.heal(&id(a), &id(b)));
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(d.store.handed_over().await, Ok(()));
}
