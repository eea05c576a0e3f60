//! The methods of `Store` that create subscriptions.

use crdt_core::Crdt;

use crate::api::Store;
use crate::api::snapshot::Snapshot;
use crate::api::subscription::{Subscription, SubscriptionAll};
use crate::error::StoreError;
use crate::key::{Key, Keys};

/// # Subscriptions
impl Store {
    /// Subscribes to `key`. The subscription yields the current value, and then its changes.
    ///
    /// It always delivers the newest value and may skip intermediate ones. Changes are coalesced if
    /// they arrive between polls, or together in one frame or transaction. While the store is
    /// loading, it delivers nothing.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if `key` is invalid, the store has stopped, or this is called from
    /// inside a store closure.
    pub fn subscribe<T: Crdt>(&self, key: &Key<T>) -> Result<Subscription<T>, StoreError> {
        self.check_key(key.as_bytes())?;
        Ok(Subscription::new(&self.inner, key.clone()))
    }

    /// Subscribes to all keys in `keys`. Like [`subscribe`](Self::subscribe), this yields the
    /// current values first, and then the changes, one key at a time or in
    /// [consistent batches](SubscriptionAll::next_batch).
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store has stopped or this is called from inside a store
    /// closure.
    pub fn subscribe_all<T: Crdt>(&self, keys: &Keys<T>) -> Result<SubscriptionAll<T>, StoreError> {
        self.check()?;
        Ok(SubscriptionAll::new(&self.inner, keys.clone()))
    }

    /// Waits until the value at `key` satisfies `is_wanted`, and returns it.
    ///
    /// Returns immediately if it already does. There is no built-in timeout, so wrap the call in
    /// your own. Cancel-safe.
    ///
    /// `is_wanted` may call the store, but it only runs again when the value at `key` changes.
    ///
    /// ```
    /// # use dd_extension::{Key, Store, StoreError, types::PnCounter};
    /// # const HITS: Key<PnCounter> = Key::new("hits");
    /// # async fn example(store: Store) -> Result<(), StoreError> {
    /// let hits = store.wait_for(&HITS, |hits| hits.value() >= 100).await?;
    /// println!("{}", hits.view().value());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails like [`subscribe`](Self::subscribe), and with [`StoreError::Stopped`] if the store
    /// stops during the wait.
    pub async fn wait_for<T: Crdt>(
        &self,
        key: &Key<T>,
        mut is_wanted: impl FnMut(T::View<'_>) -> bool,
    ) -> Result<Snapshot<T>, StoreError> {
        let mut changes = self.subscribe(key)?;
        while let Some(change) = changes.next().await {
            if is_wanted(change.after()) {
                return Ok(change.after);
            }
        }
        Err(StoreError::Stopped)
    }
}
