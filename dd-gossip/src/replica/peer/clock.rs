//! The estimate of one peer's wall clock.
//!
//! A frame that was delayed makes its sender's clock look slow, never fast. Faster readings are
//! therefore accepted at once, and slower ones only when several agree over some seconds. Frames
//! that queued up during a pause arrive together, so they never pass that test.

use std::time::Duration;

use crdt_core::holds;

use crate::replica::expiry::cluster_clock::{agree, clamped};
use crate::time::Time;

/// Number of consistent readings needed before we accept that a peer's clock is further behind than
/// expected. A single such reading may just have been delayed in transit.
const CONFIRMATIONS: u8 = 3;
/// Minimum time between the first and the last of the readings that show a peer's clock to be
/// further behind than expected.
const CONFIRMATION_SPAN: Duration = Duration::from_secs(3);

/// The estimate of one peer's clock. All values are in milliseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerClock {
    accepted: Option<Reading>,
    suspect: Option<Suspect>,
    /// The peer's last announced offset between its wall clock and the cluster clock. It only
    /// applies to later readings, so that a new offset is never combined with a reading from before
    /// a clock jump.
    announced: Option<i64>,
    /// Whether our next features frame should ask the peer for a new clock reading.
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

/// A series of consistent readings that show the peer's clock further behind than expected. They
/// are not accepted yet, because they may have been delayed in transit.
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

    /// Handles a reading of the peer's clock, and returns whether it was accepted.
    ///
    /// `expected` is the skew that a correct clock would have. No frame can have been delayed for
    /// longer than `connection_age`, so a first reading that is behind by more than that comes from
    /// a wrong clock and is accepted at once.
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

    /// Adjusts the stored skews after the local wall clock has jumped by `step` milliseconds.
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

    /// Requests another clock reading if the last one was not accepted because it may have been
    /// delayed. Returns whether a reading was requested.
    pub(crate) fn request_if_suspect(&mut self) -> bool {
        self.wants_reading = self.suspect.is_some();
        self.wants_reading
    }

    /// Returns whether we should ask the peer for a clock reading, and clears that flag.
    pub(crate) fn take_request(&mut self) -> bool {
        std::mem::take(&mut self.wants_reading)
    }

    /// Counts a reading that is further behind than expected. Returns whether enough consistent
    /// readings have arrived, over a long enough time, to accept it.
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
