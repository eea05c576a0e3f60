//! The Redis protocol (RESP): parses commands and their arguments, and encodes replies.

pub(crate) mod arguments;
pub(crate) mod deferral;
pub(crate) mod error_reply;
pub(crate) mod glob;
pub(crate) mod reply;
pub(crate) mod requests;
