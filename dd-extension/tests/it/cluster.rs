//! Convergence of several stores on an in-memory network, across partitions and restarts.

use std::collections::BTreeSet;
use std::time::Duration;

use dd_extension::types::{LwwRegister, MvRegister, OrSet, PnCounter};
use dd_extension::{Key, RemoveError, StoreConfig, StoreError};
use dd_testkit::MemoryNetwork;

use crate::node::{Node, agree, cluster_over, id, is_up, mesh, soon, until};

const HITS: Key<PnCounter> = Key::new("hits");
const CART: Key<OrSet<String>> = Key::new("cart");

#[tokio::test(start_paused = true)]
async fn two_nodes_catch_up_with_each_other() {
    let network = MemoryNetwork::new();
    let a = cluster_over(Box::new(network.transport(id("a"))), "a", &["a", "b"]);
    let a = Node::start(a.begun_here(), StoreConfig::default()).await;
    a.store.update(&CART, |cart| cart.insert("apple")).unwrap();
    a.store.update(&HITS, |hits| hits.add(3)).unwrap();
    let b = Node::in_memory(&network, "b", &["a", "b"]).await;
    // After its initial catch-up, a store has its peer's data.
    soon(b.store.ready()).await.unwrap();
    assert_eq!(b.store.read(&HITS, |hits| hits.value()), Ok(3));
    assert_eq!(b.store.read(&CART, |cart| cart.contains("apple")), Ok(true));
    soon(a.store.ready()).await.unwrap();

    b.store.update(&HITS, |hits| hits.add(4)).unwrap();
    until(|| a.store.read(&HITS, |hits| hits.value()) == Ok(7)).await;
    until(|| agree(&[&a, &b])).await;
    // Members can't be removed from a static member list.
    assert_eq!(a.cluster.remove(&id("b")), Err(RemoveError::Listed));
    until(|| {
        let peers = a.store.status().unwrap().replica.peers;
        peers.iter().all(|peer| peer.up && peer.behind == Some(0))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn remote_subscriber_sees_an_update_atomically() {
    let network = MemoryNetwork::new();
    let [a, b] = mesh(&network, ["a", "b"]).await;
    soon(b.store.ready()).await.unwrap();
    let mut cart = b.store.subscribe(&CART).unwrap();
    assert!(soon(cart.next()).await.unwrap().is_gone());
    for pair in [["apple", "pear"], ["fig", "plum"]] {
        a.store
            .update(&CART, |cart| pair.map(|element| cart.insert(element)))
            .unwrap();
        let change = soon(cart.next()).await.unwrap();
        assert_eq!(change.added().collect::<Vec<_>>(), pair);
        assert_eq!(change.missed(), 0);
    }
    a.store.delete(&CART).unwrap();
    let change = soon(cart.next()).await.unwrap();
    assert!(change.is_gone());
    assert_eq!(change.removed().count(), 4);
}

#[tokio::test(start_paused = true)]
async fn three_nodes_converge_after_concurrent_writes() {
    let network = MemoryNetwork::new();
    let nodes = mesh(&network, ["a", "b", "c"]).await;
    for node in &nodes {
        soon(node.store.ready()).await.unwrap();
    }
    let motd = Key::<LwwRegister<String>>::new("motd");
    for round in 0..50 {
        for node in &nodes {
            let name = node.store.node().to_string();
            node.store.update(&HITS, |hits| hits.add(1)).unwrap();
            let element = format!("{name}{round}");
            node.store
                .update(&CART, |cart| cart.insert(&element))
                .unwrap();
            node.store.update(&motd, |motd| motd.set(&name)).unwrap();
        }
        tokio::task::yield_now().await;
    }
    let [a, b, c] = &nodes;
    until(|| agree(&[a, b, c])).await;
    let mut texts = BTreeSet::new();
    for node in &nodes {
        assert_eq!(node.store.read(&HITS, |hits| hits.value()), Ok(150));
        assert_eq!(node.store.read(&CART, |cart| cart.len()), Ok(150));
        let text = node.store.read(&motd, |motd| motd.get()).unwrap();
        texts.insert(text.unwrap());
    }
    assert_eq!(texts.len(), 1);
    // Every node has a distinct replica ID.
    let ids: BTreeSet<_> = nodes.iter().map(|node| node.store.replica_id()).collect();
    assert_eq!(ids.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn both_sides_of_a_partition_write_and_heal() {
    let network = MemoryNetwork::new();
    let [a, b, c] = mesh(&network, ["a", "b", "c"]).await;
    let title = Key::<MvRegister<String>>::new("title");
    a.store.update(&CART, |cart| cart.insert("apple")).unwrap();
    a.store.update(&HITS, |hits| hits.add(10)).unwrap();
    until(|| agree(&[&a, &b, &c])).await;

    network.cut(&id("a"), &id("c"));
    network.cut(&id("b"), &id("c"));
    until(|| !is_up(&c.store, "a") && !is_up(&a.store, "c")).await;
    // Make conflicting changes on the two sides: remove and insert an element, delete and increment
    // a counter, and write the same register.
    a.store.update(&CART, |cart| cart.remove("apple")).unwrap();
    c.store.update(&CART, |cart| cart.insert("apple")).unwrap();
    a.store.delete(&HITS).unwrap();
    c.store.update(&HITS, |hits| hits.add(1)).unwrap();
    for (node, text) in [(&a, "ours"), (&c, "theirs")] {
        let text = text.to_owned();
        node.store.update(&title, |title| title.set(&text)).unwrap();
    }
    // a and b converge with each other, but not with c.
    until(|| agree(&[&a, &b])).await;
    assert!(!agree(&[&a, &c]));
    assert_eq!(b.store.read(&CART, |cart| cart.len()), Ok(0));
    assert_eq!(c.store.read(&HITS, |hits| hits.value()), Ok(11));

    network.heal(&id("a"), &id("c"));
    network.heal(&id("b"), &id("c"));
    until(|| agree(&[&a, &b, &c])).await;
    for node in [&a, &b, &c] {
        assert_eq!(
            node.store.read(&CART, |cart| cart.contains("apple")),
            Ok(true)
        );
        assert_eq!(node.store.read(&HITS, |hits| hits.value()), Ok(1));
        let values = node.store.read(&title, |title| title.values()).unwrap();
        assert_eq!(values.unwrap(), ["ours", "theirs"]);
    }
}

#[tokio::test(start_paused = true)]
async fn deletes_stay_deleted_and_leave_nothing_behind() {
    let network = MemoryNetwork::new();
    let [a, b] = mesh(&network, ["a", "b"]).await;
    a.store.update(&CART, |cart| cart.insert("apple")).unwrap();
    until(|| agree(&[&a, &b])).await;
    b.store.delete(&CART).unwrap();
    until(|| agree(&[&a, &b])).await;
    assert!(!a.store.get(&CART).unwrap().exists());
    // The tombstone is collected once all nodes have seen it.
    for node in [&a, &b] {
        until(|| node.store.status().unwrap().replica.records == 0).await;
        assert_eq!(node.store.status().unwrap().replica.keys, 0);
    }
    // The key can be reused.
    a.store.update(&CART, |cart| cart.insert("pear")).unwrap();
    until(|| agree(&[&a, &b])).await;
    assert_eq!(b.store.read(&CART, |cart| cart.contains("pear")), Ok(true));
}

#[tokio::test(start_paused = true)]
async fn node_that_lost_its_data_recovers_from_peers() {
    let network = MemoryNetwork::new();
    let [a, b] = mesh(&network, ["a", "b"]).await;
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    b.store.update(&HITS, |hits| hits.add(1)).unwrap();
    until(|| agree(&[&a, &b])).await;
    let before = b.store.replica_id();
    b.dd.stop().await.unwrap();
    until(|| !is_up(&a.store, "b")).await;

    let b = Node::in_memory(&network, "b", &["a", "b"]).await;
    assert_ne!(b.store.replica_id(), before);
    soon(b.store.ready()).await.unwrap();
    assert_eq!(b.store.read(&HITS, |hits| hits.value()), Ok(2));
    // New increments add to those of the previous incarnation.
    b.store.update(&HITS, |hits| hits.add(1)).unwrap();
    until(|| a.store.read(&HITS, |hits| hits.value()) == Ok(3)).await;
}

#[tokio::test(start_paused = true)]
async fn stop_pushes_recent_writes_to_peers() {
    let network = MemoryNetwork::new();
    let [a, b] = mesh(&network, ["a", "b"]).await;
    soon(a.store.ready()).await.unwrap();
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    a.dd.stop().await.unwrap();
    // Only `a` had the write, so it must have been handed over during the stop.
    until(|| b.store.read(&HITS, |hits| hits.value()) == Ok(1)).await;
}

#[test]
fn a_stop_does_not_wait_for_a_peer_that_was_killed_while_another_has_everything() {
    let runtime = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_time().start_paused(true).build().unwrap()
    };
    let (running, killed) = (runtime(), runtime());
    let network = MemoryNetwork::with_queue(1, 1);
    let all = ["a", "b", "c"];
    let (a, b) = running.block_on(async {
        let a = Node::in_memory(&network, "a", &all).await;
        (a, Node::in_memory(&network, "b", &all).await)
    });
    let c = killed.block_on(Node::in_memory(&network, "c", &all));
    while !is_up(&a.store, "c") || !a.store.is_ready() || !b.store.is_ready() {
        running.block_on(async { tokio::time::sleep(Duration::from_millis(1)).await });
        killed.block_on(async { tokio::time::sleep(Duration::from_millis(1)).await });
    }
    // From here on, `c`'s runtime is no longer driven, so `c` is unresponsive although its
    // connections stay open.
    running.block_on(async {
        for _ in 0..3 {
            a.store.update(&HITS, |hits| hits.add(1)).unwrap();
            until(|| {
                b.store.read(&HITS, |hits| hits.value()) == a.store.read(&HITS, |hits| hits.value())
            })
            .await;
        }
        a.store.update(&HITS, |hits| hits.add(1)).unwrap();
        let began = tokio::time::Instant::now();
        a.dd.stop().await.unwrap();
        assert!(
            began.elapsed() < Duration::from_secs(3),
            "{:?}",
            began.elapsed()
        );
        until(|| b.store.read(&HITS, |hits| hits.value()) == Ok(4)).await;
    });
    drop(c);
}

#[tokio::test(start_paused = true)]
async fn large_value_replicates_under_backpressure() {
    // With a one-frame queue, the sender repeatedly hits backpressure and has to resume.
    let network = MemoryNetwork::with_queue(1, 1);
    let [a, b] = mesh(&network, ["a", "b"]).await;
    soon(b.store.ready()).await.unwrap();
    let blob = Key::<LwwRegister<Vec<u8>>>::new("blob");
    let bytes: Vec<u8> = (0..1_000_000u32).map(|n| n as u8).collect();
    a.store.update(&blob, |blob| blob.set(&bytes)).unwrap();
    let mut blobs = b.store.subscribe(&blob).unwrap();
    while soon(blobs.next()).await.unwrap().is_gone() {}
    let received = b.store.read(&blob, |blob| blob.get()).unwrap();
    assert_eq!(received.unwrap(), Some(bytes));
    until(|| agree(&[&a, &b])).await;
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ready_waits_for_a_peer_and_is_cancel_safe() {
        let network = MemoryNetwork::new();
        let a = Node::in_memory(&network, "a", &["a", "b"]).await;
        let day = std::time::Duration::from_secs(24 * 60 * 60);
        let waited = tokio::time::timeout(day, a.store.ready()).await;
        assert!(waited.is_err(), "there was nobody to catch up with");
        assert_eq!(a.store.get(&HITS).err(), Some(StoreError::NotReady));
        let _b = Node::in_memory(&network, "b", &["a", "b"]).await;
        soon(a.store.ready()).await.unwrap();
        // A node without peers is ready immediately.
        soon(Node::alone().await.store.ready()).await.unwrap();
    }
}
