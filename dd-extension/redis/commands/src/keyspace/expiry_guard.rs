//! Keeps a command from clearing an expired value that another node may have extended.
//!
//! Clearing takes time for each element, and all clients of a key find it expired at the same
//! moment. A [`Writer`](super::Writer) therefore asks the guard first, and leaves the key alone if
//! the guard refuses. The command is then deferred or fails, whatever its handler returns.

use std::cell::Cell;

use crdt_core::holds;
use dd_gossip::Transaction;
use dd_redis_protocol::ErrorReply;
use dd_redis_types::{Kind, Text};

use crate::deferral::{Deferrable, Deferral};
use crate::keyspace::stored::Stored;

/// The handler may have written other keys, which this rolls back.
const UNCONFIRMED: ErrorReply = ErrorReply::from_static(
    "TRYAGAIN the key has expired on this node, which can't ask a majority whether it was \
     extended: retry later, use another node, or DEL the key to start over",
)
.aborting_transaction();

/// Decides which expired values the commands of one transaction may clear.
pub struct ExpiryGuard {
    may_wait: bool,
    state: Cell<ExpiryGuardState>,
}

#[derive(Clone, Copy)]
enum ExpiryGuardState {
    Off,
    On,
    /// The running command has met this deadline, which is not believed yet.
    Refused(u64),
}

impl ExpiryGuard {
    /// Creates a guard. Unless commands `may_wait` for the horizon, it lets them clear a string, so
    /// that a node that is cut off can still count for a rate limit.
    pub fn new(may_wait: bool) -> Self {
        Self {
            may_wait,
            state: Cell::new(ExpiryGuardState::Off),
        }
    }

    /// Runs `command`, and stops it if it needs to clear a value whose deadline is not believed.
    /// Writes outside of this call are not checked.
    #[inline]
    pub fn run<R>(&self, command: impl FnOnce() -> Deferrable<R>) -> Deferrable<R> {
        let outer = self.state.replace(ExpiryGuardState::On);
        let result = command();
        match self.state.replace(outer) {
            ExpiryGuardState::Refused(deadline) => Err(match self.may_wait {
                true => Deferral::CatchUp(deadline).into(),
                false => UNCONFIRMED.into(),
            }),
            ExpiryGuardState::Off | ExpiryGuardState::On => result,
        }
    }

    /// Returns `true` if the store key `key` may be edited or deleted.
    #[inline]
    pub(super) fn allows(&self, tx: &Transaction<'_>, key: &[u8]) -> bool {
        if let ExpiryGuardState::On = self.state.get()
            && let Some(deadline) = tx.unconfirmed_deadline(key)
            && (self.may_wait || holds_collection(tx, key))
            && holds!("clearing-write-waits-for-horizon")
        {
            self.state.set(ExpiryGuardState::Refused(deadline));
        }
        !matches!(self.state.get(), ExpiryGuardState::Refused(_))
    }
}

/// Returns whether the expired `key` holds more than a string. Bitmaps and HyperLogLogs count.
#[cold]
fn holds_collection(tx: &Transaction<'_>, key: &[u8]) -> bool {
    let string = Text::own_shape().name().as_bytes();
    let stored = Stored::at(tx.values().including_expired(), key);
    stored.is_some_and(|it| it.shapes().any(|shape| shape != string))
        && holds!("expired-collection-is-not-cleared")
}
