//! The epoch of a strict primary, by which the replicas tell its writes from the late writes of its
//! predecessors. See `docs/design/epochs.md`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dd_store::UpdateError;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::{End, Tenure};

/// Minimum interval between two records of the confirmed writes. Each is a write itself.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Epoch {
    has_begun: AtomicBool,
    /// Our last event that a fence has covered.
    confirmed: AtomicU64,
    has_advanced: Notify,
}

impl Epoch {
    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::Relaxed)
    }

    /// Records that a fence has covered our events up to `last`.
    pub(crate) fn record_fence(&self, last: u64) {
        if self.confirmed.fetch_max(last, Ordering::Relaxed) < last {
            self.has_advanced.notify_one();
        }
    }
}

impl Tenure {
    /// Starts the epoch if this term still needs one. Returns our last event, or 0 without an epoch.
    pub(crate) async fn enter_epoch(&self) -> Result<u64, End> {
        let (candidate, store) = (&self.candidate, &self.candidate.store);
        if !self.epoch.has_begun() {
            if candidate.role.is_some() || !store.is_strict() {
                return Ok(0);
            }
            // After this fence we have all acknowledged writes, and the caller's confirms the epoch.
            store.confirmed_seen(candidate.config.quorum()).await?;
            self.verify().await?;
            store.refreshed(candidate.config.quorum()).await?;
            self.verify().await?;
            store.open_epoch(&self.term).await.map_err(end_of)?;
            self.epoch.has_begun.store(true, Ordering::Relaxed);
        }
        Ok(store.last_event_of(self.term.process).await)
    }

    /// Keeps recording which of our events are confirmed, so that no node discards them.
    pub(crate) async fn record_fences(&self) -> End {
        loop {
            self.epoch.has_advanced.notified().await;
            if let Err(error) = self.record_confirmed().await {
                return end_of(error);
            }
            sleep(RECORD_INTERVAL).await;
        }
    }

    /// Ends the epoch, if this term has one. No command may be running.
    pub(crate) async fn close_epoch(&self) {
        if !self.epoch.has_begun() {
            return;
        }
        let recorded = self.record_confirmed().await;
        if let Err(error) = self.candidate.store.close_epoch().await.and(recorded) {
            log!(warn, %error, "failed to record the end of this node's term");
        }
    }

    async fn record_confirmed(&self) -> Result<(), UpdateError> {
        let last = self.epoch.confirmed.load(Ordering::Relaxed);
        self.candidate.store.record_confirmed(last).await
    }
}

fn end_of(error: UpdateError) -> End {
    match error {
        UpdateError::NotPrimary => End::Deposed,
        error => End::Unrecorded(error),
    }
}
