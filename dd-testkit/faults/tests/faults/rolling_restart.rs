//! Restarts that move on to the next node as soon as the previous one passes its readiness probe.

use std::time::Duration;

use dd_fault_test::{Scenario, Script};
use dd_store::{Consistency, Readiness, Store};
use tokio::time::{Instant, sleep};

/// Starts `node` and waits like `/readyz`. Returns how much longer that took than catching up.
async fn start_and_probe(cluster: &Script, node: usize) -> Duration {
    cluster.start(node);
    cluster.until_ready(node).await;
    let caught_up = Instant::now();
    cluster.call(node, "GET key").await;
    assert!(caught_up.elapsed() < Duration::from_millis(50));
    while cluster
        .with_store(node, async |store| store.readiness() != Readiness::Ready)
        .await
    {
        sleep(Duration::from_millis(1)).await;
    }
    caught_up.elapsed()
}

async fn assert_majority(cluster: &Script, node: usize) {
    cluster
        .call(node, &format!("SET key {}", "x".repeat(1000)))
        .await;
    let calls = async |store: &Store| {
        store.confirmed(Consistency::majority()).await?;
        store.refreshed(Consistency::majority()).await
    };
    assert_eq!(cluster.with_store(node, calls).await, Ok(()), "n{node}");
}

#[test]
fn majority_calls_succeed_throughout_a_fast_rolling_restart() {
    for latency in [1, 100].map(Duration::from_millis) {
        Scenario::new(3).run(async |cluster| {
            cluster.delay(0, 2, latency);
            for step in 0..9 {
                let node = step % 3;
                match step / 3 {
                    0 => cluster.crash(node),
                    1 => cluster.wipe(node),
                    _ => cluster.stop(node).await,
                }
                assert_majority(cluster, (node + 1) % 3).await;
                assert_majority(cluster, (node + 2) % 3).await;
                let delay = start_and_probe(cluster, node).await;
                assert!(
                    delay < 10 * latency + Duration::from_millis(100),
                    "step {step}: {delay:?}"
                );
            }
        });
    }
}

#[test]
fn a_node_waits_ten_seconds_for_a_vote_that_needs_a_dead_member() {
    Scenario::new(3).run(async |cluster| {
        // An empty node would wait for the dead member before it has even caught up.
        assert_majority(cluster, 1).await;
        cluster.crash(2);
        cluster.stop(1).await;
        assert_eq!(start_and_probe(cluster, 1).await.as_secs(), 0);
        cluster.crash(1);
        let delay = start_and_probe(cluster, 1).await;
        assert!((9900..10_100).contains(&delay.as_millis()), "{delay:?}");
    });
}
