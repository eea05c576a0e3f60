//! Deprecated aliases that keep code written against earlier releases compiling.
#![allow(missing_docs, reason = "the deprecation notes name the replacements")]

// These two are re-exports, because a type alias does not carry the constructor of a unit or tuple
// struct. A re-export can't be deprecated.
pub use crate::delta::MissingEvents as Behind;
pub use crate::saved_format::DuplicateReplicaId as UsedId;

#[deprecated(note = "renamed to `ClockDriftError`")]
pub type Ahead = crate::ClockDriftError;

#[deprecated(note = "renamed to `MAX_TOMBSTONES`")]
pub const MAX_RECORDS: usize = crate::MAX_TOMBSTONES;

#[deprecated(note = "always returns `rust`: use that text directly")]
pub fn advice(rust: &'static str, _command_line: &'static str) -> &'static str {
    rust
}

#[deprecated(note = "has no effect: reword a message where you print it")]
pub fn advise_for_command_line() {}
