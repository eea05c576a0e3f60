//! What a membership service knows about its own node.

use std::time::Duration;

/// How far a node has come in joining its cluster.
///
/// A node that resumes from its data directory, or creates a cluster, starts as a
/// [`Member`](Self::Member). Any other is a *candidate* until it has loaded the data and a member
/// lists it. A candidate counts in no majority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// The node is looking for a cluster at its seeds, and knows no members.
    Searching,
    /// The node knows the members, and loads their data. They don't list this process yet. A
    /// member that learns of its removal returns to this stage.
    Loading,
    /// The node has loaded the data, and has asked the members to list it.
    Announced,
    /// The node counts towards majorities.
    #[default]
    Member,
    /// The node has left the cluster.
    Left,
}

impl Stage {
    /// Returns whether the node has found or created its cluster.
    pub fn has_joined(self) -> bool {
        self != Self::Searching
    }

    /// Returns whether the node has yet to become a member.
    pub fn is_candidate(self) -> bool {
        matches!(self, Self::Searching | Self::Loading | Self::Announced)
    }
}

/// The state of the local node, from [`Membership::state`](crate::Membership::state).
///
/// The default describes a member of a cluster whose size is not configured, which suits a service
/// that gets its members from an orchestrator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeState {
    /// How far the node has come in joining.
    pub stage: Stage,
    /// Whether this process has bootstrapped the cluster, so that no write was confirmed before.
    pub has_bootstrapped: bool,
    /// Whether the node is a candidate that no member has ever counted. It has neither written nor
    /// acknowledged anything, so it can stop at once.
    pub is_unknown: bool,
    /// The minimum size of the cluster, if it is configured.
    pub min_size: Option<usize>,
    /// Whether the cluster does not need this node, so that it should leave when it stops.
    pub leaves_on_stop: bool,
    /// Whether the node has no disk, and none of its seeds leads to it. The nodes that they lead to
    /// could then start a second cluster after a restart.
    pub is_missing_from_seeds: bool,
    /// How long after the last call of [`handle_seed_check`](crate::Membership::handle_seed_check)
    /// the service needs the next, or `None` if it needs no more.
    pub seed_check_interval: Option<Duration>,
    /// How long a member is suspected before it is declared down, if nodes adopt each other's
    /// failure reports.
    pub suspicion_timeout: Option<Duration>,
    /// How many members were removed by calls to [`remove`](crate::Membership::remove).
    pub manual_removals: u64,
    /// The number of the automatic removal that waits until the replica has copied all data to a
    /// majority of the remaining members. The replica answers in its
    /// [report](crate::Membership::handle_store_report).
    pub pending_removal: Option<u64>,
}

impl NodeState {
    /// Returns the default state of a node at `stage`.
    pub fn at(stage: Stage) -> Self {
        Self {
            stage,
            ..Self::default()
        }
    }
}
