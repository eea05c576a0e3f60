//! Writes a snapshot file that Redis 7.0 and later, and Valkey, can load.

use std::io::{self, Write};

use crate::checksum;
use crate::file::opcode;
use crate::output::{Output, Version, write_number, write_text};

/// A snapshot file that is being written. Each key consists of a call of
/// [`begin_key`](Self::begin_key) and the output of an [`Encoder`](crate::Encoder).
pub struct SnapshotWriter<W> {
    out: W,
    sum: u64,
    database: Option<u8>,
    /// The first failure to write. No more is written after it.
    result: io::Result<()>,
}

impl<W: Write> Output for SnapshotWriter<W> {
    fn put(&mut self, bytes: &[u8]) {
        if self.result.is_ok() {
            self.sum = checksum(self.sum, bytes);
            self.result = self.out.write_all(bytes);
        }
    }
}

impl<W: Write> SnapshotWriter<W> {
    /// Starts a snapshot of the state at `taken`, in seconds since the Unix epoch.
    pub fn new(out: W, taken: u64) -> Self {
        let mut writer = Self {
            out,
            sum: 0,
            database: None,
            result: Ok(()),
        };
        writer.put(format!("REDIS{:04}", Version::Redis70 as u16).as_bytes());
        writer.put(&[opcode::PROPERTY]);
        write_text(b"ctime", &mut writer);
        write_text(taken.to_string().as_bytes(), &mut writer);
        writer
    }

    /// Writes what precedes a key. `deadline` is in milliseconds since the Unix epoch.
    pub fn begin_key(&mut self, database: u8, deadline: Option<u64>) {
        if self.database.replace(database) != Some(database) {
            self.put(&[opcode::DATABASE]);
            write_number(database.into(), self);
        }
        if let Some(deadline) = deadline {
            self.put(&[opcode::DEADLINE_MILLIS]);
            self.put(&deadline.min(i64::MAX as u64).to_le_bytes());
        }
    }

    /// Fails if a write has failed. The file can't be completed in that case.
    pub fn check(&self) -> io::Result<()> {
        match &self.result {
            Ok(()) => Ok(()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        }
    }

    /// Ends the file with its checksum, and flushes it.
    pub fn finish(mut self) -> io::Result<()> {
        self.put(&[opcode::END]);
        self.put(&self.sum.to_le_bytes());
        self.result.and_then(|()| self.out.flush())
    }
}
