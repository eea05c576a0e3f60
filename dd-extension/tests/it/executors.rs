//! Calling the store from threads outside tokio, using a different executor.

use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{BarrierError, Consistency, Key, StoreConfig, StoreError};
use dd_testkit::MemoryNetwork;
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
    stopped.unwrap();
    drop(b);
}
