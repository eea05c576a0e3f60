//! The replication protocol: peers, topology, frames, pushes, syncs and anti-entropy.

pub(super) mod anti_entropy;
pub(super) mod catch_up;
pub(super) mod disk;
pub(super) mod inbound;
pub(super) mod incoming_sync;
pub(super) mod intake;
pub(super) mod lag;
pub(super) mod members;
pub(super) mod outbound;
pub(crate) mod peer;
pub(super) mod peers;
pub(super) mod pushes;
pub(super) mod read_replicas;
pub(super) mod regions;
pub(super) mod sync_requests;
pub(super) mod syncing;
pub(super) mod update_error;
pub(super) mod validation;
