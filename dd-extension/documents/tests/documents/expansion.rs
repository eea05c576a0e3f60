//! Small requests that would take a lot of memory, because they repeat a long name.

use crdt_core::{FileWrite, OrMap, OrSet, PnCounterMap};

use super::*;

type Tags = OrMap<u32, OrSet<String>>;

/// With `LONG_TAG`, this many cards take 72 MB.
const CARDS: u32 = 1200;
const LONG_TAG: usize = 60_000;

fn tag(device: &mut Causal<Tags>, cards: std::ops::Range<u32>, tag: &str) {
    let updated = device.update(|all| cards.for_each(|card| _ = all.entry(&card).insert(tag)));
    updated.unwrap();
}

#[track_caller]
fn assert_too_large<T: std::fmt::Debug>(result: Result<T, DocumentError>) {
    let Err(DocumentError::TooLarge { len, .. }) = result else {
        panic!("{result:?}");
    };
    assert!(len >= CARDS as usize * LONG_TAG, "{len}");
}

/// Opens documents without the default size limit, which would refuse these requests first.
fn open_unlimited<T: Crdt>(store: &Store) -> Documents<T> {
    open(store).with_max_size(usize::MAX)
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_repeated_name_is_refused_in_changes_and_in_a_whole_value() {
        // A node without the document gets the whole value.
        for is_stored in [false, true] {
            let cluster = one_node(StoreConfig::default()).await;
            let store = cluster.store("a");
            let (node, mut phone) = (open_unlimited::<Tags>(&store), device(1));
            tag(&mut phone, 0..is_stored.into(), "short");
            sync(&mut phone, &node).unwrap();
            let (before, long) = (raw::all(&store), "x".repeat(LONG_TAG));
            tag(&mut phone, 0..CARDS, &long);
            let (name, request) = (phone.replica().to_string(), phone.sync_message("server"));
            assert_too_large(node.sync(NAME, &name, &request).wait());
            assert_too_large(node.sync_read_only(NAME, &name, &request).wait());
            assert_eq!(raw::all(&store), before);

            // The node does not suspect the device, whose changes are accepted once they fit.
            phone.update(|all| all.clear()).unwrap();
            sync(&mut phone, &node).unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_names_of_tombstones_count() {
        let cluster = one_node(StoreConfig::default()).await;
        type Counts = OrMap<u32, PnCounterMap<String>>;
        let (node, mut phone) = (
            open_unlimited::<Counts>(&cluster.store("a")),
            device::<Counts>(1),
        );
        phone
            .update(|all| all.entry(&0).entry("short").add(1))
            .unwrap();
        sync(&mut phone, &node).unwrap();
        let long = "x".repeat(LONG_TAG);
        let added =
            phone.update(|all| (0..CARDS).for_each(|it| all.entry(&it).entry(&long).add(1)));
        added.unwrap();
        // A device keeps large tombstones only if they have removed the increments of another ID.
        phone = phone.fork(ReplicaId::new(2, 1)).unwrap();
        let removed = phone.update(|all| {
            (0..CARDS).for_each(|card| _ = all.entry(&card).remove(&long));
        });
        removed.unwrap();
        assert_too_large(sync(&mut phone, &node));
        assert_too_large(node.merge(NAME, &phone.save()).wait());
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeated_name_is_refused_in_each_kind_of_saved_value() {
        let cluster = one_node(StoreConfig::default()).await;
        let node = open_unlimited::<Tags>(&cluster.store("a"));
        let mut phone = device(1);
        // This leaves room in the file for a large record.
        for card in 0..20_000 {
            tag(
                &mut phone,
                CARDS + card..CARDS + card + 1,
                &format!("{card:0100}"),
            );
        }
        let first = phone.save_changes().unwrap();
        phone.mark_saved(&first);
        tag(&mut phone, 0..CARDS, &"x".repeat(LONG_TAG));
        let (FileWrite::Replace(saved), Some(FileWrite::Append { bytes, .. })) =
            (first, phone.save_changes())
        else {
            panic!("the file has no record");
        };
        let mut cut_short = phone.encode();
        cut_short.pop();
        for bytes in [phone.save(), cut_short, [saved, bytes].concat()] {
            assert_too_large(node.merge(NAME, &bytes).wait());
        }
        assert!(node.get(NAME).unwrap().view().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_stored_document_with_repeated_names_is_accepted_whole() {
        let cluster = one_node(StoreConfig::default()).await;
        let node = open_unlimited::<Tags>(&cluster.store("a"));
        let mut phone = device(1);
        for half in [0..CARDS / 2, CARDS / 2..CARDS] {
            tag(&mut phone, half, &"x".repeat(LONG_TAG));
            sync(&mut phone, &node).unwrap();
        }
        // After it has collected a tombstone that the node lacks, a device sends its whole value.
        phone.update(|all| all.remove(&0)).unwrap();
        assert_eq!(phone.forget([]), 1);
        sync(&mut phone, &node).unwrap();
        node.merge(NAME, &phone.save()).wait().unwrap();
        let loaded = open_unlimited::<Tags>(&cluster.store("a"))
            .get(NAME)
            .unwrap();
        assert_eq!(loaded.view().len(), CARDS as usize - 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_document_whose_names_exceed_the_payload_limit_is_accepted_whole() {
    let mut config = StoreConfig::default();
    config.limits.payload = 100_000;
    let cluster = one_node(config).await;
    let store = cluster.store("a");
    let (node, mut phone) = (open_unlimited::<Tags>(&store), device(1));
    for batch in 0..20 {
        tag(&mut phone, batch * 100..(batch + 1) * 100, &"u".repeat(250));
        sync(&mut phone, &node).unwrap();
    }
    store.delete(&raw::key()).unwrap();
    sync(&mut phone, &node).unwrap();
    assert_eq!(node.get(NAME).unwrap().view().len(), 2000);
}
