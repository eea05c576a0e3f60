//! Waits until a new node has loaded the data of its cluster.

use std::time::Duration;

use dd_cluster::ClusterNode;
use dd_gossip::Replica;
use tokio::time::{Instant, timeout};

use crate::api::Store;
use crate::config::StoreConfig;
use crate::lifecycle::error::StartError;
use crate::state::readiness::Readiness;

/// Interval at which the wait looks for progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a node that has the data may need to become a member, in suspicion timeouts. It waits
/// for a majority for four of them, and then as long to be listed.
const ADMISSION_FACTOR: u32 = 8;

/// Waits until `store` has caught up, or is stopped. Fails once it has received no data for the join
/// timeout, plus the time for its admission if it is connected and has the data.
pub(super) async fn wait_until_loaded(
    store: &Store,
    cluster: &ClusterNode,
    config: &StoreConfig,
) -> Result<(), StartError> {
    let suspicion = cluster.state().suspicion_timeout.unwrap_or_default();
    // It also waits two retry intervals for members that are silent.
    let admission = suspicion * ADMISSION_FACTOR + config.timing.retry * 2;
    let (mut received, mut most_nodes, mut progress_at) = (0, 0, Instant::now());
    while timeout(CHECK_INTERVAL, store.ready()).await.is_err() {
        let progress = |it: &Replica| {
            let awaits_admission = it.has_cluster_data() && it.connected_members() > 0;
            // Events only count once a whole value has arrived, and pushes are no part of the load.
            let frames = &it.counts().received;
            (
                frames.exchange.bytes + frames.comparison.bytes,
                it.nodes(),
                awaits_admission,
            )
        };
        let (now_received, nodes, awaits_admission) = store.inner.replica.read(progress).await;
        let state = store.readiness();
        // While other nodes join, its own turn will come. Eviction has its own limit.
        if now_received != received || nodes > most_nodes || state == Readiness::Evicting {
            (received, progress_at) = (now_received, Instant::now());
            most_nodes = most_nodes.max(nodes);
        }
        let waited = match awaits_admission {
            true => cluster.join_timeout().saturating_add(admission),
            false => cluster.join_timeout(),
        };
        if progress_at.elapsed() >= waited {
            return Err(StartError::NotLoaded { waited, state });
        }
    }
    Ok(())
}

/// Waits until `store` has the data of the nodes with which it has just bootstrapped a cluster, for at
/// most the join timeout. That is no error, because the caller may start their stores next.
pub(super) async fn wait_for_other_founders(store: &Store, cluster: &ClusterNode) {
    if store.inner.is_loading()
        && timeout(cluster.join_timeout(), store.ready())
            .await
            .is_err()
    {
        log!(info, node = %store.node(), "the other nodes of the new cluster have not started their stores yet");
    }
}
