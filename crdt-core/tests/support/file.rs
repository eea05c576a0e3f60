//! A file in memory that `save_changes` keeps up to date.

use crdt_core::{Causal, Crdt, FileWrite};

/// Performs `write` on `file`.
#[track_caller]
pub(crate) fn perform(write: &FileWrite, file: &mut Vec<u8>) {
    match write {
        FileWrite::Append { offset, bytes } => {
            assert_eq!(*offset, file.len() as u64);
            file.extend(bytes);
        }
        FileWrite::Replace(bytes) => file.clone_from(bytes),
    }
}

/// Brings `file` up to date, and returns the write that this took.
#[track_caller]
pub(crate) fn store<T: Crdt>(value: &mut Causal<T>, file: &mut Vec<u8>) -> Option<FileWrite> {
    let write = value.save_changes()?;
    perform(&write, file);
    value.mark_saved(&write);
    Some(write)
}

/// Returns the number of bytes that `write` writes.
pub(crate) fn written(write: Option<FileWrite>) -> usize {
    match write {
        Some(FileWrite::Append { bytes, .. } | FileWrite::Replace(bytes)) => bytes.len(),
        None => 0,
    }
}
