//! Exempts the members of an oversized cluster from automatic removal.
//!
//! A member that is down counts as replaced once the configured number of members is up. That is
//! wrong if the cluster was running with more members than that: no new node has taken its place.

use std::collections::{BTreeMap, BTreeSet};

use dd_gossip_types::{NodeId, Time};

use super::Swim;
use crate::MemberState;

/// How long more members than configured must be up before they are exempt from automatic removal,
/// in suspicion timeouts (15 s by default). A crashed member still appears to be up for a few
/// seconds after its replacement has joined, and that must not count as a surplus.
const MIN_SURPLUS_FACTOR: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Surplus {
    /// For each member, the time since which it has been up while the number of live members
    /// exceeded the configured cluster size.
    since: BTreeMap<NodeId, Time>,
    /// The members that only an operator may remove.
    pub(super) exempt: BTreeSet<NodeId>,
}

impl Swim {
    /// Returns whether `node` is exempt, or would be if it went down now.
    pub(super) fn is_exempt(&self, now: Time, node: &NodeId) -> bool {
        let Surplus { since, exempt } = &self.replacement.surplus;
        let minimum = self.timing.suspect * MIN_SURPLUS_FACTOR;
        exempt.contains(node) || since.get(node).is_some_and(|at| now.since(*at) >= minimum)
    }

    /// Updates the exempt members after the member states have changed.
    pub(super) fn update_surplus(&mut self, now: Time) {
        let Some(nodes) = self.nodes else { return };
        let surplus = self.replacement.surplus.since.keys();
        let lasted: Vec<NodeId> = surplus
            .filter(|node| self.is_exempt(now, node))
            .cloned()
            .collect();
        let Surplus { since, exempt } = &mut self.replacement.surplus;
        exempt.extend(lasted);

        let with = |is: fn(MemberState) -> bool| -> BTreeSet<&NodeId> {
            let states = self.states.list.iter().filter(|(.., state)| is(*state));
            states.map(|(node, ..)| node).collect()
        };
        let members = with(MemberState::is_member);
        exempt.retain(|node| members.len() > nodes && members.contains(node));

        let up = with(|state| state == MemberState::Up);
        since.retain(|node, _| up.len() > nodes && up.contains(node));
        if up.len() > nodes {
            for node in up {
                since.entry(node.clone()).or_insert(now);
            }
        }
    }
}
