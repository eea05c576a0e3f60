//! Reads that find only a value of another type.

use std::time::Duration;

use dd_extension::status::{Problem, Severity};
use dd_extension::types::{OrSet, Shape};
use dd_extension::{Key, Keys, Store};
use futures::FutureExt;
use tokio::time::{advance, sleep};

use crate::node::{Node, problems_of};
use crate::warnings::Warnings;

const OLD: Key<OrSet<u32>> = Key::new("blocked");
const NEW: Key<OrSet<u64>> = Key::new("blocked");
const ALL: Keys<OrSet<u64>> = Keys::with_prefix("b");
const MINUTE: Duration = Duration::from_secs(60);

/// Each way to read [`NEW`]. It returns whether that is empty.
const READS: [fn(&Store) -> bool; 9] = [
    |store| store.read(&NEW, |it| it.is_empty()).unwrap(),
    |store| !store.get(&NEW).unwrap().exists(),
    |store| {
        *store
            .cached(&NEW, |it| it.is_empty())
            .unwrap()
            .get()
            .unwrap()
    },
    |store| {
        *store
            .cached_shared(&NEW, |it| it.is_empty())
            .unwrap()
            .get()
            .unwrap()
    },
    |store| {
        store
            .update_together(|tx| tx.view(&NEW).is_empty())
            .unwrap()
    },
    |store| store.read_all(&ALL).unwrap().count() == 0,
    |store| {
        first(store.subscribe(&NEW).unwrap().next())
            .unwrap()
            .is_gone()
    },
    |store| first(store.subscribe_all(&ALL).unwrap().next()).is_none(),
    |store| {
        first(store.subscribe_all(&ALL).unwrap().next_batch())
            .unwrap()
            .is_empty()
    },
];

fn first<T>(next: impl Future<Output = Option<T>>) -> Option<T> {
    next.now_or_never().flatten()
}

fn notes(store: &Store) -> Vec<Problem> {
    problems_of(store, "type_mismatch")
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_read_is_empty_and_leaves_a_note() {
    for (index, is_empty) in READS.into_iter().enumerate() {
        let node = Node::alone().await;
        node.store.update(&OLD, |it| it.insert(&7)).unwrap();
        assert!(is_empty(&node.store), "read {index}");
        let [note] = &notes(&node.store)[..] else {
            panic!("read {index} left no note");
        };
        let text = r#"the key "blocked" was read as or_set<u64>, but holds or_set<u32>"#;
        assert_eq!((&*note.text, note.severity()), (text, Severity::Note));
    }
}

#[tokio::test(start_paused = true)]
async fn missing_deleted_expired_and_matching_values_leave_no_note() {
    let node = Node::alone().await;
    let store = &node.store;
    let check = |case, is_empty| {
        assert_eq!(READS.map(|read| read(store)), [is_empty; 9], "{case}");
        assert_eq!(notes(store), [], "{case}");
    };
    check("missing", true);
    store.update(&OLD, |it| it.insert(&7)).unwrap();
    assert_eq!(store.tree("blocked", &Shape::of::<OrSet<u64>>()), Ok(None));
    store.update(&NEW, |it| it.insert(&7)).unwrap();
    check("both types", false);
    store.delete(&OLD).unwrap();
    check("deleted", true);
    store
        .update_with_ttl(&OLD, MINUTE, |it| it.insert(&7))
        .unwrap();
    sleep(MINUTE / 2).await;
    // This moves the clock, but does not let the store's task delete the value.
    assert!(advance(MINUTE).now_or_never().is_none());
    check("expired", true);
}

#[tokio::test(start_paused = true)]
async fn many_reads_log_once_and_their_note_expires() {
    let warnings = Warnings::containing("another type");
    let _here = tracing::subscriber::set_default(warnings.clone());
    let node = Node::alone().await;
    let store = &node.store;
    for n in 0..3 {
        let old = Key::<OrSet<u32>>::of(format!("b{n}"));
        store.update(&old, |it| it.insert(&7)).unwrap();
        assert!(!store.get(&ALL.key(n)).unwrap().exists());
        sleep(9 * MINUTE).await;
        assert!(matches!(&notes(store)[..], [note] if note.text.contains(old.as_str())));
    }
    sleep(2 * MINUTE).await;
    assert_eq!(notes(store), []);
    let logged = warnings.0.lock().unwrap();
    assert_eq!(logged.len(), 1, "{logged:?}");
    for part in ["b0", "or_set<u32>", "or_set<u64>"] {
        assert!(logged[0].contains(part), "{logged:?}");
    }
}
