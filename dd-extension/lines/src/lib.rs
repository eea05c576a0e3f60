//! The line-based command language for controlling nodes. It is shared by the `dd-node` binary, the
//! interactive multi-node prompt and operation files. This crate has no stable API of its own.
//!
//! * [`text`] reads lines of UTF-8 or UTF-16.
//! * [`words`] quotes and unquotes arguments.
//! * [`command`] parses a line into a command.

pub mod command;
pub mod text;
mod usage;
pub mod words;

pub use command::{Command, Unclear, parse};
pub use text::{LineError, TextLines, read_text};
