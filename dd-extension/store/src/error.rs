//! The errors of reads and updates. Those of other operations are defined beside them.

use crdt_core::PayloadError;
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
    /// The call was made from inside the closure of an update or transaction, which holds a lock.
    #[error(
        "a store was called from inside an update or transaction closure: fetch what the closure \
         needs beforehand, or return a value and act on it afterwards"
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
    /// An idle timeout applies to a whole key prefix, but only part of one was given, such as the
    /// [owned keys of one room](crate::OwnedKeys::of_all).
    #[error(
        "an idle timeout can only be set for a whole key prefix: pass all keys of the prefix, for \
         example `OwnedKeys::all`"
    )]
    PartOfFamily,
    /// The stored bytes are not a valid payload of the requested type.
    #[error(transparent)]
    Payload(#[from] PayloadError),
    /// The key is invalid, or the value exceeds a limit.
    #[error(transparent)]
    Update(#[from] UpdateError),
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
