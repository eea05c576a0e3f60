//! Nodes that have reached their memory limit.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use dd_extension::by_bytes::Writing;
use dd_extension::types::{LwwRegister, OrSet};
use dd_extension::{Key, MaxMemory, StoreConfig, StoreError, UpdateError};
use dd_testkit::MemoryNetwork;

use crate::node::{Node, agree, cluster_over, id, ready, until};

const CART: Key<OrSet<String>> = Key::new("cart");
const OTHER: Key<OrSet<String>> = Key::new("other");

/// The unit for simulated memory usage. The test process itself uses less than this.
const GIB: u64 = 1 << 30;

/// Starts nodes a and b. Node a has a limit of 1000 GiB and measures its usage with `in_use`.
async fn pair(in_use: fn() -> u64) -> [Node; 2] {
    let (network, all) = (MemoryNetwork::new(), ["a", "b"]);
    let [a, b] = all.map(|name| cluster_over(Box::new(network.transport(id(name))), name, &all));
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(1000 * GIB).counted_by(in_use));
    let nodes = [
        Node::start(a, config).await,
        Node::start(b, StoreConfig::default()).await,
    ];
    ready(&nodes).await;
    nodes
}

fn insert(node: &Node, key: &Key<OrSet<String>>) -> Result<(), StoreError> {
    node.store.update(key, |set| set.insert("apple")).map(drop)
}

#[tokio::test(start_paused = true)]
async fn all_nodes_reject_only_growing_writes_while_one_is_out_of_memory() {
    static USED: AtomicU64 = AtomicU64::new(1000);
    let [a, b] = pair(|| USED.load(Relaxed) * GIB).await;
    insert(&a, &CART).unwrap();
    insert(&b, &OTHER).unwrap();
    until(|| agree(&[&a, &b])).await;
    USED.store(1001, Relaxed);
    let refused = Err(StoreError::OutOfMemory { node: id("a") });
    for node in [&a, &b] {
        until(|| insert(node, &CART) == refused).await;
        until(|| node.store.status().unwrap().out_of_memory == [id("a")]).await;
        let since = || node.store.status().unwrap().out_of_memory_since;
        until(|| since().keys().eq([&id("a")])).await;
    }
    let status = a.store.status().unwrap();
    let memory = (status.memory_in_use, status.memory_limit);
    assert_eq!(memory, (Some(1001 * GIB), Some(1000 * GIB)));
    let moved = a.store.update_together(|tx| {
        tx.delete(&OTHER);
        tx.edit(&CART).insert("pear");
    });
    assert_eq!(moved, refused);
    assert_eq!(a.store.read(&CART, |cart| cart.contains("pear")), Ok(false));
    assert!(a.store.get(&OTHER).unwrap().exists());

    // Replication continues: a still receives a write that another node accepted.
    let late = |w: Writing<'_, '_>| {
        w.transaction.edit::<LwwRegister<u64>>(b"late").set(&7);
        Ok::<_, UpdateError>(())
    };
    let bytes = b.store.by_bytes();
    bytes.write(Default::default(), late, |_| {}).unwrap();
    until(|| agree(&[&a, &b])).await;
    assert_eq!(a.store.shapes("late").unwrap().len(), 1);
    assert_eq!(b.store.delete(&CART), Ok(true));
    assert_eq!(a.store.update_together(|tx| tx.delete(&OTHER)), Ok(true));
    until(|| agree(&[&a, &b])).await;
    assert_eq!(a.store.keys("", None, 9).unwrap(), ["late"]);

    USED.store(990, Relaxed);
    insert(&a, &CART).unwrap();
    until(|| insert(&b, &CART).is_ok()).await;
    let status = b.store.status().unwrap();
    assert!(status.out_of_memory.is_empty() && status.out_of_memory_since.is_empty());
}

#[tokio::test(start_paused = true)]
async fn departed_node_that_was_out_of_memory_blocks_no_writes() {
    static USED: AtomicU64 = AtomicU64::new(1001);
    let [a, b] = pair(|| USED.load(Relaxed) * GIB).await;
    until(|| insert(&b, &CART).is_err()).await;
    drop(a);
    until(|| insert(&b, &CART).is_ok()).await;
}
