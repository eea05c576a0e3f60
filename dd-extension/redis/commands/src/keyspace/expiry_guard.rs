//! Keeps a command from clearing an expired value that another node may have extended.
//!
//! Clearing takes time for each element, and all clients of a key find it expired at the same
//! moment. A [`Writer`](super::Writer) therefore asks the guard first, and leaves the key alone if
//! the guard refuses. The command is then deferred, whatever its handler returns.

use std::cell::Cell;

use dd_gossip::Transaction;

use crate::deferral::{Deferrable, Deferral};

/// Decides which expired values the commands of one transaction may clear.
pub struct ExpiryGuard<'a> {
    is_believed: &'a dyn Fn(u64) -> bool,
    state: Cell<ExpiryGuardState>,
}

#[derive(Clone, Copy)]
enum ExpiryGuardState {
    Off,
    On,
    /// The running command has met this deadline, which is not believed yet.
    Refused(u64),
}

impl<'a> ExpiryGuard<'a> {
    /// Creates a guard that asks `is_believed` whether a deadline has really passed.
    pub fn new(is_believed: &'a dyn Fn(u64) -> bool) -> Self {
        Self {
            is_believed,
            state: Cell::new(ExpiryGuardState::Off),
        }
    }

    /// Runs `command`, and defers it if it needs to clear a value whose deadline is not believed.
    /// Writes outside of this call are not checked.
    #[inline]
    pub fn run<R>(&self, command: impl FnOnce() -> Deferrable<R>) -> Deferrable<R> {
        let outer = self.state.replace(ExpiryGuardState::On);
        let result = command();
        match self.state.replace(outer) {
            ExpiryGuardState::Refused(deadline) => Err(Deferral::CatchUp(deadline).into()),
            ExpiryGuardState::Off | ExpiryGuardState::On => result,
        }
    }

    /// Returns `true` if the store key `key` may be edited or deleted.
    #[inline]
    pub(super) fn allows(&self, tx: &Transaction<'_>, key: &[u8]) -> bool {
        if let ExpiryGuardState::On = self.state.get()
            && let Some(deadline) = tx.passed_deadline(key)
            && !(self.is_believed)(deadline)
        {
            self.state.set(ExpiryGuardState::Refused(deadline));
        }
        !matches!(self.state.get(), ExpiryGuardState::Refused(_))
    }
}
