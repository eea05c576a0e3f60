//! The line commands, which a node reads from standard input or from `--file`.

pub(crate) mod input;
pub(crate) mod interpreter;
mod status;
mod write;
