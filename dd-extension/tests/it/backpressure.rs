//! Pacing an application's writes with `Store::wait_for_room`.

use std::time::Duration;

use dd_extension::types::{LwwRegister, OrSet};
use dd_extension::{Consistency, Key, Store, StoreError};
use dd_gossip::MAX_PUSH_EVENTS;
use dd_testkit::MemoryNetwork;
use futures::executor::block_on;

use crate::node::{mesh, soon};

const IDS: Key<OrSet<u64>> = Key::new("ids");

async fn import(store: &Store) -> Result<(), StoreError> {
    for id in 0..=MAX_PUSH_EVENTS {
        store.wait_for_room().await?;
        store.update(&IDS, |ids| ids.insert(&id))?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn paced_writer_stays_close_to_its_peer() {
    let [a, b] = mesh(&MemoryNetwork::new(), ["a", "b"]).await;
    a.store.ready().await.unwrap();
    a.store.update(&IDS, |ids| ids.insert(&0)).unwrap();
    a.store.confirmed(Consistency::All).await.unwrap();
    let syncs = || a.store.status().unwrap().replica.counts.exchanges_sent;
    let syncs_before = syncs();

    import(&a.store).await.unwrap();
    let arrived = b.store.read(&IDS, |ids| ids.len() as u64).unwrap();
    assert!(arrived >= MAX_PUSH_EVENTS / 4, "{arrived}");
    a.store.confirmed(Consistency::All).await.unwrap();
    assert_eq!(syncs(), syncs_before);

    a.dd.stop().await.unwrap();
    assert_eq!(a.store.wait_for_room().await, Err(StoreError::Stopped));
}

#[tokio::test]
async fn writer_on_another_executor_is_woken() {
    let [a, _b] = mesh(&MemoryNetwork::new(), ["a", "b"]).await;
    a.store.confirmed(Consistency::All).await.unwrap();
    // Write enough to cause backpressure. The store's background task shares this thread, so it
    // can't relieve the pressure before the next `await`.
    let store = a.store.clone();
    let fill = store.update(&IDS, |ids| {
        for id in 0..MAX_PUSH_EVENTS {
            ids.insert(&id);
        }
    });
    fill.unwrap();
    let mut wait = Box::pin(async move { store.wait_for_room().await });
    let (done, result) = tokio::sync::oneshot::channel();
    let (polled, is_pending) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let first = futures::FutureExt::now_or_never(&mut wait);
        polled.send(first.is_none()).unwrap();
        done.send(first.unwrap_or_else(|| block_on(wait)))
    });
    assert_eq!(is_pending.recv(), Ok(true));
    assert_eq!(soon(result).await, Ok(Ok(())));
}

#[tokio::test(start_paused = true)]
async fn a_writer_of_large_values_stays_close_to_its_peer() {
    let [a, b] = mesh(&MemoryNetwork::new(), ["a", "b"]).await;
    a.store.ready().await.unwrap();
    // The peer limits writers once the driver has seen it acknowledge a push.
    for id in 0..2 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        a.store.update(&IDS, |ids| ids.insert(&id)).unwrap();
        a.store.confirmed(Consistency::All).await.unwrap();
    }
    let (key, value) = (
        |n| Key::<LwwRegister<String>>::of(format!("page:{n}")),
        "x".repeat(100_000),
    );
    for n in 0..100 {
        a.store.wait_for_room().await.unwrap();
        a.store.update(&key(n), |page| page.set(&value)).unwrap();
    }
    let arrived = b.store.status().unwrap().replica.keys;
    assert!(arrived >= 50, "{arrived}");
}
