//! Subscriptions as `Stream`s: combining them, yielding to other tasks, and closing them
//! individually.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dd_extension::types::{LwwMap, PnCounter, PnCounterMap};
use dd_extension::{Key, Keys};
use futures::StreamExt;

use crate::node::{Node, soon};

const HITS: Key<PnCounter> = Key::new("hits");
const COUNTS: Keys<PnCounter> = Keys::with_prefix("count/");

#[tokio::test(start_paused = true)]
async fn subscriptions_are_streams() {
    let node = Node::alone().await;
    for n in 0..3 {
        let count = COUNTS.key(n);
        node.store.update(&count, |count| count.add(n)).unwrap();
    }
    let counts = node.store.subscribe_all(&COUNTS).unwrap();
    let values = counts.map(|(_, change)| change.after().value());
    assert_eq!(soon(values.take(3).collect::<Vec<_>>()).await, [0, 1, 2]);
    let hits = node.store.subscribe(&HITS).unwrap();
    let mut hits = hits.map(|change| change.after().value());
    assert_eq!(soon(hits.next()).await, Some(0));
    node.store.update(&HITS, |hits| hits.add(7)).unwrap();
    assert_eq!(soon(hits.next()).await, Some(7));
    let members = node.cluster.member_changes();
    let names = members.map(|change| change.after.unwrap().node.to_string());
    assert_eq!(soon(names.take(1).collect::<Vec<_>>()).await, ["a"]);
}

/// Counts how often another task on the same thread is polled while `work` runs.
async fn other_task_polls(work: impl Future<Output = ()>) -> usize {
    let turns = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&turns);
    let other = tokio::spawn(async move {
        loop {
            counted.fetch_add(1, Ordering::Relaxed);
            tokio::task::yield_now().await;
        }
    });
    work.await;
    other.abort();
    turns.load(Ordering::Relaxed)
}

#[tokio::test(start_paused = true)]
async fn closing_a_subscription_leaves_the_store_running() {
    let node = Node::alone().await;
    let mut closed = node.store.subscribe(&HITS).unwrap();
    let mut open = node.store.subscribe(&HITS).unwrap();
    let mut all = node.store.subscribe_all(&COUNTS).unwrap();
    let mut members = node.cluster.member_changes();
    let closers = [closed.closer(), all.closer(), members.closer()];
    soon(closed.next()).await.unwrap();
    soon(open.next()).await.unwrap();
    soon(members.next()).await.unwrap();
    // Close the subscriptions while a task is waiting on them.
    let ends = tokio::spawn(async move {
        let ends = tokio::join!(closed.next(), all.next(), members.next());
        assert!(ends.0.is_none() && ends.1.is_none() && ends.2.is_none());
        assert!(
            closed.next().await.is_none(),
            "a closed subscription stays closed"
        );
    });
    tokio::task::yield_now().await;
    assert!(!ends.is_finished());
    closers.iter().for_each(dd_extension::Closer::close);
    soon(ends).await.unwrap();
    node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    assert_eq!(soon(open.next()).await.unwrap().after().value(), 1);
}

#[tokio::test(start_paused = true)]
async fn map_changes_report_each_field_before_and_after() {
    let views: Key<PnCounterMap<String>> = Key::new("views");
    let flags: Key<LwwMap<String, u8>> = Key::new("flags");
    let store = &Node::alone().await.store;
    for page in ["gone", "raised", "same"] {
        store.update(&views, |v| v.entry(page).add(5)).unwrap();
        store.update(&flags, |f| f.insert(page, &5)).unwrap();
    }
    let mut view_changes = store.subscribe(&views).unwrap();
    let mut flag_changes = store.subscribe(&flags).unwrap();
    assert_eq!(
        soon(view_changes.next()).await.unwrap().changed().count(),
        0
    );
    assert_eq!(
        soon(flag_changes.next()).await.unwrap().changed().count(),
        0
    );
    let change = |v: &mut <PnCounterMap<String> as dd_extension::types::Crdt>::Edit<'_>| {
        v.remove("gone");
        v.entry("new").add(1);
        v.entry("raised").add(2);
        v.entry("same").add(1);
        v.entry("same").add(-1);
    };
    store.update(&views, change).unwrap();
    let change = |f: &mut <LwwMap<String, u8> as dd_extension::types::Crdt>::Edit<'_>| {
        f.remove("gone");
        f.insert("new", &1);
        f.insert("raised", &7);
        f.insert("same", &5);
    };
    store.update(&flags, change).unwrap();
    let raised = ("raised".to_owned(), 5, 7);

    let told = soon(view_changes.next()).await.unwrap();
    let changed = told
        .changed()
        .map(|(page, b, a)| (page, b.value(), a.value()));
    assert_eq!(changed.collect::<Vec<_>>(), *std::slice::from_ref(&raised));
    assert_eq!(told.added().collect::<Vec<_>>(), ["new"]);
    assert_eq!(told.removed().collect::<Vec<_>>(), ["gone"]);

    let told = soon(flag_changes.next()).await.unwrap();
    let value = |register: dd_extension::types::LwwRegisterView<'_, u8>| {
        i128::from(register.get().unwrap().unwrap())
    };
    let changed = told
        .changed()
        .map(|(page, b, a)| (page, value(b), value(a)));
    assert_eq!(changed.collect::<Vec<_>>(), [raised]);
    assert_eq!(told.added().collect::<Vec<_>>(), ["new"]);
    assert_eq!(told.removed().collect::<Vec<_>>(), ["gone"]);
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn busy_subscription_yields_to_other_tasks() {
        const MANY: usize = 10_000;
        let node = Node::alone().await;
        for n in 0..MANY {
            let count = COUNTS.key(n);
            node.store.update(&count, |count| count.add(1)).unwrap();
        }
        let mut counts = node.store.subscribe_all(&COUNTS).unwrap();
        let all = async {
            for _ in 0..MANY {
                counts.next().await.unwrap();
            }
        };
        assert!(other_task_polls(all).await >= MANY / 100);

        let marker = COUNTS.key("marker");
        let mut is_initial = true;
        while is_initial {
            node.store.update(&marker, |count| count.add(1)).unwrap();
            let (key, change) = soon(counts.next()).await.unwrap();
            assert_eq!(key, marker);
            is_initial = change.is_initial();
        }

        // Create and delete many keys, so that the subscription has much to scan but nothing to report.
        for n in 0..MANY {
            let flicker = COUNTS.key(format_args!("flicker/{n}"));
            node.store.update(&flicker, |count| count.add(1)).unwrap();
            node.store.delete(&flicker).unwrap();
        }
        let last = COUNTS.key("z");
        node.store.update(&last, |count| count.add(1)).unwrap();
        let next = async {
            assert_eq!(counts.next().await.unwrap().0, last);
        };
        assert!(other_task_polls(next).await >= MANY / 100);
    }
}
