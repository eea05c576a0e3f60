//! The wall clock: that of the system. Where a test has paused the clock of tokio, it goes on with that one from then on, so
//! that a deadline in an hour has passed when the test has slept for an hour.

use std::hint::spin_loop;
use std::sync::OnceLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use tokio::time::Instant as TokioInstant;

use crate::host;

/// A moment of both clocks, from when tokio's was found paused first.
static PAUSED: OnceLock<(SystemTime, Instant)> = OnceLock::new();

/// The wall clock in milliseconds since 1970.
pub fn wall() -> u64 {
    let since = now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The wall clock.
pub(crate) fn now() -> SystemTime {
    if let Some(host) = host::current() {
        return host.now();
    }
    let Some((wall, instant)) = PAUSED.get() else {
        return SystemTime::now();
    };
    let now = TokioInstant::now().into_std();
    let now = match now.checked_duration_since(*instant) {
        Some(since) => wall.checked_add(since),
        None => wall.checked_sub(instant.duration_since(now)),
    };
    now.unwrap_or(*wall)
}

/// Returns true if the clock of tokio stands still while that of the system goes on.
pub(crate) fn is_paused() -> bool {
    if host::current().is_some() {
        return true;
    }
    let (before, instant) = (TokioInstant::now(), Instant::now());
    while instant.elapsed().is_zero() {
        spin_loop();
    }
    let is_paused = TokioInstant::now() == before;
    if is_paused {
        PAUSED.get_or_init(|| (SystemTime::now(), Instant::now()));
    }
    is_paused
}
