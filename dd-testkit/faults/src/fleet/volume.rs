//! The data directory of an ordinal, which outlives its pods.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use dd_testkit::{FaultyDisk, Rng};
use tempfile::TempDir;

use crate::directory::temporary_directory;

pub(super) struct Volume {
    pub(super) disk: FaultyDisk,
    directory: TempDir,
}

impl Volume {
    pub(super) fn new() -> Self {
        Self {
            disk: FaultyDisk::new(),
            directory: temporary_directory(),
        }
    }

    pub(super) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Takes the volume from a process that has ended, and loses whatever that has not synced.
    pub(super) fn detach(&self, rng: &mut Rng) {
        self.disk.crash(rng);
        self.disk.repair();
        // The frozen tasks still hold the file lock, unless they have yet to take it.
        if let Err(error) = fs::remove_file(self.path().join("lock")) {
            assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
        }
    }
}
