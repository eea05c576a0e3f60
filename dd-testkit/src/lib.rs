//! Test utilities for applications and transports built on `dd-extension` and `dd-gossip`.
//!
//! | To | Use |
//! | --- | --- |
//! | test an application without sockets | [`MemoryNetwork`] |
//! | partition or throttle real connections | [`Relay`], [`free_address`] |
//! | test a data directory on a failing disk | [`FaultyDisk`] |
//! | test a custom transport | [`transport_suite`] |
//! | check another implementation of the data types | [`vectors`] |
//!
//! # Internal modules
//!
//! The simulators, models and workloads below are internal and have no stable API. They exist to
//! verify and measure the store itself, and may change in any release.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | [`oracle`] | Computes a replica's expected state from the events it has seen |
//! | [`sim`] | Runs random histories with faults, checking against the oracle after every step |
//! | [`exhaust`] | Explores every interleaving of a few events |
//! | [`deadlines`] | Checks the expiry of a single key against what clients intended |
//! | [`model`] | Abstract models of quorums and sealing, for properties that tests of the code cannot show |
//! | [`enes`], [`members`], [`merging`], [`partition`], [`readers`], [`regions`], [`wide`] | Workloads for experiments |

mod faulty_disk;
mod measure;
// Only for this workspace's tests, which spawn `dd-node` processes.
#[doc(hidden)]
pub mod process;
// Only for this workspace's tests.
#[doc(hidden)]
pub mod redis;
mod rng;
mod transport;
mod verify;

pub use faulty_disk::{DiskFaults, FaultyDisk};
pub use measure::{enes, members, merging, partition, readers, regions, wide};
pub use rng::Rng;
pub use transport::free_address::free_address;
pub use transport::memory::{MemoryNetwork, MemoryTransport};
pub use transport::relay::Relay;
pub use transport::suite as transport_suite;
pub use verify::{deadlines, exhaust, model, oracle, sim, vectors};
