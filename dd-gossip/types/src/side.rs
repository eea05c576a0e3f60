//! [`Side`], which decides what a majority is, and what a part of the cluster may do.
//!
//! Every comparison with half of the nodes is made here. A caller chooses whom to count, such as
//! the connected members or those that have a write, and asks the question that fits its purpose.
//! The questions differ on purpose: the survivor of a pair must expire keys, but must not confirm a
//! majority write. `dd-gossip/tests/it/majority_table.rs` lists the answers side by side.

use std::cmp::Ordering;

use crdt_core::holds;

/// The size of a [`Side`], compared with the rest of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Share {
    /// Fewer than half of the members. The others may have confirmed writes without this side.
    Minority,
    /// Exactly half, so the other side of a partition may have the same share.
    Half,
    /// More than half of the members.
    #[default]
    Majority,
}

/// Some of the members of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Side {
    size: usize,
    members: usize,
    voters: usize,
    removed: usize,
}

impl Side {
    /// Describes `size` of the cluster's `members`, all of which count as voters.
    pub const fn new(size: usize, members: usize) -> Self {
        Self {
            size,
            members,
            voters: size,
            removed: 0,
        }
    }

    /// Sets how many nodes of this side have a vote, or have had one.
    #[must_use]
    pub const fn with_voters(self, voters: usize) -> Self {
        Self { voters, ..self }
    }

    /// Sets the number of removed nodes that the other side may still count as members.
    #[must_use]
    pub const fn with_removed(self, removed: usize) -> Self {
        Self { removed, ..self }
    }

    /// Returns the size of the smallest majority of `members`.
    pub const fn majority_of(members: usize) -> usize {
        members / 2 + 1
    }

    /// Compares this side with the rest, by numbers alone.
    pub fn share(self) -> Share {
        match (2 * self.size).cmp(&self.members) {
            Ordering::Less => Share::Minority,
            Ordering::Equal => Share::Half,
            Ordering::Greater => Share::Majority,
        }
    }

    /// Returns whether this side is a majority by numbers alone.
    ///
    /// New nodes can turn the minority side of a partition into such a majority. If a wrong answer
    /// would lose data, count only voters, or ask one of the other questions.
    pub fn is_majority(self) -> bool {
        self.share() == Share::Majority
    }

    /// Returns whether the voters of this side are a majority of all members.
    pub fn has_voting_majority(self) -> bool {
        Self::new(self.voters, self.members).is_majority()
    }

    /// Returns whether every majority read must include a node of this side.
    ///
    /// Nodes that join on the minority side of a partition are members there, but the other side
    /// has never heard of them and still has a read quorum of its own. A node gets its vote from a
    /// majority of the voters, so the other side knows all voters. A read that misses this side can
    /// only hear from the remaining nodes. If those do not outnumber our voters, they are not a
    /// majority in any view of the cluster.
    ///
    /// Unlike [`has_voting_majority`](Self::has_voting_majority), this lets a restarted member
    /// confirm a write together with a voter while a third member is down.
    pub fn overlaps_every_read(self) -> bool {
        let removed = match holds!("removal-does-not-empower-new-nodes") {
            true => self.removed,
            false => 0,
        };
        self.voters >= self.missing() + removed
            || self.has_voting_majority()
            || !holds!("new-nodes-do-not-form-majority")
    }

    /// Returns whether the voters of this side can give a process without a vote every write that
    /// its node may have acknowledged. That takes a majority of the other members.
    pub fn can_restore_a_vote(self) -> bool {
        self.voters >= Self::majority_of(self.members.saturating_sub(1))
    }

    /// Returns whether majority reads succeed on this side, at the latest once its processes have
    /// caught up. If all members are present, they give each other their votes.
    pub fn can_reach_quorum(self) -> bool {
        self.missing() == 0 || self.is_majority() && self.can_restore_a_vote()
    }

    /// Returns whether this side may delete the owned keys of a member that is down.
    ///
    /// Two or more missing members may be the real majority, if new nodes have joined this side.
    /// The survivor of a pair may delete, because there is no third node to see a gap.
    pub fn may_delete_owned_keys(self) -> bool {
        self.is_majority() && (self.missing() < 2 || self.overlaps_every_read())
            || self.members == 2 && holds!("survivor-of-pair-deletes-orphans")
            || !holds!("minority-deletes-no-orphans")
    }

    /// Returns how many voters this side needs to remove a member, which rules out that the rest
    /// does the same.
    ///
    /// Only the missing members can vote there, and nodes that join them earn no vote without a
    /// majority. Our own members without a vote make no difference. A tie removes nobody, because
    /// the other half may have a list with one member more or less, and be a majority of that.
    pub fn voters_to_remove_a_member(self) -> usize {
        self.missing() + 1
    }

    fn missing(self) -> usize {
        self.members.saturating_sub(self.size)
    }
}
