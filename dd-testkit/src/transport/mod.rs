//! Tools for transport authors: an in-memory network, a relay that drops and throttles traffic, and
//! the conformance suite.

pub(crate) mod free_address;
pub(crate) mod hub;
pub(crate) mod memory;
pub(crate) mod relay;
pub(crate) mod simulated;
pub mod suite;
