//! Runs Redis scripts in a Lua 5.1 sandbox, with limits on their time and memory.
//!
//! This crate is internal and has no stable API. Use it through `dd_extension::redis`.
//!
//! A [`Runtime`] runs a [`Script`] on the calling thread, and passes the commands that it issues to
//! a callback. The caller is responsible for rolling back those commands if the script is aborted.

mod allowance;
mod calls;
mod convert;
mod error;
mod fault;
mod json;
mod json_read;
mod msgpack;
mod numbers;
mod pattern;
mod runtime;
mod script;
mod strings;
mod structs;
mod vm;
mod watchdog;

pub use allowance::MAX_SCRIPT_MEMORY;
pub use calls::Call;
pub use error::ScriptError;
pub use runtime::Runtime;
pub use script::{Digest, MAX_SCRIPT, Script, digest, parse_digest};
pub use watchdog::Limits;

#[cfg(test)]
mod tests;
