//! The [`Store`] handle and the state shared between its clones.

// Declared first so that the documentation of `Store` starts with its core methods.
mod handle;

mod all_keys;
pub(crate) mod backlog;
pub(crate) mod budgets;
pub mod by_bytes;
pub(crate) mod config;
pub(crate) mod deadlines;
pub(crate) mod disk;
pub(crate) mod expiry;
pub(crate) mod hands;
pub(crate) mod key;
pub(crate) mod key_text;
pub(crate) mod member_log;
pub(crate) mod memory;
pub(crate) mod merge_aside;
pub(crate) mod problems;
pub(crate) mod profile;
pub(crate) mod quorum;
pub(crate) mod reentrancy;
pub(crate) mod restore_keys;
pub(crate) mod shared;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod status_json;
pub(crate) mod subscribers;
pub(crate) mod subscription;
pub(crate) mod transaction;
pub(crate) mod update_at;

pub use handle::Store;
