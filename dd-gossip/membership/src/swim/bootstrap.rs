//! Automatic bootstrap: a node joins an existing cluster if one responds, and otherwise forms a new
//! cluster with its peers.

use std::time::Duration;

use dd_gossip_types::{Side, Time};

use super::Swim;
#[cfg(doc)]
use crate::SwimTiming;
use crate::roster::{Departure, Entry};
use crate::{Member, MemberState, Membership};

/// How long to wait before bootstrapping once all expected nodes have met. One of them may be just
/// about to discover an existing cluster.
pub(super) const ALL_PRESENT_DELAY: Duration = Duration::from_secs(1);
/// How long to wait before bootstrapping if only a majority has met. The missing nodes may belong
/// to an existing cluster and be slow to respond.
pub(super) const MAJORITY_PRESENT_DELAY: Duration = Duration::from_secs(10);

/// How far a node has come in finding its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Looking for a cluster, and may bootstrap one with its peers.
    Searching,
    /// Looking for a cluster, and never bootstraps one by itself.
    OnlyJoining,
    /// Has the member list of an existing cluster.
    Joined,
    /// Has started a new cluster.
    Bootstrapped,
}

/// How many of the expected nodes must have met before they bootstrap a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapQuorum {
    /// More than half of them.
    Majority,
    /// All of them, because this node has no data and a missing one may have it.
    All,
    /// A majority, but nodes with lower names may be waiting for all.
    MajorityWithData,
}

impl BootstrapQuorum {
    /// Returns the quorum of a node in a cluster that only starts empty with all its nodes.
    pub fn all_unless(has_data: bool) -> Self {
        match has_data {
            true => Self::MajorityWithData,
            false => Self::All,
        }
    }
}

impl Swim {
    /// Sets the expected cluster size, which must be the same on all nodes. This enables automatic
    /// bootstrap and replacement of lost members:
    ///
    /// * **Bootstrap.** When a majority of `nodes` have met and none of them belongs to a cluster,
    ///   the first by name bootstraps one. Two groups cannot both be a majority, so only one
    ///   cluster forms. If a member of an existing cluster is running but unreachable for 10 s, its
    ///   data is merged once it is reached.
    /// * **Replacement.** When `nodes` members (at least two) have been responding for a minute, a
    ///   member that is down is removed, provided that a majority of the members from when it
    ///   disconnected are still connected. Otherwise, nodes that restart under new names would
    ///   eventually make a majority unreachable. If members have left around that time, as in a
    ///   rollout, a majority of the current members that has held its votes for a minute suffices.
    ///
    /// A member is exempt from replacement if this node saw it up while more than `nodes`
    /// members were up for three times [`suspect`](SwimTiming::suspect). The exemption lasts until
    /// the cluster is back to `nodes` members. For a disposable member, it only delays the removal.
    ///
    /// If `nodes` is too low, two groups can each be a majority of it and form separate clusters.
    #[must_use]
    pub fn of_nodes(mut self, nodes: usize) -> Self {
        self.nodes = Some(nodes);
        self
    }

    /// Sets how many of the expected nodes must have met before they bootstrap a cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn bootstrap_quorum(mut self, quorum: BootstrapQuorum) -> Self {
        self.quorum = quorum;
        self
    }

    /// Prevents this node from bootstrapping a cluster, no matter which other nodes it meets.
    #[must_use]
    pub fn only_joining(mut self) -> Self {
        if self.phase == Phase::Searching {
            self.phase = Phase::OnlyJoining;
        }
        self
    }

    /// Enters `phase` and notifies all connected nodes, unless this node has already joined.
    pub(super) fn join_as(&mut self, phase: Phase) {
        if !self.has_joined() {
            self.phase = phase;
            self.version += 1;
            self.announce_phase();
        }
    }

    /// Returns when this node will bootstrap the cluster if nothing changes. A candidate has
    /// [its own rule](super::search).
    pub(super) fn bootstrap_at(&self) -> Option<Time> {
        let is_searching = self.phase == Phase::Searching && !self.left && !self.is_hidden();
        let nodes = self.nodes.filter(|_| is_searching)?;
        let present = self
            .states
            .list
            .iter()
            .filter(|(.., state)| state.is_alive());
        let turn = present.clone().position(|(node, ..)| *node == self.local)?;
        let present = present.count();
        let wait = match self.quorum {
            _ if turn == 0 && present >= nodes => ALL_PRESENT_DELAY,
            _ if present >= nodes || !Side::new(present, nodes).is_majority() => return None,
            BootstrapQuorum::Majority if turn == 0 => MAJORITY_PRESENT_DELAY,
            // We can't tell who else has data, so each node lets those with lower names go first.
            BootstrapQuorum::MajorityWithData => MAJORITY_PRESENT_DELAY * (turn as u32 + 1),
            BootstrapQuorum::Majority | BootstrapQuorum::All => return None,
        };
        let since = self.states.stable_since;
        Some(since.map_or(Time::ZERO, |since| since + wait))
    }

    /// Restores the member list from an earlier run. This node counts as joined, and the other
    /// `members` count as down until they respond.
    ///
    /// Call it immediately after [`new`](Self::new), and only with the list of a run that had
    /// joined. Otherwise this node forms a cluster of its own.
    #[must_use]
    pub fn resume(mut self, members: &[Member]) -> Self {
        for member in members.iter().filter(|member| member.node != self.local) {
            let gone = match member.state {
                MemberState::Removed if member.may_return => Some(Departure::Removed),
                // `Left` has the lowest precedence among departures, so a peer's record that the
                // node was removed will override it.
                MemberState::Left | MemberState::Removed => Some(Departure::Left),
                MemberState::Up | MemberState::Suspect | MemberState::Down => None,
            };
            let (generation, address) = (member.generation, member.address.clone());
            let entry = Entry {
                generation,
                gone,
                address,
            };
            self.roster.join(Time::ZERO, &member.node, entry);
        }
        if !self.has_joined() {
            self.phase = Phase::Joined;
        }
        self.refresh_states(Time::ZERO);
        self
    }
}
