//! Deprecated aliases that keep released names working.
#![allow(missing_docs, reason = "each note says what it is")]

use crdt_core::ReplicaId;

use crate::{Replica, StaleViews, Time, TombstonesAwaited};

#[deprecated(note = "its name is `StaleViews`")]
pub type Standby = StaleViews;

#[deprecated(note = "its name is `TombstonesAwaited`")]
pub type RecordsAwaited = TombstonesAwaited;

#[deprecated(note = "its name is `MAX_TOMBSTONES`")]
pub const MAX_RECORDS: usize = crate::MAX_TOMBSTONES;

#[deprecated(note = "who joins gets everything from one peer")]
pub const MAX_SOURCES: usize = 1;

#[deprecated(note = "who joins gets everything from one peer")]
pub const SHARES: u8 = 1;

#[deprecated(note = "its name is `MAX_PUSH_EVENTS`")]
pub const MAX_FLUSH_EVENTS: u64 = crate::MAX_PUSH_EVENTS;

#[doc(hidden)]
impl Replica {
    #[deprecated(note = "its name is `stale_views`")]
    pub fn standby(&self) -> &StaleViews {
        self.stale_views()
    }

    #[deprecated(note = "its name is `reset`")]
    pub fn reborn(&self, replica: ReplicaId, nonce: u64, now: Time) -> Self {
        self.reset(replica, nonce, now)
    }

    #[deprecated(note = "its name is `push_now`")]
    pub fn flush_now(&mut self, now: Time) {
        self.push_now(now);
    }

    #[deprecated(note = "its name is `tombstones_awaited`")]
    pub fn records_awaited(&self, now: Time) -> TombstonesAwaited {
        self.tombstones_awaited(now)
    }
}
