//! Watches for a new primary through one node.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use dd_processes::cluster::PollTimeout;
use dd_testkit::process::Process;

use super::cli::Endpoint;

/// Clients of both ports of a node. They start before the fault, because on a busy machine that
/// takes longer than a graceful failover.
pub(super) struct Probe {
    redis: Process,
    primary: Process,
    writes: u64,
}

impl Probe {
    /// Connects to a healthy node's `redis` port and `primary` port.
    pub(super) fn connect(redis: &Endpoint, primary: &Endpoint) -> Result<Self> {
        let mut probe = Self {
            redis: redis.start_cli()?,
            primary: primary.start_cli()?,
            writes: 0,
        };
        probe.replication()?;
        probe.write()?;
        Ok(probe)
    }

    /// Returns the node's own `INFO replication`.
    pub(super) fn replication(&mut self) -> Result<String> {
        self.redis.say("INFO replication\nECHO end")?;
        let mut info = String::new();
        while !info.ends_with("\"end\"\n") {
            info += &self.redis.line().context("reading INFO replication")?;
            info.push('\n');
        }
        Ok(info)
    }

    /// Writes through the primary port until that succeeds, and returns how long it took.
    /// `redis-cli` reconnects by itself.
    ///
    /// A failure can print several lines, which leaves replies unread. A mark in the reply tells
    /// this call's writes from earlier ones.
    pub(super) fn write(&mut self) -> Result<Duration> {
        self.writes += 1;
        let (mark, began) = (format!("write-{}", self.writes), Instant::now());
        let timeout = PollTimeout::begin();
        loop {
            self.primary.say(&format!(
                "EVAL \"redis.call('INCR', KEYS[1]) return ARGV[1]\" 1 probe {mark}"
            ))?;
            let line = self.primary.line().context("writing to the primary port")?;
            if line.trim_matches('"') == mark {
                return Ok(began.elapsed());
            }
            timeout.wait(format_args!("the primary port still fails: {line}"))?;
        }
    }
}
