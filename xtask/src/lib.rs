//! Shared helpers for the workspace's tools: building binaries with cargo, and running clusters of
//! node processes.

pub mod cargo;
pub mod cluster;
#[path = "../../dd-testkit/src/transport/free_address.rs"]
mod free_address;
mod memory;
#[path = "../../dd-testkit/src/process.rs"]
pub mod process;
#[path = "../../dd-testkit/src/redis.rs"]
pub mod redis;
#[path = "../../dd-testkit/src/transport/relay.rs"]
mod relay;
#[path = "../../dd-testkit/src/rng.rs"]
mod rng;

pub use free_address::free_address;
pub use memory::resident;
pub use relay::Relay;
pub use rng::Rng;
