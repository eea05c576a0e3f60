//! Resumes a node's membership after a restart, from its member list and its [`MemberNotes`].
//!
//! Without notes, a restarted node does not replace a member whose region it doesn't know, and
//! relies on its peers for the age of each grace period. That is safe, so doubtful notes are ignored.

use crdt_core::holds;
use dd_gossip_types::Time;

use super::Swim;
use crate::notes::{MemberNotes, Note};
use crate::roster::{Age, Departure, Entry};
use crate::{Member, MemberState, Stage};

impl Swim {
    /// Restores the member list from an earlier run. This node starts as a member, and the other
    /// `members` count as down until they respond.
    ///
    /// Call it before the first connection, and only with a list that `Replica::members_to_save`
    /// has returned, and in which this node is a member. With any other, the node would serve
    /// without the data, or form a cluster of its own.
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
            let entry = Entry {
                generation: member.generation,
                gone,
                address: member.address.clone(),
            };
            self.roster.join(Time::ZERO, &member.node, entry);
        }
        let entry = self.own_entry();
        self.roster.join(Time::ZERO, &self.local, entry);
        self.enter(Stage::Member);
        self.refresh_states(Time::ZERO);
        self
    }

    /// Like [`resume`](Self::resume), and also restores the `notes` of the run that listed
    /// `members`.
    #[must_use]
    pub fn resume_with(mut self, members: &[Member], notes: Option<&MemberNotes>) -> Self {
        self = self.resume(members);
        // A version that takes no notes leaves the old ones behind, but saves a member list in
        // which this node has another generation.
        let local = members.iter().find(|member| member.node == self.local);
        let notes = notes.filter(|notes| {
            local.is_some_and(|local| local.generation == notes.generation)
                || !holds!("stale-member-notes-are-ignored")
        });
        if let Some(notes) = notes {
            self.restore_notes(members, notes);
        }
        self
    }

    fn restore_notes(&mut self, members: &[Member], notes: &MemberNotes) {
        for member in members {
            let node = &member.node;
            let Some(note) = notes.members.get(node).filter(|_| *node != self.local) else {
                continue;
            };
            if let Some(region) = &note.region
                && holds!("regions-survive-restart")
            {
                self.regions.known.insert(node.clone(), region.clone());
            }
            // The member list is saved separately, and may record a later departure.
            let is_same_departure = note.generation == member.generation
                && note.may_return == member.may_return
                || !holds!("removal-age-belongs-to-one-removal");
            if let Some(age) = note.departed
                && is_same_departure
                && holds!("removal-age-survives-restart")
            {
                let age = Age::resumed(age.at(notes.taken_at));
                self.roster.set_departure_age(node, age);
            }
        }
    }

    pub(super) fn take_notes(&self, now: Time) -> MemberNotes {
        let others = self.roster.iter().filter(|(node, _)| **node != self.local);
        let members = others.map(|(node, entry)| {
            let note = Note {
                generation: entry.generation,
                region: self.regions.known.get(node).cloned(),
                departed: self.roster.departure_age(node),
                may_return: entry.gone == Some(Departure::Removed),
            };
            (node.clone(), note)
        });
        let listed = self.roster.get(&self.local).filter(|_| !self.is_hidden());
        MemberNotes {
            generation: listed.map_or(self.generation(), |local| local.generation),
            taken_at: now,
            members: members.collect(),
        }
    }
}
