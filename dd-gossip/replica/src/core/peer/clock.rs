//! The estimate of one peer's wall clock.
//!
//! A frame that was delayed makes its sender's clock look slow, never fast, so a reading is only a
//! lower bound. When a reading is behind our estimate, we request another. The response was sent
//! after the request, so the round trip gives an upper bound too. The estimate moves only as far as
//! these bounds force it to, and therefore no delay can lower it below the peer's real clock.

use std::time::Duration;

use crdt_core::holds;
use dd_gossip_types::Time;

/// Two clocks agree if they differ by less than this many milliseconds. The tolerance allows for
/// network delay and clock drift.
const TOLERANCE: u64 = 1_000;
/// Skews are clamped to this many milliseconds, whatever a peer reports.
const MAX_SKEW: i128 = 1 << 62;
/// We request another reading if the last one is at least this many milliseconds behind the
/// estimate. This is half the tolerance between clocks, and more than the delay of a healthy link.
const MAX_UNEXPLAINED: u64 = 500;
/// Older versions don't say which request a reading responds to. We believe their slower readings
/// after this long, which is three times as long as a connection survives a stall by default.
const UNBOUNDED_READING_DELAY: Duration = Duration::from_secs(30);

/// The estimate of one peer's clock. All values are in milliseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerClock {
    accepted: Option<Reading>,
    /// Since when all readings have been behind the estimate.
    behind_since: Option<Time>,
    /// Whether the peer has ever responded to a request in a way that bounds the delay.
    has_responded: bool,
    /// The peer's last announced offset between its wall clock and the cluster clock. It only
    /// applies to later readings, so that a new offset is never combined with a reading from before
    /// a clock jump.
    announced: Option<i64>,
    /// Whether our next features frame should ask the peer for a new clock reading.
    wants_reading: bool,
    /// The peer's wall clock at its latest request, until we have responded.
    peer_asked_at: Option<u64>,
}

/// A peer's clocks, relative to the local wall clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    /// How far the peer's wall clock is ahead.
    pub(crate) skew: i64,
    /// How far the peer's cluster clock is ahead, if a majority has confirmed it.
    pub(crate) confirmed: Option<i64>,
    /// Whether this was measured before the local clock last jumped forward, and only adjusted
    /// since.
    pub(crate) predates_jump: bool,
    /// The time since our request, if this responded to one.
    round_trip: Option<u64>,
}

impl Reading {
    /// Returns whether this shows that the local clock's `jump` was wrong, because the peer's clock
    /// still matches the cluster clock, which is `ahead` of ours.
    ///
    /// A frame that waited while we were suspended looks the same, so only the response to a
    /// request from after the jump counts.
    pub(crate) fn refutes_jump(&self, jump: i64, ahead: i64) -> bool {
        !self.predates_jump
            && self
                .round_trip
                .is_some_and(|time| time < jump.unsigned_abs())
            && agree(self.skew, ahead)
    }
}

/// A reading as it arrived from the peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// How far the peer's wall clock is ahead, if the frame was not delayed.
    pub(crate) skew: i64,
    /// The time since our request, if the reading responds to one.
    pub(crate) round_trip: Option<u64>,
    /// The age of the connection. No frame on it is older.
    pub(crate) connection_age: u64,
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

    /// Handles a reading of the peer's clock, and returns whether it updated the estimate.
    /// `expected` is the skew that a correct clock would have.
    pub(crate) fn handle_reading(&mut self, now: Time, sample: Sample, expected: i64) -> bool {
        let is_response = sample.round_trip.is_some();
        self.has_responded |= is_response;
        let has_waited = |since: Time| now >= since + UNBOUNDED_READING_DELAY;
        let max_delay = match sample.round_trip {
            _ if !holds!("delayed-clock-reading-is-ignored") => 0,
            Some(round_trip) if holds!("round-trip-bounds-clock-reading") => round_trip,
            Some(_) => 0,
            None if !self.has_responded && self.behind_since.is_some_and(has_waited) => 0,
            None if self.accepted.is_none() => sample.connection_age,
            None => u64::MAX,
        };
        let assumed = self.accepted.map_or(expected, |reading| reading.skew);
        let skew = assumed.clamp(sample.skew, sample.skew.saturating_add_unsigned(max_delay));

        let is_behind = skew.abs_diff(sample.skew) >= MAX_UNEXPLAINED;
        self.behind_since = is_behind.then(|| self.behind_since.unwrap_or(now));
        // A reading that fits both a delay and a slower clock tells us nothing. A response is the
        // best that the link allows, so we go on with it until a faster one arrives.
        if !is_response && !agree(skew, sample.skew) && agree(skew, assumed) {
            return false;
        }
        let confirmed = self.announced.map(|offset| skew.saturating_add(offset));
        self.accepted = Some(Reading {
            skew,
            confirmed,
            predates_jump: false,
            round_trip: sample.round_trip,
        });
        true
    }

    /// Adjusts the stored skews after the local wall clock has jumped by `step` milliseconds.
    pub(crate) fn handle_local_step(&mut self, step: i64) {
        let shift = |value: i64| clamped(i128::from(value) - i128::from(step));
        if let Some(reading) = &mut self.accepted {
            reading.skew = shift(reading.skew);
            reading.confirmed = reading.confirmed.map(shift);
            if is_forward_jump(step) {
                reading.predates_jump = true;
                self.wants_reading = true;
            }
        }
    }

    /// Returns whether the last reading was behind the estimate.
    pub(crate) fn is_behind(&self) -> bool {
        self.behind_since.is_some()
    }

    /// Requests another clock reading if the last one was behind the estimate. Returns whether a
    /// reading was requested.
    pub(crate) fn request_if_behind(&mut self) -> bool {
        self.wants_reading = self.is_behind();
        self.wants_reading
    }

    /// Returns whether we should ask the peer for a clock reading, and clears that flag.
    pub(crate) fn take_request(&mut self) -> bool {
        std::mem::take(&mut self.wants_reading)
    }

    /// Records that the peer requested a reading when its wall clock showed `asked_at`.
    pub(crate) fn handle_peer_request(&mut self, asked_at: u64) {
        self.peer_asked_at = Some(asked_at);
    }

    /// Returns the time of the peer's request that we have to respond to, and clears it.
    pub(crate) fn take_peer_request(&mut self) -> Option<u64> {
        self.peer_asked_at.take()
    }
}

/// Returns whether two offsets are equal within the tolerance.
pub(crate) fn agree(a: i64, b: i64) -> bool {
    a.abs_diff(b) < TOLERANCE
}

/// Limits a difference between clocks to `MAX_SKEW`.
pub(crate) fn clamped(skew: i128) -> i64 {
    skew.clamp(-MAX_SKEW, MAX_SKEW) as i64
}

/// Returns whether a `step` of the local clock, in milliseconds, is a jump into the future.
pub(crate) fn is_forward_jump(step: i64) -> bool {
    step > 0 && !agree(step, 0)
}
