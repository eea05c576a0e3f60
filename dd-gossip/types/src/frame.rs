//! The limits that apply to every frame, and the reasons for rejecting one.

use crdt_core::kernel::codec::DecodeError;

/// The version of the frame format that this crate writes.
pub const FRAME_VERSION: u8 = 1;

/// Maximum frame size that a transport must support, in bytes (64 KiB).
///
/// A replica never produces a larger frame. A transport must reject a larger incoming frame before
/// buffering it.
pub const MAX_FRAME: usize = 64 * 1024;

/// Maximum chunk size in bytes, chosen so that the frame fits in [`MAX_FRAME`].
pub const MAX_CHUNK: usize = MAX_FRAME - 64;

/// The reason why a frame was rejected.
///
/// The frame's data is not applied, and incomplete transfers from its sender are discarded.
/// Completed transfers are kept. The caller must close the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The frame is longer than [`MAX_FRAME`].
    #[error("frame of {0} bytes exceeds the limit of {MAX_FRAME}")]
    TooLong(usize),
    /// The frame has an unsupported version.
    #[error(
        "unsupported frame version {0} (this node uses {FRAME_VERSION}); upgrade the older node"
    )]
    Version(u8),
    /// The frame is malformed.
    #[error("malformed frame: {0}")]
    Decode(#[from] DecodeError),
    /// The frame is well-formed but violates the protocol.
    #[error("protocol violation: {0}")]
    #[doc(alias("protocol violation"))]
    Untrue(&'static str),
    /// A protocol limit was exceeded.
    #[error("protocol limit exceeded: {0}")]
    Limit(&'static str),
    /// A read replica has the same name as a member. That member would be considered down forever,
    /// and all nodes would wait for it.
    #[error(
        "this read replica has the same name as a cluster member; rename the read replica, or \
         remove the member first"
    )]
    ReaderName,
    /// A new node wants to join a single node, whose seeds don't lead to it.
    #[error(
        "a node that is configured as a cluster of one (--nodes 1, `nodes(1)` in Rust) only admits \
         the nodes that its own seeds lead to; add the new node to those seeds, and apply them \
         with `dd-node renew` (`Cluster::set_seeds` in Rust)"
    )]
    NotInSeeds,
    /// The sender is not connected.
    #[error("received a frame from a node that is not connected")]
    NotConnected,
}
