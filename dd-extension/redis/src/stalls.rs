//! Guards against clients that gave up while this node was paused or partitioned.
//!
//! Such clients have usually moved to another node. Running their buffered commands would
//! overwrite newer values, and serving their blocking pops would lose jobs. So after a stall we
//! discard the input of closed connections, and after a stall or the loss of the majority we
//! disconnect all blocked clients. Those that are still alive reconnect.

use std::convert::Infallible;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep};

use crate::requests::Requests;
use crate::shared::Shared;

/// Interval of the heartbeat, in milliseconds.
const HEARTBEAT_MS: u64 = 250;
/// A gap between heartbeats of this many milliseconds is a stall.
const STALL_MS: u64 = 3000;
/// Milliseconds after a stall during which input is suspect. This covers connections that were
/// still waiting to be accepted.
const SUSPECT_MS: u64 = 2000;
/// Maximum number of bytes read ahead to find the end of a connection. This exceeds the default
/// socket buffers of Linux.
const MAX_READ_AHEAD: usize = 16 * 1024 * 1024;

/// How long to wait for more input. The runtime must poll a new socket once to see that it is
/// closed.
const CLOSE_WAIT: Duration = Duration::from_millis(1);

/// The server's heartbeat. Times are milliseconds since `started`.
pub(super) struct Stalls {
    started: Instant,
    last_beat: AtomicU64,
    suspect_until: AtomicU64,
}

impl Stalls {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            last_beat: AtomicU64::new(0),
            suspect_until: AtomicU64::new(0),
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

impl Shared {
    /// Disconnects blocked clients if the process has just stalled, and returns whether a stall
    /// ended recently. Any task may be the first to wake, so each checks before acting for a
    /// client.
    pub(super) fn check_stall(&self) -> bool {
        let stalls = &self.stalls;
        let now = stalls.now();
        let gap = now.saturating_sub(stalls.last_beat.load(Ordering::Acquire));
        if gap >= STALL_MS {
            self.disconnect_blocked("this node was paused");
            stalls
                .suspect_until
                .fetch_max(now.saturating_add(SUSPECT_MS), Ordering::Release);
        }
        if gap >= HEARTBEAT_MS {
            stalls.last_beat.fetch_max(now, Ordering::Release);
        }
        now < stalls.suspect_until.load(Ordering::Acquire)
    }

    /// Runs the heartbeat, and disconnects blocked clients when the majority becomes unreachable.
    pub(super) async fn watch_for_outages(&self) -> Infallible {
        let store = self.store.by_bytes();
        let mut had_majority = false;
        loop {
            self.check_stall();
            // If no permit is available, a long script holds the replica lock, so skip this check.
            if let Ok(_permit) = store.try_write_permit() {
                let has_majority = store.is_fed().is_some()
                    || 2 * (store.followers() + 1) > store.other_nodes() + 1;
                if had_majority && !has_majority {
                    self.disconnect_blocked("this node cannot reach a majority");
                }
                had_majority = has_majority;
            }
            sleep(Duration::from_millis(HEARTBEAT_MS)).await;
        }
    }

    fn disconnect_blocked(&self, reason: &str) {
        let clients = self.waiting.len();
        if clients > 0 {
            log!(info, clients, reason, "disconnecting blocked Redis clients");
            self.waiting.end();
        }
    }

    /// After a stall, reads all input that has arrived, and fails if the client has closed the
    /// connection.
    pub(super) async fn check_abandoned(
        &self,
        stream: &mut (impl AsyncRead + Unpin),
        requests: &mut Requests,
    ) -> io::Result<()> {
        if !self.check_stall() {
            return Ok(());
        }
        while requests.len() < MAX_READ_AHEAD {
            tokio::select! {
                biased;
                read = unconstrained(stream.read_buf(requests.buffer())) => {
                    if read? == 0 {
                        return Err(io::Error::other("the client left while this node was paused"));
                    }
                }
                () = sleep(CLOSE_WAIT) => break,
            }
        }
        Ok(())
    }
}
