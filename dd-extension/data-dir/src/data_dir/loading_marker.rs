//! Marks the directory of a member that has lost its data file, until it has loaded the data again.
//!
//! Its member list would otherwise make the next process serve the part that has arrived.

use std::fs;
use std::io::{self, ErrorKind};

use super::DataDir;
use crate::error::FolderError;
use crate::file_system::explain;

const LOADING_FILE: &str = "members.loading";
const TEXT: &str =
    "This node is loading its data from the other members, and then deletes this file.\n";

impl DataDir {
    /// Returns whether this directory is marked as incomplete, after marking it if it `is_empty`.
    pub fn check_loading(&self, is_empty: bool) -> Result<bool, FolderError> {
        let path = self.path.join(LOADING_FILE);
        let is_marked = match is_empty {
            true => self.replace(LOADING_FILE, TEXT.as_bytes()).map(|()| true),
            false => path.try_exists(),
        };
        is_marked.map_err(|error| explain(&path, error))
    }

    /// Removes that mark.
    pub fn finish_loading(&self) -> io::Result<()> {
        match fs::remove_file(self.path.join(LOADING_FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}
