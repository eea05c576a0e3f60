//! Leaving the cluster without losing data.

use crate::api::Store;
use crate::api::quorum::BarrierError;
use crate::cluster::Cluster;

impl Cluster {
    /// Like [`leave`](Self::leave), but only if a majority confirms that it has all the data in
    /// `store`, this node's store. Stop writing first, because later writes are not checked.
    ///
    /// # Errors
    ///
    /// Fails if [`Store::handed_over`] fails. The node then remains a
    /// member.
    pub async fn try_leave(&self, store: &Store) -> Result<(), BarrierError> {
        store.handed_over().await?;
        self.leave().await;
        Ok(())
    }
}
