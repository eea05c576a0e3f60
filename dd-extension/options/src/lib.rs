//! Reads settings as people write them, for both `dd-node` and `ClusterConfig::from_env`. One
//! variable or file therefore means the same to both. This crate has no stable API of its own.

pub mod address;
pub mod joining;
pub mod secrets;
pub mod text;
pub mod variables;
