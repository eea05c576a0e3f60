//! Programs that only enter their runtime now and then.

use std::time::Duration;

use dd_extension::status::Severity;
use dd_extension::types::PnCounter;
use dd_extension::{Key, Readiness, StoreConfig, StoreError};
use dd_testkit::TestCluster;
use futures::FutureExt;
use tokio::runtime::Builder;
use tokio::time::{advance, sleep};

use crate::node::{Node, problems_of};

const HITS: Key<PnCounter> = Key::new("hits");
const SECOND: Duration = Duration::from_secs(1);

/// Moves the paused clock without running any task.
fn block_for(time: Duration) {
    assert!(advance(time).now_or_never().is_none());
}

#[test]
fn a_runtime_that_is_not_run_is_a_problem_until_it_runs_again() {
    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    let _clock = runtime.enter();
    let cluster = runtime.block_on(TestCluster::start(StoreConfig::default()));
    let [a, b] = ["a", "b"].map(|node| cluster.store(node));
    runtime.block_on(sleep(60 * SECOND));
    a.update(&HITS, |hits| hits.add(1)).unwrap();
    block_for(2 * SECOND);
    assert_eq!(problems_of(&a, "driver_stalled"), []);
    block_for(13 * SECOND);
    assert_eq!(b.read(&HITS, |hits| hits.value()), Ok(0));
    let problem = &problems_of(&a, "driver_stalled")[0];
    assert_eq!(problem.severity(), Severity::Critical);
    assert!(problem.remedy.contains("block_on"), "{problem}");

    runtime.block_on(cluster.converged());
    assert_eq!(problems_of(&a, "driver_stalled"), []);
    assert_eq!(b.read(&HITS, |hits| hits.value()), Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_driver_that_has_never_run_is_a_problem() {
    let node = Node::alone().now_or_never().unwrap();
    block_for(4 * SECOND);
    assert_eq!(problems_of(&node.store, "driver_stalled").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_driver_that_is_idle_or_waits_for_a_long_write_is_no_problem() {
    let node = Node::alone().await;
    let watch = async || {
        for _ in 0..60 {
            sleep(SECOND).await;
            assert_eq!(problems_of(&node.store, "driver_stalled"), []);
        }
    };
    watch().await;
    let long_write = node.store.by_bytes().exclusive_permit().await;
    watch().await;
    drop(long_write);
    assert_eq!(problems_of(&node.store, "driver_stalled"), []);
}

/// These take real time, because a thread of the store watches the real clock.
mod slow {
    use super::*;

    #[test]
    fn calls_outside_a_runtime_that_is_not_run_fail_until_it_runs_again() {
        let runtime = Builder::new_current_thread().enable_time().build().unwrap();
        let node = runtime.block_on(Node::alone());
        let store = &node.store;
        let mut cached = store.cached(&HITS, |hits| hits.value()).unwrap();
        let has_failed = || {
            std::thread::sleep(SECOND / 10);
            store.read(&HITS, |_| ()) == Err(StoreError::RuntimeStalled)
        };
        assert!((0..600).any(|_| has_failed()));
        assert_eq!(cached.get(), Err(StoreError::RuntimeStalled));
        let update = || store.update(&HITS, |hits| hits.add(1));
        assert_eq!(update(), Err(StoreError::RuntimeStalled));
        assert_eq!(store.readiness(), Readiness::RuntimeStalled);
        assert_eq!(problems_of(store, "driver_stalled").len(), 1);

        // This is what a handler sees that has blocked the runtime for as long.
        runtime.block_on(async {
            assert_eq!((update(), store.readiness()), (Ok(()), Readiness::Ready));
            sleep(SECOND / 10).await;
        });
        assert_eq!(cached.get(), Ok(&1));
    }
}
