//! The answer to a readiness probe.

use crate::api::Store;
use crate::error::StoreError;
use crate::state::readiness::Readiness;

/// # Readiness
impl Store {
    /// Waits for the initial catch-up, after which this node has all the data of the first peer
    /// that responded.
    ///
    /// Until then, reads and writes fail with [`StoreError::NotReady`], unless the node has created
    /// the cluster alone, or has resumed from a complete data directory. There is no built-in timeout,
    /// so wrap the call in your own. Cancel-safe.
    ///
    /// When this returns depends on the other members that the node knew when the store started:
    ///
    /// * No other members, as after [`Cluster::bootstrap`](crate::Cluster::bootstrap) without
    ///   [peers](crate::ClusterConfig::peer): it returns immediately, with an empty store.
    /// * Other members, as after [`Cluster::join`](crate::Cluster::join): it returns once the
    ///   data of all that are running has arrived. With a static peer list this also applies to the
    ///   very first start, at which every node waits for all the others.
    /// * All other members are down: it waits until one of them returns, or all of them have been
    ///   removed. This can happen with a static peer list, or when a store is restarted on
    ///   the same `Cluster`. A new process that uses seeds does not get this far, because `join`
    ///   fails with [`JoinError::NoAnswer`](crate::JoinError::NoAnswer) and `bootstrap` starts
    ///   empty.
    /// * All other members are down, but this node has its data [on disk](crate::Cluster::data): it
    ///   returns after ten seconds. It keeps waiting if most of them are running but refuse this
    ///   node, for example because its secret is wrong.
    /// * The node is still looking for its cluster, as it can be after
    ///   [`Cluster::with_membership`](crate::Cluster::with_membership): it first waits until the
    ///   node has joined.
    ///
    /// A node is not ready while most members [refuse its data](crate::ProblemKind::ForeignData).
    ///
    /// After a replica is [reset](crate::Repair), this waits again. To also get all the data that a
    /// majority has, call [`refreshed`](Self::refreshed) afterwards.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Stopped`] if the store has stopped.
    pub async fn ready(&self) -> Result<(), StoreError> {
        let mut ready = self.inner.lifecycle.readiness.subscribe();
        loop {
            if self.inner.is_stopped() {
                return Err(StoreError::Stopped);
            }
            if ready.borrow_and_update().serves() {
                return Ok(());
            }
            if ready.changed().await.is_err() {
                return Err(StoreError::Stopped);
            }
        }
    }

    /// Returns true if [`ready`](Self::ready) would not wait, and the store's runtime is running.
    ///
    /// Answer a readiness probe from [`readiness`](Self::readiness) instead, which also waits for
    /// the node's vote.
    pub fn is_ready(&self) -> bool {
        self.inner.lifecycle.readiness.borrow().serves() && !self.inner.is_unpolled()
    }

    /// Returns the state that a readiness probe should report. This never blocks.
    ///
    /// ```
    /// use dd_extension::{Readiness, Store};
    ///
    /// fn probe(store: &Store) -> (u16, String) {
    ///     let readiness = store.readiness();
    ///     let status = if readiness == Readiness::Ready { 200 } else { 503 };
    ///     (status, readiness.to_string())
    /// }
    /// ```
    pub fn readiness(&self) -> Readiness {
        self.inner.readiness()
    }
}
