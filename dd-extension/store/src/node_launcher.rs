//! Lets the test cluster of `dd-testkit` run stores without depending on this crate.

use std::error::Error;
use std::path::Path;
use std::pin::Pin;
use std::time::Duration;

use dd_gossip::{ClusterId, NodeId, NodeLauncher, Status, Transport};

use crate::api::Store;
use crate::cluster::Cluster;
use crate::config::StoreConfig;
use crate::lifecycle::DistributedData;

#[doc(hidden)]
impl NodeLauncher for StoreConfig {
    type Store = Store;
    type Process = DistributedData;

    async fn launch(
        &self,
        cluster: ClusterId,
        node: NodeId,
        peers: Vec<(NodeId, String)>,
        transport: Box<dyn Transport>,
        data: Option<&Path>,
    ) -> Result<(DistributedData, Store), Box<dyn Error>> {
        let mut cluster = Cluster::with_transport(cluster, node, peers, transport)?;
        if let Some(folder) = data {
            cluster = cluster.data(folder)?;
        }
        let process = DistributedData::new();
        let store = process.start(&cluster, *self).await?;
        // Mark the store as used. Otherwise dropping the `DistributedData` would not stop it.
        store.inner.record_use();
        Ok((process, store))
    }

    async fn stop(process: DistributedData) -> Result<(), Box<dyn Error>> {
        Ok(process.stop().await?)
    }

    fn abort(process: DistributedData) -> Pin<Box<dyn Future<Output = ()> + Send + Sync>> {
        Box::pin(process.abort())
    }

    fn status(store: &Store) -> Option<Status> {
        store.status().ok().map(|status| status.replica)
    }

    async fn sleep(duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}
