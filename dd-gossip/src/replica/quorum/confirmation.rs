//! Write quorums: waiting until enough nodes hold our writes. The [parent module](super) explains
//! why this takes two rounds.

use std::collections::{BTreeMap, BTreeSet};

use crdt_core::{Context, Seqs, holds};

use crate::config::Config;
use crate::replica::Replica;
use crate::replica::core::disk::Disk;
use crate::replica::core::peer::control_queue::ControlFrame;
use crate::replica::core::peer::{Process, REPLIES};
use crate::replica::core::peers::{Mark, Peers};
use crate::replica::quorum::{
    Confirm, MAX_BARRIERS, Quorum, Refresh, TooManyBarriers, UNSOLICITED,
};
use crate::{Consistency, FrameError, NodeId, Time};

/// A pending wait for `needed` nodes to hold `events`.
#[derive(Clone, Debug)]
pub(super) struct Confirmation {
    needed: usize,
    /// The level from which `needed` is recomputed when the membership changes. `None` for a fixed
    /// number of copies.
    level: Option<Consistency>,
    events: Context,
    /// The peer processes that hold `events`.
    holders: Processes,
    second_round: Option<SecondRound>,
}

/// Maps each node to the nonce of its process.
type Processes = BTreeMap<NodeId, u64>;

/// The second round of a write quorum, which asks the nodes that acknowledged whether they still
/// have the writes.
#[derive(Clone, Debug)]
struct SecondRound {
    /// The processes we asked, except any that went away before responding.
    asked: Processes,
    answered: BTreeSet<NodeId>,
    number: u64,
    /// A query for all members' full contexts, used instead of confirmation requests if too few
    /// peers support those.
    refresh: Option<Refresh>,
}

impl Confirmation {
    /// Returns `true` if a second round is needed, because the acknowledging processes may not have
    /// been running at the same time.
    fn needs_second_round(&self) -> bool {
        holds!("write-quorum-is-reconfirmed") && self.needed > 2
    }

    /// Returns `others`, preceded by this node if its own copy of the writes counts.
    fn with_local<'a>(
        &self,
        others: &'a Processes,
        config: &'a Config,
        disk: &Disk,
    ) -> impl Iterator<Item = &'a NodeId> + Clone + use<'a> {
        let local = disk.confirms(&self.events).then_some(&config.node);
        local.into_iter().chain(others.keys())
    }

    /// Returns `true` if the second round is waiting for a response from `node`.
    fn awaits(&self, node: &NodeId) -> bool {
        let round = self.second_round.as_ref();
        round.is_some_and(|round| round.asked.contains_key(node) && !round.answered.contains(node))
    }

    /// Returns whether the second round has fallen back to querying all members for their contexts.
    pub(super) fn uses_refresh(&self) -> bool {
        self.second_round
            .as_ref()
            .is_some_and(|second_round| second_round.refresh.is_some())
    }
}

impl Quorum {
    /// Asks `node` whether it has all our writes, and returns the request number.
    pub(crate) fn request_confirmation(
        &mut self,
        node: &NodeId,
        config: &Config,
        here: &Context,
        peers: &mut Peers,
    ) -> u64 {
        // Use a new number, so that a late response to an earlier request can't confirm newer
        // writes.
        self.last += 1;
        let number = self.last;
        let newest = here.max(config.replica);
        if let Ok(process) = peers.process_mut(node) {
            process.control.add_confirm_request(number, newest);
        }
        number
    }

    /// Asks the peers in other regions whether they have our writes. We don't push to them, so they
    /// send no acknowledgements.
    pub(crate) fn request_remote_confirmations(
        &mut self,
        config: &Config,
        here: &Context,
        peers: &mut Peers,
    ) {
        let far = peers.values().filter(|peer| peer.in_remote_region);
        let far: Vec<NodeId> = far.map(|peer| peer.node.clone()).collect();
        for node in far {
            self.request_confirmation(&node, config, here, peers);
        }
    }

    /// Updates pending confirmations after a frame from `node` or its disconnection. It may now
    /// have more of the writes, or be a different process.
    pub(crate) fn update_holder(
        &mut self,
        node: &NodeId,
        config: &Config,
        disk: &Disk,
        peers: &mut Peers,
    ) {
        if self.confirmations.is_empty() {
            return;
        }
        for confirmation in self.confirmations.values_mut() {
            let nonce = peers.holder_nonce(node, &confirmation.events, disk);
            if confirmation.holders.get(node).copied() != nonce {
                match nonce {
                    Some(nonce) => drop(confirmation.holders.insert(node.clone(), nonce)),
                    None => drop(confirmation.holders.remove(node)),
                }
                if let Some(second_round) = &mut confirmation.second_round
                    && !second_round.answered.contains(node)
                    && second_round.asked.get(node).copied() != nonce
                {
                    second_round.asked.remove(node);
                }
            }
        }
        self.update_second_rounds(config, disk, peers);
    }

    /// Recomputes the holders of every pending confirmation, for example after a membership change.
    pub(crate) fn update_all_holders(&mut self, config: &Config, disk: &Disk, peers: &mut Peers) {
        for confirmation in self.confirmations.values_mut() {
            confirmation.holders = peers.holders(&confirmation.events, disk);
            if let Some(level) = confirmation.level {
                confirmation.needed = level.needed(peers.member_count());
            }
            if let Some(second_round) = &mut confirmation.second_round {
                if confirmation.level.is_some() {
                    let is_member = |node: &NodeId| peers.get(node).is_some_and(|p| p.member);
                    second_round.asked.retain(|node, _| is_member(node));
                }
                let (holders, answered) = (&confirmation.holders, &second_round.answered);
                let runs = |node: &NodeId, nonce: u64| holders.get(node) == Some(&nonce);
                let counts = |node: &NodeId, nonce| answered.contains(node) || runs(node, nonce);
                second_round
                    .asked
                    .retain(|node, nonce| counts(node, *nonce));
            }
        }
        self.update_second_rounds(config, disk, peers);
    }

    /// Returns `true` if any second round is waiting for a response from `node`.
    pub(crate) fn awaits_reconfirmation(&self, node: &NodeId) -> bool {
        self.confirmations.values().any(|of| of.awaits(node))
    }

    /// Restarts the second rounds that `node` has failed to answer, if more nodes have acknowledged
    /// the writes in the meantime. Otherwise a node that fails between the two rounds would block
    /// them until its connection times out.
    pub(crate) fn restart_second_rounds(
        &mut self,
        node: &NodeId,
        config: &Config,
        disk: &Disk,
        peers: &mut Peers,
    ) {
        let is_stalled = |confirmation: &Confirmation| {
            confirmation.second_round.as_ref().is_some_and(|round| {
                let mut holders = confirmation.holders.keys();
                holders.any(|holder| !round.asked.contains_key(holder))
                    && self.acknowledged_by(confirmation, config, disk).len() < confirmation.needed
            })
        };
        let stalled = self.confirmations.iter().filter(|(_, of)| {
            of.awaits(node) && is_stalled(of) && holds!("stalled-reconfirmation-asks-others")
        });
        let stalled: Vec<Confirm> = stalled.map(|(confirm, _)| *confirm).collect();
        for confirm in stalled {
            self.cancel_second_round(confirm);
        }
        self.update_second_rounds(config, disk, peers);
    }

    /// Starts the second round for confirmations that have enough acknowledgements. If too few of
    /// the processes asked are still running, cancels the round and waits for other holders.
    fn update_second_rounds(&mut self, config: &Config, disk: &Disk, peers: &mut Peers) {
        let mut to_ask = Vec::new();
        let mut to_end = Vec::new();
        let mut lacks_voters = false;
        for (confirm, confirmation) in &self.confirmations {
            let second_round = confirmation.second_round.as_ref();
            let needs_second_round = confirmation.needs_second_round();
            if needs_second_round
                && second_round.is_some_and(|of| {
                    self.is_satisfied(confirmation, &of.asked, config, disk, peers)
                })
            {
                continue;
            }
            to_end.extend(second_round.map(|_| *confirm));
            let holders = &confirmation.holders;
            if !self.is_satisfied(confirmation, holders, config, disk, peers) {
                lacks_voters |=
                    confirmation.with_local(holders, config, disk).count() >= confirmation.needed;
            } else if needs_second_round {
                to_ask.push((*confirm, confirmation.clone()));
            }
        }
        for confirm in to_end {
            self.cancel_second_round(confirm);
        }
        for (confirm, confirmation) in to_ask {
            let second_round = self.start_second_round(confirmation, config, disk, peers);
            if let Some(confirmation) = self.confirmations.get_mut(&confirm) {
                confirmation.second_round = Some(second_round);
            }
        }
        self.poll_voters(lacks_voters, peers);
    }

    /// Asks the nodes that acknowledged the writes of `confirmation` whether they still have them.
    /// Later writes are not required. If too few of these nodes support such a request, asks all
    /// members for their contexts instead.
    fn start_second_round(
        &mut self,
        confirmation: Confirmation,
        config: &Config,
        disk: &Disk,
        peers: &mut Peers,
    ) -> SecondRound {
        let newest = confirmation.events.max(config.replica);
        let takes = |node: &NodeId| {
            let process = peers.process(node);
            process.is_some_and(|process| process.features & REPLIES != 0)
        };
        let mut asked = confirmation.holders.clone();
        asked.retain(|node, _| takes(node));
        let answered = BTreeSet::new();
        if !self.is_satisfied(&confirmation, &asked, config, disk, peers) {
            let refresh = self.query_all(peers);
            return SecondRound {
                asked: confirmation.holders,
                answered,
                number: refresh.0,
                refresh: Some(refresh),
            };
        }
        self.last += 1;
        let number = self.last;
        for node in asked.keys() {
            if let Ok(process) = peers.process_mut(node) {
                process.control.add_confirm_request(number, newest);
            }
        }
        SecondRound {
            asked,
            answered,
            number,
            refresh: None,
        }
    }

    fn cancel_second_round(&mut self, confirm: Confirm) {
        let confirmation = self.confirmations.get_mut(&confirm);
        let second_round = confirmation.and_then(|confirmation| confirmation.second_round.take());
        if let Some(refresh) = second_round.and_then(|second_round| second_round.refresh) {
            self.end_refresh(refresh);
        }
    }

    /// Records that the process `nonce` of `node` has confirmed request `number`, in every pending
    /// second round that asked this process.
    fn record_reconfirmation(&mut self, node: &NodeId, nonce: u64, number: u64) {
        let confirmations = self.confirmations.values_mut();
        for second_round in
            confirmations.filter_map(|confirmation| confirmation.second_round.as_mut())
        {
            // Ignore a response to an earlier request, because it predates at least one of the
            // acknowledgements that this round is checking.
            let is_asked =
                second_round.number <= number || !holds!("confirmation-matches-its-request");
            if is_asked && second_round.asked.get(node) == Some(&nonce) {
                second_round.answered.insert(node.clone());
            }
        }
    }

    /// Returns the nodes that hold the writes of `confirmation`, including nodes that don't count
    /// towards read quorums.
    fn acknowledged_by(
        &self,
        confirmation: &Confirmation,
        config: &Config,
        disk: &Disk,
    ) -> Vec<NodeId> {
        let is_held = disk.confirms(&confirmation.events);
        let own = || is_held.then(|| config.node.clone()).into_iter();
        match &confirmation.second_round {
            None => {
                let holders = confirmation.holders.keys().cloned();
                // Report one node fewer than required until the holders have been asked a second
                // time, so that the write does not count as confirmed yet.
                let max = match confirmation.needs_second_round() {
                    true => confirmation.needed - 1,
                    false => usize::MAX,
                };
                own().chain(holders).take(max).collect()
            }
            Some(second_round) => {
                let refresh = second_round.refresh.as_ref();
                let responses = refresh.and_then(|refresh| self.refreshes.get(refresh));
                let has_answered = |(node, asked): &(&NodeId, &u64)| {
                    let response = responses.and_then(|responses| responses.get(*node));
                    second_round.answered.contains(*node)
                        || response.is_some_and(|response| response.nonce == **asked)
                };
                let answered = second_round.asked.iter().filter(has_answered);
                let answered = answered.map(|(node, _)| node.clone());
                own().chain(answered).collect()
            }
        }
    }

    /// Returns true if `others` and this node together satisfy `confirmation`.
    fn is_satisfied(
        &self,
        confirmation: &Confirmation,
        others: &Processes,
        config: &Config,
        disk: &Disk,
        peers: &Peers,
    ) -> bool {
        let holders = confirmation.with_local(others, config, disk);
        holders.clone().count() >= confirmation.needed
            && (confirmation.level.is_none() || self.has_enough_voters(holders, config, peers))
    }
}

impl Peers {
    /// Responds to the confirmation requests whose events have all arrived.
    pub(crate) fn answer_confirm_requests(&mut self, here: &Context) {
        if self.marked(Mark::Asks).is_empty() {
            return;
        }
        for node in self.marked(Mark::Asks).clone() {
            let Ok(process) = self.process_mut(&node) else {
                continue;
            };
            let seen = here.get(process.replica).map_or(0, Seqs::prefix);
            let pending = &mut process.comparison.pending;
            let answered = pending.take_if(|(_, newest)| *newest <= seen);
            if let Some((number, _)) = answered {
                process.control.add(ControlFrame::Has(number));
            }
            let waits = process.comparison.pending.is_some();
            self.mark(Mark::Asks, &node, waits);
        }
    }

    /// Returns the other members whose current processes reported having `events`.
    fn holders(&self, events: &Context, disk: &Disk) -> Processes {
        let holder = |node: &NodeId| Some((node.clone(), self.holder_nonce(node, events, disk)?));
        self.other_members().filter_map(holder).collect()
    }

    /// Returns the nonce of `node`'s process if it is a member and reported having `events`.
    fn holder_nonce(&self, node: &NodeId, events: &Context, disk: &Disk) -> Option<u64> {
        let peer = self.get(node).filter(|peer| peer.is_counted())?;
        // Never count a read replica. It may be using the name of a past member that was never
        // removed.
        let counts =
            |process: &&Process| !process.is_reader() || !holds!("read-replica-never-confirms");
        let process = peer.process.as_ref().filter(counts)?;
        let has = match disk.acknowledges() {
            true => events.is_subset(&process.kept),
            false => process.known.has_all(events),
        };
        has.then_some(process.nonce)
    }
}

impl Replica {
    /// Starts waiting until `needed` nodes, including this one, have all of this replica's writes
    /// so far. The caller must release the barrier with [`end_confirm`](Self::end_confirm).
    ///
    /// # Errors
    ///
    /// Returns [`TooManyBarriers`] if [`MAX_BARRIERS`] confirmations are already pending.
    #[doc(alias = "write quorum")]
    pub fn begin_confirm(&mut self, needed: usize) -> Result<Confirm, TooManyBarriers> {
        self.begin_confirmation(needed, None)
    }

    /// Like [`begin_confirm`](Self::begin_confirm), for a consistency level. The writes are
    /// confirmed when [`confirmed_by`](Self::confirmed_by) returns as many nodes as `level` needs
    /// of the current [`nodes`](Self::nodes).
    ///
    /// Use this for majorities. It follows changes of the members, and nodes that have never had
    /// a vote cannot turn the minority side of a partition into a majority.
    ///
    /// # Errors
    ///
    /// [`TooManyBarriers`] if [`MAX_BARRIERS`] confirmations are already waiting.
    pub fn begin_confirm_at(&mut self, level: Consistency) -> Result<Confirm, TooManyBarriers> {
        let is_relative = matches!(level, Consistency::Majority { .. } | Consistency::All);
        self.begin_confirmation(level.needed(self.nodes()), is_relative.then_some(level))
    }

    /// Returns the nodes that have the writes of `confirm`, starting with this one if it counts.
    /// The writes are confirmed once the list reaches the required length.
    pub fn confirmed_by(&self, confirm: Confirm) -> Vec<NodeId> {
        let Some(confirmation) = self.quorum.confirmations.get(&confirm) else {
            return Vec::new();
        };
        // A node that has not joined yet does not know how many nodes a majority is.
        if confirmation.level.is_some() && !self.startup.has_joined() {
            return Vec::new();
        }
        let mut nodes = self
            .quorum
            .acknowledged_by(confirmation, &self.config, &self.disk);
        if confirmation.level.is_some()
            && !self
                .quorum
                .has_enough_voters(nodes.iter(), &self.config, &self.peers)
        {
            nodes.retain(|node| self.quorum.has_voted(node, &self.config));
        }
        nodes
    }

    /// Releases `confirm`, whether or not it has completed.
    pub fn end_confirm(&mut self, confirm: Confirm) {
        self.quorum.cancel_second_round(confirm);
        self.quorum.confirmations.remove(&confirm);
        if self.quorum.confirmations.is_empty() {
            self.quorum.poll_voters(false, &mut self.peers);
        }
    }

    fn begin_confirmation(
        &mut self,
        needed: usize,
        level: Option<Consistency>,
    ) -> Result<Confirm, TooManyBarriers> {
        if self.quorum.confirmations.len() >= MAX_BARRIERS {
            return Err(TooManyBarriers);
        }
        self.quorum.last += 1;
        let confirm = Confirm(self.quorum.last);
        let events = self.keys.context().restrict([self.config.replica]);
        let confirmation = Confirmation {
            needed,
            level,
            holders: self.peers.holders(&events, &self.disk),
            events,
            second_round: None,
        };
        self.quorum.confirmations.insert(confirm, confirmation);
        self.quorum.request_remote_confirmations(
            &self.config,
            self.keys.context(),
            &mut self.peers,
        );
        self.peers.expedite_pushes();
        self.quorum
            .update_second_rounds(&self.config, &self.disk, &mut self.peers);
        Ok(confirm)
    }

    /// Handles `node`'s response to our confirmation request `number`, and records that the node
    /// has received the writes that we asked about.
    pub(super) fn handle_confirm_response(
        &mut self,
        now: Time,
        node: &NodeId,
        number: u64,
    ) -> Result<(), FrameError> {
        if number > self.quorum.last {
            return Err(FrameError::Untrue(UNSOLICITED));
        }
        let process = self.peers.process_mut(node)?;
        let nonce = process.nonce;
        let request = &mut process.comparison.confirm;
        if let Some(request) = request.take_if(|request| request.number <= number) {
            let mut has = Context::new();
            has.set(self.config.replica, Seqs::up_to(request.newest));
            self.peers.process_mut(node)?.known.add_reported(&has);
            self.regions.record_lag(now, node, number, &self.peers);
        }
        self.quorum.record_reconfirmation(node, nonce, number);
        Ok(())
    }
}
