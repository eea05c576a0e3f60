//! Detects calls to a store from a thread that holds a replica's write lock, which would deadlock.
//!
//! The application's code runs under that lock in the closure of an update or transaction, and in a
//! `tracing` subscriber or filter when the store logs an event.

use std::cell::Cell;

use crate::error::StoreError;

thread_local! {
    /// The number of replicas that this thread has locked for writing.
    static HELD: Cell<u32> = const { Cell::new(0) };
}

/// Fails if this thread holds the write lock of any replica.
#[inline]
pub(crate) fn check_outside() -> Result<(), StoreError> {
    match HELD.get() {
        0 => Ok(()),
        _ => Err(StoreError::InsideClosure),
    }
}

/// Makes [`check_outside`] fail on this thread, which must also drop it.
pub(super) struct ThreadMark(());

impl ThreadMark {
    #[inline]
    pub(super) fn new() -> Self {
        HELD.set(HELD.get() + 1);
        Self(())
    }
}

impl Drop for ThreadMark {
    #[inline]
    fn drop(&mut self) {
        HELD.set(HELD.get() - 1);
    }
}
