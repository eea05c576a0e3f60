//! Notices that dials may have waited for us, because this process has stalled or is starting.
//!
//! If we answered such a dial, the dialler would take its wait for the round-trip time, and pace
//! its packets accordingly. The sync that follows would crawl for about as long again, while its
//! snapshot grows. The accept loop therefore answers with a QUIC retry, which restarts the
//! measurement.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

/// Interval of the timer whose lateness shows a stall. We may miss this much of one. The peers that
/// were connected only dial again after a much longer stall.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The lateness from which we assume a stall. A wrong guess costs a dial one round trip.
const MIN_STALL: Duration = Duration::from_millis(500);
/// Time in which the endpoint reads the packets that have queued up during a stall.
const BACKLOG_TIME: Duration = Duration::from_secs(1);

pub(super) struct StallDetector {
    /// When the last stall ended.
    resumed_at: Option<Instant>,
}

impl StallDetector {
    /// Creates a detector for an endpoint that has answered no dial since it was `bound_at`.
    pub(super) fn new(bound_at: Instant) -> Self {
        let resumed_at = (bound_at.elapsed() >= MIN_STALL).then(Instant::now);
        Self { resumed_at }
    }

    /// Awaits `future`, and notices the stalls until then.
    pub(super) async fn watch<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        loop {
            let due = Instant::now() + CHECK_INTERVAL;
            let result = timeout_at(due, &mut future).await;
            let now = Instant::now();
            if now >= due + MIN_STALL {
                self.resumed_at = Some(now);
            }
            if let Ok(output) = result {
                return output;
            }
        }
    }

    /// Returns whether packets that arrived during a stall may still be queued.
    pub(super) fn has_just_stalled(&self) -> bool {
        self.resumed_at
            .is_some_and(|at| at.elapsed() < BACKLOG_TIME)
    }
}
