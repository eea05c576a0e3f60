//! What `compact` drops, and what it has to keep.

use crdt_core::{OrSet, PnCounterMap};
use tokio::time::sleep;

use super::*;

const SECRET: &str = "a removed secret";

fn has_secret(bytes: &[u8]) -> bool {
    let mut windows = bytes.windows(SECRET.len());
    windows.any(|it| it == SECRET.as_bytes())
}

fn is_stored(store: &Store) -> bool {
    raw::all(store).iter().any(|(_, bytes)| has_secret(bytes))
}

#[tokio::test(start_paused = true)]
async fn an_overwritten_value_leaves_all_nodes_even_above_the_size_limit() {
    let cluster = three_nodes().await;
    let [node, ..] = open_all::<Notes>(&cluster);
    node.compact(NAME).unwrap();
    assert_eq!(raw::len(&cluster.store("a")), 0);

    put(&node, 0, SECRET);
    put(&node, 0, "public");
    cluster.converged().await;
    assert!(is_stored(&cluster.store("b")));
    node.with_max_size(1).compact(NAME).unwrap();
    cluster.converged().await;
    assert!(!is_stored(&cluster.store("b")));
}

#[tokio::test(start_paused = true)]
async fn a_removed_element_leaves_a_single_record_and_no_device_brings_it_back() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let node = open::<OrSet<String>>(&store);
    let mut phone = device::<OrSet<String>>(1);
    phone.update(|set| set.extend([SECRET, "bread"])).unwrap();
    let mut offline = phone.fork(ReplicaId::new(2, 1)).unwrap();
    phone.update(|set| set.remove(SECRET)).unwrap();
    node.merge(NAME, &phone.save()).wait().unwrap();
    assert!(is_stored(&store) && raw::len(&store) == 1);

    node.compact(NAME).unwrap();
    assert!(!is_stored(&store));
    let mut viewer = device(3);
    sync(&mut viewer, &node).unwrap();
    assert!(!has_secret(&viewer.save()));

    // One device still has the element, and the other its tombstone.
    for (device, item) in [(&mut offline, "milk"), (&mut phone, "tea")] {
        device.update(|set| set.insert(item)).unwrap();
        node.merge(NAME, &device.save()).wait().unwrap();
        sync(device, &node).unwrap();
    }
    assert!(phone.view().iter().eq(["bread", "milk", "tea"]));
    assert!(!offline.view().contains(SECRET));
    assert!(!is_stored(&store) && !has_secret(&node.save(NAME).unwrap()));
}

#[tokio::test(start_paused = true)]
async fn a_removed_count_does_not_return_with_an_offline_increment() {
    let cluster = one_node(StoreConfig::default()).await;
    let node = open::<PnCounterMap<u8>>(&cluster.store("a"));
    let mut phone = device::<PnCounterMap<u8>>(1);
    phone.update(|counts| counts.entry(&0).add(100)).unwrap();
    sync(&mut phone, &node).unwrap();
    node.update(NAME, |counts| counts.remove(&0)).unwrap();
    node.compact(NAME).unwrap();

    phone.update(|counts| counts.entry(&0).add(1)).unwrap();
    sync(&mut phone, &node).unwrap();
    assert_eq!(phone.view().get(&0).map(|it| it.value()), Some(1));
}

#[tokio::test(start_paused = true)]
async fn a_concurrent_compaction_keeps_its_edits_but_not_the_removed_element() {
    // The nodes merge the newest whole value first, which can be either.
    for later_edits in [0, 1000] {
        let mut cluster = three_nodes().await;
        let [a, _, c] = open_all::<OrSet<String>>(&cluster);
        let add = |node: &Documents<OrSet<String>>, item: &str| {
            node.update(NAME, |set| set.insert(item)).unwrap();
        };
        add(&a, SECRET);
        a.update(NAME, |set| set.remove(SECRET)).unwrap();
        cluster.converged().await;
        cluster.isolate("c");
        (0..later_edits).for_each(|_| add(&a, "bread"));
        a.compact(NAME).unwrap();
        let apart = cluster.store("c");
        let before = raw::names(&apart, raw::WHOLE);
        while raw::names(&apart, raw::WHOLE) == before {
            add(&c, "milk");
        }
        assert!(is_stored(&apart));

        cluster.heal();
        cluster.converged().await;
        sleep(3 * JANITOR_DELAY).await;
        assert!(a.get(NAME).unwrap().view().contains("milk"));
        assert!(!is_stored(&apart) && !is_stored(&cluster.store("a")));
    }
}
