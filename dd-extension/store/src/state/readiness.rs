//! Whether a store is ready, and what it is waiting for.

use std::fmt;

/// The answer to a readiness probe, from [`Store::readiness`](crate::Store::readiness).
/// Its `Display` form gives the reason.
///
/// Only [`Ready`](Self::Ready) should pass the probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Readiness {
    /// The node has not caught up, and no member has responded.
    WaitingForMembers,
    /// The node has not caught up, and the members refuse its secret or certificate.
    Refused,
    /// The node is loading the data of its peers, after a start or a [reset](crate::Repair).
    CatchingUp,
    /// The node has caught up, and is evicting keys to get below its memory limit. That takes at
    /// most a minute.
    Evicting,
    /// The node serves reads and writes, but does not count in majority reads yet. If a rolling
    /// restart went on to the next node now, the cluster could lose its majority.
    ///
    /// This happens once after a start. It normally takes one round trip, and at most 10 s.
    AwaitingVote,
    /// The node serves clients. It stays ready if it falls behind or is partitioned.
    Ready,
    /// Most members [refuse this node's data](crate::ProblemKind::ForeignData).
    Outvoted,
    /// Nothing polls the store's [current-thread runtime](crate::StoreError::RuntimeStalled).
    RuntimeStalled,
    /// The store has stopped.
    Stopped,
}

impl Readiness {
    /// Returns true if the node serves clients in this state.
    pub(crate) fn serves(self) -> bool {
        matches!(self, Self::AwaitingVote | Self::Ready)
    }
}

impl fmt::Display for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::WaitingForMembers => "the store is waiting for a member to respond",
            Self::Refused => {
                "the other members refuse this node: check its secret or certificate, and see its \
                 status for the reason"
            }
            Self::CatchingUp => "the store is catching up with its peers",
            Self::Evicting => "the store is evicting keys to get below its memory limit",
            Self::AwaitingVote => {
                "the store has caught up, and is waiting for its vote in majority reads"
            }
            Self::Ready => "the store has caught up",
            Self::Outvoted => "most members refuse this node's data: see its status for the remedy",
            Self::RuntimeStalled => "the store's current-thread runtime is not running",
            Self::Stopped => "the store was stopped",
        })
    }
}
