//! The eviction target of a cache, which falls when the process nears its ceiling.
//!
//! The target is in one of three phases:
//!
//! * *Normal:* it follows the size of the process in small steps, between [`MIN_EVICTION_PERCENT`]
//!   and [`EVICTION_PERCENT`].
//! * *Halved:* a transfer did not fit, so it is below that range until there is room again.
//! * *Making room:* it is halved, and the data has yet to get there. The peer asks again at once, so
//!   meanwhile nothing waits for transfers, and their snapshots are kept short: close to the
//!   ceiling, a new transfer is abandoned as soon as the changes could have taken 5 % of it, even
//!   if the process has not grown. If that happens after this phase has timed out, it begins again.

use std::time::Duration;

use dd_gossip::Time;

use super::{EVICTION_PERCENT, RESERVABLE_PERCENT, Readings, SHRINK_PERCENT};

/// The lowest eviction target in per cent of the limit, unless a transfer needs room.
const MIN_EVICTION_PERCENT: u64 = 50;
/// Percentage points by which the data may stay above a target that it has reached, because eviction
/// discounts some garbage.
const TOLERANCE_PERCENT: u64 = 10;

/// Time between two steps of the eviction target, of one percentage point each.
pub(super) const SHRINK_INTERVAL: Duration = Duration::from_millis(100);
/// Time between two steps back up, while the process is large or a transfer needs the room.
const REGROW_INTERVAL: Duration = Duration::from_secs(5);
/// How long the process must have had room before the cache regrows quickly. During a burst, its
/// size dips whenever a disk commit ends or a large buffer is freed.
const REGROW_DELAY: Duration = Duration::from_secs(2);
/// How long a halved cache waits for the next attempt of the transfer before it regrows quickly.
const TRANSFER_RETRY_TIME: Duration = Duration::from_secs(10);
/// Maximum time for which shrinking comes before transfers. Evictions may have to wait for a slow
/// peer or disk, and a reconciliation that would fit must get its turn.
const MAX_SHRINK_TIME: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CacheTarget {
    /// The percentage points by which the target is lowered, and when that last changed.
    shrunk_by: u64,
    resized_at: Time,
    resident_at_resize: u64,
    /// Until when the room may be needed again, by a burst or by a transfer that did not fit.
    needs_room_until: Time,
    /// When the phase of making room began, if that is the current one.
    making_room_since: Option<Time>,
}

impl CacheTarget {
    /// Returns the target as a percentage of the limit.
    pub(super) fn percent(&self) -> u64 {
        EVICTION_PERCENT - self.shrunk_by
    }

    pub(super) fn is_lowered(&self) -> bool {
        self.shrunk_by > 0
    }

    /// Returns true while the cache is making room, which comes before transfers to peers.
    pub(super) fn ignores_transfers(&self) -> bool {
        self.making_room_since.is_some()
    }

    /// Returns true if the target is halved, and the data is still well above it.
    fn is_shrinking(&self, readings: &Readings) -> bool {
        self.percent() < MIN_EVICTION_PERCENT
            && readings.exceeds(readings.in_use, self.percent() + TOLERANCE_PERCENT)
    }

    /// Stops making room once the data has shrunk, or that has taken too long.
    pub(super) fn end_phase_if_due(&mut self, now: Time, readings: &Readings) {
        let is_shrinking = readings.can_evict && self.is_shrinking(readings);
        self.making_room_since
            .take_if(|since| !is_shrinking || now >= *since + MAX_SHRINK_TIME);
    }

    /// Starts to make room, after a transfer to a peer was abandoned.
    pub(super) fn make_room(&mut self, now: Time, readings: &Readings) {
        // A transfer that fails on the way to the target does not show that this is too high.
        if !self.is_shrinking(readings) {
            self.halve(now);
        }
        self.making_room_since.get_or_insert(now);
    }

    /// Halves the target after a transfer did not fit, so that some later attempt does.
    pub(super) fn halve(&mut self, now: Time) {
        self.shrunk_by += self.percent() / 2;
        self.resized_at = now;
        self.needs_room_until = now + TRANSFER_RETRY_TIME;
    }

    /// Returns whether the process is so large that the target should fall.
    pub(super) fn should_shrink(&self, readings: &Readings) -> bool {
        let readings = readings.without_staged();
        // Evicting random keys leaves holes in the heap, which only stop it from growing. Once it
        // has stopped, the cache may as well fill them.
        readings.reaches(RESERVABLE_PERCENT)
            || readings.reaches(SHRINK_PERCENT) && readings.resident > self.resident_at_resize
    }

    /// Lowers the target quickly while the process is large. Restores it as quickly once there is
    /// room, and otherwise slowly.
    pub(super) fn resize(&mut self, now: Time, readings: &Readings) {
        // A cache that was halved for a transfer has to stay small until that has succeeded.
        let has_transfer =
            readings.snapshots.is_sending || readings.staged.is_some() || readings.cannot_catch_up;
        let shrinks = self.should_shrink(readings);
        let readings = readings.without_staged();
        if readings.reaches(SHRINK_PERCENT) {
            self.needs_room_until = self.needs_room_until.max(now + REGROW_DELAY);
        }
        let has_room = !has_transfer && now >= self.needs_room_until;
        let interval = if shrinks || has_room {
            SHRINK_INTERVAL
        } else {
            REGROW_INTERVAL
        };
        if now < self.resized_at + interval {
            return;
        }
        let shrunk_by = match shrinks {
            true if self.percent() <= MIN_EVICTION_PERCENT => self.shrunk_by,
            true => self.shrunk_by + 1,
            false => self.shrunk_by.saturating_sub(1),
        };
        if shrunk_by != self.shrunk_by {
            (self.shrunk_by, self.resized_at) = (shrunk_by, now);
            self.resident_at_resize = readings.resident;
        }
    }
}
