//! Calling the store from threads outside tokio, using a different executor.

use std::time::Duration;

use dd_extension::by_bytes::{Budget, Supply};
use dd_extension::types::PnCounter;
use dd_extension::{
    BarrierError, Budgets, Consistency, Key, Keys, StopError, StoreConfig, StoreError,
};
use dd_testkit::MemoryNetwork;
use futures::FutureExt;
use futures::executor::block_on;

use crate::node::{Node, cluster_over, id, is_up, until};

const HITS: Key<PnCounter> = Key::new("hits");

/// Runs `run` on a thread without a runtime, and awaits its result without blocking this thread.
async fn elsewhere<R: Send + 'static>(run: impl FnOnce() -> R + Send + 'static) -> R {
    let (done, result) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || done.send(run()));
    result.await.expect("the thread did not panic")
}

async fn pair(network: &MemoryNetwork, deadline: Duration) -> [Node; 2] {
    let mut config = StoreConfig::local();
    config.deadline = deadline;
    config.stop_timeout = Duration::from_secs(1);
    let start = |name| {
        let transport = Box::new(network.transport(id(name)));
        Node::start(cluster_over(transport, name, &["a", "b"]), config)
    };
    let nodes = [start("a").await, start("b").await];
    until(|| is_up(&nodes[0].store, "b") && is_up(&nodes[1].store, "a")).await;
    nodes
}

#[tokio::test]
async fn all_futures_work_on_any_executor() {
    let network = MemoryNetwork::new();
    let [a, b] = pair(&network, Duration::from_secs(30)).await;
    let (here, there) = (a.store.clone(), b.store.clone());
    elsewhere(move || {
        block_on(here.ready()).unwrap();
        let mut hits = there.subscribe(&HITS).unwrap();
        assert_eq!(block_on(hits.next()).unwrap().after().value(), 0);
        here.update(&HITS, |hits| hits.add(1)).unwrap();
        block_on(here.confirmed(Consistency::All)).unwrap();
        assert_eq!(block_on(hits.next()).unwrap().after().value(), 1);
        block_on(there.refreshed(Consistency::All)).unwrap();
        let update = there.update_at(Consistency::All, &HITS, |hits| hits.add(1));
        block_on(update.unwrap()).unwrap();
        there.update(&HITS, |hits| hits.add(1)).unwrap();
        block_on(here.caught_up_to(&there.token().unwrap())).unwrap();
        assert_eq!(here.read(&HITS, |hits| hits.value()), Ok(3));
    })
    .await;
    a.dd.stop().await.unwrap();
}

#[tokio::test]
async fn timeouts_and_stops_wake_futures_on_any_executor() {
    let network = MemoryNetwork::new();
    let [a, b] = pair(&network, Duration::from_millis(20)).await;
    network.cut(&id("a"), &id("b"));
    let store = a.store.clone();
    store.update(&HITS, |hits| hits.add(1)).unwrap();
    let error = elsewhere(move || block_on(store.confirmed(Consistency::All))).await;
    let late = matches!(error, Err(BarrierError::TimedOut { needed: 2, .. }));
    assert!(late, "{error:?}");

    let patient = pair(&MemoryNetwork::new(), Duration::from_secs(30)).await;
    let [c, d] = patient;
    drop(d);
    let store = c.store.clone();
    store.update(&HITS, |hits| hits.add(1)).unwrap();
    let waits = elsewhere(move || block_on(store.confirmed(Consistency::All)));
    let (error, stopped) = tokio::join!(waits, c.dd.stop());
    assert_eq!(error, Err(BarrierError::Store(StoreError::Stopped)));
    assert_eq!(stopped, Err(StopError::TimedOut));
    drop(b);
}

/// Add each new async method of `Store`, and of the handles that it returns, to this test.
#[tokio::test]
async fn every_async_method_works_on_any_executor() {
    const TICKETS: Budgets = Budgets::stock("tickets/");
    const CALLS: Budgets = Budgets::every(Duration::from_secs(60), 9, "calls/");
    const ALL: Keys<PnCounter> = Keys::with_prefix("h");
    let network = MemoryNetwork::new();
    let [a, b] = pair(&network, Duration::from_secs(30)).await;
    let (store, other) = (a.store.clone(), b.store.clone());
    elsewhere(move || {
        block_on(store.ready()).unwrap();
        let mut changes = store.subscribe_all(&ALL).unwrap();
        let (mut hits, raw) = (store.subscribe(&HITS).unwrap(), store.by_bytes());
        let raw_changes = raw.changes(b"h");
        other.update(&HITS, |hits| hits.add(1)).unwrap();
        block_on(store.caught_up_to(&other.token().unwrap())).unwrap();
        block_on(store.wait_for(&HITS, |hits| hits.value() == 1)).unwrap();
        assert!(block_on(changes.next()).is_some() && block_on(hits.next()).is_some());
        assert!(block_on(raw_changes.wait()));
        block_on(
            store
                .update_at(Consistency::All, &HITS, |hits| hits.add(1))
                .unwrap(),
        )
        .unwrap();
        block_on(store.confirmed(Consistency::All)).unwrap();
        block_on(store.confirmed_by(2, Duration::from_secs(30))).unwrap();
        block_on(store.refreshed(Consistency::All)).unwrap();
        block_on(store.handed_over()).unwrap();

        let tickets = store.budgets(&TICKETS).unwrap();
        block_on(tickets.create("gala", 9)).unwrap();
        block_on(tickets.count("gala", async || 4)).unwrap();
        block_on(tickets.try_count("gala", async || Err(()))).unwrap_err();
        block_on(tickets.spend("gala", 2)).unwrap();
        block_on(tickets.reserve("gala", 1)).unwrap().commit();
        let (key, supply) = (b"tickets/gala".to_vec(), Supply::Stock);
        block_on(raw.spend(&Budget { key, supply }, 1)).unwrap();
        // Cover a refused `spend` too, because it waits for timers as well as for peers.
        block_on(tickets.spend("gala", 1)).unwrap_err();
        block_on(tickets.remove("gala")).unwrap();
        block_on(store.budgets(&CALLS).unwrap().reopen()).unwrap();

        block_on(store.wait_for_room()).unwrap();
        block_on(raw.pace_writes());
        drop(block_on(raw.write_permit()));
        drop(block_on(raw.exclusive_permit()));
        assert!(raw.stopped().now_or_never().is_none());
        assert!(store.publish_profile().now_or_never().is_none());

        let folder = tempfile::tempdir().unwrap();
        block_on(store.backup(folder.path())).unwrap();
        block_on(store.backup_to(std::io::sink())).unwrap();
        // These calls fail because the store has no data directory.
        block_on(store.persisted()).unwrap_err();
        block_on(store.keys_to_merge()).unwrap_err();
        block_on(store.merge_aside()).unwrap_err();
    })
    .await;
}
