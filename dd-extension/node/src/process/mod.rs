//! The interface to the operating system: output, logs, signals, resource limits and systemd.

pub(crate) mod allocator;
pub(crate) mod huge_pages;
pub(crate) mod logs;
pub(crate) mod memory;
pub(crate) mod open_files;
pub(crate) mod output;
pub(crate) mod service_manager;
pub(crate) mod signals;
pub(crate) mod standard_error;
