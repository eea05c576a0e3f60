//! The state that commands run against, apart from the keys.
//!
//! Each connection has a [`Session`](session::Session), and all connections of a server have one
//! [`Shared`](shared::Shared), which owns the client registry and the queue of blocked clients.

mod access;
mod blocked_clients;
pub(crate) mod buffer_limit;
pub(crate) mod client_limits;
pub(crate) mod clients;
mod deferred_keys;
pub(crate) mod exposure;
mod heartbeat;
mod held_replies;
mod key_caches;
pub(crate) mod log_throttle;
mod login;
pub(crate) mod monitors;
pub(crate) mod session;
pub(crate) mod shared;
pub(crate) mod shedding;
pub(crate) mod slow_log;
pub(crate) mod stalls;
pub(crate) mod stats;
pub(crate) mod uncoordinated;
pub(crate) mod unfenced;
pub(crate) mod wait_queue;
