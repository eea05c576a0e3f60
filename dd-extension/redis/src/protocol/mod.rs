//! The Redis protocol (RESP): parses commands and encodes replies.

pub(crate) mod error_reply;
pub(crate) mod reply;
pub(crate) mod requests;
