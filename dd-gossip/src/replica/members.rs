//! The other members of the cluster, as the replica counts them.

use std::collections::BTreeMap;

use crdt_core::{Context, holds};

use crate::NodeId;
use crate::membership::Member;
use crate::replica::Replica;
use crate::replica::peer::Peer;
use crate::replica::peer::due::Due;
use crate::time::Time;

impl Replica {
    /// From now on these are the members of the cluster; this node always is one. Majorities are counted
    /// over them, and removals are remembered until all of them have them.
    ///
    /// While nodes that don't agree yet on who belongs to the cluster count majorities, two of them need
    /// not have a node in common: a member that joins or goes is one more or one less, and of two such
    /// numbers the majorities still meet; more at once may not. Confirmed writes are then not lost, but a
    /// read at that moment may miss one.
    pub fn set_members(&mut self, now: Time, members: &[Member]) {
        self.note_members(now, members);
        let is_reader = self.is_reader();
        // A reader tries several nodes, and only one is its source.
        let counts = |member: &Member| match is_reader {
            true => member.state.is_alive(),
            false => member.state.is_member(),
        };
        // A reader waits for nobody.
        // A node that returns would otherwise lose what it wrote while it was cut off, as its process would be sealed.
        let returns = |member: &Member| member.may_return && !is_reader && holds!("mayreturn");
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
            // A member that was removed would otherwise count in majorities for ever.
            let is = member.is_some_and(counts) || peer.member && !holds!("joiner");
            let is_new = is != peer.member;
            peer.member = is;
            // A reader has another source, which may have what the former one lacked.
            if is_new && holds!("lostsource") {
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

    /// The members of the cluster, this one included.
    pub fn nodes(&self) -> usize {
        self.others().count() + 1
    }

    /// Returns true if there is no other node, not even one that is no member and talks to this one.
    pub fn is_alone(&self) -> bool {
        self.peers.is_empty()
    }

    /// Returns true if a node that must answer is not here: what it has may speak against a decision.
    pub(super) fn is_anybody_away(&self) -> bool {
        self.peers.values().any(Peer::is_absent)
    }

    /// Returns true if a node that was removed may return.
    pub fn may_anybody_return(&self) -> bool {
        self.peers.values().any(|peer| peer.may_return)
    }

    /// Returns true if another member is connected and has reported that it has all of `events`.
    pub fn is_held_by_member(&self, events: &Context) -> bool {
        let members = self.peers.values().filter(|peer| peer.member);
        let mut processes = members.filter_map(|peer| peer.process.as_ref());
        processes.any(|process| !process.is_reader() && process.known.has_all(events))
    }

    pub(super) fn others(&self) -> impl Iterator<Item = &NodeId> {
        let members = self.peers.values().filter(|peer| self.is_counted(peer));
        members.map(|peer| &peer.node)
    }

    /// Returns true if a peer counts in majorities.
    pub(super) fn is_counted(&self, peer: &Peer) -> bool {
        // Each half of a cluster would otherwise have a majority of its own.
        peer.member && (peer.connected || holds!("connected"))
    }
}
