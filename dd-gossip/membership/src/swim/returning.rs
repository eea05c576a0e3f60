//! Makes a member that was removed load the data again before it counts.
//!
//! Such a node does not know of its removal. It has a new generation after a restart, or raises it
//! when it hears that it was declared down, and its entry would then supersede the removal. If
//! several returned at once and died while catching up, they would take the majority with them.
//!
//! So a member says on each connection with which generation this process was admitted, or 0 if it
//! has resumed:
//!
//! ```text
//! admitted = 19 generation
//! ```
//!
//! A peer that lists a departure since then ignores the node's roster, and sends it that departure.
//! The node becomes a [candidate](super::admission) again. Unlike a new one, it keeps serving if it
//! was, and it never forgets its members. Older versions send no such message, and rejoin at once.
//! So do two nodes that have removed each other, because neither could load from the other.

use crdt_core::holds;
use crdt_core::kernel::codec::{Reader, Writer};
use dd_gossip_types::{FrameError, NodeId, Time};

use super::admission::Candidate;
use super::{LOG_TARGET, Swim};
use crate::Stage;
use crate::roster::{Entry, RosterUpdate};

pub(super) const ADMITTED: u8 = 19;

impl Swim {
    /// Records that the departures of this node up to now are superseded.
    pub(super) fn record_admission(&mut self) {
        let to_exceed = self.raise.pending.map(|(_, generation)| generation);
        self.admitted_as = to_exceed.map_or(self.generation(), |it| it.saturating_add(1));
    }

    /// Tells the newly connected `peer` when we were admitted, if we are a member.
    pub(super) fn send_admission(&mut self, peer: &NodeId) {
        if self.stage == Stage::Member && holds!("removed-member-loads-before-it-counts") {
            let mut w = Writer::new();
            w.byte(ADMITTED);
            w.varint(self.admitted_as);
            self.send(peer, w);
        }
    }

    pub(super) fn handle_admission(
        &mut self,
        from: &NodeId,
        body: &[u8],
    ) -> Result<(), FrameError> {
        let generation = Reader::new(body).varint()?;
        self.admissions.insert(from.clone(), generation);
        if self.has_missed_its_departure(from) {
            self.send_departure(from);
        }
        Ok(())
    }

    /// Returns whether `peer` takes itself for a member, although it has departed since.
    fn has_missed_its_departure(&self, peer: &NodeId) -> bool {
        let both = self.roster.get(peer).zip(self.admissions.get(peer));
        both.is_some_and(|(entry, admitted_as)| is_departure_since(entry, *admitted_as))
    }

    fn send_departure(&mut self, peer: &NodeId) {
        let unsent = self.sync.unsent_entries.entry(peer.clone()).or_default();
        unsent.insert(peer.clone());
        self.send_entries(peer);
    }

    /// Looks for missed departures in the `updates` of `from`, both its own and ours. Returns
    /// whether to merge them. `is_member` is whether the sender takes itself for a member.
    pub(super) fn check_departures(
        &mut self,
        now: Time,
        from: &NodeId,
        updates: &[RosterUpdate],
        is_member: bool,
    ) -> bool {
        let is_ours = |it: &&RosterUpdate| {
            it.node == self.local && is_departure_since(&it.entry, self.admitted_as)
        };
        let ours = updates.iter().find(is_ours);
        let ours = ours.filter(|_| self.stage == Stage::Member);
        // A node that is leaving sends only its own entry, and not as a member.
        let is_stale = is_member && self.has_missed_its_departure(from);
        match (ours, is_stale) {
            (None, false) => {}
            (None, true) => {
                self.send_departure(from);
                return false;
            }
            (Some(ours), false) => self.begin_return(now, from, ours.entry.clone()),
            (Some(ours), true) => {
                self.send_departure(from);
                self.admissions.remove(from);
                self.handle_local_entry(now, ours.entry.clone());
                self.record_admission();
            }
        }
        true
    }

    /// Becomes a candidate, because the member `from` has reported our `departure`.
    fn begin_return(&mut self, now: Time, from: &NodeId, departure: Entry) {
        tracing::warn!(target: LOG_TARGET, node = %self.local, reported_by = %from, "this node was removed from the cluster: it rejoins once it has caught up");
        self.enter(Stage::Loading);
        self.candidate = Candidate::new(self.sync.rng.next_u64());
        self.candidate.is_returning = true;
        self.raise.pending = None;
        self.roster.replace(now, &self.local, departure);
        for peer in Vec::from_iter(self.connected.keys().cloned()) {
            self.send_candidacy(&peer);
        }
        self.sync.discard_comparisons();
        self.send_summary(from, true);
    }

    /// Makes a new candidate fetch the roster again if it lists `peer` with this `generation`, although
    /// that has turned out to be removed. The members ignore the entries that `peer` has given us, and
    /// only admit us if the lists are equal.
    pub(super) fn distrust_roster_of_removed_member(
        &mut self,
        now: Time,
        peer: &NodeId,
        generation: u64,
    ) {
        let is_listed = |entry: &Entry| entry.gone.is_none() && entry.generation == generation;
        if self.stage.is_candidate()
            && !self.candidate.is_returning
            && self.roster.get(peer).is_some_and(is_listed)
            && holds!("removed-member-spoils-its-roster")
        {
            // No member is lost, and the next roster may be stale too.
            let lost = std::mem::take(&mut self.candidate.lost_members);
            self.search_again(now);
            self.candidate.lost_members = lost;
        }
    }

    /// Returns whether a member's entries replace ours, even if they are older. Other removed nodes
    /// may have given us their new entries, which we must not pass on when we are admitted.
    pub(super) fn adopts_roster(&self) -> bool {
        self.stage == Stage::Loading && self.candidate.is_returning
    }

    /// Goes back to being a member that is cut off, which hears of its removal again when it reaches
    /// the others. If they have all lost their data meanwhile, they can load it from this node.
    pub(super) fn give_up_return(&mut self, now: Time) {
        self.enter(Stage::Member);
        let (local, entry) = (self.local.clone(), self.own_entry());
        self.roster.replace(now, &local, entry);
        for peer in Vec::from_iter(self.connected.keys().cloned()) {
            self.send_admission(&peer);
        }
        self.drain(now);
    }
}

fn is_departure_since(entry: &Entry, admitted_as: u64) -> bool {
    entry.gone.is_some() && entry.generation >= admitted_as
}
