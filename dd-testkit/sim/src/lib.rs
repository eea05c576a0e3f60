//! Simulators and workloads that verify and measure the store.
//!
//! This crate is internal: it is not published and has no stable API. To test an application or a
//! transport, use `dd-testkit`.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | [`oracle`] | Computes a replica's expected state from the events it has seen |
//! | [`sim`] | Runs random histories with faults, checking against the oracle after every step |
//! | [`exhaust`] | Explores every interleaving of a few events |
//! | [`costs`], [`sites`] | Measure how nodes catch up over a limited link, and guard the protocol's costs |
//! | [`partition`], [`readers`], [`regions`], [`wide`] | Workloads for experiments |

pub mod exhaust;
mod measure;
pub mod oracle;
pub mod sim;
mod trace;

pub use measure::{costs, fleet, partition, readers, regions, sites, wide};

/// Minimum interval between a member's reports to its membership service, as in the store's driver.
const REPORT_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);
