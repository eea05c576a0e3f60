//! Test utilities for applications and transports built on `dd-extension` and `dd-gossip`.
//!
//! | To | Use |
//! | --- | --- |
//! | test an application on three nodes, with partitions and restarts | [`TestCluster`] |
//! | also test joining, failure detection, latency and `kill -9` | [`TestCluster::realistic`] |
//! | connect nodes without sockets | [`MemoryNetwork`] |
//! | partition or throttle real connections | [`Relay`], [`free_address`] |
//! | test a data directory on a failing disk | [`FaultyDisk`] |
//! | test a custom transport | [`transport_suite`] |
//! | check another implementation of the data types | [`vectors`] |

mod faulty_disk;
// Only for this workspace's tests and experiments, which run membership in virtual time.
#[doc(hidden)]
pub mod members;
// Only for this workspace's tests and experiments, which run bare replicas in virtual time.
#[doc(hidden)]
pub mod net;
// Only for this workspace's tests, which spawn `dd-node` processes.
#[doc(hidden)]
pub mod process;
// Only for this workspace's tests.
#[doc(hidden)]
pub mod redis;
mod rng;
mod test_cluster;
mod transport;
pub mod vectors;

pub use faulty_disk::{DiskFaults, FaultyDisk};
pub use rng::Rng;
pub use test_cluster::{TestCluster, TestClusterBuilder};
pub use transport::free_address::free_address;
// Only for this workspace's tests and measurements of packet links.
#[doc(hidden)]
pub use transport::hub::{Hub, HubFaults};
pub use transport::memory::{MemoryNetwork, MemoryTransport};
pub use transport::relay::Relay;
// Only for the fault test. Applications use it through `TestCluster::realistic`.
#[doc(hidden)]
pub use transport::simulated::{LinkEvent, SimulatedNetwork};
pub use transport::suite as transport_suite;
