//! The sizes of a peer's backlog at which the protocol changes how it sends events.
//!
//! A read replica gets each backlog as a push, because a sync would usually be a reconciliation. Its
//! source keeps the tombstones and transaction records that it has not sent yet. A push only needs
//! those, so the floors of other members don't prevent it (`dd-gossip/keyspace/src/own_floor.rs`).
//!
//! The source stops keeping them if the read replica disconnects or is over [`MAX_FED_EVENTS`]
//! behind, at half of the tombstone budget, and at a crowded path. Under memory pressure, it only
//! keeps those of overwrites, which take no space.

use std::time::Duration;

use crdt_core::holds;
use dd_gossip_keyspace::KeySpace;
use dd_gossip_sync::LARGE_PUSH;

use crate::core::peer::Process;
use crate::core::pushes::MAX_PUSH_EVENTS;

/// Number of pushed events that a replica applies in one step, unless they are in one push. That takes
/// about a millisecond.
const STEP_EVENTS: u64 = 384;

/// Maximum backlog of a read replica for which its source keeps tombstones, and which it sends in
/// one push. A million keys take about two seconds to reconcile, so this allows for 30,000 writes
/// per second.
const MAX_FED_EVENTS: u64 = 16 * MAX_PUSH_EVENTS;

/// Size in bytes above which a push of over [`MAX_PUSH_EVENTS`] events is replaced with a sync. The read
/// replica buffers a push whole, and its memory policy does not count that.
const MAX_FED_BYTES: usize = 16 * 1024 * 1024;

/// The memory for such a push may be the size of the store divided by this. A read replica has room
/// for about twice its data, and a small store is cheap to reconcile anyway.
const FED_ROOM_DIVISOR: usize = 3;
/// The memory that a read replica needs for each event of a push, beside its encoded size.
const BYTES_PER_FED_EVENT: usize = 600;

/// The size in bytes from which even a backlog of few events is held back after a long transfer.
const MIN_HELD_BACK_BYTES: u64 = 64 * 1024;

/// The limits that a replica uses. Only simulators change them, because their runs have too few
/// events to reach the defaults.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct BacklogLimits {
    /// Replaces [`MAX_PUSH_EVENTS`].
    pub push_events: u64,
    /// Replaces `STEP_EVENTS`.
    pub step_events: u64,
    /// Replaces `MAX_FED_EVENTS`.
    pub fed_events: u64,
    /// Replaces `MAX_FED_BYTES`.
    pub fed_bytes: usize,
    /// The memory that such a push may take however small the store is.
    pub min_fed_room: usize,
    /// The smallest backlog of our events that we hold back after a long transfer. A smaller one is
    /// cheap to send twice.
    pub held_back_events: u64,
    /// Replaces [`Timing::hold`](crate::Timing::hold) as the duration of a long transfer.
    pub long_transfer: Option<Duration>,
}

impl Default for BacklogLimits {
    fn default() -> Self {
        Self {
            push_events: MAX_PUSH_EVENTS,
            step_events: STEP_EVENTS,
            fed_events: MAX_FED_EVENTS,
            fed_bytes: MAX_FED_BYTES,
            min_fed_room: 0,
            held_back_events: LARGE_PUSH,
            long_transfer: None,
        }
    }
}

impl BacklogLimits {
    /// Returns whether one push to `process` may carry that many `events`.
    ///
    /// A read replica gets larger pushes. Other members keep no tombstones for it, so the
    /// alternative is a reconciliation, during which the next backlog builds up.
    pub(crate) fn fits_in_push(&self, process: &Process, events: u64) -> bool {
        events <= self.push_events
            || process.is_reader() && events <= self.fed_events && holds!("feed-pushes-its-backlog")
    }

    /// Returns whether it pays to hold back a backlog of `events`, from writes of up to `bytes`.
    pub(crate) fn is_worth_holding_back(&self, events: u64, bytes: u64) -> bool {
        events >= self.held_back_events || events > 0 && bytes >= MIN_HELD_BACK_BYTES
    }

    /// Returns the size in bytes above which a push of that many `events` to `process` is not sent.
    pub(crate) fn max_push_bytes(
        &self,
        process: &Process,
        events: u64,
        keys: &KeySpace,
    ) -> Option<usize> {
        (process.is_reader() && events > self.push_events).then(|| {
            let room = self
                .min_fed_room
                .max(keys.store().heap_bytes() / FED_ROOM_DIVISOR);
            let overhead = BYTES_PER_FED_EVENT.saturating_mul(events as usize);
            self.fed_bytes.min(room.saturating_sub(overhead))
        })
    }
}
