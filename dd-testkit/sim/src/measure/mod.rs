//! Workloads for experiments.

pub(crate) mod distant;
pub(crate) mod mesh;
pub mod partition;
pub mod readers;
pub mod regions;
pub mod wide;
