//! The estimate of one peer's wall clock.
//!
//! A frame that was delayed makes its sender's clock look slow, never fast. Faster readings are
//! therefore accepted at once, and slower ones only when several agree over some seconds. Frames
//! that queued up during a pause arrive together, so they never pass that test.

use std::time::Duration;

use crdt_core::holds;

use crate::replica::expiry::cluster_clock::{agree, clamped};
use crate::time::Time;

/// Number of slower readings that must agree before they are accepted.
const CONFIRMATIONS: u8 = 3;
/// Minimum time between the arrival of the first and the last of the slower clock readings that
/// must agree.
const CONFIRMATION_SPAN: Duration = Duration::from_secs(3);

/// All values are in milliseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerClock {
    accepted: Option<Reading>,
    suspect: Option<Suspect>,
    /// The offset that the peer announced last. It applies to the readings that follow, so that a
    /// new offset is never combined with a reading from before a clock step.
    announced: Option<i64>,
    /// Whether the next features frame asks the peer for a reading.
    wants_reading: bool,
}

/// A peer's clocks, relative to the local wall clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    /// How far the peer's wall clock is ahead.
    pub(crate) skew: i64,
    /// How far the peer's cluster clock is ahead, if a majority has confirmed it.
    pub(crate) confirmed: Option<i64>,
}

/// Consecutive slower readings that agree with each other.
#[derive(Clone, Copy, Debug)]
struct Suspect {
    skew: i64,
    since: Time,
    count: u8,
}

impl PeerClock {
    /// Returns the last reading that was accepted.
    pub(crate) fn reading(&self) -> Option<Reading> {
        self.accepted
    }

    /// Records the offset of the peer's confirmed cluster clock from its wall clock.
    pub(crate) fn handle_offset(&mut self, offset: Option<i64>) {
        self.announced = offset;
    }

    /// Handles a reading, and returns whether it was accepted.
    ///
    /// `expected` is the skew of a correct clock. No frame can have been delayed for longer than
    /// `connection_age`, which lets a wrong clock be recognized from its first reading.
    pub(crate) fn handle_reading(
        &mut self,
        now: Time,
        skew: i64,
        expected: i64,
        connection_age: Duration,
    ) -> bool {
        let is_slower = |skew: i64, other: i64| skew < other && !agree(skew, other);
        let may_be_delayed = match self.accepted {
            Some(previous) => is_slower(skew, previous.skew),
            None => {
                let max_delay = i64::try_from(connection_age.as_millis()).unwrap_or(i64::MAX);
                is_slower(skew, expected) && !is_slower(skew.saturating_add(max_delay), expected)
            }
        };
        if may_be_delayed && holds!("delayed-clock-reading-is-ignored") && !self.confirm(now, skew)
        {
            return false;
        }
        let confirmed = self.announced.map(|offset| skew.saturating_add(offset));
        (self.accepted, self.suspect) = (Some(Reading { skew, confirmed }), None);
        true
    }

    /// Compensates for a step of the local wall clock.
    pub(crate) fn handle_local_step(&mut self, step: i64) {
        let shift = |value: i64| clamped(i128::from(value) - i128::from(step));
        if let Some(reading) = &mut self.accepted {
            reading.skew = shift(reading.skew);
            reading.confirmed = reading.confirmed.map(shift);
        }
        if let Some(suspect) = &mut self.suspect {
            suspect.skew = shift(suspect.skew);
        }
    }

    /// Requests another reading if the last one was held back as suspiciously slow. Returns whether
    /// a reading was held back.
    pub(crate) fn request_if_suspect(&mut self) -> bool {
        self.wants_reading = self.suspect.is_some();
        self.wants_reading
    }

    /// Returns whether a request is waiting to be sent, and clears it.
    pub(crate) fn take_request(&mut self) -> bool {
        std::mem::take(&mut self.wants_reading)
    }

    /// Counts a slower reading, and returns whether enough of them agree.
    fn confirm(&mut self, now: Time, skew: i64) -> bool {
        self.suspect.take_if(|suspect| !agree(suspect.skew, skew));
        let suspect = self.suspect.get_or_insert(Suspect {
            skew,
            since: now,
            count: 0,
        });
        suspect.count = suspect.count.saturating_add(1);
        suspect.count >= CONFIRMATIONS && now >= suspect.since + CONFIRMATION_SPAN
    }
}
