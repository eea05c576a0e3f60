//! Decides when a node counts as started for the service manager.
//!
//! A node has started when it serves clients, or when it only waits for other nodes. Otherwise
//! starting the first machine of a cluster would block until the second one runs. A node that its
//! peers refuse has not started, so that a rolling restart stops there. For the same reason, a node
//! that serves clients first waits up to 10 s for its vote.

use std::future::pending;
use std::time::Duration;

use dd_store::{Readiness, Store};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::process::service_manager::{Starting, report_started, report_status};

/// How long a node looks for its cluster, after the first attempt, before it counts as waiting.
const JOIN_GRACE: Duration = Duration::from_secs(3);
/// Interval at which a store that is not ready is examined. A node with data becomes ready after
/// 10 s without peers, and this lets it.
const CATCH_UP_CHECK_INTERVAL: Duration = Duration::from_secs(12);
/// Interval at which a store that is ready is checked for its vote, which takes about a round trip.
const VOTE_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const WAITING: &str = "Waiting for other nodes: see `dd-node status`";

/// Runs while the node looks for its cluster. `wait_reason` changes whenever an attempt has failed.
pub(crate) async fn report_join(mut wait_reason: watch::Receiver<String>) -> ! {
    if wait_reason.changed().await.is_ok() {
        sleep(JOIN_GRACE).await;
        report_started(WAITING);
    }
    pending().await
}

/// Runs from when `store` has loaded its data until it is ready or stops.
pub(crate) async fn report_catch_up(store: Store, mut starting: Option<Starting>) {
    loop {
        match timeout(CATCH_UP_CHECK_INTERVAL, store.ready()).await {
            Ok(Ok(())) => break,
            Ok(Err(_)) => return,
            Err(_) => {}
        }
        match store.readiness() {
            Readiness::Refused | Readiness::Outvoted => {
                // Let the start time out.
                drop(starting.take());
                report_status("Refused by the other members: see `dd-node status`");
            }
            Readiness::WaitingForMembers => report_started(WAITING),
            _ => report_status("Catching up"),
        }
    }
    if store.readiness() == Readiness::AwaitingVote {
        report_status("Waiting for its vote");
    }
    while store.readiness() == Readiness::AwaitingVote {
        sleep(VOTE_CHECK_INTERVAL).await;
    }
    report_started("Serving");
}
