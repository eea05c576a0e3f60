//! Simulators, models and workloads that verify and measure the store.
//!
//! This crate is internal: it is not published and has no stable API. To test an application or a
//! transport, use `dd-testkit`.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | [`oracle`] | Computes a replica's expected state from the events it has seen |
//! | [`sim`] | Runs random histories with faults, checking against the oracle after every step |
//! | [`exhaust`] | Explores every interleaving of a few events |
//! | [`deadlines`] | Checks the expiry of a single key against what clients intended |
//! | [`model`] | Abstract models of quorums and sealing, for properties that tests of the code cannot show |
//! | [`enes`], [`merging`], [`partition`], [`readers`], [`regions`], [`wide`] | Workloads for experiments |

pub mod deadlines;
pub mod exhaust;
mod measure;
pub mod model;
pub mod oracle;
pub mod sim;
mod trace;

pub use measure::{enes, merging, partition, readers, regions, wide};
