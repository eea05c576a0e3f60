//! The errors of receiving a sync message.

use crate::saved_format::LoadError;

/// The reason why [`Causal::receive`](crate::Causal::receive) left the value unchanged.
///
/// Syncing recovers by itself from a damaged or rejected message. The application has to handle
/// [`Diverged`](Self::Diverged), and a peer with another type or a later version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SyncError {
    /// The message is damaged, or belongs to another type or a later version. It counts as lost.
    #[error("the sync message was ignored: {0}")]
    Unreadable(#[from] LoadError),
    /// The message arrived intact, but its changes are invalid or do not fit this value.
    ///
    /// The next message asks for the peer's whole value. The two replicas then either converge or
    /// report [`Diverged`](Self::Diverged).
    #[error("the peer's changes do not fit this value; keep syncing to fetch its whole value")]
    Rejected,
    /// The two replicas disagree about events that both have seen, and cannot be merged.
    ///
    /// Either one of them has loaded damaged data that had no checksum, or two replicas have
    /// [written under one id](crate#replica-ids). The library cannot tell which side is right.
    ///
    /// The next message tells the peer, which then gets this error too. They exchange no more data
    /// until one of them has a new id.
    ///
    /// * A client saves its value where the user can find it, and then starts again with
    ///   [`Causal::new`](crate::Causal::new) and a new id.
    /// * A server keeps its value and answers as usual, which tells the client.
    /// * Between equals, the user chooses which one starts again.
    #[error(
        "the replicas have diverged, because data was damaged or an id was used twice; a client \
         should keep a copy of its value and start again, empty and with a new id"
    )]
    Diverged,
}
