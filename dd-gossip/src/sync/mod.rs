//! Syncs: a replica sends a peer the events that the peer is missing.

pub(crate) mod atomic_groups;
pub(crate) mod missing_events;
pub(crate) mod packed;
pub(crate) mod receiver;
pub(crate) mod reconciliation;
mod reconciliation_parts;
pub(crate) mod sender;
pub(crate) mod staged;
