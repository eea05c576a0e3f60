//! Keeps the keys of a member that was declared down sooner than we could have found out ourselves.
//!
//! An owner needs time to notice a partition and [renew its keys](super::renewal). It normally has
//! the whole suspicion timeout. When a partition moves, however, the new majority adopts failure
//! reports from the old one. At least one of its members was on the owner's side until then, and
//! that member objects to the deletion until the timeout has passed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crdt_core::holds;
use dd_gossip_types::{NodeId, Time};
use dd_membership::{Member, MemberState};

/// The members that are suspected or down, but were up less than a suspicion timeout ago.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentlyUp {
    /// The suspicion timeout of the membership service, if it has one.
    pub(super) timeout: Option<Duration>,
    up: BTreeSet<NodeId>,
    until: BTreeMap<NodeId, Time>,
}

impl RecentlyUp {
    pub(super) fn contains(&self, node: &NodeId) -> bool {
        self.until.contains_key(node) && holds!("stale-report-deletes-no-orphans")
    }

    pub(super) fn handle_members(&mut self, now: Time, members: &[Member]) {
        let Some(timeout) = self.timeout else {
            return;
        };
        let was_up = std::mem::take(&mut self.up);
        let earlier = std::mem::take(&mut self.until);
        for Member { node, state, .. } in members {
            if *state == MemberState::Up {
                self.up.insert(node.clone());
            } else if state.is_member() {
                let until = match was_up.contains(node) {
                    true => Some(now + timeout),
                    false => earlier.get(node).copied(),
                };
                self.until.extend(until.map(|at| (node.clone(), at)));
            }
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.until.values().min().copied()
    }

    pub(super) fn handle_timeout(&mut self, now: Time) {
        self.until.retain(|_, until| now < *until);
    }
}
