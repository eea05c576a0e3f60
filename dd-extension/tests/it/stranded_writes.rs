//! A stop fails and warns if it may lose writes, and only then.

use std::time::Duration;

use dd_extension::StopError;
use dd_testkit::HubFaults;
use tokio::time::{Instant, sleep};

use crate::links::{STARTS, start_with};
use crate::warnings::Warnings;

/// Stops a node without a disk right after a write, and returns the warnings of lost writes and the
/// seconds that the stop took. The link may have been down for some seconds before that write.
async fn stop_after_write(outage_secs: Option<u64>, leaves: bool) -> (usize, u64) {
    let (hub, nodes) = start_with(HubFaults {
        latency: Duration::from_millis(5),
        ..HubFaults::default()
    })
    .await;
    sleep(Duration::from_secs(2)).await;
    if let Some(seconds) = outage_secs {
        hub.set_faults(HubFaults {
            loss_percent: 100,
            ..HubFaults::default()
        });
        sleep(Duration::from_secs(seconds)).await;
    }
    let warnings = Warnings::containing("may be lost");
    let _here = tracing::subscriber::set_default(warnings.clone());
    let start = Instant::now();
    nodes[0].store.update(&STARTS, |it| it.add(1)).unwrap();
    if leaves {
        nodes[0].cluster.leave().await;
    }
    let expected = outage_secs.map_or(Ok(()), |_| Err(StopError::TimedOut));
    assert_eq!(nodes[0].dd.stop().await, expected);
    let count = warnings.0.lock().unwrap().len();
    (count, start.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn a_stop_in_a_healthy_cluster_logs_no_warning() {
    assert_eq!(stop_after_write(None, false).await, (0, 0));
    assert_eq!(stop_after_write(None, true).await, (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_no_peers_waits_for_one_and_then_fails() {
    assert_eq!(stop_after_write(Some(15), false).await, (1, 10));
    assert_eq!(stop_after_write(Some(15), true).await.0, 1);
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_peers_have_just_fallen_silent_fails() {
    assert_eq!(stop_after_write(Some(0), false).await, (1, 10));
    assert_eq!(stop_after_write(Some(0), true).await.0, 1);
}
