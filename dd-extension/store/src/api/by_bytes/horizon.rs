//! The expiry horizon, for servers that wait for it instead of failing.

use std::sync::Arc;
use std::time::Duration;

use dd_gossip::Horizon;
use dd_host::wall;
use tokio::sync::watch;

use super::ByteStore;
use crate::state::Inner;

/// Follows the [`Horizon`] of a store, which renews it while keys expire.
#[derive(Clone, Debug)]
pub struct HorizonWatch {
    store: Arc<Inner>,
    horizon: watch::Receiver<Option<Horizon>>,
}

/// Expiry.
impl ByteStore {
    /// Starts to follow the expiry horizon.
    pub fn horizon(&self) -> HorizonWatch {
        HorizonWatch {
            store: Arc::clone(&self.0.inner),
            horizon: self.0.inner.horizon.subscribe(),
        }
    }
}

impl HorizonWatch {
    /// Returns the latest deadline that no other node can have extended, in Unix milliseconds. It
    /// applies to snapshots that are taken after this call.
    pub fn believed_until(&self) -> u64 {
        let horizon = *self.horizon.borrow();
        horizon.map_or(0, |it| it.believed_until(self.store.now(), wall()))
    }

    /// Waits until the horizon has changed since the last call. Returns how long its read took, or
    /// `None` if the replica was reset.
    pub async fn changed(&mut self) -> Option<Duration> {
        // This can't fail, because we keep the sender alive.
        self.horizon.changed().await.ok()?;
        Some(self.horizon.borrow().as_ref()?.age(self.store.now()))
    }
}
