//! The wire format: frames and messages exchanged between replicas.

pub(crate) mod context_chunks;
pub(crate) mod context_delta;
pub(crate) mod frame;
pub(crate) mod message;
pub(crate) mod node_state;
pub(crate) mod standing;
pub(crate) mod traffic;
pub(crate) mod unsettled;
