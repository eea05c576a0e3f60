//! Makes the disk of one node hang or fill up, by preloading a small C library into its process.
//!
//! A real file system would need root to mount, and a tmpfs would count as the node's memory. The
//! library has no effect on a statically linked node.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

const LIBRARY: &str = "faulty_disk.so";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DiskFault {
    /// `fsync` does not return.
    Hung,
    /// Writes to files fail with `ENOSPC`.
    Full,
}

impl DiskFault {
    /// Returns the environment variable that tells the library where the fault's marker file is.
    fn variable(self) -> &'static str {
        match self {
            Self::Hung => "DISK_HANGS_IF",
            Self::Full => "DISK_IS_FULL_IF",
        }
    }
}

/// A directory with the compiled library and the marker files that control it.
pub(super) struct FaultyDisk(TempDir);

impl FaultyDisk {
    pub(super) fn build() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let source = folder.path().join("faulty_disk.c");
        fs::write(&source, include_str!("faulty_disk.c"))?;
        let status = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([folder.path().join(LIBRARY), source])
            .status()
            .context("running the C compiler `cc`")?;
        ensure!(status.success(), "failed to compile {LIBRARY}");
        Ok(Self(folder))
    }

    /// Makes the process that `command` starts use this disk.
    pub(super) fn attach(&self, command: &mut Command) {
        command.env("LD_PRELOAD", self.0.path().join(LIBRARY));
        for fault in [DiskFault::Hung, DiskFault::Full] {
            command.env(fault.variable(), self.marker(fault));
        }
    }

    /// Starts or ends `fault`.
    pub(super) fn set(&self, fault: DiskFault, is_active: bool) -> Result<()> {
        match is_active {
            true => fs::write(self.marker(fault), "")?,
            false => fs::remove_file(self.marker(fault))?,
        }
        Ok(())
    }

    fn marker(&self, fault: DiskFault) -> PathBuf {
        self.0.path().join(fault.variable())
    }
}
