//! Samples the status of a node, to notice a reset and to leave a record for diagnosing failures.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{sleep, spawn};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use dd_processes::cluster::fetch_json;
use serde_json::Value;

use super::MB;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Appends `event` to the timeline in the directory `logs`, with the time of day in UTC as in the
/// nodes' own logs.
pub(super) fn record(logs: &Path, event: &str) -> Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let (hour, minute, second) = (now / 3600 % 24, now / 60 % 60, now % 60);
    let line = format!("{hour:02}:{minute:02}:{second:02} {event}\n");
    let path = logs.join("timeline.log");
    let mut file = File::options().create(true).append(true).open(path)?;
    Ok(file.write_all(line.as_bytes())?)
}

/// A node's `/status.json`.
pub(super) struct Status(Value);

impl Status {
    /// Returns the number at the JSON pointer `field`.
    pub(super) fn number(&self, field: &str) -> Result<u64> {
        let number = self.0.pointer(field).and_then(Value::as_u64);
        number.with_context(|| format!("the status has no number at {field}"))
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.0["caught_up"] == true
    }

    /// Returns the number of reconciliations that the node has committed.
    pub(super) fn reconciliations(&self) -> Result<u64> {
        self.number("/sessions/comparisons_received")
    }

    pub(super) fn connected_peers(&self) -> usize {
        let members = self.0["members"].as_array().into_iter().flatten();
        let peers = members.filter(|member| member["self"] == false);
        peers.filter(|peer| peer["connected"] == true).count()
    }

    /// Returns the kinds of the problems that the node reports.
    pub(super) fn problems(&self) -> Vec<&str> {
        let problems = self.0["problems"].as_array().into_iter().flatten();
        problems.filter_map(|one| one["kind"].as_str()).collect()
    }

    fn summary(&self) -> Result<String> {
        Ok(format!(
            "caught_up={} keys={} tombstones={} data={}MB resident={}MB received={}MB \
             reconciliations={} aborted={} problems={}",
            self.is_caught_up(),
            self.number("/keys")?,
            self.number("/records/kept")?,
            self.number("/memory_in_use_bytes")? / MB,
            self.number("/memory_bytes")? / MB,
            self.number("/transport/bytes_received")? / MB,
            self.reconciliations()?,
            self.number("/sessions/cut")?,
            self.problems().join(","),
        ))
    }
}

/// Watches one node process until the last handle is dropped.
pub(super) struct Monitor {
    name: &'static str,
    page: String,
    logs: PathBuf,
    /// The replica ID with which the node first caught up. A reset changes the ID.
    caught_up_as: Mutex<Option<Value>>,
    was_reset: AtomicBool,
}

impl Monitor {
    /// Starts sampling the status page at the address `page`.
    pub(super) fn start(name: &'static str, page: &str, logs: &Path) -> Arc<Self> {
        let monitor = Arc::new(Self {
            name,
            page: page.to_owned(),
            logs: logs.to_owned(),
            caught_up_as: Mutex::default(),
            was_reset: AtomicBool::default(),
        });
        let weak = Arc::downgrade(&monitor);
        spawn(move || {
            while let Some(monitor) = weak.upgrade() {
                // Scenarios pause and kill nodes, and notice unexpected deaths by themselves.
                let _ = monitor.sample();
                drop(monitor);
                sleep(SAMPLE_INTERVAL);
            }
        });
        monitor
    }

    /// Returns whether any status so far showed a reset after the node had caught up.
    pub(super) fn was_reset(&self) -> bool {
        self.was_reset.load(Ordering::Relaxed)
    }

    /// Fetches the node's current status.
    pub(super) fn status(&self) -> Result<Status> {
        // Hold the lock during the request, so that statuses are compared in order.
        let first = self.caught_up_as.lock();
        let mut first = first.unwrap_or_else(PoisonError::into_inner);
        let status = fetch_json(&self.page, "/status.json").map(Status);
        let status = status.with_context(|| format!("fetching the status of {}", self.name))?;
        let current = status.is_caught_up().then(|| status.0["replica"].clone());
        if first.is_none() {
            *first = current;
        } else if *first != current {
            self.was_reset.store(true, Ordering::Relaxed);
        }
        Ok(status)
    }

    fn sample(&self) -> Result<()> {
        let status = self.status()?;
        record(&self.logs, &format!("{} {}", self.name, status.summary()?))?;
        let latest = self.logs.join(format!("{}.json", self.name));
        Ok(fs::write(latest, status.0.to_string())?)
    }
}
