//! The nodes of the cluster and their roles: members, regions and read replicas.

mod joining;
pub(super) mod members;
pub(super) mod memory;
pub(super) mod profiles;
pub(super) mod read_replicas;
pub(super) mod regions;
pub(super) mod sketch_support;
