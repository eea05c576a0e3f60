//! The line-based command language for controlling nodes. It is shared by the `dd-node` binary, the
//! interactive multi-node prompt and operation files. This crate has no stable API of its own.
//!
//! * [`text`] reads lines of UTF-8 or UTF-16.
//! * [`words`] quotes and unquotes arguments.
//! * [`command`] parses a line into a command.

pub mod command;
mod usage;
pub mod words;

pub use command::{Command, Unclear, parse};
pub use dd_options::text::{self, LineError, TextLines, read_text};
