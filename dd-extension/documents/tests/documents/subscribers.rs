//! Many subscribers of one document.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use dd_documents::DocumentSubscription;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::*;

/// Returns where the note `key` is in memory. Without a cache, each read has its own copy.
fn address(notes: &CausalSnapshot<Notes>, key: u32) -> usize {
    let none = <Notes as Crdt>::view(None);
    let mut all = none.differences(&notes.view());
    let (_, _, note) = all.find(|(it, ..)| *it == key).unwrap();
    note.unwrap().encoded().unwrap().as_ptr().addr()
}

async fn next(subscription: &mut DocumentSubscription<Notes>) -> CausalSnapshot<Notes> {
    let next = timeout(Duration::from_secs(60), subscription.next());
    next.await.unwrap().unwrap().unwrap()
}

#[test]
fn one_read_on_one_thread_serves_a_thousand_subscribers() {
    let threads = Arc::new(AtomicUsize::new(0));
    let started = Arc::clone(&threads);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .on_thread_start(move || _ = started.fetch_add(1, Ordering::Relaxed))
        .build();
    runtime.unwrap().block_on(async {
        let cluster = one_node(StoreConfig::default()).await;
        let node = Documents::<Notes>::new(&cluster.store("a"), PREFIX, 0);
        let mut all = Vec::from_iter((0..1000).map(|_| node.subscribe(NAME).unwrap()));
        for key in 0..3 {
            put(&node, key, "note");
            // One subscriber is much later than the others.
            let (mut late, mut tasks) = (all.pop().unwrap(), JoinSet::new());
            for mut subscription in all.drain(..) {
                tasks.spawn(async move { (next(&mut subscription).await, subscription) });
            }
            let mut results = tasks.join_all().await;
            results.push((next(&mut late).await, late));
            let copies = BTreeSet::from_iter(results.iter().map(|(it, _)| address(it, key)));
            assert_eq!(copies.len(), 1);
            all.extend(results.into_iter().map(|(_, subscription)| subscription));
        }
    });
    // A read may begin before the thread of the previous one is idle.
    assert!(threads.load(Ordering::Relaxed) <= 3, "{threads:?}");
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_neither_waits_for_a_stalled_one_nor_takes_its_older_read() {
    let cluster = one_node(StoreConfig::default()).await;
    let node = open::<Notes>(&cluster.store("a"));
    let [mut stalled, mut other] = [(); 2].map(|()| node.subscribe(NAME).unwrap());
    put(&node, 1, "bread");
    let mut begun = pin!(stalled.next());
    let first_poll = poll_fn(|cx| Poll::Ready(begun.as_mut().poll(cx))).await;
    assert!(first_poll.is_pending());
    sleep(Duration::from_secs(1)).await;

    put(&node, 2, "milk");
    assert!(next(&mut other).await.view().keys().eq([1, 2]));
}
