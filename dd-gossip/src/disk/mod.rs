//! Persistence. The disk is treated like another peer, and is sent the events that the disk does
//! not have yet.
//!
//! A file starts with a snapshot of the whole store (the *base*), followed by a write-ahead log of
//! *commits*, each holding the changes since the previous one. Commits are atomic, so a restart
//! always recovers a state that the replica once had. See [`record`] for the format and
//! `docs/design/disk.md` for the design.

pub(crate) mod error;
pub(crate) mod log;
mod new_file;
pub(crate) mod reader;
pub(crate) mod record;
pub(crate) mod slices;
pub(crate) mod snapshot;
pub(crate) mod storage;
mod tail;
