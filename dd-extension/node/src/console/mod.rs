//! The line commands, which a node reads from standard input or from `--file`.

pub(crate) mod input;
mod interpreter;
pub(crate) mod session;
mod status;
mod write;
