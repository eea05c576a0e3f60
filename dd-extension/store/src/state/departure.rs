//! The state of a node that is trying to leave the cluster, and the permits that it must wait for.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use crdt_core::holds;
use parking_lot::Mutex;

use crate::error::StoreError;
use crate::state::Inner;

/// The state that the attempts to leave share with the permits.
#[derive(Debug, Default)]
pub(crate) struct Departure {
    /// How long to wait for open permits, from
    /// [`StoreConfig::stop_timeout`](crate::StoreConfig::stop_timeout).
    pub(crate) permit_timeout: Duration,
    /// The number of attempts in progress.
    attempts: AtomicUsize,
    permits: Mutex<Permits>,
}

#[derive(Debug, Default)]
struct Permits {
    /// The number of permits for stocks that are open or being requested.
    open: usize,
    /// The number of attempts to leave that have stopped granting permits.
    draining: usize,
}

impl Departure {
    /// Returns the number of permits that the node must wait for before it leaves.
    pub(crate) fn open_permits(&self) -> usize {
        match holds!("leave-waits-for-permits") {
            true => self.permits.lock().open,
            false => 0,
        }
    }
}

/// One attempt to leave the cluster. Dropping it returns the node to normal service, unless other
/// attempts are in progress.
#[derive(Debug)]
pub(crate) struct LeaveAttempt {
    store: Arc<Inner>,
    is_draining: bool,
}

impl LeaveAttempt {
    pub(crate) fn begin(store: &Arc<Inner>) -> Self {
        store.departure.attempts.fetch_add(1, SeqCst);
        Self {
            store: Arc::clone(store),
            is_draining: false,
        }
    }

    /// Stops granting permits.
    pub(crate) fn drain(&mut self) {
        if !std::mem::replace(&mut self.is_draining, true) {
            self.store.departure.permits.lock().draining += 1;
        }
    }
}

impl Drop for LeaveAttempt {
    fn drop(&mut self) {
        let departure = &self.store.departure;
        departure.permits.lock().draining -= usize::from(self.is_draining);
        // Count under the lock, so that we don't withdraw the announcement of a new attempt.
        self.store.write_soon(|store, replica| {
            if store.departure.attempts.fetch_sub(1, SeqCst) == 1 {
                replica.set_leaving(false);
                store.driver.wake();
            }
        });
    }
}

/// Keeps the node from leaving while a permit is open.
#[derive(Debug)]
pub(crate) struct OpenPermit(Arc<Inner>);

impl OpenPermit {
    /// Registers a permit, or fails if the node is leaving.
    pub(crate) fn new(store: &Arc<Inner>) -> Result<Self, StoreError> {
        let mut permits = store.departure.permits.lock();
        if permits.draining > 0 {
            return Err(StoreError::Stopped);
        }
        permits.open += 1;
        Ok(Self(Arc::clone(store)))
    }
}

impl Drop for OpenPermit {
    fn drop(&mut self) {
        let mut permits = self.0.departure.permits.lock();
        permits.open -= 1;
        if permits.open == 0 && permits.draining > 0 {
            self.0.driver.wake();
        }
    }
}
