//! Keeps applications from seeing a replica that is loading, after a start or a reset.
//!
//! Reads don't always take the replica's lock, and a whole load could begin and end while a reader is
//! suspended. So they compare a counter before and after.

use std::sync::atomic::{AtomicU64, Ordering};

use crdt_core::holds;

use crate::error::StoreError;
use crate::state::Inner;

/// Counts the starts and the ends of loads, so it is odd during one.
#[derive(Debug)]
pub(super) struct LoadCounter(AtomicU64);

impl LoadCounter {
    pub(super) fn new(is_loading: bool) -> Self {
        Self(AtomicU64::new(is_loading.into()))
    }

    #[inline]
    fn get(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}

/// See [`Inner::last_load`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LastLoad(u64);

impl Inner {
    #[inline]
    pub(crate) fn is_loading(&self) -> bool {
        self.lifecycle.loads.get() % 2 == 1
    }

    /// Records whether the replica is loading, and returns whether that is a change. Only the driver
    /// calls this, under the replica's lock, and before it empties the replica.
    pub(crate) fn set_loading(&self, is_loading: bool) -> bool {
        let is_change = self.is_loading() != is_loading && holds!("loading-store-refuses-calls");
        if is_change {
            self.lifecycle.loads.0.fetch_add(1, Ordering::SeqCst);
        }
        is_change
    }

    /// Fails while the replica is loading. That can begin at any time, unless the caller holds its
    /// lock.
    #[inline]
    pub(crate) fn check_loaded(&self) -> Result<(), StoreError> {
        match self.is_loading() {
            true => not_ready(),
            false => Ok(()),
        }
    }

    /// Returns the result of `read`, unless the replica was loading at any time during the call.
    #[inline]
    pub(crate) fn if_loaded<R>(&self, read: impl FnOnce() -> R) -> Result<R, StoreError> {
        let before = self.last_load()?;
        let result = read();
        self.check_no_load_since(before)?;
        Ok(result)
    }

    /// Identifies the load that has ended last. Fails during a load.
    #[inline]
    pub(crate) fn last_load(&self) -> Result<LastLoad, StoreError> {
        match self.lifecycle.loads.get() {
            count if count % 2 == 1 => not_ready(),
            count => Ok(LastLoad(count)),
        }
    }

    /// Fails if the replica has been emptied since `before`.
    #[inline]
    pub(crate) fn check_no_load_since(&self, before: LastLoad) -> Result<(), StoreError> {
        match self.lifecycle.loads.get() == before.0 {
            true => Ok(()),
            false => not_ready(),
        }
    }
}

/// Keeps the construction of the error out of the path of a successful read.
#[cold]
fn not_ready<T>() -> Result<T, StoreError> {
    Err(StoreError::NotReady)
}
