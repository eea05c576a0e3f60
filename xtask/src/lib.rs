//! Shared helpers for the workspace's tools: building binaries with cargo, and running clusters of
//! node processes.

pub mod cargo;
pub mod cluster;
mod memory;
pub mod skip;
pub mod suites;

pub use memory::resident;
