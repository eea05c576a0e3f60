//! The limits on a document, its records and its requests.

use crdt_core::{OrSet, OrSetEdit};
use dd_documents::MAX_UNMERGED_RECORDS;
use tokio::time::sleep;

use super::*;

const PAYLOAD_LIMIT: usize = 100_000;

fn small_payloads() -> StoreConfig {
    let mut config = StoreConfig::default();
    config.limits.payload = PAYLOAD_LIMIT;
    config
}

fn stored_bytes(store: &Store) -> usize {
    raw::all(store).iter().map(|(_, bytes)| bytes.len()).sum()
}

#[tokio::test(start_paused = true)]
async fn a_document_grows_up_to_the_payload_limit_and_still_fits_a_request() {
    let cluster = one_node(small_payloads()).await;
    let store = cluster.store("a");
    let (node, mut phone) = (open::<Notes>(&store), device(1));
    let note = "x".repeat(1000);
    let mut results = (0..200).map(|key| node.update(NAME, |notes| notes.insert(&key, &note)));
    let error = results.find_map(Result::err).unwrap();
    assert!(matches!(error, DocumentError::TooLarge { .. }), "{error}");
    let size = node.save(NAME).unwrap().len();
    assert!((PAYLOAD_LIMIT - 1200..PAYLOAD_LIMIT).contains(&size));

    sync(&mut phone, &node).unwrap();
    store.delete(&raw::key()).unwrap();
    sync(&mut phone, &node).unwrap();
    assert_eq!(keys(&node).len(), phone.view().len());

    let max = node.max_request_size();
    let too_large = DocumentError::RequestTooLarge { len: max + 1, max };
    let request = vec![0; max + 1];
    assert_eq!(
        node.sync(NAME, "phone", &request).wait(),
        Err(too_large.clone())
    );
    assert_eq!(node.merge(NAME, &request).wait(), Err(too_large));
    let refused = node.sync(NAME, "phone", &request[1..]).wait();
    assert!(matches!(refused, Err(DocumentError::Invalid(_))));
}

#[tokio::test(start_paused = true)]
async fn a_document_that_outgrew_the_limit_in_a_partition_can_shrink() {
    let mut cluster = TestCluster::start(small_payloads()).await;
    let [a, _, c] = open_all::<Notes>(&cluster);
    cluster.isolate("c");
    let note = "x".repeat(10_000);
    for key in 0..8 {
        put(&a, key, &note);
        put(&c, 10 + key, &note);
    }
    cluster.heal();
    cluster.converged().await;
    let grow = || a.update(NAME, |notes| notes.insert(&99, "more"));
    for key in 0..7 {
        assert!(matches!(grow(), Err(DocumentError::TooLarge { .. })));
        assert_eq!(a.update(NAME, |notes| notes.remove(&key)), Ok(true));
    }
    assert_eq!(grow(), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn the_records_stay_below_twice_the_document_as_it_grows_and_shrinks() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let node = open::<Notes>(&store);
    let check = || {
        let (stored, live) = (stored_bytes(&store), node.save(NAME).unwrap().len());
        assert!(stored < 2 * live + 4096, "{stored} bytes for {live}");
    };
    let note = "x".repeat(500);
    for key in (0..100).cycle().take(300) {
        put(&node, key, &note);
        check();
    }
    for key in 0..50 {
        node.update(NAME, |notes| notes.remove(&key)).unwrap();
        check();
    }
    node.update(NAME, |notes| notes.clear()).unwrap();
    check();
}

#[tokio::test(start_paused = true)]
async fn the_whole_values_of_concurrent_compactions_are_merged_without_a_call() {
    let mut cluster = three_nodes().await;
    let nodes = open_all::<Notes>(&cluster);
    put(&nodes[0], 0, &"x".repeat(10_000));
    cluster.converged().await;
    cluster.isolate("b");
    cluster.isolate("c");
    for (node, name) in nodes.iter().zip(["a", "b", "c"]) {
        compact(node, &cluster.store(name), 1);
    }
    // The writers are gone by the time that the nodes meet.
    drop(nodes);
    cluster.heal();
    cluster.converged().await;
    let wholes = || raw::names(&cluster.store("a"), raw::WHOLE).len();
    assert_eq!(wholes(), 3);
    let nodes = open_all::<Notes>(&cluster);
    sleep(3 * JANITOR_DELAY).await;
    assert_eq!((wholes(), keys(&nodes[0])), (1, vec![0, 1]));
}

#[tokio::test(start_paused = true)]
async fn a_new_device_can_remove_a_small_element_at_the_limit() {
    let cluster = one_node(small_payloads()).await;
    let node = open::<OrSet<u64>>(&cluster.store("a"));
    let mut next = 0_u64;
    for batch in [1000, 30, 1] {
        let mut fill = |set: &mut OrSetEdit<'_, u64>| {
            for _ in 0..batch {
                next += 1;
                set.insert(&next.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            }
        };
        while node.update(NAME, &mut fill).is_ok() {}
    }
    let mut phone = device(1);
    sync(&mut phone, &node).unwrap();
    let first = phone.view().iter().next().unwrap();
    phone.update(|set| set.remove(&first)).unwrap();
    sync(&mut phone, &node).unwrap();
    assert!(!node.get(NAME).unwrap().view().contains(&first));
}

#[tokio::test(start_paused = true)]
async fn too_many_unreadable_records_stop_writes_but_not_reads() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let node = open::<Notes>(&store);
    let add_newer = |number| {
        let name = raw::Name((raw::CHANGES, number as u64, 7));
        raw::insert(&store, name, &raw::seal(name, &[2]));
    };
    (1..=MAX_UNMERGED_RECORDS).for_each(add_newer);
    put(&node, 1, "bread");
    add_newer(MAX_UNMERGED_RECORDS + 1);
    let error = node.update(NAME, |notes| notes.insert(&2, "milk"));
    let error = error.unwrap_err().to_string();
    let start = "the document has 0 waiting and 1025 unreadable records, and accepts";
    assert!(error.starts_with(start), "{error}");
    let mut phone = device(1);
    sync(&mut phone, &node).unwrap();
    write(&mut phone, 2, "milk");

    // The remedy in the manual. The service sends the phone's requests to the new name.
    node.adopt("moved", raw::key().as_str()).unwrap();
    node.merge("moved", &node.save(NAME).unwrap())
        .wait()
        .unwrap();
    node.delete(NAME).unwrap();
    while phone.needs_sync("server") {
        let response = node
            .sync("moved", "phone", &phone.sync_message("server"))
            .wait();
        phone.receive("server", &response.unwrap()).unwrap();
    }
    assert!(node.get("moved").unwrap().view().keys().eq([1, 2]));
    assert_eq!(problems(&store), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_device_restores_a_document_with_too_many_waiting_records() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let (node, mut phone) = (open::<Notes>(&store), device(1));
    put(&node, 0, &"x".repeat(500_000));
    (0..=MAX_UNMERGED_RECORDS as u32).for_each(|key| put(&node, key + 1, ""));
    sync(&mut phone, &node).unwrap();
    raw::take(&store, raw::names(&store, raw::WHOLE)[0]);
    let refused = node.update(NAME, |notes| notes.insert(&0, "new"));
    assert!(matches!(refused, Err(DocumentError::TooManyUnmerged(_))));

    sync(&mut phone, &node).unwrap();
    assert_eq!(keys(&node).len(), MAX_UNMERGED_RECORDS + 2);
    assert_eq!(raw::len(&store), 1);
}

#[tokio::test(start_paused = true)]
async fn evictions_from_the_cache_add_no_replica_ids() {
    let cluster = one_node(StoreConfig::default()).await;
    let node = Documents::<Notes>::new(&cluster.store("a"), PREFIX, 100_000);
    // The first document is evicted by the others, and later is too large by itself.
    for round in 0..20 {
        put(&node, round, &"x".repeat(5000));
        for other in 0..30 {
            node.get(&other.to_string()).unwrap();
        }
    }
    let mut phone = device(1);
    write(&mut phone, 99, "from the phone");
    sync(&mut phone, &node).unwrap();
    // The IDs are those of the phone, the node and the document's mark.
    assert_eq!((phone.view().len(), phone.context().origins()), (21, 3));
}
