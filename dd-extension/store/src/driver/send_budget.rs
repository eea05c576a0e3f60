//! Limits how much the driver sends in one tick, so that clients and incoming frames get their turn.

use crate::config::CHUNK_SIZE;
use crate::driver::pacing::MAX_EVENTS_PER_TICK;

/// The budget of a tick in which nothing has changed, in bytes.
const BASE_BYTES: usize = 64 * 1024;
/// Bytes charged for a frame shorter than `CHUNK_SIZE`. The charge is high because the replica may
/// have visited thousands of tree nodes to build the frame.
const SHORT_FRAME_COST: usize = 4 * 1024;
/// Bytes charged for a full-size frame. The charge is low because the frame is sliced from an
/// existing message.
const FULL_FRAME_COST: usize = 1024;
/// Extra bytes per event that this node wrote since the previous tick. Without them, busy clients
/// would write faster than we send, and a peer that is catching up would never finish.
const BYTES_PER_WRITTEN_EVENT: usize = 256;
/// Extra bytes per event that was written or received, while transfers are hurried. An event can
/// copy one block from a transfer's snapshot, and this lets the transfer search about ten.
const BYTES_PER_HURRIED_EVENT: usize = SHORT_FRAME_COST / 2;

/// What is left to send in this tick.
#[derive(Debug, Default)]
pub(super) struct SendBudget {
    bytes: usize,
    /// The running totals at the start of the tick.
    written: u64,
    received: u64,
}

impl SendBudget {
    /// Starts a tick. `written` and `received` are running totals of events.
    pub(super) fn refill(&mut self, written: u64, received: u64, is_hurried: bool) {
        let written = written.saturating_sub(std::mem::replace(&mut self.written, written));
        let received = received.saturating_sub(std::mem::replace(&mut self.received, received));
        let (events, bytes_per_event) = match is_hurried {
            true => (written + received, BYTES_PER_HURRIED_EVENT),
            false => (written, BYTES_PER_WRITTEN_EVENT),
        };
        self.bytes = BASE_BYTES + events.min(MAX_EVENTS_PER_TICK) as usize * bytes_per_event;
    }

    pub(super) fn charge(&mut self, frame: &[u8]) {
        let cost = match frame.len() < CHUNK_SIZE {
            true => SHORT_FRAME_COST,
            false => FULL_FRAME_COST,
        };
        self.bytes = self.bytes.saturating_sub(cost);
    }

    pub(super) fn is_spent(&self) -> bool {
        self.bytes == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hurried_transfers_keep_pace_with_the_writes_of_peers() {
        let mut budget = SendBudget::default();
        let mut frames = |written, received, is_hurried| {
            budget.refill(written, received, is_hurried);
            let send = || (!budget.is_spent()).then(|| budget.charge(b"short"));
            std::iter::from_fn(send).count()
        };
        assert_eq!(frames(160, 1000, false), 26);
        assert_eq!(frames(160, 2000, true), 516);
        assert_eq!(frames(160, 2000, true), 16, "nothing has changed");
        assert_eq!(frames(50_000, 50_000, true), 528, "the tick is bounded");
    }
}
