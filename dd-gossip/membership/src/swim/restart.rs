//! Carries a node's observations of the members across a restart, as [`MemberNotes`].
//!
//! Without notes, a restarted node never replaces a member that it has not met since, and relies on
//! its peers for the age of each grace period. That is safe, so doubtful notes are ignored. Whom a
//! member knew is what permits its replacement, and must only be restored together with everything
//! that forbids it: the member's region, and its exemption as part of a surplus.

use std::sync::Arc;

use crdt_core::holds;
use dd_gossip_types::Time;

use super::Swim;
use crate::Member;
use crate::notes::{MemberNotes, Note};
use crate::roster::{Age, Departure};

impl Swim {
    /// Like [`resume`](Self::resume), and also restores the `notes` of the run that listed
    /// `members`. Call it after [`of_nodes`](Self::of_nodes).
    #[doc(hidden)]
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
        // With a smaller size, enough members can be up although no node has replaced the others.
        let may_replace = notes.nodes.is_some() && self.nodes >= notes.nodes
            || !holds!("smaller-size-replaces-no-member");
        for member in members {
            let node = &member.node;
            let Some(note) = notes.members.get(node).filter(|_| *node != self.local) else {
                continue;
            };
            if let Some(knew) = &note.knew
                && may_replace
                && holds!("known-members-survive-restart")
            {
                let known = &mut self.replacement.known_members;
                known.insert(node.clone(), Arc::clone(knew));
            }
            if let Some(region) = &note.region
                && holds!("regions-survive-restart")
            {
                self.regions.known.insert(node.clone(), region.clone());
            }
            if note.is_exempt && holds!("surplus-survives-restart") {
                self.replacement.surplus.exempt.insert(node.clone());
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
        self.update_surplus(Time::ZERO);
    }

    pub(super) fn take_notes(&self, now: Time) -> MemberNotes {
        let others = self.roster.iter().filter(|(node, _)| **node != self.local);
        let members = others.map(|(node, entry)| {
            let knew = self.replacement.known_members.get(node);
            let note = Note {
                generation: entry.generation,
                region: self.regions.known.get(node).cloned(),
                knew: knew.filter(|_| entry.gone.is_none()).cloned(),
                // A restarted node waits a minute anyway before it removes a disposable member.
                is_exempt: self.is_exempt(now, node)
                    && !self.replacement.surplus.disposable.contains(node),
                departed: self.roster.departure_age(node),
                may_return: entry.gone == Some(Departure::Removed),
            };
            (node.clone(), note)
        });
        let local = self.roster.get(&self.local);
        MemberNotes {
            generation: local.map_or(0, |local| local.generation),
            nodes: self.nodes,
            taken_at: now,
            members: members.collect(),
        }
    }
}
