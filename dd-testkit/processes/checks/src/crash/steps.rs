//! The commands that the crash test sends to nodes, and parsers for the responses.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, Result};

/// The command that lists the keys under test.
pub(super) const KEYS: &str = "keys w/";
/// The response to `persist`, which confirms that all earlier writes are on disk.
pub(super) const PERSISTED: &str = "ok persisted";
/// The prefix of the response to a completed backup.
pub(super) const BACKED_UP: &str = "ok everything is in ";
/// Number of large values that force a new snapshot file. A node writes one after 16 MiB of
/// write-ahead log.
pub(super) const PADS: usize = 5;
/// Size of each large value, in bytes.
const PAD: usize = 3_600_000;

/// A command for a node.
#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Writes a new key.
    Set(u64),
    /// Deletes a key that all nodes have.
    Delete(u64),
    /// Increments the counter.
    Add,
    Persist,
    Backup(PathBuf),
    Pad(usize),
}

impl Step {
    pub(super) fn line(&self) -> String {
        match self {
            Self::Set(key) => format!("set w/{key} value of {key}"),
            Self::Delete(key) => format!("delete w/{key}"),
            Self::Add => "add hits 1".to_owned(),
            Self::Persist => "persist".to_owned(),
            Self::Backup(folder) => format!("backup '{}'", folder.display()),
            Self::Pad(at) => format!("set pad/{at} {}", "x".repeat(PAD)),
        }
    }
}

/// Parses the key numbers from the response to [`KEYS`].
pub(super) fn read_keys(response: &str) -> Result<BTreeSet<u64>> {
    let (_, keys) = response
        .split_once(" keys: ")
        .with_context(|| format!("expected a key list: {response:?}"))?;
    let number = |key: &str| key.strip_prefix("w/")?.parse().ok();
    let numbers = keys.split_whitespace().map(number);
    let numbers: Option<BTreeSet<u64>> = numbers.collect();
    numbers.with_context(|| format!("unexpected keys: {response:?}"))
}

/// Parses the counter value from the response to `get hits`.
pub(super) fn read_hits(response: &str) -> Result<u64> {
    let value = response.strip_prefix("pn_counter ").map(str::parse);
    match value {
        Some(value) => value.with_context(|| format!("expected a counter value: {response:?}")),
        None => Ok(0),
    }
}
