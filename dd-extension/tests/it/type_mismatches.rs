//! Reads that find only a value of another type.

use std::time::Duration;

use dd_extension::status::{Problem, Severity};
use dd_extension::types::{LwwRegister, OrSet, Shape};
use dd_extension::{Key, Keys, Store, StoreError};
use futures::FutureExt;
use tokio::time::{advance, sleep};

use crate::node::{Node, problems_of};
use crate::warnings::Warnings;

const OLD: Key<OrSet<u32>> = Key::new("blocked");
const NEW: Key<OrSet<u64>> = Key::new("blocked");
const ALL: Keys<OrSet<u64>> = Keys::with_prefix("b");
const MINUTE: Duration = Duration::from_secs(60);

type Read = fn(&Store) -> Result<bool, StoreError>;

/// Each way to read [`NEW`] that can fail. It returns whether that is empty.
const READS: [Read; 5] = [
    |store| store.read(&NEW, |it| it.is_empty()),
    |store| Ok(!store.get(&NEW)?.exists()),
    |store| store.cached(&NEW, |it| it.is_empty())?.get().copied(),
    |store| {
        store
            .cached_shared(&NEW, |it| it.is_empty())?
            .read(|it| *it)
    },
    |store| store.update_together(|tx| tx.view(&NEW).is_empty()),
];

/// The ways that have no error for one key.
const SCANS: [fn(&Store) -> bool; 4] = [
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
async fn reads_of_a_key_that_only_holds_another_type_fail() {
    let node = Node::alone().await;
    let store = &node.store;
    let mut cached = store.cached(&NEW, |it| it.len()).unwrap();
    store.update(&OLD, |it| it.insert(&7)).unwrap();
    let stored = Shape::of::<OrSet<u32>>();
    let error = StoreError::OtherType { stored };
    for read in READS {
        assert_eq!(read(store), Err(error.clone()));
    }
    assert_eq!(cached.get(), Err(error.clone()));
    let register = Key::<LwwRegister<u32>>::new("blocked");
    assert_eq!(store.value(&register), Err(error.clone()));

    let count = Key::<OrSet<u64>>::new("count");
    let copied = store.update_together(|tx| {
        let len = tx.view(&NEW).len() as u64;
        tx.edit(&count).insert(&len)
    });
    assert_eq!(copied, Err(error));
    assert!(!store.get(&count).unwrap().exists());
    store.delete(&OLD).unwrap();
    assert_eq!(cached.get(), Ok(&0));
}

#[tokio::test(start_paused = true)]
async fn scans_and_subscriptions_skip_such_a_key_and_leave_a_note() {
    for (index, is_empty) in SCANS.into_iter().enumerate() {
        let node = Node::alone().await;
        node.store.update(&OLD, |it| it.insert(&7)).unwrap();
        assert!(is_empty(&node.store), "scan {index}");
        let [note] = &notes(&node.store)[..] else {
            panic!("scan {index} left no note");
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
        assert_eq!(
            READS.map(|read| read(store).unwrap()),
            [is_empty; 5],
            "{case}"
        );
        assert_eq!(SCANS.map(|scan| scan(store)), [is_empty; 4], "{case}");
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
        assert!(store.get(&ALL.key(n)).is_err());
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
