//! Builds `dd-node` and runs clusters of real processes, for the demo, checks and experiments.
//!
//! This crate is internal. It only works in a clone of the repository, and its API can change in
//! any release.

pub mod cargo;
pub mod cluster;
mod memory;
pub mod skip;

pub use memory::{peak_resident, resident};

/// The commit of the last release, which `cargo xtask upgrade` and `cargo xtask semver` compare
/// with.
pub const LAST_RELEASE: &str = "c608dd15";
