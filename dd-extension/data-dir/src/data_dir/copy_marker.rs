//! The file that records that the directory's original was running elsewhere.
//!
//! Without it, a refused copy would join during the next restart of its original.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use super::DataDir;
use crate::error::FolderError;
use crate::file_system::explain;

const COPY_FILE: &str = "members.copy";
const TEXT: &str = "This directory is a copy of a running node's. Only delete this file once that \
                    node has stopped for good.\n";

impl DataDir {
    /// Returns the path of the file that marks this directory as a copy.
    pub fn copy_marker(&self) -> PathBuf {
        self.path.join(COPY_FILE)
    }

    /// Returns whether this directory is marked as a copy.
    pub fn has_copy_marker(&self) -> Result<bool, FolderError> {
        let path = self.copy_marker();
        path.try_exists().map_err(|error| explain(&path, error))
    }

    /// Marks this directory as a copy of a running node's.
    pub fn write_copy_marker(&self) -> Result<(), FolderError> {
        self.replace(COPY_FILE, TEXT.as_bytes())
            .map_err(|error| explain(&self.copy_marker(), error))
    }

    /// Removes the copy marker, if there is one.
    pub fn remove_copy_marker(&self) -> Result<(), FolderError> {
        let path = self.copy_marker();
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(explain(&path, error)),
            _ => Ok(()),
        }
    }
}
