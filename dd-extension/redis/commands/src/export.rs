//! Writes stored keys as a Redis snapshot (an RDB file). This is `dd-node export`.
//!
//! A key that fails halfway would spoil the file, so each is first encoded into a buffer. If it is
//! too large for the buffer, that only checks it, and it is encoded again straight into the file.

use std::io::{self, Write};

use dd_gossip::{Database, Values, is_budget_counter};
use dd_redis_rdb::{Encoder, Output, SnapshotWriter};

use crate::commands::encode::encode;
use crate::commands::stream_dump::Unfit;
use crate::keyspace::names::{INTERNAL_PREFIX, name_of_key};
use crate::keyspace::stored::Stored;

/// Maximum size in bytes of a key and value that are encoded only once.
const MAX_BUFFERED: usize = 256 * 1024;

/// What became of one key.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The key is in the file.
    Exported,
    /// The key is in the file, except for the parts that the text names.
    Incomplete(String),
    /// The key is not in the file, for the reason that the text gives.
    Skipped(String),
    /// The key is a counter of a rate limit or another budget, which Redis has no use for.
    BudgetCounter,
    /// The key has expired, or holds messages in transit.
    Ignored,
}

/// An export in progress.
pub struct Exporter<W> {
    file: SnapshotWriter<W>,
    buffer: Buffer,
}

/// The encoding of a key, unless it is too large.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    has_overflowed: bool,
}

impl Output for Buffer {
    fn put(&mut self, bytes: &[u8]) {
        self.has_overflowed |= self.bytes.len() + bytes.len() > MAX_BUFFERED;
        if !self.has_overflowed {
            self.bytes.extend_from_slice(bytes);
        }
    }
}

impl<W: Write> Exporter<W> {
    /// Starts the snapshot of a state from the time `taken`, in milliseconds since the Unix epoch.
    /// `out` should be buffered.
    pub fn new(out: W, taken: u64) -> Self {
        Self {
            file: SnapshotWriter::new(out, taken / 1000),
            buffer: Buffer::default(),
        }
    }

    /// Exports the store key `key` of `values`.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be written.
    pub fn add(&mut self, values: Values<'_>, key: &[u8]) -> io::Result<Outcome> {
        let stored = Stored::at(values, key);
        let Some(stored) = stored.filter(|_| !key.starts_with(INTERNAL_PREFIX.as_bytes())) else {
            return Ok(Outcome::Ignored);
        };
        if is_budget_counter(values, key) {
            return Ok(Outcome::BudgetCounter);
        }
        let Some((database, name)) = name_of_key(values, key) else {
            return Ok(Outcome::Skipped(
                "Redis clients cannot address this key".to_owned(),
            ));
        };
        let buffer = &mut self.buffer;
        buffer.bytes.clear();
        buffer.has_overflowed = false;
        let left_out = match encode(stored, Encoder::for_key(buffer, name), Unfit::LeaveOut) {
            Ok(left_out) => left_out,
            Err(error) => {
                let error = error.to_string();
                let reason = error.strip_prefix("ERR ").unwrap_or(&error);
                return Ok(Outcome::Skipped(reason.to_owned()));
            }
        };
        self.file.begin_key(database.index(), stored.deadline());
        if buffer.has_overflowed {
            encode(
                stored,
                Encoder::for_key(&mut self.file, name),
                Unfit::LeaveOut,
            )
            .map_err(|error| io::Error::other(error.to_string()))?;
        } else {
            self.file.put(&buffer.bytes);
        }
        self.file.check()?;
        Ok(match left_out.is_empty() {
            true => Outcome::Exported,
            false => Outcome::Incomplete(left_out.join("; ")),
        })
    }

    /// Completes the file.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be written.
    pub fn finish(self) -> io::Result<()> {
        self.file.finish()
    }
}

/// Names the store key `key` as a Redis client knows it, for a message.
pub fn describe_key(values: Values<'_>, key: &[u8]) -> String {
    let (database, name) = name_of_key(values, key).unwrap_or((Database::ZERO, key));
    format!("\"{}\" in database {database}", name.escape_ascii())
}
