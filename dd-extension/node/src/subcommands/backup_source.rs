//! The backup that a subcommand reads without a node: a path, or standard input.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, IsTerminal, stdin};
use std::path::{Path, PathBuf};

use crate::error::Failure;

/// A backup that can be opened by path.
pub(super) struct BackupSource {
    pub(super) path: PathBuf,
    /// The copy of standard input, because a backup is not read in order. It has no name, so a
    /// crash leaves nothing behind.
    copy: Option<File>,
}

impl BackupSource {
    /// Copies standard input to a temporary file if `argument` is `-`.
    pub(super) fn open(argument: &Path) -> Result<Self, Failure> {
        if argument != Path::new("-") {
            let path = argument.to_owned();
            return Ok(Self { path, copy: None });
        }
        if stdin().is_terminal() {
            return Err("refusing to read a backup from a terminal: redirect or pipe it".into());
        }
        let failed = |error: io::Error| {
            format!(
                "failed to copy standard input to {}: {error}. Set TMPDIR to a directory with \
                 room for the backup",
                std::env::temp_dir().display()
            )
        };
        let mut file = tempfile::tempfile().map_err(failed)?;
        if io::copy(&mut stdin().lock(), &mut file).map_err(failed)? == 0 {
            return Err(
                "standard input is empty: check the command that provides the backup".into(),
            );
        }
        Ok(Self {
            path: path_of(&file)?,
            copy: Some(file),
        })
    }

    pub(super) fn is_stdin(&self) -> bool {
        self.copy.is_some()
    }

    /// Formats `message`, without the path of the temporary copy.
    pub(super) fn describe(&self, message: impl Display) -> String {
        let message = message.to_string();
        match self.is_stdin() {
            true => message.replace(&*self.path.to_string_lossy(), "standard input"),
            false => message,
        }
    }
}

#[cfg(unix)]
fn path_of(file: &File) -> Result<PathBuf, Failure> {
    use std::os::fd::AsRawFd;

    Ok(format!("/dev/fd/{}", file.as_raw_fd()).into())
}

#[cfg(not(unix))]
fn path_of(_: &File) -> Result<PathBuf, Failure> {
    Err("reading a backup from standard input needs Unix: specify a file".into())
}
