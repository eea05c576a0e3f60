//! The replica's view of cluster membership.

use std::collections::BTreeMap;

use crdt_core::{Context, holds};

use crate::NodeId;
use crate::membership::Member;
use crate::replica::Replica;
use crate::replica::peer::Peer;
use crate::replica::peer::due::Due;
use crate::time::Time;

impl Replica {
    /// Sets the members of the cluster. This node always counts as a member. Majorities are
    /// computed over the members, and tombstones are kept until all members have them.
    ///
    /// While nodes disagree about membership, their majorities may not overlap. They still overlap
    /// if a single member joins or leaves, but not necessarily if several do at once. Confirmed
    /// writes are not lost in that case, but a concurrent read may miss one.
    pub fn set_members(&mut self, now: Time, members: &[Member]) {
        self.note_members(now, members);
        let is_reader = self.is_reader();
        // A read replica tries several nodes, but only one of them is its source.
        let counts = |member: &Member| match is_reader {
            true => member.state.is_alive(),
            false => member.state.is_member(),
        };
        // Keep track of removed nodes that may return. Otherwise their process would be sealed, and
        // they would lose what they wrote while partitioned. Read replicas wait for no node.
        let returns =
            |member: &Member| member.may_return && !is_reader && holds!("removed-node-blocks-seal");
        let others = members.iter().filter(|of| of.node != self.config.node);
        let others: BTreeMap<&NodeId, &Member> = others.map(|of| (&of.node, of)).collect();
        for (node, member) in &others {
            if counts(member) || returns(member) {
                let new = || Peer::new((*node).clone(), counts(member), now);
                self.peers.get_or_insert(node, new);
            }
        }
        for peer in self.peers.values_mut() {
            let member = others.get(&peer.node).copied();
            // A removed member must stop counting towards majorities.
            let is =
                member.is_some_and(counts) || peer.member && !holds!("majority-follows-membership");
            let is_new = is != peer.member;
            peer.member = is;
            // A read replica's new source may have events that the previous source was missing.
            if is_new && holds!("read-replica-resets-only-for-current-source") {
                self.role.forget_source();
            }
            if let Some(process) = peer.process.as_mut().filter(|_| is_reader && is_new) {
                process.knows_features = false;
                process.due.remove(&Due::Digest);
                process.due.add_if(is, Due::Digest);
                peer.note_role(true);
            }
            let was = (peer.alive, peer.must_answer());
            peer.alive = member.is_some_and(|member| member.state.is_alive());
            peer.may_return = member.is_some_and(returns);
            self.gate.changes += u64::from(was != (peer.alive, peer.must_answer()));
        }
        self.peers
            .retain(|peer| peer.must_answer() || peer.connected);
        self.note_regions(now, members);
        self.give_up_waiting_for_peers();
        self.forget_former_voters();
        self.recover(now);
        self.ask_holders_again();
        self.schedule_forgetting(now);
    }

    /// Returns the number of members, including this node.
    pub fn nodes(&self) -> usize {
        self.others().count() + 1
    }

    /// Returns `true` if there are no peers at all, not even connected non-members.
    pub fn is_alone(&self) -> bool {
        self.peers.is_empty()
    }

    /// Returns whether a node that must answer is absent. Its events could invalidate a decision.
    pub(crate) fn is_anybody_away(&self) -> bool {
        self.peers.values().any(Peer::is_absent)
    }

    /// Returns `true` if any removed node may still return.
    pub fn may_anybody_return(&self) -> bool {
        self.peers.values().any(|peer| peer.may_return)
    }

    /// Returns true if another member is connected and has reported that it has all of `events`.
    pub fn is_held_by_member(&self, events: &Context) -> bool {
        let members = self.peers.values().filter(|peer| peer.member);
        let mut processes = members.filter_map(|peer| peer.process.as_ref());
        processes.any(|process| !process.is_reader() && process.known.has_all(events))
    }

    pub(crate) fn others(&self) -> impl Iterator<Item = &NodeId> {
        let members = self.peers.values().filter(|peer| self.is_counted(peer));
        members.map(|peer| &peer.node)
    }

    /// Returns whether `peer` counts towards majorities.
    pub(crate) fn is_counted(&self, peer: &Peer) -> bool {
        // Disconnected members count too, or each side of a partition would have its own majority.
        peer.member && (peer.connected || holds!("majority-counts-all-members"))
    }
}
