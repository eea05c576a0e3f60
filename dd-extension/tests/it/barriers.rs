//! Consistency barriers across several stores: after writes, before reads, and between nodes.

use std::num::NonZeroUsize;
use std::time::Duration;

use dd_extension::types::{OrSet, PnCounter};
use dd_extension::{BarrierError, Consistency, Key, StopError, StoreConfig, StoreError, Token};
use dd_testkit::MemoryNetwork;
use tokio::time::Instant;

use crate::node::{Node, cluster_over, id, mesh, soon, until};

const HITS: Key<PnCounter> = Key::new("hits");
const CART: Key<OrSet<String>> = Key::new("cart");
const MAJORITY: Consistency = Consistency::majority();

fn votes(node: &Node) -> bool {
    node.store.status().unwrap().replica.votes
}

/// Starts three nodes and waits until all of them vote in quorums.
async fn three(network: &MemoryNetwork) -> [Node; 3] {
    let nodes = mesh(network, ["a", "b", "c"]).await;
    until(|| nodes.iter().all(votes)).await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn majority_read_sees_majority_write_on_any_node() {
    let network = MemoryNetwork::new();
    let nodes = three(&network).await;
    for n in 0..30 {
        let (writer, reader) = (&nodes[n % 3].store, &nodes[(n / 3 + n) % 3].store);
        let total = (n + 1) as i128;
        writer.update(&HITS, |hits| hits.add(1)).unwrap();
        soon(writer.confirmed(MAJORITY)).await.unwrap();
        soon(reader.refreshed(MAJORITY)).await.unwrap();
        assert_eq!(reader.read(&HITS, |hits| hits.value()), Ok(total));
    }
}

#[tokio::test(start_paused = true)]
async fn one_barrier_confirms_all_writes_before_it() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    for n in 0..100 {
        a.store
            .update(&CART, |cart| cart.insert(&format!("{n}")))
            .unwrap();
    }
    soon(a.store.confirmed(Consistency::All)).await.unwrap();
    for node in [&b, &c] {
        assert_eq!(node.store.read(&CART, |cart| cart.len()), Ok(100));
    }
    // A node that has written nothing has nothing to wait for.
    soon(b.store.confirmed(Consistency::All)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn barrier_timeout_lists_the_nodes_that_answered() {
    let network = MemoryNetwork::new();
    let [a, _b, _c] = three(&network).await;
    network.cut(&id("a"), &id("c"));
    a.store.update(&HITS, |hits| hits.add(3)).unwrap();
    soon(a.store.confirmed(MAJORITY)).await.unwrap();
    let begun = Instant::now();
    let error = soon(a.store.confirmed(Consistency::All)).await.unwrap_err();
    assert_eq!(begun.elapsed().as_secs(), 3, "the deadline");
    let expected = BarrierError::TimedOut {
        needed: 3,
        nodes: 3,
        answered: vec![id("a"), id("b")],
    };
    assert_eq!(error, expected);
    let text = error.to_string();
    assert!(
        text.contains("3 of 3") && text.contains("(a, b)") && text.contains("are kept"),
        "{text}"
    );
    assert_eq!(a.store.read(&HITS, |hits| hits.value()), Ok(3));

    network.cut(&id("a"), &id("b"));
    let error = soon(a.store.refreshed(MAJORITY)).await.unwrap_err();
    let BarrierError::TimedOut { answered, .. } = error else {
        panic!("{error}");
    };
    assert_eq!(answered, [id("a")]);
    soon(a.store.refreshed(Consistency::Local)).await.unwrap();
    network.heal(&id("a"), &id("c"));
    soon(a.store.refreshed(MAJORITY)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn quorum_larger_than_the_cluster_fails_immediately() {
    let node = Node::alone().await;
    let two = Consistency::Nodes(NonZeroUsize::new(2).unwrap());
    let expected = Err(BarrierError::TooFewNodes {
        needed: 2,
        nodes: 1,
    });
    assert_eq!(node.store.confirmed(two).await, expected);
    assert_eq!(node.store.refreshed(two).await, expected);
    for level in [Consistency::Local, MAJORITY, Consistency::All] {
        assert_eq!(soon(node.store.confirmed(level)).await, Ok(()));
        assert_eq!(soon(node.store.refreshed(level)).await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn token_gives_read_your_writes_on_another_node() {
    let network = MemoryNetwork::new();
    let [a, b, _c] = three(&network).await;
    network.cut(&id("a"), &id("b"));
    network.cut(&id("a"), &id("c"));
    a.store.update(&CART, |cart| cart.insert("apple")).unwrap();
    let bytes = a.store.token().unwrap().to_bytes();
    let token = Token::from_bytes(&bytes).unwrap();
    soon(a.store.caught_up_to(&token)).await.unwrap();
    let error = soon(b.store.caught_up_to(&token)).await.unwrap_err();
    assert!(matches!(error, BarrierError::TimedOut { .. }), "{error}");

    network.heal(&id("a"), &id("c"));
    network.heal(&id("a"), &id("b"));
    soon(b.store.caught_up_to(&token)).await.unwrap();
    assert_eq!(b.store.read(&CART, |cart| cart.contains("apple")), Ok(true));
    assert!(Token::from_bytes(&bytes[1..]).is_err());

    let text = token.to_string();
    assert_eq!(text.parse(), Ok(token));
    for wrong in ["7", "zz", "+1", "é", &text[2..], &format!("{text}00")] {
        assert!(wrong.parse::<Token>().is_err(), "{wrong}");
    }
}

#[tokio::test(start_paused = true)]
async fn stopping_the_store_fails_pending_barriers() {
    let network = MemoryNetwork::new();
    let [a, _b, _c] = three(&network).await;
    for other in ["b", "c"] {
        network.cut(&id("a"), &id(other));
    }
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let store = a.store.clone();
    let waiting = tokio::spawn(async move { store.confirmed(MAJORITY).await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(a.dd.stop().await, Err(StopError::TimedOut));
    let ended = soon(waiting).await.unwrap();
    assert_eq!(ended, Err(BarrierError::Store(StoreError::Stopped)));
    let after = a.store.refreshed(MAJORITY).await;
    assert_eq!(after, Err(BarrierError::Store(StoreError::Stopped)));
}

#[tokio::test(start_paused = true)]
async fn bootstrapping_node_counts_towards_quorums_immediately() {
    let network = MemoryNetwork::new();
    let all = ["a", "b", "c"];
    let mut nodes = Vec::new();
    for name in ["a", "b"] {
        let transport = Box::new(network.transport(id(name)));
        let cluster = cluster_over(transport, name, &all).begun_here();
        nodes.push(Node::start(cluster, StoreConfig::default()).await);
    }
    soon(nodes[0].store.refreshed(MAJORITY)).await.unwrap();
    soon(nodes[1].store.refreshed(MAJORITY)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn update_at_applies_immediately_and_confirms_when_awaited() {
    let network = MemoryNetwork::new();
    let [a, b, c] = mesh(&network, ["a", "b", "c"]).await;
    for node in [&a, &b, &c] {
        soon(node.store.ready()).await.unwrap();
    }
    let made = a.store.update_at(MAJORITY, &HITS, |hits| {
        hits.add(2);
        "done"
    });
    let made = made.unwrap();
    // The update is applied before the future is awaited.
    assert_eq!(a.store.read(&HITS, |hits| hits.value()), Ok(2));
    assert_eq!(made.value(), Some(&"done"));
    // The future can move to another task, regardless of what the closure captured.
    let waiting = tokio::spawn(made);
    assert_eq!(soon(waiting).await.unwrap(), Ok("done"));
    drop((b, c));
    let made = a
        .store
        .update_at(MAJORITY, &HITS, |hits| hits.add(1))
        .unwrap();
    let error = soon(made).await.unwrap_err();
    assert!(matches!(error, BarrierError::TimedOut { .. }), "{error}");
    assert_eq!(
        a.store.read(&HITS, |hits| hits.value()),
        Ok(3),
        "the write is kept"
    );
    // A rejected update fails immediately instead of returning a future.
    let long: Key<PnCounter> = Key::of("k".repeat(2_000));
    assert!(
        a.store
            .update_at(MAJORITY, &long, |hits| hits.add(1))
            .is_err()
    );
}
