//! Write and read quorums.
//!
//! A *confirmation* waits until other nodes have our writes. A *refresh* waits until we have
//! theirs. Both are called barriers.
//!
//! # Votes
//!
//! Votes belong to nodes, but an acknowledgement is only valid while the process that sent it is
//! running. A new process may have lost writes that its node acknowledged, as is always possible in
//! an in-memory store. It has no vote in reads until it has the events that a majority of the other
//! nodes had after it started. Otherwise a read from B and C would miss a write confirmed by A and
//! B if B restarted in between.
//!
//! # Second round
//!
//! Counting acknowledgements is not enough either. Suppose there are five nodes. B acknowledges a
//! write from A, restarts, and regains its vote from C, D and E, none of which has the write. Then
//! C acknowledges. A has not noticed the restart and counts A, B and C, yet a read from B, D and E
//! misses the write.
//!
//! Enough processes must hold the write at the same moment. We therefore ask the nodes that
//! acknowledged a second time, and count them only if the same process responds. If only one other
//! node is needed, its acknowledgement is such a moment, so the second round is skipped.

pub(super) mod gaps;
mod voters;

use std::collections::{BTreeMap, BTreeSet};

use crdt_core::{Context, Dot, Seqs, holds};

use crate::config::Config;
use crate::replica::Replica;
use crate::replica::local::disk::Disk;
use crate::replica::peer::due::Due;
use crate::replica::peer::{Peer, Process, REPLIES};
use crate::replica::peers::{Mark, Peers};
use crate::replica::quorum::voters::Voters;
use crate::time::Time;
use crate::wire::frame::{Answer, FrameError};
use crate::{Consistency, NodeId};

/// Maximum number of pending barriers of each kind (confirmations and refreshes).
pub const MAX_BARRIERS: usize = 4096;

/// Handle for a pending quorum read. See [`Replica::begin_refresh`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Refresh(u64);

/// Handle for a pending write confirmation. See [`Replica::begin_confirm`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Confirm(u64);

/// Error returned when [`MAX_BARRIERS`] barriers are already pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{MAX_BARRIERS} calls wait for other nodes already: wait for some of them first")]
pub struct TooManyBarriers;

/// Responses to a context query, by node.
type Statements = BTreeMap<NodeId, Statement>;

#[derive(Clone, Debug)]
struct Statement {
    /// Nonce of the responding process.
    nonce: u64,
    votes: bool,
    context: Context,
    lacking: Lacking,
}

/// The part of a reported context that we were missing at the last check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lacking {
    Nothing,
    /// The first missing event. The rest need not be checked until it arrives.
    Event(Dot),
    Seals,
}

impl Lacking {
    fn of(stated: &Context, here: &Context) -> Self {
        let mut events = stated.without(here);
        match events.next() {
            Some((origin, first, _)) => Self::Event(Dot::new(origin, first)),
            None if stated.has_seals_in(here) => Self::Nothing,
            None => Self::Seals,
        }
    }
}

#[derive(Clone, Debug)]
struct Confirmation {
    needed: usize,
    /// The level from which `needed` is recomputed when the membership changes. `None` for a fixed
    /// number of copies.
    level: Option<Consistency>,
    events: Context,
    /// The peer processes that hold `events`.
    holders: Processes,
    again: Option<Again>,
}

/// Maps each node to the nonce of its process.
type Processes = BTreeMap<NodeId, u64>;

/// The second round of a confirmation, sent to the nodes that acknowledged.
#[derive(Clone, Debug)]
struct Again {
    /// The processes we asked, except any that went away before responding.
    asked: Processes,
    answered: BTreeSet<NodeId>,
    number: u64,
    /// Fallback query for all members' contexts, used if too few support the short request.
    refresh: Option<Refresh>,
}

impl Confirmation {
    /// Returns `true` if a second round is needed, because the acknowledging processes may not have
    /// been running at the same time.
    fn is_asked_again(&self) -> bool {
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
}

/// This process's voting status and pending barriers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Quorum {
    votes: bool,
    /// We restarted from a disk that has everything we acknowledged, except perhaps one commit.
    is_in_doubt: bool,
    voters: Voters,
    /// The responses received since each refresh began. A query covers the newest refresh at the
    /// time it is sent, and its response counts for all refreshes up to that one.
    refreshes: BTreeMap<Refresh, Statements>,
    confirmations: BTreeMap<Confirm, Confirmation>,
    last: u64,
    /// Responses that include events or seals we are still missing.
    incomplete: Vec<(Refresh, NodeId)>,
    /// Minimum number of responses that must arrive or become complete before this process could
    /// gain its vote. Avoids needless recounts.
    awaited: usize,
}

const NOT_ASKED: &str = "an answer to what was not asked";

/// The refresh through which a new process gains its vote.
const RECOVERY: Refresh = Refresh(0);

impl Quorum {
    /// Creates the initial state. Set `votes` if this node can't have lost acknowledged writes.
    pub(crate) fn new(votes: bool) -> Self {
        let recovery = (!votes).then(|| (RECOVERY, Statements::new()));
        Self {
            votes,
            refreshes: recovery.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Returns the state to use after a reset. Numbering continues, so that callers still waiting
    /// on old barriers don't mistake new ones for theirs.
    pub(crate) fn reset(&self) -> Self {
        Self {
            last: self.last,
            voters: self.voters.reset(),
            ..Self::new(false)
        }
    }

    pub(crate) fn votes(&self) -> bool {
        self.votes
    }

    /// Returns the latest number assigned to a barrier or request.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// Returns `true` if any confirmation is pending.
    pub(crate) fn has_writers(&self) -> bool {
        !self.confirmations.is_empty()
    }

    /// Returns `true` if any refresh other than `RECOVERY` is pending.
    pub(crate) fn has_readers(&self) -> bool {
        self.readers() > 0
    }

    fn readers(&self) -> usize {
        self.refreshes.len() - usize::from(!self.votes)
    }

    /// Returns `true` if some refresh still lacks a response from `node` as a voter.
    pub(crate) fn waits_for(&self, node: &NodeId) -> bool {
        let votes = |statements: &Statements| statements.get(node).is_some_and(|of| of.votes);
        !self.refreshes.values().all(votes)
    }

    /// Records whether the disk that we restarted from may have lost its last commit.
    pub(crate) fn set_in_doubt(&mut self, is_in_doubt: bool) {
        self.is_in_doubt = is_in_doubt;
    }

    pub(crate) fn end_refresh(&mut self, refresh: Refresh) {
        self.refreshes.remove(&refresh);
    }

    /// Records the response of `node` for all refreshes up to number `covers`.
    fn record_statement(&mut self, node: &NodeId, covers: u64, statement: &Statement) {
        for (refresh, statements) in self.refreshes.range_mut(..=Refresh(covers)) {
            if statements.get(node).is_some_and(|earlier| earlier.votes) {
                continue;
            }
            statements.insert(node.clone(), statement.clone());
            self.awaited = self.awaited.saturating_sub(1);
            if statement.lacking != Lacking::Nothing {
                self.incomplete.push((*refresh, node.clone()));
            }
        }
    }

    /// Counts the response of process `nonce` of `node` to request `number` in all second rounds.
    fn record_reconfirmation(&mut self, node: &NodeId, nonce: u64, number: u64) {
        let confirmations = self.confirmations.values_mut();
        for again in confirmations.filter_map(|confirmation| confirmation.again.as_mut()) {
            // A response to an earlier request predates at least one of the acknowledgements.
            let is_asked = again.number <= number || !holds!("confirmation-matches-its-request");
            if is_asked && again.asked.get(node) == Some(&nonce) {
                again.answered.insert(node.clone());
            }
        }
    }

    /// Like [`Replica::begin_refresh`], but for internal use and without a limit.
    pub(crate) fn query_all(&mut self, peers: &mut Peers) -> Refresh {
        self.last += 1;
        let refresh = Refresh(self.last);
        self.refreshes.insert(refresh, Statements::new());
        let processes = peers.processes_mut();
        for process in processes.filter(|process| !process.is_reader()) {
            process.due.add(Due::Query);
        }
        refresh
    }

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
            process.due.ask_whether_it_has(number, newest);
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
        let far = peers.values().filter(|peer| peer.is_far);
        let far: Vec<NodeId> = far.map(|peer| peer.node.clone()).collect();
        for node in far {
            self.request_confirmation(&node, config, here, peers);
        }
    }

    /// Returns the nodes that hold the writes of `confirmation`, with or without a vote.
    fn acknowledged_by(
        &self,
        confirmation: &Confirmation,
        config: &Config,
        disk: &Disk,
    ) -> Vec<NodeId> {
        let is_held = disk.confirms(&confirmation.events);
        let own = || is_held.then(|| config.node.clone()).into_iter();
        match &confirmation.again {
            None => {
                let holders = confirmation.holders.keys().cloned();
                // Stay one short of the quorum until the second round completes.
                let most = match confirmation.is_asked_again() {
                    true => confirmation.needed - 1,
                    false => usize::MAX,
                };
                own().chain(holders).take(most).collect()
            }
            Some(again) => {
                let refresh = again.refresh.as_ref();
                let statements = refresh.and_then(|refresh| self.refreshes.get(refresh));
                let has_answered = |(node, asked): &(&NodeId, &u64)| {
                    let statement = statements.and_then(|statements| statements.get(*node));
                    again.answered.contains(*node)
                        || statement.is_some_and(|statement| statement.nonce == **asked)
                };
                let answered = again.asked.iter().filter(has_answered);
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

    fn cancel_second_round(&mut self, confirm: Confirm) {
        let confirmation = self.confirmations.get_mut(&confirm);
        let again = confirmation.and_then(|confirmation| confirmation.again.take());
        if let Some(refresh) = again.and_then(|again| again.refresh) {
            self.end_refresh(refresh);
        }
    }

    /// Asks the holders of `confirmation` whether they still have its writes. They need not have
    /// later ones. If too few support that question, asks all members for their contexts.
    fn start_second_round(
        &mut self,
        confirmation: Confirmation,
        config: &Config,
        disk: &Disk,
        peers: &mut Peers,
    ) -> Again {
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
            return Again {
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
                process.due.ask_whether_it_has(number, newest);
            }
        }
        Again {
            asked,
            answered,
            number,
            refresh: None,
        }
    }

    /// Starts the second round for confirmations that have enough acknowledgements. If too few of
    /// the processes asked are still running, cancels the round and waits for other holders.
    fn update_second_rounds(&mut self, config: &Config, disk: &Disk, peers: &mut Peers) {
        let mut to_ask = Vec::new();
        let mut to_end = Vec::new();
        let mut lacks_voters = false;
        for (confirm, confirmation) in &self.confirmations {
            let again = confirmation.again.as_ref();
            let is_asked_again = confirmation.is_asked_again();
            if is_asked_again
                && again.is_some_and(|of| {
                    self.is_satisfied(confirmation, &of.asked, config, disk, peers)
                })
            {
                continue;
            }
            to_end.extend(again.map(|_| *confirm));
            let holders = &confirmation.holders;
            if !self.is_satisfied(confirmation, holders, config, disk, peers) {
                lacks_voters |=
                    confirmation.with_local(holders, config, disk).count() >= confirmation.needed;
            } else if is_asked_again {
                to_ask.push((*confirm, confirmation.clone()));
            }
        }
        for confirm in to_end {
            self.cancel_second_round(confirm);
        }
        for (confirm, confirmation) in to_ask {
            let again = self.start_second_round(confirmation, config, disk, peers);
            if let Some(confirmation) = self.confirmations.get_mut(&confirm) {
                confirmation.again = Some(again);
            }
        }
        self.poll_voters(lacks_voters, peers);
    }

    /// Recomputes the holders of every pending confirmation, for example after a membership change.
    pub(crate) fn update_all_holders(&mut self, config: &Config, disk: &Disk, peers: &mut Peers) {
        for confirmation in self.confirmations.values_mut() {
            confirmation.holders = peers.holders(&confirmation.events, disk);
            if let Some(level) = confirmation.level {
                confirmation.needed = level.needed(peers.member_count());
            }
            if let Some(again) = &mut confirmation.again {
                if confirmation.level.is_some() {
                    let is_member = |node: &NodeId| peers.get(node).is_some_and(|p| p.member);
                    again.asked.retain(|node, _| is_member(node));
                }
                let (holders, answered) = (&confirmation.holders, &again.answered);
                let runs = |node: &NodeId, nonce: u64| holders.get(node) == Some(&nonce);
                let counts = |node: &NodeId, nonce| answered.contains(node) || runs(node, nonce);
                again.asked.retain(|node, nonce| counts(node, *nonce));
            }
        }
        self.update_second_rounds(config, disk, peers);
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
                if let Some(again) = &mut confirmation.again
                    && !again.answered.contains(node)
                    && again.asked.get(node).copied() != nonce
                {
                    again.asked.remove(node);
                }
            }
        }
        self.update_second_rounds(config, disk, peers);
    }

    /// Returns the context that `node` reported for `refresh`.
    pub(crate) fn reported_context(&self, refresh: Refresh, node: &NodeId) -> Option<&Context> {
        let statements = self.refreshes.get(&refresh)?;
        Some(&statements.get(node)?.context)
    }

    /// Returns the nodes whose events reported for `refresh` have all arrived, and whether each one
    /// votes.
    fn caught_up_with<'a>(
        &'a self,
        refresh: Refresh,
        peers: &'a Peers,
    ) -> impl Iterator<Item = (&'a NodeId, bool)> {
        let statements = self.refreshes.get(&refresh);
        let statement = move |node: &NodeId| statements.and_then(|all| all.get(node));
        peers.other_members().filter_map(move |node| {
            let of = statement(node)?;
            // Otherwise a read could miss a confirmed write that is still in flight.
            let is_here =
                of.lacking == Lacking::Nothing || !holds!("quorum-read-waits-for-reported-events");
            is_here.then_some((node, of.votes))
        })
    }

    /// Returns when to query `peer` again, in case a frame was lost or it has since gained its
    /// vote.
    pub(crate) fn next_query_at(&self, peer: &Peer, config: &Config) -> Option<Time> {
        let timing = config.timing;
        let process = peer.process.as_ref()?;
        let asked = process.comparison.question.as_ref()?;
        let soon = !asked.answered || self.has_readers();
        let wait = match soon {
            true => timing.hold,
            false => timing.exchange_idle,
        };
        let due = process.due.contains(&Due::Query) || !self.waits_for(&peer.node);
        (!due).then_some(asked.at + wait)
    }

    /// Rechecks incomplete responses after events have arrived. Returns `true` if this process may
    /// now qualify for its vote.
    pub(crate) fn recheck_incomplete(&mut self, here: &Context) -> bool {
        let Self {
            incomplete,
            refreshes,
            awaited,
            ..
        } = self;
        incomplete.retain(|(refresh, node)| {
            let statements = refreshes.get_mut(refresh);
            let Some(of) = statements.and_then(|statements| statements.get_mut(node)) else {
                return false;
            };
            let may_be_here = match of.lacking {
                Lacking::Nothing => return false,
                Lacking::Event(event) => here.contains(event),
                Lacking::Seals => true,
            };
            if may_be_here {
                of.lacking = Lacking::of(&of.context, here);
            }
            let is_here = of.lacking == Lacking::Nothing;
            *awaited = awaited.saturating_sub(usize::from(is_here));
            !is_here
        });
        *awaited == 0
    }

    /// Grants this process its vote if it has the events that a majority of the other members had
    /// after it started, provided that those members vote. Having the events of all members is also
    /// enough, because a write that none of them has is lost anyway. Returns true if the vote was
    /// granted although confirmed writes may have been lost.
    ///
    /// A process that only doubts its last commit also counts members without a vote. One power
    /// failure can put all nodes in doubt, and must not be recorded as a loss of confirmed writes.
    fn update_vote(&mut self, peers: &Peers) -> bool {
        if self.votes {
            return false;
        }
        let others = peers.other_members().count();
        let (all, voters) = self
            .caught_up_with(RECOVERY, peers)
            .fold((0, 0), |(all, voters), (_, votes)| {
                (all + 1, voters + usize::from(votes || self.is_in_doubt))
            });
        // Otherwise a majority read could count a process that lost a confirmed write when it
        // restarted.
        let enough = if holds!("vote-needs-majority-state") {
            others / 2
        } else {
            0
        };
        let gains_vote = all == others || voters > enough || !holds!("vote-needs-catch-up");
        if gains_vote {
            self.votes = true;
            self.end_refresh(RECOVERY);
        }
        // Each response raises either count by at most one.
        self.awaited = (others - all).min(enough + 1 - voters.min(enough));
        gains_vote && voters <= enough
    }
}

impl Peers {
    /// Returns the nonce of `node`'s process if it is a member and reported having `events`.
    fn holder_nonce(&self, node: &NodeId, events: &Context, disk: &Disk) -> Option<u64> {
        let peer = self.get(node).filter(|peer| peer.is_counted())?;
        // A read replica may be using the name of a past member that was never removed.
        let counts =
            |process: &&Process| !process.is_reader() || !holds!("read-replica-never-confirms");
        let process = peer.process.as_ref().filter(counts)?;
        let has = match disk.acknowledges() {
            true => events.is_subset(&process.kept),
            false => process.known.has_all(events),
        };
        has.then_some(process.nonce)
    }

    /// Returns the other members whose current processes reported having `events`.
    fn holders(&self, events: &Context, disk: &Disk) -> Processes {
        let holder = |node: &NodeId| Some((node.clone(), self.holder_nonce(node, events, disk)?));
        self.other_members().filter_map(holder).collect()
    }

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
            let awaited = &mut process.comparison.awaited;
            let answered = awaited.take_if(|(_, newest)| *newest <= seen);
            if let Some((number, _)) = answered {
                process.due.add(Due::Has(number));
            }
            let waits = process.comparison.awaited.is_some();
            self.mark(Mark::Asks, &node, waits);
        }
    }
}

impl Replica {
    /// Returns the set of events that this replica has seen.
    pub fn context(&self) -> &Context {
        self.keys.context()
    }

    /// Returns `true` if this replica has seen all of `events`.
    pub fn has_seen(&self, events: &Context) -> bool {
        events.is_subset(self.keys.context())
    }

    /// Starts waiting until `needed` nodes, including this one, have all of this replica's writes
    /// so far. The caller must release the barrier with [`end_confirm`](Self::end_confirm).
    ///
    /// # Errors
    ///
    /// Returns [`TooManyBarriers`] if [`MAX_BARRIERS`] confirmations are already pending.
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
            again: None,
        };
        self.quorum.confirmations.insert(confirm, confirmation);
        self.quorum.request_remote_confirmations(
            &self.config,
            self.keys.context(),
            &mut self.peers,
        );
        self.peers.hurry_pushes();
        self.quorum
            .update_second_rounds(&self.config, &self.disk, &mut self.peers);
        Ok(confirm)
    }

    /// Returns the nodes that have the writes of `confirm`, starting with this one if it counts.
    /// The writes are confirmed once the list reaches the required length.
    pub fn confirmed_by(&self, confirm: Confirm) -> Vec<NodeId> {
        let Some(confirmation) = self.quorum.confirmations.get(&confirm) else {
            return Vec::new();
        };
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

    /// Handles a peer's response that it has the events of confirmation request `number`.
    fn has_answered(&mut self, now: Time, node: &NodeId, number: u64) -> Result<(), FrameError> {
        if number > self.quorum.last {
            return Err(FrameError::Untrue(NOT_ASKED));
        }
        let process = self.peers.process_mut(node)?;
        let nonce = process.nonce;
        let question = &mut process.comparison.confirm;
        if let Some(question) = question.take_if(|question| question.number <= number) {
            let mut has = Context::new();
            has.set(self.config.replica, Seqs::up_to(question.newest));
            self.peers.process_mut(node)?.known.say(&has);
            self.regions.record_lag(now, node, number, &self.peers);
        }
        self.quorum.record_reconfirmation(node, nonce, number);
        Ok(())
    }

    /// Releases `confirm`, whether or not it has completed.
    pub fn end_confirm(&mut self, confirm: Confirm) {
        self.quorum.cancel_second_round(confirm);
        self.quorum.confirmations.remove(&confirm);
        if self.quorum.confirmations.is_empty() {
            self.quorum.poll_voters(false, &mut self.peers);
        }
    }

    /// Returns `true` if this process has a vote in quorum reads.
    pub fn votes(&self) -> bool {
        self.quorum.votes
    }

    /// Starts a quorum read by querying the other nodes for their current contexts. The caller must
    /// release the barrier with [`end_refresh`](Self::end_refresh).
    ///
    /// # Errors
    ///
    /// Returns [`TooManyBarriers`] if [`MAX_BARRIERS`] refreshes are already pending.
    pub fn begin_refresh(&mut self) -> Result<Refresh, TooManyBarriers> {
        let questions = self.quorum.confirmations.values();
        let questions = questions.filter_map(|confirmation| confirmation.again.as_ref()?.refresh);
        let internal = questions.count() + usize::from(self.quorum.voters.is_polling());
        if self.quorum.readers() - internal >= MAX_BARRIERS {
            return Err(TooManyBarriers);
        }
        Ok(self.quorum.query_all(&mut self.peers))
    }

    /// Returns the voting nodes that responded to `refresh` and whose reported events have all
    /// arrived. This node comes first, if it votes.
    pub fn refreshed_by(&self, refresh: Refresh) -> Vec<NodeId> {
        let own = self.quorum.votes.then_some(&self.config.node);
        let others = self
            .quorum
            .caught_up_with(refresh, &self.peers)
            .filter(|(_, votes)| *votes);
        let all = own.into_iter().chain(others.map(|(node, _)| node));
        all.cloned().collect()
    }

    /// Releases `refresh`, whether or not it has completed.
    pub fn end_refresh(&mut self, refresh: Refresh) {
        self.quorum.end_refresh(refresh);
    }

    /// Handles a peer's response to request `number`.
    pub(crate) fn answered(
        &mut self,
        now: Time,
        node: &NodeId,
        number: u64,
        answer: Answer,
        votes: bool,
    ) -> Result<(), FrameError> {
        let hashes = self.keys.hashes();
        let process = self.peers.process_mut(node)?;
        let answer = match answer {
            Answer::Has => return self.has_answered(now, node, number),
            Answer::Moved { since, moved, hash } => {
                let Some(context) = process.replied(since, &moved, hash, &hashes) else {
                    return Ok(()); // The query is retried after a timeout.
                };
                Answer::Context(context)
            }
            answer => answer,
        };
        if number > process.comparison.questions {
            return Err(FrameError::Untrue(NOT_ASKED));
        }
        let asked = process.comparison.question.as_mut();
        let Some(asked) = asked.filter(|asked| asked.number == number && !asked.answered) else {
            return Ok(()); // Duplicate or stale response.
        };
        asked.answered = true;
        // Count the response only for refreshes that began before the query. Otherwise a read could
        // miss a write confirmed after the query.
        let covers = match holds!("response-covers-only-earlier-requests") {
            true => asked.covers,
            false => u64::MAX,
        };
        let context = match answer {
            Answer::Equal => asked.context.clone(),
            Answer::Context(context) => {
                if self.is_sealed_by(node, &context) {
                    return Ok(());
                }
                self.validator().check_context(&context)?;
                self.keys.adopt_seals(&context);
                context
            }
            _ => {
                self.peers.process_mut(node)?.due.add(Due::Digest);
                return Ok(());
            }
        };
        let newest = self.quorum.refreshes.keys().next_back();
        let uncovered = newest.is_some_and(|newest| *newest > Refresh(covers));
        let lacking = Lacking::of(&context, self.keys.context());
        let process = self.peers.process_mut(node)?;
        let nonce = process.nonce;
        process.states(&context);
        process.comparison.heard = Some(context.clone());
        process.due.add_if(uncovered, Due::Query);
        if lacking != Lacking::Nothing {
            // The missing events are usually in flight, so wait before requesting them.
            let lacking = &mut process.catch_up.lacking;
            lacking.get_or_insert((now, context.clone()));
        }
        let statement = Statement {
            nonce,
            votes,
            context,
            lacking,
        };
        self.quorum.record_statement(node, covers, &statement);
        self.tombstone_gc.schedule(now, &self.keys);
        Ok(())
    }

    /// Grants this process its vote if it qualifies, and records a gap if writes may have been lost.
    pub(crate) fn recover(&mut self, now: Time) {
        if self.quorum.update_vote(&self.peers) {
            self.note_gap(now);
        }
    }
}
