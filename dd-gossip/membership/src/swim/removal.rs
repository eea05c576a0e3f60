//! Removes replaced members one at a time, each after a majority has confirmed the member list.
//!
//! Majorities of two lists that differ by one member overlap. After two removals they need not, so
//! both sides of a partition could elect a primary, and a majority read could miss a write. So the
//! replica first *prepares* each removal: it fetches the data of all members that are up, and waits
//! until a majority of the remaining members has it. The removal then takes a *round*:
//!
//! 1. A node proposes the removal to all members, and compares rosters with them.
//! 2. A member objects if it has just seen a proposal to remove a different one.
//! 3. A comparison that completes without an objection is a confirmation. With a majority of them,
//!    and an unchanged member list, the node removes the member.
//!
//! ```text
//! proposal  = 13 probes name
//! objection = 14
//! ```
//!
//! `probes` is the round's duration in probe intervals. A proposal blocks others for one more, in
//! which the result spreads. These messages queue behind data, so a timeout doubles the duration.
//!
//! Older versions ignore a proposal, and so confirm it. Any node may propose, because no single one
//! is sure to know that a member was replaced. This is not consensus: a proposal is soon forgotten,
//! and joins, leaves and manual removals don't wait.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use crdt_core::holds;
use crdt_core::kernel::codec::{DecodeError, Writer};
use dd_gossip_types::{FrameError, MAX_NAME, NodeId, Side, Time};

use super::{LOG_TARGET, Swim};
use crate::roster::text;

pub(super) const PROPOSAL: u8 = 13;
pub(super) const OBJECTION: u8 = 14;

/// Maximum duration of a round, in probe intervals.
const MAX_ROUND_PROBES: u8 = 64;
/// The pause before a failed round is repeated, in hundredths of a probe interval. It is random, so
/// that a round doesn't keep colliding with another proposal or with periodic joins.
const RETRY_PAUSE: Range<usize> = 200..500;

#[derive(Debug, Default)]
pub(super) struct Removal {
    preparation: Option<Preparation>,
    /// The number of preparations so far.
    preparations: u64,
    round: Option<Round>,
    next_round_at: Time,
    /// The member of the last proposal that we accepted, and until when it blocks others.
    proposed: Option<(NodeId, Time)>,
}

/// The replica's work before a removal from one member list.
#[derive(Debug)]
struct Preparation {
    members: Arc<BTreeSet<NodeId>>,
    is_done: bool,
}

impl Removal {
    /// Returns the number of the preparation that is under way or done, if any.
    pub(super) fn pending(&self) -> Option<u64> {
        self.preparation.as_ref().map(|_| self.preparations)
    }

    /// Records that the replica has finished the preparation with this `number`.
    pub(super) fn record_prepared(&mut self, now: Time, number: Option<u64>) {
        if let Some(preparation) = &mut self.preparation
            && number == Some(self.preparations)
            && !std::mem::replace(&mut preparation.is_done, true)
        {
            self.next_round_at = now;
        }
    }
}

#[derive(Debug)]
struct Round {
    node: NodeId,
    members: Arc<BTreeSet<NodeId>>,
    ends_at: Time,
    probes: u8,
    /// The members that may still confirm, each with the number of comparisons that it has to
    /// complete first. The end of an earlier one would confirm an earlier list.
    asked: BTreeMap<NodeId, usize>,
    /// The number of confirmations that are still needed.
    missing: usize,
}

impl Swim {
    /// Returns when to begin the next round, if a member has been replaced.
    pub(super) fn next_removal_at(&self) -> Option<Time> {
        if self.removal.preparation.is_some() {
            return Some(self.removal.next_round_at);
        }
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
        let last = self.removal.round.take();
        let Some(node) = self.due_removals(now).next() else {
            self.removal.preparation = None;
            return;
        };
        if !self.prepare_removal() && holds!("removal-waits-for-data") {
            self.removal.next_round_at = now + self.timing.probe;
            return;
        }
        let timed_out = last.filter(|round| round.asked.len() >= round.missing);
        let probes = timed_out.map_or(1, |round| MAX_ROUND_PROBES.min(2 * round.probes));
        if probes == MAX_ROUND_PROBES {
            tracing::warn!(target: LOG_TARGET, node = %self.local, member = %node, "no majority confirms the removal of a replaced member: check the links between the other members");
        }
        let pause = RETRY_PAUSE.start + self.sync.rng.below(RETRY_PAUSE.len());
        let ends_at = now + self.timing.probe * probes.into();
        self.removal.next_round_at = ends_at + self.timing.probe * pause as u32 / 100;
        if !self.accept_proposal(now, &node, probes) {
            return;
        }
        let side: Vec<NodeId> = self.live_members().cloned().collect();
        let mut round = Round {
            members: Arc::clone(&self.states.members),
            ends_at,
            probes,
            asked: BTreeMap::new(),
            missing: Side::majority_of(self.states.members.len()),
            node,
        };
        for peer in side {
            // The first release can't compare rosters, but is sent every change.
            if peer == self.local || self.sync.legacy_peers.contains(&peer) {
                round.missing = round.missing.saturating_sub(1);
            } else if self.connected.contains_key(&peer) {
                let earlier = self.sync.unanswered.get(&peer).copied().unwrap_or(0);
                round.asked.insert(peer.clone(), earlier);
                let mut w = Writer::new();
                w.byte(PROPOSAL);
                w.byte(probes);
                w.raw(round.node.as_str().as_bytes());
                self.send(&peer, w);
                self.send_summary(&peer, true);
            }
        }
        self.removal.round = Some(round);
        self.remove_if_confirmed(now);
    }

    /// Asks the replica to prepare a removal from the current members, unless it has been asked.
    /// Returns whether it is done.
    fn prepare_removal(&mut self) -> bool {
        let (removal, members) = (&mut self.removal, &self.states.members);
        removal.preparation.take_if(|it| it.members != *members);
        let preparation = removal.preparation.get_or_insert_with(|| {
            removal.preparations += 1;
            Preparation {
                members: Arc::clone(members),
                is_done: false,
            }
        });
        preparation.is_done
    }

    /// Records a proposal to remove `node`. Returns false if another one blocks it.
    fn accept_proposal(&mut self, now: Time, node: &NodeId, probes: u8) -> bool {
        if let Some((other, until)) = &self.removal.proposed
            && other != node
            && now < *until
            && self.states.members.contains(other)
        {
            return false;
        }
        let mut until = now + self.timing.probe * u32::from(probes.min(MAX_ROUND_PROBES) + 1);
        if let Some((same, earlier)) = &self.removal.proposed
            && same == node
        {
            until = until.max(*earlier);
        }
        self.removal.proposed = Some((node.clone(), until));
        true
    }

    pub(super) fn handle_proposal(
        &mut self,
        now: Time,
        from: &NodeId,
        body: &[u8],
    ) -> Result<(), FrameError> {
        let (probes, name) = body.split_first().ok_or(DecodeError::Invalid("proposal"))?;
        let node = text(name, MAX_NAME)?
            .parse()
            .map_err(|_| DecodeError::Invalid("node name"))?;
        if !self.accept_proposal(now, &node, *probes) {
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
            && now < round.ends_at
            && let Some(earlier) = round.asked.remove(peer)
        {
            if earlier > 0 {
                round.asked.insert(peer.clone(), earlier - 1);
                return;
            }
            round.missing = round.missing.saturating_sub(1);
            self.remove_if_confirmed(now);
        }
    }

    fn remove_if_confirmed(&mut self, now: Time) {
        if let Some(round) = self.removal.round.take_if(|round| round.missing == 0)
            && round.members == self.states.members
            && self.due_removals(now).any(|node| node == round.node)
        {
            tracing::warn!(target: LOG_TARGET, node = %self.local, member = %round.node, "removing a member that is down and has been replaced");
            self.remove_member(now, &round.node);
            self.removal.next_round_at = now + self.timing.gossip;
        }
    }
}
