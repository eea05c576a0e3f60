//! Polling with a timeout.

use std::fmt::Display;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

/// Timeout for nodes to converge or connect.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum delay between two polls.
pub const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Maximum delay between two polls. The delay grows, so that a long wait leaves the nodes the CPU.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The state of a polling loop that times out.
#[derive(Debug)]
pub struct PollTimeout {
    began: Instant,
    limit: Duration,
}

impl PollTimeout {
    /// Starts a timeout of [`TIMEOUT`].
    pub fn begin() -> Self {
        Self::after(TIMEOUT)
    }

    /// Starts a timeout of `limit`.
    pub fn after(limit: Duration) -> Self {
        Self {
            began: Instant::now(),
            limit,
        }
    }

    /// Sleeps until the next poll. After the timeout, fails instead with `wrong`, a description of
    /// the unmet condition.
    pub fn wait(&self, wrong: impl Display) -> Result<()> {
        let elapsed = self.began.elapsed();
        ensure!(elapsed < self.limit, "after {:?} {wrong}", self.limit);
        sleep((elapsed / 10).clamp(POLL_INTERVAL, MAX_POLL_INTERVAL));
        Ok(())
    }
}
