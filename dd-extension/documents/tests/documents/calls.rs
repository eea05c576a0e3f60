//! The effects and errors of each call.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use crdt_core::{Causal, LoadError, OrSet, PnCounter, ReplicaId, SyncError};
use dd_documents::DocumentError;
use dd_store::{Consistency, Key, StoreConfig, StoreError};
use dd_testkit::TestCluster;
use tokio::time::{sleep, timeout};

use super::*;

#[tokio::test(start_paused = true)]
async fn devices_and_the_service_edit_on_both_sides_of_a_partition() {
    let mut cluster = three_nodes().await;
    let [a, b, c] = open_all::<Notes>(&cluster);
    let (mut phone, mut laptop) = (device(1), device(2));
    cluster.isolate("c");
    write(&mut phone, 1, "bread");
    write(&mut laptop, 2, "milk");
    sync(&mut phone, &a).unwrap();
    sync(&mut laptop, &c).unwrap();
    cluster.heal();
    cluster.converged().await;

    assert_eq!(b.update(NAME, |notes| notes.remove(&1)), Ok(true));
    cluster.converged().await;
    sync(&mut phone, &c).unwrap();
    assert_eq!(entries(&phone.snapshot()), [(2, "milk".to_owned())]);
    assert_eq!(keys(&a), [2]);
}

#[tokio::test(start_paused = true)]
async fn reads_and_polls_write_nothing() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let node = open::<Notes>(&store);
    sync(&mut device(1), &node).unwrap();
    assert_eq!((keys(&node), raw::len(&store)), (vec![], 0));

    put(&node, 1, "bread");
    let before = raw::all(&store);
    sync(&mut device(2), &node).unwrap();
    node.merge(NAME, &node.save(NAME).unwrap()).wait().unwrap();
    assert_eq!(node.update(NAME, |notes| notes.remove(&7)), Ok(false));
    assert_eq!(raw::all(&store), before);
}

#[tokio::test(start_paused = true)]
async fn a_device_continues_with_a_document_that_was_imported_and_renamed() {
    let cluster = one_node(StoreConfig::default()).await;
    let node = open::<Notes>(&cluster.store("a"));
    let mut phone = device(1);
    (0..100).for_each(|key| write(&mut phone, key, "a note"));
    node.merge("draft", &phone.encode()).wait().unwrap();
    node.merge(NAME, &node.save("draft").unwrap())
        .wait()
        .unwrap();
    write(&mut phone, 100, "later");
    sync(&mut phone, &node).unwrap();
    assert_eq!(keys(&node).len(), 101);

    let saved = node.save(NAME).unwrap();
    let loaded = Causal::<Notes>::load(&saved, ReplicaId::new(2, 1)).unwrap();
    assert!(loaded.view() == phone.view());
    let name = phone.replica().to_string();
    assert!(!saved.windows(name.len()).any(|it| it == name.as_bytes()));
}

#[tokio::test(start_paused = true)]
async fn calls_fail_until_the_store_is_ready() {
    let mut cluster = TestCluster::realistic(StoreConfig::default())
        .latency(Duration::from_millis(200))
        .start()
        .await;
    cluster.converged().await;
    put(&open(&cluster.store("a")), 1, "bread");
    cluster.converged().await;
    cluster.crash("c");
    cluster.restart("c").await;
    let store = cluster.store("c");
    assert!(!store.is_ready());

    let node = open::<Notes>(&store);
    let mut values = node.subscribe(NAME).unwrap();
    let errors = [
        request(&mut device(1), &node).err(),
        node.get(NAME).err(),
        node.update(NAME, |notes| notes.insert(&2, "milk")).err(),
        node.merge(NAME, &device::<Notes>(1).save()).wait().err(),
        node.save(NAME).err(),
        node.unmerged(NAME).err(),
        node.delete(NAME).err(),
    ];
    assert_eq!(errors, [const { Some(DocumentError::NotReady) }; 7]);
    assert_eq!(values.next().await.unwrap().unwrap().view().len(), 1);

    cluster.stop("c").await;
    assert_eq!(node.get(NAME).err(), Some(StoreError::Stopped.into()));
    assert!(values.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_subscription_yields_new_values_until_the_delete() {
    let cluster = three_nodes().await;
    let [a, b, _] = open_all::<Notes>(&cluster);
    let mut values = b.subscribe(NAME).unwrap();
    assert!(values.next().await.unwrap().unwrap().view().is_empty());

    let mut phone = device(1);
    write(&mut phone, 1, "bread");
    sync(&mut phone, &a).unwrap();
    let value = values.next().await.unwrap().unwrap();
    assert_eq!(entries(&value), [(1, "bread".to_owned())]);

    // This adds a record, but leaves the value as it was.
    let there_and_back = |notes: &mut <Notes as Crdt>::Edit<'_>| {
        notes.insert(&2, "milk");
        notes.remove(&2);
    };
    a.update(NAME, there_and_back).unwrap();
    cluster.converged().await;
    let next = timeout(Duration::from_secs(60), values.next());
    assert!(next.await.is_err());

    a.delete(NAME).unwrap();
    let last = values.next().await.unwrap();
    assert_eq!(last.err(), Some(DocumentError::Deleted));
    assert!(values.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn another_type_is_an_error_that_names_both() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let (notes, sets) = (open::<Notes>(&store), open::<OrSet<u8>>(&store));
    put(&notes, 1, "bread");
    let error = sets.update(NAME, |set| set.insert(&1)).unwrap_err();
    assert_eq!(
        error.to_string(),
        "the key holds a document of the type lww_map<u32>, not a document of the type \
         or_set<u8>: use another prefix"
    );

    let counter = Key::<PnCounter>::of(format!("{PREFIX}count"));
    store.update(&counter, |it| it.add(1)).unwrap();
    for error in [notes.get("count").err(), notes.delete("count").err()] {
        let error = error.unwrap().to_string();
        assert!(error.starts_with("the key holds pn_counter,"), "{error}");
    }

    let mut other = device::<OrSet<u8>>(1);
    let invalid = DocumentError::Invalid(LoadError::Shape);
    let message = other.sync_message("server");
    assert_eq!(
        notes.sync(NAME, "phone", &message).wait(),
        Err(invalid.clone())
    );
    assert_eq!(notes.merge(NAME, &other.save()).wait(), Err(invalid));
    let damaged = DocumentError::Invalid(LoadError::Checksum);
    assert_eq!(
        notes.sync(NAME, "phone", &message[1..]).wait(),
        Err(damaged)
    );
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_whole_value_is_an_error_until_it_is_restored() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let node = open::<Notes>(&store);
    put(&node, 1, "bread");
    let (name, intact) = raw::all(&store).remove(0);

    raw::damage(&store, name);
    let damaged = DocumentError::Unreadable(LoadError::Checksum);
    assert_eq!(request(&mut device(1), &node), Err(damaged));
    assert!(problems(&store)[0].contains("\"doc/notes\" has an unreadable whole value"));
    raw::insert(&store, name, &raw::seal(name, &[2, 7, 7]));
    let newer = DocumentError::Unreadable(LoadError::Format(2));
    assert_eq!(node.get(NAME).err(), Some(newer));

    raw::insert(&store, name, &intact);
    sleep(JANITOR_DELAY).await;
    assert_eq!(problems(&store), [""; 0]);
    assert_eq!(keys(&node), [1]);

    raw::damage(&store, name);
    node.delete(NAME).unwrap();
    assert_eq!(node.get(NAME).err(), Some(DocumentError::Deleted));
}

#[tokio::test(start_paused = true)]
async fn a_nested_call_fails_and_a_panic_changes_nothing() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let node = open::<Notes>(&store);
    let inside = Some(StoreError::InsideClosure.into());
    let nested = node.update(NAME, |_| [node.get(NAME).err(), node.get("other").err()]);
    assert_eq!(nested, Ok([inside.clone(), inside.clone()]));
    let nested = store.update_together(|_| node.get(NAME).err());
    assert_eq!(nested, Ok(inside));

    let panics = |notes: &mut <Notes as Crdt>::Edit<'_>| {
        notes.insert(&1, "bread");
        panic!("in the closure");
    };
    assert!(catch_unwind(AssertUnwindSafe(|| node.update(NAME, panics))).is_err());
    put(&node, 2, "milk");
    assert_eq!(keys(&node), [2]);
}

#[tokio::test(start_paused = true)]
async fn a_device_that_has_diverged_is_told_behind_a_balancer() {
    let cluster = three_nodes().await;
    let nodes = open_all::<Notes>(&cluster);
    let [mut first, mut twin] = [device(1), device(1)];
    write(&mut first, 1, "bread");
    write(&mut twin, 2, "milk");
    sync(&mut first, &nodes[0]).unwrap();
    cluster.converged().await;

    let mut results = nodes.iter().cycle().take(MAX_REQUESTS).map(|node| {
        let response = node.sync(NAME, "twin", &twin.sync_message("server")).wait();
        twin.receive("server", &response.unwrap())
    });
    assert!(results.any(|result| result == Err(SyncError::Diverged)));
    assert!(nodes.iter().all(|node| keys(node) == [1]));
}

#[tokio::test(start_paused = true)]
async fn polling_restores_an_edit_that_a_crash_lost_and_a_majority_keeps_it() {
    for waits in [false, true] {
        let mut cluster = TestCluster::realistic(StoreConfig::default())
            .latency(Duration::from_millis(20))
            .start()
            .await;
        cluster.converged().await;
        let [a, b, _] = open_all::<Notes>(&cluster);
        let mut phone = device(1);
        write(&mut phone, 1, "bread");
        sync(&mut phone, &a).unwrap();
        if waits {
            let store = cluster.store("a");
            store.confirmed_seen(Consistency::majority()).await.unwrap();
        }
        cluster.crash("a");
        sleep(Duration::from_secs(30)).await;
        assert_eq!(keys(&b).len(), usize::from(waits));

        assert!(!phone.needs_sync("server"));
        sync(&mut phone, &b).unwrap();
        assert_eq!(keys(&b), [1]);
    }
}
