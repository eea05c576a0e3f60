//! Timestamps for last-writer-wins types, and the hybrid logical clock that generates them.

use core::fmt;
use core::time::Duration;

/// Number of low bits of a timestamp that hold the logical counter.
const COUNTER_BITS: u32 = 16;

/// The time of a last-writer-wins write.
///
/// The upper 48 bits are milliseconds since the Unix epoch, and the lower 16 bits are a logical
/// counter. Timestamps only decide between concurrent writes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(u64);

impl Timestamp {
    /// The earliest timestamp.
    pub const ZERO: Self = Self(0);

    /// Creates a timestamp from its raw representation.
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// Returns the raw representation.
    pub const fn to_bits(self) -> u64 {
        self.0
    }

    /// Returns the first timestamp in the millisecond `millis` since the Unix epoch.
    ///
    /// `millis` saturates at 48 bits, which is in the year 10889.
    #[inline]
    pub const fn from_millis(millis: u64) -> Self {
        const MAX: u64 = u64::MAX >> COUNTER_BITS;
        Self(if millis < MAX { millis } else { MAX } << COUNTER_BITS)
    }

    /// Returns the number of whole milliseconds since the Unix epoch.
    pub const fn millis(self) -> u64 {
        self.0 >> COUNTER_BITS
    }

    /// Returns the next timestamp, saturating at the maximum.
    #[must_use]
    #[inline]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Debug for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}ms+{}",
            self.millis(),
            self.0 & ((1 << COUNTER_BITS) - 1)
        )
    }
}

/// A source of wall-clock time. The time may jump forwards or backwards.
///
/// Implemented for any closure that returns a `u64`.
pub trait TimeSource {
    /// Returns the current time in milliseconds since the Unix epoch.
    fn now_millis(&mut self) -> u64;
}

impl<F: FnMut() -> u64> TimeSource for F {
    fn now_millis(&mut self) -> u64 {
        self()
    }
}

/// A hybrid logical clock (Kulkarni et al., *Logical Physical Clocks*, 2014).
///
/// Readings never decrease, regardless of the time source. They are also later than every observed
/// timestamp that is within the drift limit.
///
/// A timestamp that is further ahead of the time source indicates a faulty clock.
/// [`observe`](Self::observe) reports it and only advances to the drift limit, so one bad clock
/// cannot drag the whole cluster forward indefinitely. Overwriting a value with such a timestamp
/// still works, because a write always replaces the values that it has seen.
///
/// ```
/// use core::time::Duration;
/// use crdt_core::{HybridClock, Timestamp};
///
/// let mut clock = HybridClock::new(Duration::from_secs(10));
/// let first = clock.read(&mut || 1_000);
/// let second = clock.read(&mut || 900); // the wall clock was set back
/// assert!(second > first);
///
/// // Another node's timestamp is three seconds ahead, which is within the drift limit.
/// let theirs = Timestamp::from_millis(4_000);
/// assert_eq!(clock.observe(theirs, &mut || 1_000), Ok(()));
/// assert!(clock.read(&mut || 1_001) > theirs);
///
/// // A year ahead is an error, and the clock only advances to 11 s.
/// let wrong = Timestamp::from_millis(365 * 24 * 3_600_000);
/// assert!(clock.observe(wrong, &mut || 1_001).is_err());
/// assert!(clock.read(&mut || 1_002) < Timestamp::from_millis(11_002));
/// ```
#[derive(Clone, Copy, Debug)]
pub struct HybridClock {
    last: Timestamp,
    max_drift: Duration,
}

/// An observed timestamp is ahead of the time source by more than the clock's drift limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "timestamp is {ahead:?} ahead of the local clock; check the clocks of this node and of the \
     node that created it"
)]
pub struct ClockDriftError {
    /// How far the timestamp is ahead of the time source.
    pub ahead: Duration,
}

impl HybridClock {
    /// The drift limit used by [`default`](Self::default): 10 seconds.
    pub const DEFAULT_MAX_DRIFT: Duration = Duration::from_secs(10);

    /// Creates a clock that observed timestamps can advance at most `max_drift` past its time
    /// source.
    pub const fn new(max_drift: Duration) -> Self {
        Self {
            last: Timestamp::ZERO,
            max_drift,
        }
    }

    /// Returns a timestamp that is later than all previous readings, and later than all observed
    /// timestamps within the drift limit.
    pub fn read(&mut self, source: &mut impl TimeSource) -> Timestamp {
        self.last = Timestamp::from_millis(source.now_millis()).max(self.last.next());
        self.last
    }

    /// Advances the clock to `seen`, a timestamp from another clock.
    ///
    /// # Errors
    ///
    /// Returns [`ClockDriftError`] if `seen` is ahead of the time source by more than the drift
    /// limit. The clock then advances only to the limit.
    pub fn observe(
        &mut self,
        seen: Timestamp,
        source: &mut impl TimeSource,
    ) -> Result<(), ClockDriftError> {
        let now = source.now_millis();
        let bound = u64::try_from(self.max_drift.as_millis()).unwrap_or(u64::MAX);
        let latest = Timestamp::from_millis(now.saturating_add(bound));
        self.last = self.last.max(seen.min(latest));
        if seen <= latest {
            return Ok(());
        }
        let ahead = Duration::from_millis(seen.millis().saturating_sub(now));
        Err(ClockDriftError { ahead })
    }
}

impl Default for HybridClock {
    fn default() -> Self {
        Self::new(Self::DEFAULT_MAX_DRIFT)
    }
}
