//! The Redis protocol (RESP): parses commands and encodes replies.

pub(crate) mod error_reply;
pub(crate) mod memory;
pub(crate) mod reply;
pub(crate) mod requests;

/// The Redis version that replies are compatible with.
pub(crate) const VERSION: &str = "7.2.0";
