//! Leaving the cluster without losing data.

use crate::api::Store;
use crate::api::quorum::BarrierError;
use crate::cluster::Cluster;
use crate::state::departure::LeaveAttempt;

impl Cluster {
    /// Like [`leave`](Self::leave), but only if a majority confirms that it has all the data in
    /// `store`, this node's store, and all its [permits](crate::Permit) are finished. Other nodes
    /// that are leaving don't count towards that majority. Stop writing first, because later writes
    /// are not checked.
    ///
    /// # Errors
    ///
    /// Fails like [`Store::handed_over`], or with [`BarrierError::Permits`]. The node then remains
    /// a member, and grants permits again.
    pub async fn try_leave(&self, store: &Store) -> Result<(), BarrierError> {
        self.try_leave_with(store, || ()).await
    }

    /// Like [`try_leave`](Self::try_leave), for a node that is still writing. It calls
    /// `stop_writing` once a majority has confirmed the data, and then checks again. A node that
    /// has no majority therefore keeps serving.
    ///
    /// # Errors
    ///
    /// Fails like [`try_leave`](Self::try_leave), before or after the call to `stop_writing`.
    pub async fn try_leave_with(
        &self,
        store: &Store,
        stop_writing: impl FnOnce(),
    ) -> Result<(), BarrierError> {
        self.try_leave_after(store, async { stop_writing() }).await
    }

    /// Like [`try_leave_with`](Self::try_leave_with), for a writer that takes time to stop. This is
    /// internal and has no stable API.
    #[doc(hidden)]
    pub async fn try_leave_after(
        &self,
        store: &Store,
        stop_writing: impl Future<Output = ()>,
    ) -> Result<(), BarrierError> {
        store.check()?;
        let mut attempt = LeaveAttempt::begin(&store.inner);
        store.handed_over_for_leave().await?;
        stop_writing.await;
        attempt.drain();
        let departure = &store.inner.departure;
        let mut open = 0;
        let is_drained = |_: &_| {
            open = departure.open_permits();
            open == 0
        };
        if !store
            .wait_until(departure.permit_timeout, is_drained)
            .await?
        {
            return Err(BarrierError::Permits { open });
        }
        store.handed_over_for_leave().await?;
        self.leave().await;
        Ok(())
    }
}
