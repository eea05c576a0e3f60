//! Monotonic time, as supplied by the driver.

use std::ops::Add;
use std::time::Duration;

/// An instant on the driver's monotonic clock, measured from an origin that the driver chooses.
///
/// The state machine never reads a clock. The driver passes the current time with every input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(Duration);

impl Time {
    /// The clock's origin.
    pub const ZERO: Self = Self(Duration::ZERO);

    /// Returns the instant that is `since` after the origin.
    #[inline]
    pub const fn from_start(since: Duration) -> Self {
        Self(since)
    }

    /// Returns the time elapsed since the origin.
    #[inline]
    pub const fn since_start(self) -> Duration {
        self.0
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    #[inline]
    pub const fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// Subtracts `span`, saturating at the origin.
    #[inline]
    pub const fn before(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(span))
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    #[inline]
    fn add(self, wait: Duration) -> Self {
        Self(self.0.saturating_add(wait))
    }
}
