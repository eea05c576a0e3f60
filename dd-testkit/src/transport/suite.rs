//! A conformance suite for [`Transport`] implementations.
//!
//! The suite creates transports with a [`TransportFactory`] and exercises them as a replica's
//! driver would, including failure cases. It works with any runtime: the checks are futures, and
//! the factory provides the timer. Each function checks one clause of the contract and returns the
//! first [`Violation`]. [`check_all`] runs all except [`silent_peer`], which you must call too.
//!
//! The contract asks for ordered, reliable delivery within a connection. A transport that loses or
//! reorders frames passes only [`sizes`], [`not_connected`], [`addresses`], [`both_dial`] and
//! [`after_close`], and only replicates small values.
//!
//! ```
//! use std::time::Duration;
//!
//! use dd_gossip::NodeId;
//! use dd_testkit::transport_suite::{self, TransportFactory};
//! use dd_testkit::{MemoryNetwork, MemoryTransport};
//!
//! struct InMemory(MemoryNetwork);
//!
//! impl TransportFactory for InMemory {
//!     type Transport = MemoryTransport;
//!
//!     fn make(&mut self, node: &NodeId) -> (MemoryTransport, String) {
//!         (self.0.transport(node.clone()), node.to_string())
//!     }
//!
//!     async fn sleep(&self, time: Duration) {
//!         tokio::time::sleep(time).await;
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), transport_suite::Violation> {
//! transport_suite::check_all(&mut InMemory(MemoryNetwork::new())).await
//! # }
//! ```

mod connections;
mod endings;
mod flow;
mod frames;
mod pair;
mod silence;

use std::fmt;
use std::future::Future;
use std::time::Duration;

use dd_gossip::{NodeId, Transport};

pub use connections::{addresses, both_dial, not_connected, reconnects};
pub use endings::{after_close, clean_close, drop_ends};
pub use flow::back_pressure;
pub use frames::{in_order, sizes, stats};
pub use silence::silent_peer;

/// Creates the transports under test.
pub trait TransportFactory {
    /// The transport type under test.
    type Transport: Transport;

    /// Creates a transport for `node` and returns it with its address.
    ///
    /// All transports from one factory must be able to reach and trust each other. To simulate a
    /// restart, the suite drops a transport and requests another one for the same node.
    fn make(&mut self, node: &NodeId) -> (Self::Transport, String);

    /// Sleeps for `time` on the runtime that runs the suite.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send;

    /// Returns the timeout for expected events, which must exceed the longest backoff. Defaults to
    /// 10 s.
    fn patience(&self) -> Duration {
        Duration::from_secs(10)
    }

    /// Returns how long to watch for events that must not occur. Defaults to 100 ms.
    fn quiet(&self) -> Duration {
        Duration::from_millis(100)
    }

    /// Returns the maximum number of bytes that can be buffered when the receiver does not read,
    /// including OS buffers. Defaults to 64 MiB.
    ///
    /// The suite sends up to this much, so transports with small buffers make it faster.
    fn in_flight(&self) -> usize {
        64 * 1024 * 1024
    }

    /// Returns a malformed address. Defaults to the empty string.
    fn bad_address(&self) -> String {
        String::new()
    }
}

/// A clause of the [`Transport`] contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Clause {
    /// `connect` establishes a connection to the node.
    Connects,
    /// Frames arrive unmodified.
    FramesWhole,
    /// Accepted frames arrive as long as the connection is up.
    FramesArrive,
    /// Frames arrive in order and exactly once as long as the connection is up.
    FramesInOrder,
    /// Frames of 1 to `MAX_FRAME` bytes are accepted, and others are rejected with `Size`.
    FrameSizes,
    /// Sending without a connection fails with `NotConnected`.
    NotConnected,
    /// Each peer's events come in the order `Connected`, frames, `Disconnected`.
    EventOrder,
    /// `send` returns `Full` instead of buffering without bound. One `Writable` follows, and no
    /// frames are lost.
    BackPressure,
    /// Two nodes that dial each other simultaneously get a single connection.
    OneConnection,
    /// A lost connection is re-established.
    Reconnects,
    /// A clean close delivers all accepted frames and then completes.
    CleanClose,
    /// Dropping a transport closes its connections immediately.
    DropEnds,
    /// After `close`, the transport emits no events and accepts no frames.
    AfterClose,
    /// A malformed address gives an `AddressError`, and a new address replaces the previous one.
    Addresses,
    /// Statistics count accepted and delivered frames, but not rejected ones.
    Stats,
    /// A peer from which nothing arrives is reported as `Disconnected`.
    SilentPeer,
}

impl fmt::Display for Clause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Connects => "`connect` establishes a connection",
            Self::FramesWhole => "frames arrive unmodified",
            Self::FramesArrive => "accepted frames arrive while the connection is up",
            Self::FramesInOrder => "frames arrive in order and exactly once",
            Self::FrameSizes => "frames have 1 to MAX_FRAME bytes",
            Self::NotConnected => "sending without a connection fails with NotConnected",
            Self::EventOrder => "a peer's events are Connected, then frames, then Disconnected",
            Self::BackPressure => "Full is followed by one Writable, and no frames are lost",
            Self::OneConnection => "nodes that dial each other simultaneously get one connection",
            Self::Reconnects => "a lost connection is re-established",
            Self::CleanClose => "a clean close delivers all accepted frames and completes",
            Self::DropEnds => "dropping a transport closes its connections",
            Self::AfterClose => "a closed transport emits no events and accepts no frames",
            Self::Addresses => {
                "a malformed address is an error, and a new address replaces the previous one"
            }
            Self::Stats => "accepted and delivered frames are counted",
            Self::SilentPeer => "a silent peer is reported as Disconnected",
        })
    }
}

/// A violation of the transport contract.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{clause}: {what}")]
#[non_exhaustive]
pub struct Violation {
    /// The violated clause.
    pub clause: Clause,
    /// A description of the violation.
    pub what: String,
}

impl Violation {
    fn new(clause: Clause, what: impl Into<String>) -> Self {
        Self {
            clause,
            what: what.into(),
        }
    }
}

/// Checks every clause except [`silent_peer`], starting with the simplest.
///
/// # Errors
///
/// Returns the first [`Violation`].
pub async fn check_all<F: TransportFactory>(factory: &mut F) -> Result<(), Violation> {
    not_connected(factory).await?;
    addresses(factory).await?;
    sizes(factory).await?;
    in_order(factory).await?;
    stats(factory).await?;
    both_dial(factory).await?;
    reconnects(factory).await?;
    back_pressure(factory).await?;
    clean_close(factory).await?;
    after_close(factory).await?;
    drop_ends(factory).await
}
