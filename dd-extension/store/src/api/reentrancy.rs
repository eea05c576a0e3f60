//! Detects calls to a store from inside the closure of an update or transaction.

use std::cell::Cell;

use crate::error::StoreError;

thread_local! {
    static INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// Fails inside a store closure, where a store call would deadlock on a lock that the caller holds.
#[inline]
pub(crate) fn check_outside() -> Result<(), StoreError> {
    if INSIDE.get() {
        Err(StoreError::InsideClosure)
    } else {
        Ok(())
    }
}

/// Runs a user closure with the thread marked as inside it. The mark is cleared even on panic.
pub(crate) fn run<R>(closure: impl FnOnce() -> R) -> R {
    struct Outside;
    impl Drop for Outside {
        fn drop(&mut self) {
            INSIDE.set(false);
        }
    }
    INSIDE.set(true);
    let _outside = Outside;
    closure()
}
