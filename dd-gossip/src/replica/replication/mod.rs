//! Replication between two replicas: frames in and out, pushes, syncs and anti-entropy.

pub(super) mod anti_entropy;
pub(super) mod catch_up;
pub(super) mod inbound;
pub(super) mod incoming_sync;
pub(super) mod intake;
pub(super) mod lag;
pub(super) mod outbound;
pub(super) mod pushes;
pub(super) mod sync_requests;
pub(super) mod syncing;
pub(super) mod validation;
