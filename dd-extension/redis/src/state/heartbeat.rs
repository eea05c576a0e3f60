//! Detects that the server has not run for a while, for example because its process was paused.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::time::Instant;

/// Interval of the heartbeat, in milliseconds.
pub(crate) const HEARTBEAT_MS: u64 = 250;
/// Minimum gap between two heartbeats that counts as a process stall, in milliseconds.
const STALL_MS: u64 = 3000;
/// How long after a stall we assume that input may come from clients that have already given up, in
/// milliseconds. This covers connections that were still waiting to be accepted.
const SUSPECT_MS: u64 = 2000;

/// The server's heartbeat. Times are milliseconds since `started`.
pub(crate) struct Heartbeat {
    started: Instant,
    last_beat: AtomicU64,
    suspect_until: AtomicU64,
}

impl Heartbeat {
    pub(crate) fn new() -> Self {
        Self {
            started: Instant::now(),
            last_beat: AtomicU64::new(0),
            suspect_until: AtomicU64::new(0),
        }
    }

    /// Records that the process is running, and calls `on_stall` if it has just stalled. Returns
    /// whether a stall ended recently.
    pub(crate) fn beat(&self, on_stall: impl FnOnce()) -> bool {
        let now = self.now();
        let gap = now.saturating_sub(self.last_beat.load(Ordering::Acquire));
        if gap >= STALL_MS {
            on_stall();
            self.suspect_until
                .fetch_max(now.saturating_add(SUSPECT_MS), Ordering::Release);
        }
        if gap >= HEARTBEAT_MS {
            self.last_beat.fetch_max(now, Ordering::Release);
        }
        now < self.suspect_until.load(Ordering::Acquire)
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}
