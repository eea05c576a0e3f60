//! Decides whether the nodes that hold a write form a majority that overlaps every read quorum.
//!
//! Counting members is not enough. Nodes that join on the minority side of a partition are members
//! there, but the other side has never heard of them and still has a read quorum of its own.
//!
//! A node gets its vote from a majority of the voters, so the other side knows every holder that
//! has voted. A read that misses the write can only hear from members that lack it. If those
//! members do not outnumber the holders that have voted, they are not a majority in any view of the
//! cluster. Unlike a "voters only" rule, this still lets a restarted member confirm a write
//! together with a voter while a third member is down.

use std::collections::BTreeSet;

use crdt_core::holds;

use crate::NodeId;
use crate::config::Config;
use crate::replica::Replica;
use crate::replica::core::peers::Peers;
use crate::replica::quorum::{Quorum, Refresh};

/// What we know about which other members have a vote, meaning that they count in quorum reads.
#[derive(Clone, Debug, Default)]
pub(crate) struct Voters {
    /// Members that have reported having a vote in quorum reads, in their current process or an
    /// earlier one.
    known: BTreeSet<NodeId>,
    /// The pending query that asks all members whether they count in quorum reads. It runs while
    /// too few of the nodes that hold a write are known to count.
    poll: Option<Refresh>,
    /// Whether membership is a fixed list, so that all nodes know all members.
    is_fixed: bool,
}

impl Voters {
    /// Returns the state for a replica that has been reset.
    pub(crate) fn reset(&self) -> Self {
        Self {
            is_fixed: self.is_fixed,
            ..Self::default()
        }
    }

    pub(crate) fn is_polling(&self) -> bool {
        self.poll.is_some()
    }
}

impl Quorum {
    /// Starts or stops asking the members whether they count in quorum reads. Write
    /// acknowledgements don't carry that information.
    pub(crate) fn poll_voters(&mut self, is_needed: bool, peers: &mut Peers) {
        if is_needed && !self.voters.is_polling() {
            self.voters.poll = Some(self.query_all(peers));
        } else if let Some(poll) = self.voters.poll.take_if(|_| !is_needed) {
            self.end_refresh(poll);
        }
    }

    /// Returns true if the members are a [fixed list](Replica::assume_fixed_members).
    pub(crate) fn has_fixed_members(&self) -> bool {
        self.voters.is_fixed
    }

    /// Returns true if `node` has ever counted in quorum reads, or the member list is fixed. In
    /// either case, all members can be assumed to know that `node` is a member.
    pub(crate) fn has_voted(&self, node: &NodeId, config: &Config) -> bool {
        let voters = &self.voters;
        voters.is_fixed || voters.known.contains(node) || *node == config.node && self.votes()
    }

    /// Returns true if every read quorum must include one of `holders`, the nodes that have a
    /// write. Some members may not know about holders that have never voted in quorum reads, so the
    /// holders that have voted must be at least as many as the members that lack the write.
    pub(crate) fn has_enough_voters<'a>(
        &self,
        holders: impl Iterator<Item = &'a NodeId> + Clone,
        config: &Config,
        peers: &Peers,
    ) -> bool {
        let missing = peers.member_count().saturating_sub(holders.clone().count());
        let voters = holders.filter(|node| self.has_voted(node, config)).count();
        voters >= missing || !holds!("new-nodes-do-not-form-majority")
    }

    /// Records that `node` has reported having a vote, meaning that it counts in quorum reads.
    pub(crate) fn record_voter(&mut self, node: &NodeId, peers: &Peers) {
        let is_member = peers.get(node).is_some_and(|peer| peer.member);
        if is_member && !self.voters.known.contains(node) {
            self.voters.known.insert(node.clone());
        }
    }

    /// Removes the nodes that are no longer members from the set of known voters.
    pub(crate) fn remove_departed_voters(&mut self, peers: &mut Peers) {
        let is_member = |node: &NodeId| peers.get(node).is_some_and(|peer| peer.member);
        self.voters.known.retain(is_member);
        // End any pending query for the members' voting status. A query never asks a known voter
        // again, so it would miss one that leaves and rejoins.
        self.poll_voters(false, peers);
    }
}

impl Replica {
    /// Declares that all nodes have the same fixed list of members. Every member then counts
    /// towards [`begin_confirm_at`](Self::begin_confirm_at), whether it has had a vote or not.
    pub fn assume_fixed_members(&mut self) {
        self.quorum.voters.is_fixed = true;
    }
}
