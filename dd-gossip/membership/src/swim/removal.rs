//! Removes replaced members one at a time, each after a majority has confirmed the member list.
//!
//! Majorities of two lists that differ by one member overlap. After two removals they need not, so
//! both sides of a partition could elect a primary. Each removal therefore takes a *round*:
//!
//! 1. A node proposes the removal to all members, and compares rosters with them.
//! 2. A member objects if it has just seen a proposal to remove a different one.
//! 3. A comparison that completes without an objection is a confirmation. With a majority of them,
//!    and an unchanged member list, the node removes the member.
//!
//! ```text
//! proposal  = 13 name
//! objection = 14
//! ```
//!
//! Older versions ignore a proposal, and so confirm it. Any node may propose, because no single one
//! is sure to know that a member was replaced. This is not consensus: a proposal is soon forgotten,
//! and joins, leaves and manual removals don't wait.

use std::collections::BTreeSet;
use std::sync::Arc;

use crdt_core::codec::{DecodeError, Writer};
use dd_gossip_types::{FrameError, MAX_NAME, NodeId, Side, Time};

use super::{LOG_TARGET, Swim};
use crate::roster::text;

pub(super) const PROPOSAL: u8 = 13;
pub(super) const OBJECTION: u8 = 14;

/// Probe intervals for which a proposal blocks others: one for its round, and one for the result to
/// spread.
const BLOCKING_PROBES: u32 = 2;
/// Maximum number of further probe intervals before a failed round is repeated. The number is
/// random, so that two proposals don't keep blocking each other.
const MAX_RETRY_PROBES: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Removal {
    round: Option<Round>,
    next_round_at: Time,
    /// The member of the last proposal that we accepted, and until when it blocks others.
    proposed: Option<(NodeId, Time)>,
}

#[derive(Debug)]
struct Round {
    node: NodeId,
    members: Arc<BTreeSet<NodeId>>,
    ends_at: Time,
    /// The members that may still confirm.
    asked: BTreeSet<NodeId>,
    /// The number of confirmations that are still needed.
    missing: usize,
}

impl Swim {
    /// Returns when to begin the next round, if a member has been replaced.
    pub(super) fn next_removal_at(&self) -> Option<Time> {
        let due = self.replaced().into_iter().map(|(at, _)| at).min()?;
        Some(due.max(self.removal.next_round_at))
    }

    /// Returns the members that may be removed at `now`, in the order of their names.
    fn due_removals(&self, now: Time) -> impl Iterator<Item = NodeId> + use<> {
        self.replaced()
            .into_iter()
            .filter_map(move |(at, node)| (at <= now).then_some(node))
    }

    pub(super) fn propose_removal_if_due(&mut self, now: Time) {
        if now < self.removal.next_round_at {
            return;
        }
        let Some(node) = self.due_removals(now).next() else {
            return;
        };
        let probes = BLOCKING_PROBES + 1 + self.sync.rng.below(MAX_RETRY_PROBES) as u32;
        self.removal.next_round_at = now + self.timing.probe * probes;
        if !self.accept_proposal(now, &node) {
            return;
        }
        let side: Vec<NodeId> = self.live_members().cloned().collect();
        let mut round = Round {
            members: Arc::clone(&self.states.members),
            ends_at: now + self.timing.probe,
            asked: BTreeSet::new(),
            // A side of exactly half needs all of its members.
            missing: Side::majority_of(self.states.members.len()).min(side.len()),
            node,
        };
        for peer in side {
            // The first release can't compare rosters, but is sent every change.
            if peer == self.local || self.sync.legacy_peers.contains(&peer) {
                round.missing = round.missing.saturating_sub(1);
            } else if self.connected.contains_key(&peer) {
                // The end of an earlier comparison would confirm an earlier list.
                if !self.sync.pending_comparisons.contains(&peer) {
                    round.asked.insert(peer.clone());
                }
                let mut w = Writer::new();
                w.byte(PROPOSAL);
                w.raw(round.node.as_str().as_bytes());
                self.send(&peer, w);
                self.send_summary(&peer, true);
            }
        }
        self.removal.round = Some(round);
        self.remove_if_confirmed(now);
    }

    /// Records a proposal to remove `node`. Returns false if another one blocks it.
    fn accept_proposal(&mut self, now: Time, node: &NodeId) -> bool {
        if let Some((other, until)) = &self.removal.proposed
            && other != node
            && now < *until
            && self.states.members.contains(other)
        {
            return false;
        }
        self.removal.proposed = Some((node.clone(), now + self.timing.probe * BLOCKING_PROBES));
        true
    }

    pub(super) fn handle_proposal(
        &mut self,
        now: Time,
        from: &NodeId,
        name: &[u8],
    ) -> Result<(), FrameError> {
        let node = text(name, MAX_NAME)?
            .parse()
            .map_err(|_| DecodeError::Invalid("node name"))?;
        if !self.accept_proposal(now, &node) {
            let mut w = Writer::new();
            w.byte(OBJECTION);
            self.send(from, w);
        }
        Ok(())
    }

    pub(super) fn handle_objection(&mut self, from: &NodeId) {
        if let Some(round) = &mut self.removal.round {
            round.asked.remove(from);
        }
    }

    /// Records that a comparison of rosters with `peer` has completed.
    pub(super) fn record_confirmation(&mut self, now: Time, peer: &NodeId) {
        if let Some(round) = &mut self.removal.round
            && round.asked.remove(peer)
        {
            round.missing = round.missing.saturating_sub(1);
            self.remove_if_confirmed(now);
        }
    }

    fn remove_if_confirmed(&mut self, now: Time) {
        if let Some(round) = self.removal.round.take_if(|round| round.missing == 0)
            && now < round.ends_at
            && round.members == self.states.members
            && self.due_removals(now).any(|node| node == round.node)
        {
            tracing::warn!(target: LOG_TARGET, node = %self.local, member = %round.node, "removing a member that is down and has been replaced");
            self.remove_member(now, &round.node);
            self.removal.next_round_at = now + self.timing.gossip;
        }
    }
}
