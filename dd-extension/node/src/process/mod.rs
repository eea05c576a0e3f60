//! The interface to the operating system: output, logs, signals and resource limits.

pub(crate) mod allocator;
pub(crate) mod huge_pages;
pub(crate) mod logs;
pub(crate) mod memory;
pub(crate) mod open_files;
pub(crate) mod output;
pub(crate) mod signals;
