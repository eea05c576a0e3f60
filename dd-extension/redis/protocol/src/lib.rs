//! The Redis protocol (RESP), without I/O: [`Requests`] parses commands and [`Reply`] encodes
//! replies.
//!
//! This crate is part of `dd_extension::redis`, and has no stable API of its own.

mod error_reply;
mod memory;
mod reply;
mod requests;

pub use error_reply::ErrorReply;
pub use memory::{Ceiling, NoRoom, Reserver, SMALL, STEP};
pub use reply::{MAX_REPLY, Protocol, Reply};
pub use requests::{Argv, MAX_REQUEST, Malformed, Requests};

/// The Redis version that replies are compatible with.
pub const VERSION: &str = "7.2.0";
