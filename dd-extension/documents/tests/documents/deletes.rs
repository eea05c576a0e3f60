//! A delete is final.

use std::time::Duration;

use crdt_core::LwwRegister;
use dd_documents::DocumentError::Deleted;
use dd_store::{Keys, MaxMemory, StoreError};
use tokio::time::sleep;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const OTHERS: Keys<LwwRegister<String>> = Keys::with_prefix("doc/other/");

fn has_only_the_marker(store: &Store) -> bool {
    raw::len(store) == 1 && raw::names(store, raw::MARKER).len() == 1
}

#[tokio::test(start_paused = true)]
async fn every_call_fails_after_a_delete_and_the_device_keeps_its_edits() {
    let cluster = three_nodes().await;
    let [a, b, _] = open_all::<Notes>(&cluster);
    let mut phone = device(1);
    write(&mut phone, 1, "bread");
    sync(&mut phone, &b).unwrap();
    cluster.converged().await;
    a.delete(NAME).unwrap();
    cluster.converged().await;

    write(&mut phone, 2, "unsent");
    let errors = [
        request(&mut phone, &b).err(),
        b.get(NAME).err(),
        b.update(NAME, |notes| notes.insert(&3, "milk")).err(),
        b.merge(NAME, &phone.save()).wait().err(),
        b.save(NAME).err(),
    ];
    assert_eq!(errors, [const { Some(Deleted) }; 5]);
    assert!(phone.needs_sync("server"));
    assert_eq!(b.delete(NAME), Ok(()));
    assert!(has_only_the_marker(&cluster.store("b")));
}

#[tokio::test(start_paused = true)]
async fn a_delete_during_a_call_fails_it() {
    let cluster = three_nodes().await;
    let [a, ..] = open_all::<Notes>(&cluster);
    let updated = a.update(NAME, |notes| {
        notes.insert(&1, "bread");
        a.delete(NAME).unwrap();
    });
    assert_eq!(updated, Err(Deleted));
    assert!(has_only_the_marker(&cluster.store("a")));
}

#[tokio::test(start_paused = true)]
async fn late_records_are_dropped_without_a_call() {
    for is_watched in [true, false] {
        let mut cluster = three_nodes().await;
        let [a, b, c] = open_all::<Notes>(&cluster);
        put(&a, 1, "bread");
        cluster.converged().await;
        cluster.isolate("c");
        a.delete(NAME).unwrap();
        compact(&c, &cluster.store("c"), 2);
        put(&c, 3, "late");
        let nodes = is_watched.then_some([a, b, c]);
        cluster.heal();
        cluster.converged().await;
        assert_eq!(has_only_the_marker(&cluster.store("b")), is_watched);

        // As at the next start of the service.
        let _nodes = nodes.unwrap_or_else(|| open_all(&cluster));
        sleep(SECOND).await;
        cluster.converged().await;
        for node in ["a", "b", "c"] {
            assert!(has_only_the_marker(&cluster.store(node)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_store_refuses_edits_but_serves_reads_and_deletes() {
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(1 << 20).without_ceiling());
    let cluster = one_node(config).await;
    let store = cluster.store("a");
    let node = open::<Notes>(&store);
    put(&node, 1, &"x".repeat(300_000));
    let fill = |n| store.update(&OTHERS.key(n), |it| it.set(&"x".repeat(10_000)));
    assert!((0..200).any(|n| fill(n).is_err()));

    let is_full = |error| matches!(error, DocumentError::Store(StoreError::OutOfMemory { .. }));
    let mut phone = device(1);
    sync(&mut phone, &node).unwrap();
    write(&mut phone, 2, "milk");
    assert!(is_full(request(&mut phone, &node).unwrap_err()));
    assert!(is_full(node.delete("unused").unwrap_err()));

    node.delete(NAME).unwrap();
    assert!(has_only_the_marker(&store));
    sleep(SECOND).await;
    assert_eq!(fill(1000), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn expire_all_spares_documents_and_markers() {
    let cluster = three_nodes().await;
    let store = cluster.store("a");
    let node = open::<Notes>(&store);
    node.update("live", |it| it.insert(&1, "bread")).unwrap();
    store.update(&OTHERS.key(1), |it| it.set("idle")).unwrap();
    node.delete(NAME).unwrap();
    assert_eq!(store.expire_all(&Keys::<()>::of(PREFIX), SECOND), Ok(1));
    sleep(20 * SECOND).await;
    assert_eq!(store.value(&OTHERS.key(1)), Ok(None));
    assert_eq!(node.get(NAME).err(), Some(Deleted));
    assert_eq!(node.get("live").unwrap().view().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn eviction_spares_documents_and_markers() {
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(1 << 20).without_ceiling());
    config.cache = &[(0, PREFIX)];
    let cluster = one_node(config).await;
    let store = cluster.store("a");
    let node = open::<Notes>(&store);
    for n in 0..20 {
        node.delete(&format!("deleted {n}")).unwrap();
        let name = format!("live {n}");
        node.update(&name, |it| it.insert(&1, "bread")).unwrap();
    }
    for n in 0..3000 {
        let value = "x".repeat(5000);
        store.update(&OTHERS.key(n), |it| it.set(&value)).unwrap();
        sleep(SECOND / 100).await;
    }
    assert!(store.by_bytes().evicted_keys() > 2000);
    for n in 0..20 {
        assert_eq!(node.get(&format!("deleted {n}")).err(), Some(Deleted));
        assert_eq!(node.get(&format!("live {n}")).unwrap().view().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_ttl_cannot_remove_a_document_or_its_marker() {
    let mut cluster = three_nodes().await;
    let [a, _, c] = open_all::<Notes>(&cluster);
    let store = cluster.store("a");
    put(&a, 1, "bread");
    cluster.converged().await;
    cluster.isolate("c");
    let set_ttl = || store.expire_at(&raw::key(), Some(store.now() + SECOND));
    let was_set = set_ttl();
    c.delete(NAME).unwrap();
    sleep(60 * SECOND).await;
    assert_eq!(keys(&a), [1]);

    cluster.heal();
    cluster.converged().await;
    assert_eq!([was_set, set_ttl()], [Ok(false), Ok(false)]);
    sleep(60 * SECOND).await;
    assert_eq!(a.get(NAME).err(), Some(Deleted));
}

#[tokio::test]
async fn restoring_the_key_undoes_a_delete() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = TestCluster::with_data(StoreConfig::default(), &["a"], &folder).await;
    let store = cluster.store("a");
    let (node, mut phone) = (open::<Notes>(&store), device(1));
    (1..3).for_each(|key| put(&node, key, "in the backup"));
    let backup = folder.path().join("backup");
    store.backup(&backup).await.unwrap();
    put(&node, 3, "only on the phone");
    sync(&mut phone, &node).unwrap();
    node.delete(NAME).unwrap();

    assert!(store.restore_key(&backup, raw::key().as_str()).unwrap());
    assert_eq!(keys(&node), [1, 2]);
    put(&node, 4, "later");
    sync(&mut phone, &node).unwrap();
    assert_eq!(keys(&node), [1, 2, 3, 4]);
}
