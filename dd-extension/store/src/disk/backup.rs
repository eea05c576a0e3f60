//! Streaming backups: to an arbitrary writer, or from another process into a directory.

use std::io::{self, ErrorKind, Write};
use std::path::Path;

use dd_gossip::Storage;

use crate::data_dir::file_system::explain;
use crate::data_dir::{DataDir, DataDirFiles, STORE_EXTENSION};
use crate::error::FolderError;

/// The backup's file name, and its extension while incomplete. Startup ignores incomplete files.
const NAME: &str = "00000001";
const PARTIAL: &str = "new";

/// Forwards the bytes of a full store dump, which is a single file, to a writer.
#[derive(Debug)]
pub(crate) struct Stream<W>(pub(crate) W);

impl<W: Write + Send + 'static> Storage for Stream<W> {
    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        Ok(Vec::new())
    }

    fn read(&mut self, _: &str, _: u64, _: &mut [u8]) -> io::Result<usize> {
        Err(ErrorKind::Unsupported.into())
    }

    fn append(&mut self, _: &str, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }

    fn sync(&mut self, _: &str) -> io::Result<()> {
        self.0.flush()
    }

    fn truncate(&mut self, _: &str, _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn rename(&mut self, _: &str, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove(&mut self, _: &str) -> io::Result<()> {
        Ok(())
    }
}

/// An initially empty directory that receives a backup from another process.
///
/// Dropping it before calling [`finish`](Self::finish) discards the partial backup.
#[derive(Debug)]
pub struct BackupFolder {
    folder: DataDir,
    files: DataDirFiles,
    is_complete: bool,
}

impl BackupFolder {
    /// Opens an empty directory, creating it if necessary.
    ///
    /// # Errors
    ///
    /// Returns a [`FolderError`] if the directory is not empty or cannot be used.
    pub fn open(path: &Path) -> Result<Self, FolderError> {
        let folder = DataDir::open_empty(path)?;
        let in_use = || FolderError::InUse {
            path: path.display().to_string(),
        };
        let mut files = folder.files().ok_or_else(in_use)?;
        let created = files.create(&format!("{NAME}.{PARTIAL}"));
        created.map_err(|source| explain(path, source))?;
        Ok(Self {
            files,
            folder,
            is_complete: false,
        })
    }

    /// Completes the backup once all data has been written. `members` is the result of
    /// [`Store::members_file`](crate::Store::members_file).
    ///
    /// # Errors
    ///
    /// Fails if writing to the disk fails.
    pub fn finish(mut self, members: &str) -> io::Result<()> {
        self.folder.write_members(members)?;
        let [partial, whole] = [PARTIAL, STORE_EXTENSION].map(|end| format!("{NAME}.{end}"));
        self.files.sync(&partial)?;
        self.files.rename(&partial, &whole)?;
        self.is_complete = true;
        Ok(())
    }
}

impl Write for BackupFolder {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.files.append(&format!("{NAME}.{PARTIAL}"), bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for BackupFolder {
    fn drop(&mut self) {
        if !self.is_complete {
            // If this fails, startup still won't mistake the file for a complete one.
            let _ = self.files.remove(&format!("{NAME}.{PARTIAL}"));
        }
    }
}
