//! Derives the member states from the roster and the failure detector.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dd_gossip_types::rng::mix;
use dd_gossip_types::{NodeId, Time};

use super::Swim;
use super::down_members::Downtime;
use crate::MemberState;
use crate::roster::{Departure, Entry};
use crate::swim_id::SwimId;

#[derive(Debug, Default)]
pub(super) struct States {
    /// Each member with its generation and state, sorted by name.
    pub(super) list: Vec<(NodeId, u64, MemberState)>,
    /// The nodes in `list` that have neither left nor been removed.
    pub(super) members: Arc<BTreeSet<NodeId>>,
    /// The roster's change count and foca's state hash when `list` was last computed.
    hash: Option<(u64, u64)>,
    /// When the set of live members last changed. `None` until we have been given the current time.
    pub(super) stable_since: Option<Time>,
}

impl Swim {
    /// Recomputes the member states, and records when members went down.
    pub(super) fn refresh_states(&mut self, now: Time) {
        let hash = (self.roster.changes(), self.foca_hash());
        if self.states.hash.replace(hash) == Some(hash) {
            return;
        }
        let states = self.compute_states();
        if states == self.states.list {
            return;
        }
        self.version += 1;
        let down = |(node, _, state): &(NodeId, u64, MemberState)| {
            (*state == MemberState::Down).then(|| node.clone())
        };
        let down: BTreeSet<NodeId> = states.iter().filter_map(down).collect();
        self.replacement
            .down_members
            .retain(|node, _| down.contains(node));
        for node in down {
            let (since, logged) = (now, now);
            self.replacement
                .down_members
                .entry(node)
                .or_insert(Downtime { since, logged });
        }
        // Keep the regions of connected nodes, because a region arrives before the node's roster
        // entry. A candidate is not in its own roster.
        self.regions.known.retain(|node, _| {
            *node == self.local
                || self.roster.get(node).is_some()
                || self.connected.contains_key(node)
        });
        let alive = |states: &[(NodeId, u64, MemberState)]| -> Vec<(NodeId, u64)> {
            let alive = states.iter().filter(|(.., state)| state.is_alive());
            alive
                .map(|(node, generation, _)| (node.clone(), *generation))
                .collect()
        };
        if alive(&states) != alive(&self.states.list) {
            self.states.stable_since = Some(now);
        }
        let members = states.iter().filter(|(.., state)| state.is_member());
        let members = members.map(|(node, ..)| node);
        if !members.clone().eq(self.states.members.iter()) {
            self.states.members = Arc::new(members.cloned().collect());
        }
        self.states.list = states;
    }

    /// Returns a hash of foca's member states. This is a cheap check for changes: it runs for every
    /// packet, and most packets change nothing.
    fn foca_hash(&self) -> u64 {
        let members = self.detector.foca.iter_membership_state().zip(0_u64..);
        members.fold(0, |hash, (member, index)| {
            let state = match member.state() {
                foca::State::Alive => 0,
                foca::State::Suspect => 1,
                foca::State::Down => 2,
            };
            hash.wrapping_add(mix(mix(index << 2 | state) ^ member.id().generation))
        })
    }

    fn compute_states(&self) -> Vec<(NodeId, u64, MemberState)> {
        let known = self.detector.foca.iter_membership_state();
        let known: BTreeMap<&NodeId, &foca::Member<SwimId>> =
            known.map(|member| (&member.id().node, member)).collect();
        let state = |(node, entry): (&NodeId, &Entry)| {
            let seen = known.get(node);
            // Ignore foca's state if it refers to an older generation than the roster's entry.
            let seen = seen.filter(|member| member.id().generation >= entry.generation);
            let state = match (entry.gone, seen.map(|member| member.state())) {
                (Some(Departure::Left), _) => MemberState::Left,
                (Some(Departure::Removed | Departure::Abandoned), _) => MemberState::Removed,
                (None, _) if *node == self.local => MemberState::Up,
                (None, Some(foca::State::Alive)) => MemberState::Up,
                (None, Some(foca::State::Suspect)) => MemberState::Suspect,
                // A member that is down must stay a member. Otherwise, each side of a partition
                // would have a majority of the nodes that it can see.
                (None, Some(foca::State::Down) | None) => MemberState::Down,
            };
            (node.clone(), entry.generation, state)
        };
        self.roster.iter().map(state).collect()
    }
}
