//! Adapters for other CRDT libraries.

pub mod crdts;
