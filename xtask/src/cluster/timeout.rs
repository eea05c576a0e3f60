//! Polling with a timeout.

use std::fmt::Display;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

/// Timeout for nodes to converge or connect.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between two polls.
pub const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The state of a polling loop that times out after [`TIMEOUT`].
#[derive(Debug)]
pub struct PollTimeout(Instant);

impl PollTimeout {
    /// Starts the timeout.
    pub fn begin() -> Self {
        Self(Instant::now())
    }

    /// Sleeps until the next poll. After the timeout, fails instead with `wrong`, a description of
    /// the unmet condition.
    pub fn wait(&self, wrong: impl Display) -> Result<()> {
        ensure!(self.0.elapsed() < TIMEOUT, "after {TIMEOUT:?} {wrong}");
        sleep(POLL_INTERVAL);
        Ok(())
    }
}
