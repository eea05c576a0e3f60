//! Sealing: compacts the context entries of dead incarnations.
//!
//! Every start of a node is a new incarnation with its own [`ReplicaId`], and every incarnation
//! that writes adds an entry to all causal contexts. Without sealing, contexts would grow with
//! every restart. A *seal* replaces a node's old entries with a single one, which means: "every
//! event from this node, up to and including this incarnation, counts as seen".
//!
//! # Protocol
//!
//! A seal is only safe if all members have seen exactly the same events from the incarnations
//! that it covers. The member with the lowest name acts as coordinator:
//!
//! 1. It picks the dead incarnations and computes a digest of the events it has seen from them.
//! 2. It asks every connected peer, except read replicas, for the same digest. A peer abstains if
//!    it is still connected to one of those incarnations.
//! 3. It asks again for the candidates on which all digests matched. One round is not enough,
//!    because the first peer to respond may receive more events before the last one responds.
//! 4. If the digests match again, there was a moment at which all peers had the same events, so
//!    none of them can receive new ones. The coordinator seals, and the other replicas adopt the
//!    seal during anti-entropy.
//!
//! # Absent members
//!
//! Nothing is sealed while a member is down, or while a removed member
//! [may still return](dd_membership::Member::may_return). A partitioned node therefore keeps its writes,
//! unless it is removed and then stays away for too long. A cluster that has fewer members than
//! expected [waits as well](super::completeness).
//!
//! The coordinator may not ask a node that has left, although that node's last frames are still on
//! their way to a member. A member therefore abstains while it is connected to such a node. The
//! coordinator also pauses for [`PAUSE_AFTER_LEAVE`], so that every member learns of the departure.
//!
//! # Replicas that were not asked
//!
//! A replica that the coordinator did not know as a member may disagree with a seal:
//!
//! * If it has seen no events from the sealed incarnation, a reconciliation brings it up to date.
//! * Otherwise it is [reset](crate::Replica::reset), and peers accept no data from it until then. It may
//!   hold removals that the seal does not cover, and the events they removed are indistinguishable
//!   from garbage-collected ones. Digests only show that two sets differ, so a replica that has
//!   seen *fewer* events is reset too. The reset loses any events that only this replica had.
//!
//! If both sides of a partition removed and sealed each other, only one side is reset. The side
//! that holds the greatest seal unknown to the other keeps its state.
//!
//! A replica whose data comes from another bootstrap is not reset, but refused (`core/foreign.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crdt_core::{ReplicaId, holds};
use dd_gossip_sync::wire::frame::{Body, MAX_SEALS};
use dd_gossip_types::{FrameError, NodeId, Time};
use dd_membership::{Member, MemberState};

use crate::core::Core;
use crate::core::peer::control_queue::ControlFrame;
use crate::core::peers::Peers;
use crate::maintenance::Maintenance;

/// Log filters refer to this name, so it does not follow the module path.
const LOG_TARGET: &str = "dd_gossip::replica::sealing";

/// Time for every member to learn that a node has left. Gossip normally takes less than a second.
const PAUSE_AFTER_LEAVE: Duration = Duration::from_secs(5);

/// The state of the member that coordinates sealing, which compacts the context entries of dead
/// incarnations. On other members only the timer runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sealing {
    next_check: Time,
    round_count: u64,
    round: Option<SealRound>,
    /// The nodes that had left in the latest member list.
    left: BTreeSet<NodeId>,
}

/// One round of requests to all peers, and the responses so far.
#[derive(Clone, Debug)]
struct SealRound {
    /// Matches responses to this round.
    number: u64,
    /// The incarnations to seal, each with our digest from the start of the first round. The digest
    /// becomes `None` as soon as a peer abstains or reports a different one.
    candidates: Vec<(ReplicaId, Option<u64>)>,
    /// Peers that have not responded yet.
    pending: BTreeSet<NodeId>,
    /// The membership epoch when the round started.
    membership_epoch: u64,
    second: bool,
}

impl Sealing {
    pub(crate) fn new(next_check: Time) -> Self {
        Self {
            next_check,
            ..Self::default()
        }
    }

    pub(crate) fn poll_timeout(&self) -> Time {
        self.next_check
    }

    /// Pauses sealing if `members` shows that another node has left.
    pub(crate) fn handle_members(&mut self, now: Time, members: &[Member]) {
        let left = members.iter().filter(|it| it.state == MemberState::Left);
        let left: BTreeSet<NodeId> = left.map(|member| member.node.clone()).collect();
        if !left.is_subset(&self.left) && holds!("seal-waits-after-leave") {
            self.next_check = self.next_check.max(now + PAUSE_AFTER_LEAVE);
            self.round = None;
        }
        self.left = left;
    }

    /// Returns `true` if a node that has left the cluster can still send us events.
    fn is_connected_to_leaver(&self, peers: &Peers) -> bool {
        // Don't use the peer's own state, which is lost if the node reconnects after it has left.
        let mut left = peers.values().filter(|peer| self.left.contains(&peer.node));
        left.any(|peer| peer.has_said_hello() && !peer.is_reader())
    }

    /// Queues a seal request for every connected peer, including non-members but not read replicas.
    fn start_round(
        &mut self,
        candidates: Vec<(ReplicaId, Option<u64>)>,
        second: bool,
        peers: &mut Peers,
    ) {
        self.round_count += 1;
        let number = self.round_count;
        let mut pending = BTreeSet::new();
        for peer in peers.values_mut() {
            if let Some(process) = peer.process.as_mut().filter(|of| !of.is_reader()) {
                process.control.add(ControlFrame::SealRequest(number));
                pending.insert(peer.node.clone());
            }
        }
        self.round = Some(SealRound {
            number,
            candidates,
            pending,
            membership_epoch: peers.membership_epoch(),
            second,
        });
    }

    /// Records a peer's digests and rules out every candidate on which the peer disagrees. Returns
    /// whether the response belongs to the current round.
    fn handle_response(
        &mut self,
        node: &NodeId,
        number: u64,
        digests: Vec<Option<u64>>,
    ) -> Result<bool, FrameError> {
        let round = self.round.as_mut();
        let Some(round) = round.filter(|round| round.number == number) else {
            return Ok(false); // A late response to an earlier round.
        };
        if digests.len() != round.candidates.len() {
            return Err(FrameError::Untrue(
                "seal response with the wrong number of digests",
            ));
        }
        round.pending.remove(node);
        for ((_, digest), theirs) in round.candidates.iter_mut().zip(digests) {
            // Sealing (finalizing) an incarnation from which this peer has seen different events
            // would force this peer to reset.
            if *digest != theirs && holds!("seal-needs-all-views") {
                *digest = None;
            }
        }
        Ok(true)
    }
}

impl Maintenance {
    /// Starts a new sealing attempt if one is due, abandoning any unfinished round.
    pub(crate) fn handle_seal_timeout(&mut self, core: &mut Core, now: Time) {
        if now < self.sealing.next_check {
            return;
        }
        self.sealing.next_check = now + core.rng.spread(core.config.timing.seal);
        self.sealing.round = None;
        if core.is_caught_up() {
            core.establish_marks();
        }
        let candidates = self.seal_candidates(core);
        if candidates.is_empty() {
            self.completeness.restart_wait(now);
        }
        let tombstones = self.tombstone_gc.awaiting_seal;
        if !self.completeness.allows_sealing(core, now, tombstones) {
            return;
        }
        let is_coordinator = core
            .peers
            .other_members()
            .all(|node| core.config.node < *node);
        // An absent member may have seen more events. Sealing (finalizing) dead incarnations
        // without that member would force it to reset.
        if !is_coordinator
            || core.peers.any_unconnected_member() && holds!("absent-member-blocks-seal")
        {
            return;
        }
        if !candidates.is_empty() {
            self.sealing.start_round(candidates, false, &mut core.peers);
            self.finish_seal_round(core, now);
        }
    }

    /// Returns up to [`MAX_SEALS`] incarnations to propose for sealing: the newest dead one of each
    /// node. Each is paired with our digest of that node's events up to and including that
    /// incarnation.
    ///
    /// An incarnation is dead if its node is running a later one, or if its node is neither
    /// connected nor a member.
    fn seal_candidates(&self, core: &Core) -> Vec<(ReplicaId, Option<u64>)> {
        let running = running_incarnations(core);
        let members: Vec<u64> = core.peers.other_members().map(NodeId::hashed).collect();
        let mut last: BTreeMap<u64, ReplicaId> = BTreeMap::new();
        for (origin, _) in core.keys.context().iter() {
            let gone = match running.get(&origin.node()) {
                Some(newest) => origin < *newest,
                None => !members.contains(&origin.node()),
            };
            if gone {
                last.insert(origin.node(), origin);
            }
        }
        let digest = |last: ReplicaId| (last, Some(core.keys.context().digest_up_to(last)));
        // If the disk is missing any of these events, a restart would load a state that contradicts
        // the seal and has to be reset.
        let last = last
            .into_values()
            .filter(|last| core.disk.has_events_up_to(*last, core.keys.context()));
        last.take(MAX_SEALS).map(digest).collect()
    }

    /// Queues the response to a seal request: one digest per incarnation, or `None` to abstain.
    pub(crate) fn handle_seal_request(
        &mut self,
        core: &mut Core,
        node: &NodeId,
        number: u64,
        last: &[ReplicaId],
    ) -> Result<(), FrameError> {
        let running = running_incarnations(core);
        let context = core.keys.context();
        // Abstain while a removed node can still return. The coordinator may not know about that
        // node yet, or may run an older version that does not check.
        let waits = holds!("removed-node-blocks-seal-response") && core.may_anybody_return();
        let has_leaver = self.sealing.is_connected_to_leaver(&core.peers);
        let waits = waits || has_leaver && holds!("leaver-blocks-seal-response");
        let digest = |last: &ReplicaId| {
            let newest = running.get(&last.node());
            // Sealing a live process would mark its future events as seen, so they would never be
            // replicated.
            let runs = holds!("connected-process-is-not-sealed")
                && newest.is_some_and(|newest| newest <= last);
            if runs || waits || !core.disk.has_events_up_to(*last, core.keys.context()) {
                return None;
            }
            let sealed = context.seals().digest_of(*last);
            let sealed = sealed.filter(|(sealed, _)| sealed == last);
            let digest = sealed.map(|(_, digest)| digest);
            digest.or_else(|| (!context.is_sealed(*last)).then(|| context.digest_up_to(*last)))
        };
        let digests = last.iter().map(digest).collect();
        let answer = ControlFrame::SealResponse { number, digests };
        core.peers.process_mut(node)?.control.add(answer);
        Ok(())
    }

    /// Builds the request of round `number`, unless that round is over.
    pub(crate) fn seal_request_frame(&self, number: u64) -> Option<Body> {
        let round = self.sealing.round.as_ref();
        let round = round.filter(|round| round.number == number)?;
        let last = round.candidates.iter().map(|(last, _)| *last).collect();
        Some(Body::SealRequest { number, last })
    }

    /// Handles a peer's `digests` for round `number`.
    pub(crate) fn handle_seal_response(
        &mut self,
        core: &mut Core,
        now: Time,
        node: &NodeId,
        number: u64,
        digests: Vec<Option<u64>>,
    ) -> Result<(), FrameError> {
        if self.sealing.handle_response(node, number, digests)? {
            self.finish_seal_round(core, now);
        }
        Ok(())
    }

    /// Once all peers have responded, starts the second round or, after that one, seals.
    fn finish_seal_round(&mut self, core: &mut Core, now: Time) {
        let is_answered = |round: &mut SealRound| round.pending.is_empty();
        let Some(round) = self.sealing.round.take_if(is_answered) else {
            return;
        };
        // A node that connected during the round was not asked, and may have seen more events.
        if round.membership_epoch != core.peers.membership_epoch()
            && holds!("seal-needs-stable-membership")
        {
            return;
        }
        let context = core.keys.context();
        // If we received more events during the round, the peers have not confirmed them.
        let is_same = |last, digest| {
            context.digest_up_to(last) == digest || !holds!("seal-covers-requested-events")
        };
        let mut agreed = round.candidates;
        agreed.retain(|(last, digest)| {
            digest.is_some_and(|digest| is_same(*last, digest)) && !context.is_sealed(*last)
        });
        if agreed.is_empty() {
            return;
        }
        // An early responder may have received more events before the last peer responded.
        if holds!("seal-needs-two-rounds")
            && !round.second
            && core.peers.other_members().next().is_some()
        {
            self.sealing.start_round(agreed, true, &mut core.peers);
            return self.finish_seal_round(core, now);
        }
        tracing::debug!(target: LOG_TARGET, node = %core.config.node, sealed = agreed.len(), "sealed");
        core.establish_marks();
        for (last, digest) in agreed {
            core.keys.seal(last, digest.unwrap_or_default());
        }
        core.peers.queue_for_all(&ControlFrame::Digest);
        // Tombstones that were waiting for the sealed incarnations may be collectable now.
        core.record_progress(now);
    }
}

/// Maps this node and each connected node to its oldest running incarnation.
fn running_incarnations(core: &Core) -> BTreeMap<u64, ReplicaId> {
    let processes = core.peers.processes();
    let all = processes.map(|process| process.replica);
    let mut running = BTreeMap::new();
    for replica in all.chain([core.config.replica]) {
        let first = running.entry(replica.node()).or_insert(replica);
        *first = replica.min(*first);
    }
    running
}
