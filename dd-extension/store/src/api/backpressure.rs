//! Lets applications pace their writes to the speed of replication.

use crate::api::Store;
use crate::error::StoreError;

/// # Backpressure
impl Store {
    /// Waits until the other nodes can keep up with more writes.
    ///
    /// Updates never wait for the network, so a bulk writer can get ahead of its peers without
    /// limit, and a crash would lose everything that they are missing. Call this before each write,
    /// or each small batch, to keep them within about a second:
    ///
    /// ```
    /// # use dd_extension::{Key, Store, StoreError, types::OrSet};
    /// const IDS: Key<OrSet<u64>> = Key::new("ids");
    ///
    /// async fn import(store: &Store, ids: &[u64]) -> Result<(), StoreError> {
    ///     for id in ids {
    ///         store.wait_for_room().await?;
    ///         store.update(&IDS, |ids| ids.insert(id))?;
    ///     }
    ///     Ok(())
    /// }
    /// ```
    ///
    /// This usually returns at once, at the cost of a few atomic loads, and gives up after about
    /// [`MAX_WRITE_WAIT`](crate::MAX_WRITE_WAIT). It does not wait for read replicas, other
    /// regions, or peers that are unresponsive or in their first sync. To know that a write has
    /// reached other nodes, use [`confirmed`](Self::confirmed). Cancel-safe.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store has stopped or this is called from inside a store
    /// closure.
    #[doc(alias("backpressure", "flow control"))]
    pub async fn wait_for_room(&self) -> Result<(), StoreError> {
        self.check()?;
        self.by_bytes().pace_writes().await;
        self.check()
    }
}
