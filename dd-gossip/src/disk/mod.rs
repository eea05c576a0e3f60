//! The store on disk: the disk is one more peer, which is sent the events that it lacks.
//!
//! A file begins with a *base*, the whole store, and goes on with *commits*, each the difference since the one before. A
//! commit counts whole or not at all, so a restart reads a state that the replica had. The format is described in
//! [`record`]; `docs/design/disk.md` has the design.

pub(crate) mod error;
pub(crate) mod files;
pub(crate) mod log;
pub(crate) mod reader;
pub(crate) mod record;
pub(crate) mod snapshot;
mod tail;
