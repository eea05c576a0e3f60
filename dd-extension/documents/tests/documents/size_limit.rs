//! The limit of `with_max_size`.

use crdt_core::{FileWrite, LwwRegister, OrMap, OrSet, PnCounter};
use dd_documents::DocumentSize;
use dd_testkit::Rng;

use super::*;

const MAX_SIZE: usize = 100_000;

fn limited<T: Crdt>(store: &Store) -> Documents<T> {
    open(store).with_max_size(MAX_SIZE)
}

#[track_caller]
fn assert_too_large<T: std::fmt::Debug>(result: Result<T, DocumentError>) {
    let is_refused = matches!(result, Err(DocumentError::TooLarge { max: MAX_SIZE, .. }));
    assert!(is_refused, "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn each_call_that_writes_is_limited() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let (node, mut phone) = (limited::<Notes>(&store), device(1));
    let half = "x".repeat(MAX_SIZE / 2);
    write(&mut phone, 1, &half);
    sync(&mut phone, &node).unwrap();
    let before = raw::all(&store);
    write(&mut phone, 2, &half);
    assert_too_large(sync(&mut phone, &node.clone()));
    assert_too_large(node.merge(NAME, &phone.save()).wait());
    assert_too_large(node.update(NAME, |notes| notes.insert(&2, &half)));
    assert_eq!(raw::all(&store), before);

    phone.update(|notes| notes.remove(&1)).unwrap();
    sync(&mut phone, &node).unwrap();
    assert_eq!(keys(&node), [2]);
}

#[tokio::test(start_paused = true)]
async fn a_long_key_counts_for_each_element_below_it() {
    let cluster = one_node(StoreConfig::default()).await;
    let node = limited::<OrMap<String, OrSet<u32>>>(&cluster.store("a"));
    let (mut phone, key) = (device::<OrMap<String, OrSet<u32>>>(1), "x".repeat(1000));
    let mut add = |elements: std::ops::Range<u32>| {
        let added = phone.update(|all| elements.for_each(|it| _ = all.entry(&key).insert(&it)));
        added.unwrap();
        sync(&mut phone, &node)
    };
    add(0..80).unwrap();
    assert_too_large(add(80..100));
    // These are refused before they are merged, so the error only counts the new entries.
    let path_len = key.len() + size_of::<u32>();
    let len = 1000 * (64 + path_len + path_len / 8);
    let max = MAX_SIZE;
    assert_eq!(add(100..1080), Err(DocumentError::TooLarge { len, max }));
}

#[tokio::test(start_paused = true)]
async fn a_document_at_the_limit_is_accepted_whole() {
    type Cards = OrMap<u64, LwwMap<u8, String>>;
    for seed in 0..8 {
        let cluster = one_node(StoreConfig::default()).await;
        let (store, mut rng) = (cluster.store("a"), Rng::new(seed));
        let node = limited::<Cards>(&store);
        let (mut next, mut refusals) = (0, 0);
        while refusals < 50 {
            next += 1;
            let card = [next, rng.next_u64(), rng.next_u64() % 50][seed as usize % 3];
            let (field, text) = (rng.below(40) as u8, "x".repeat(rng.below(40 << seed)));
            let removes = seed % 2 == 1 && rng.chance(40);
            let result = node.update(NAME, |cards| {
                cards.entry(&card).insert(&field, &text);
                if removes {
                    cards.entry(&card).remove(&field);
                }
            });
            refusals += usize::from(result.is_err());
        }
        let mut phone = device(1);
        sync(&mut phone, &node).unwrap();
        store.delete(&raw::key()).unwrap();
        sync(&mut phone, &node).unwrap();
        assert!(node.get(NAME).unwrap().view() == phone.view());
        node.merge("copy", &phone.save()).wait().unwrap();
        assert!(node.get("copy").unwrap().view() == phone.view());
    }
}

#[tokio::test(start_paused = true)]
async fn removing_a_refused_element_lets_the_other_edits_through() {
    let cluster = one_node(StoreConfig::default()).await;
    let node = limited::<OrSet<String>>(&cluster.store("a"));
    let mut phone = device::<OrSet<String>>(1);
    let long = ["x", "y"].map(|it| it.repeat(MAX_SIZE / 2));
    for element in [&long[0], &long[1], "bread"] {
        phone.update(|set| set.insert(element)).unwrap();
    }
    assert_too_large(sync(&mut phone, &node));
    // The tombstones are as large as the elements.
    phone
        .update(|set| long.iter().all(|it| set.remove(it)))
        .unwrap();
    sync(&mut phone, &node).unwrap();
    assert!(node.save(NAME).unwrap().len() < 1000);
}

#[tokio::test(start_paused = true)]
async fn a_document_far_above_the_limit_opens_syncs_and_shrinks() {
    let cluster = three_nodes().await;
    let unlimited = open::<OrSet<u32>>(&cluster.store("a"));
    let node = limited::<OrSet<u32>>(&cluster.store("b"));
    let fill = unlimited.update(NAME, |set| (0..30_000).for_each(|it| _ = set.insert(&it)));
    fill.unwrap();
    cluster.converged().await;
    let mut phone = device(1);
    sync(&mut phone, &node).unwrap();
    sync(&mut phone, &node).unwrap();
    node.merge(NAME, &phone.save()).wait().unwrap();
    assert_too_large(node.update(NAME, |set| set.insert(&30_000)));

    // The tombstone and the new ID take more than the element.
    phone.update(|set| set.remove(&0)).unwrap();
    sync(&mut phone, &node).unwrap();
    assert_eq!(node.get(NAME).unwrap().view().len(), 29_999);
    node.update(NAME, |set| set.clear()).unwrap();
    node.update(NAME, |set| set.insert(&30_000)).unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_request_limit_follows_the_size_limit_and_the_stored_document() {
    let cluster = one_node(StoreConfig::default()).await;
    let unlimited = open::<Notes>(&cluster.store("a")).with_max_size(usize::MAX);
    let with = |bytes| unlimited.clone().with_max_size(bytes);
    let sizes = [0, 4 << 20, 1 << 30].map(|bytes| with(bytes).max_request_size());
    assert_eq!(sizes, [1 << 20, 8 << 20, unlimited.max_request_size()]);

    let mut phone = device(1);
    write(&mut phone, 1, &"x".repeat(2 << 20));
    let refused = with(MAX_SIZE).merge(NAME, &phone.save()).wait();
    assert!(matches!(
        refused,
        Err(DocumentError::RequestTooLarge { .. })
    ));
    unlimited.merge(NAME, &phone.save()).wait().unwrap();
    with(MAX_SIZE).merge(NAME, &phone.save()).wait().unwrap();
}

#[tokio::test(start_paused = true)]
async fn taking_turns_at_removing_bytes_and_entries_does_not_escape_the_limit() {
    let cluster = one_node(StoreConfig::default()).await;
    let node = limited::<Notes>(&cluster.store("a"));
    let replace = |count: u32, len: usize| {
        node.update(NAME, |notes| {
            notes.clear();
            (0..count).for_each(|key| notes.insert(&key, &"x".repeat(len)));
        })
    };
    replace(1, MAX_SIZE * 8 / 10).unwrap();
    replace(1200, 0).unwrap();
    assert_too_large(replace(1, 10 * MAX_SIZE));
    replace(1, MAX_SIZE).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_bulk_import_is_refused_before_it_is_decoded() {
    // A node without the document gets the whole value.
    for stored in [0, 1] {
        let cluster = one_node(StoreConfig::default()).await;
        let node = limited::<OrSet<u32>>(&cluster.store("a"));
        let mut phone = device::<OrSet<u32>>(1);
        let add = |phone: &mut Causal<OrSet<u32>>, numbers: std::ops::Range<u32>| {
            let added = phone.update(|set| numbers.for_each(|it| _ = set.insert(&it)));
            added.unwrap();
        };
        add(&mut phone, 0..stored);
        sync(&mut phone, &node).unwrap();
        add(&mut phone, 1..4001);
        // The size of a merged draft would include its ID.
        let (len, max) = (4000 * (64 + size_of::<u32>()), MAX_SIZE);
        let error = DocumentError::TooLarge { len, max };
        let request = phone.sync_message("server");
        assert_eq!(
            node.sync(NAME, "phone", &request).wait(),
            Err(error.clone())
        );
        assert_eq!(node.merge(NAME, &phone.save()).wait(), Err(error));
        let response = node.sync_read_only(NAME, "phone", &request).wait().unwrap();
        assert!(response.has_ignored_edits);
    }
}

/// Each start replaces the 20 items of a list, whose amounts have the type `T`.
async fn size_after_shopping<T: Crdt>(set: impl Fn(&mut T::Edit<'_>)) -> (usize, DocumentSize) {
    let cluster = one_node(StoreConfig::default()).await;
    let node = limited::<OrMap<String, T>>(&cluster.store("a"));
    assert_eq!(node.size(NAME), Ok(DocumentSize::default()));
    let (mut phone, mut rng) = (device::<OrMap<String, T>>(0), Rng::new(0));
    let mut starts = 0;
    while starts < 200 {
        phone = phone.fork(ReplicaId::new(rng.next_u64(), 1)).unwrap();
        let old = Vec::from_iter(phone.view().keys());
        let replaced = phone.update_at(NOW, |items| {
            old.iter().for_each(|key| _ = items.remove(key));
            (0..20).for_each(|_| set(&mut items.entry(&format!("{:016x}", rng.next_u64()))));
        });
        replaced.unwrap();
        if let Err(error) = sync(&mut phone, &node) {
            assert!(error.to_string().contains("`Documents::size`"), "{error}");
            break;
        }
        starts += 1;
    }
    (starts, node.size(NAME).unwrap())
}

#[tokio::test(start_paused = true)]
async fn the_size_tells_what_removing_cannot_free() {
    let (starts, size) = size_after_shopping::<PnCounter>(|amount| amount.add(1)).await;
    assert!(
        (MAX_SIZE * 95 / 100..=MAX_SIZE).contains(&size.total),
        "{size:?}"
    );
    assert!(size.permanent > size.total * 95 / 100, "{size:?}");
    let per_counter = (size.permanent - 160 * starts) / (20 * starts);
    assert!((45..=65).contains(&per_counter), "{per_counter}");

    let (starts, size) = size_after_shopping::<LwwRegister<u8>>(|amount| amount.set(&1)).await;
    assert_eq!((starts, size.permanent), (200, 201 * 160));
    assert!(size.total > size.permanent + 20 * 64, "{size:?}");
}

#[tokio::test(start_paused = true)]
async fn a_large_request_inside_an_update_fails_instead_of_waiting() {
    let cluster = one_node(StoreConfig::default()).await;
    let (node, mut phone) = (limited::<Notes>(&cluster.store("a")), device(1));
    write(&mut phone, 1, &"x".repeat(80_000));
    let inner = node.update(NAME, |_| node.merge(NAME, &phone.save()).wait());
    assert_eq!(inner, Ok(Err(dd_store::StoreError::InsideClosure.into())));
    node.merge(NAME, &phone.save()).wait().unwrap();
    assert_eq!(keys(&node), [1]);
}

#[tokio::test(start_paused = true)]
async fn entries_that_a_record_of_a_file_removes_do_not_count() {
    type Sets = OrMap<String, OrSet<u32>>;
    let cluster = one_node(StoreConfig::default()).await;
    let node = limited::<Sets>(&cluster.store("a"));
    let (mut phone, long) = (device::<Sets>(1), "x".repeat(1000));
    for (key, count) in [(&*long, 170), ("short", 1000)] {
        let added = phone.update(|all| (0..count).for_each(|it| _ = all.entry(key).insert(&it)));
        added.unwrap();
    }
    let first = phone.save_changes().unwrap();
    phone.mark_saved(&first);
    phone.update(|all| all.remove(&long)).unwrap();
    let (FileWrite::Replace(saved), Some(FileWrite::Append { bytes, .. })) =
        (first, phone.save_changes())
    else {
        panic!("the file has no record");
    };
    assert_too_large(node.merge(NAME, &saved).wait());
    node.merge(NAME, &[saved, bytes].concat()).wait().unwrap();
}
