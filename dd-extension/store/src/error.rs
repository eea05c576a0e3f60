//! The errors of reads and updates. Those of other operations are defined beside them.

use crdt_core::{PayloadError, Shape};
use dd_gossip::{NodeId, UpdateError};

/// An error returned by a store operation. The operation changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The store has been stopped, or its [`DistributedData`](crate::DistributedData) was dropped.
    #[error(
        "the store was stopped: start it again. In Rust, `stop` was called or its \
         `DistributedData` was dropped: keep that in a `static`, and use the new handle"
    )]
    Stopped,
    /// The node is loading the data of its peers, after a start or a [reset](crate::Repair). See
    /// [`Store::ready`](crate::Store::ready).
    #[error(
        "this node is still loading the data: retry later, or use another node. In Rust, wait for \
         `Store::ready`"
    )]
    NotReady,
    /// The key has expired here, but this node has not heard from a majority since shortly before.
    /// Another node may have extended the key, and an update would erase it there too.
    #[error(
        "the key has expired on this node, which can't ask a majority whether it was extended: \
         retry later, use another node, or delete the key first to start over"
    )]
    ExpiryUnconfirmed,
    /// The store runs on a current-thread runtime that nothing has polled for 3 s, so it neither
    /// sends nor receives changes. Only calls from outside a runtime fail like this.
    #[error(
        "the store's current-thread runtime is not running, so its data is outdated: keep a thread \
         in `block_on`, or use a multi-thread runtime with one worker"
    )]
    RuntimeStalled,
    /// The calling thread holds the store's lock: it is inside the closure of an update or
    /// transaction, or in a `tracing` subscriber that the store has called.
    #[error(
        "a store was called from inside an update or transaction closure, or while it was logging: \
         fetch what is needed beforehand, or return a value and act on it afterwards"
    )]
    InsideClosure,
    /// A member has reached its [memory limit](crate::StoreConfig::max_memory). Every node stores
    /// all data, so all nodes reject updates. Deletes are still accepted.
    #[error(
        "node {node} has no memory left, and every node stores all data: delete data, or raise \
         that node's limit with --max-memory SIZE (`StoreConfig::max_memory` in Rust). While \
         members are down, expired values can take up the memory: see the problems in the status"
    )]
    OutOfMemory {
        /// The member that is out of memory.
        node: NodeId,
    },
    /// This process is close to its [memory ceiling](crate::MaxMemory), because of memory other
    /// than the stored data. Other nodes are not affected.
    #[error(
        "this node is close to its memory ceiling because of buffers or fragmentation, not stored \
         data: retry later or use another node"
    )]
    MemoryCeiling,
    /// The key has no value of the requested CRDT, but one of another, such as an `OrSet<u32>` instead
    /// of an `OrSet<u64>`.
    #[error(
        "the key holds {stored}, and no value of the type that was read: read it as the stored \
         type, or use another key for the new one"
    )]
    OtherType {
        /// The shape of the stored value.
        stored: Shape,
    },
    /// The stored bytes are not a valid payload of the requested type.
    #[error(transparent)]
    Payload(#[from] PayloadError),
    /// The key is invalid, or the value exceeds a limit.
    #[error(transparent)]
    Update(UpdateError),
}

impl StoreError {
    /// Returns whether a retry can help.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::NotReady | Self::ExpiryUnconfirmed | Self::RuntimeStalled => {
                ErrorKind::Unavailable
            }
            Self::OutOfMemory { .. } | Self::MemoryCeiling => ErrorKind::Full,
            Self::Stopped => ErrorKind::Stopped,
            Self::Update(UpdateError::ReadOnly | UpdateError::NotPrimary) | Self::InsideClosure => {
                ErrorKind::Other
            }
            Self::OtherType { .. } | Self::Payload(_) => ErrorKind::Other,
            Self::Update(_) => ErrorKind::Invalid,
        }
    }

    /// Returns the error for a key that only holds a value of the shape `stored`, if that is valid.
    #[cold]
    pub(crate) fn other_type(stored: &[u8]) -> Option<Self> {
        Shape::parse(stored).map(|stored| Self::OtherType { stored })
    }
}

impl From<UpdateError> for StoreError {
    fn from(error: UpdateError) -> Self {
        match error {
            UpdateError::NotReady => Self::NotReady,
            UpdateError::ExpiryUnconfirmed => Self::ExpiryUnconfirmed,
            UpdateError::Stopped => Self::Stopped,
            error => Self::Update(error),
        }
    }
}

/// The category of an error, which says whether a retry can help.
///
/// ```
/// use dd_extension::{Error, ErrorKind};
///
/// fn http_status(error: &Error) -> u16 {
///     match error.kind() {
///         ErrorKind::Unavailable | ErrorKind::Stopped => 503,
///         ErrorKind::Full => 507,
///         ErrorKind::Invalid => 400,
///         _ => 500,
///     }
/// }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// This node can't answer now, for example because it is loading or reaches no majority. Retry
    /// later, or on another node. A write whose confirmation has timed out still replicates, unless
    /// the node is reset first.
    Unavailable,
    /// Memory or a budget has run out. A retry only helps once there is room again.
    Full,
    /// The call's key, value or argument is refused, and would be on any node.
    Invalid,
    /// The store has stopped. Retry on another node.
    Stopped,
    /// Anything else, such as a mistake in the program or its settings, or a failed disk.
    Other,
}

/// The reason why a [`try_update`](crate::Store::try_update) or a
/// [`transaction`](crate::Store::transaction) wrote nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TryUpdateError<E> {
    /// The closure returned this error.
    #[error("the update was aborted: {0}")]
    Closure(E),
    /// The store rejected the update.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl<E> From<UpdateError> for TryUpdateError<E> {
    fn from(error: UpdateError) -> Self {
        Self::Store(error.into())
    }
}
