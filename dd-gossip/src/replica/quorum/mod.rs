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
pub(super) mod voters;

use std::collections::{BTreeMap, BTreeSet};

use crdt_core::{Context, Dot, Seqs, holds};

use crate::replica::Replica;
use crate::replica::peer::due::Due;
use crate::replica::peer::{Peer, Process, REPLIES};
use crate::replica::peers::Mark;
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
}

/// This process's voting status and pending barriers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Quorum {
    votes: bool,
    /// We restarted from a disk that has everything we acknowledged, except perhaps one commit.
    pub(crate) is_in_doubt: bool,
    pub(crate) voters: Voters,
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
            holders: self.holders(&events),
            events,
            again: None,
        };
        self.quorum.confirmations.insert(confirm, confirmation);
        self.ask_far_members();
        self.hurry_pushes();
        self.ask_where_enough();
        Ok(confirm)
    }

    /// Asks the peers in other regions whether they have our writes. We don't push to them, so they
    /// send no acknowledgements.
    pub(crate) fn ask_far_members(&mut self) {
        let far = self.peers.values().filter(|peer| peer.is_far);
        let far: Vec<NodeId> = far.map(|peer| peer.node.clone()).collect();
        for node in far {
            self.ask_whether_it_has_all(&node);
        }
    }

    /// Asks `node` whether it has all our writes, and returns the request number.
    pub(crate) fn ask_whether_it_has_all(&mut self, node: &NodeId) -> u64 {
        // Use a new number, so that a late response to an earlier request can't confirm newer
        // writes.
        self.quorum.last += 1;
        let number = self.quorum.last;
        let newest = self.keys.context().max(self.config.replica);
        if let Ok(process) = self.process(node) {
            process.due.ask_whether_it_has(number, newest);
        }
        number
    }

    /// Responds to the confirmation requests whose events have all arrived.
    pub(crate) fn answer_awaited(&mut self) {
        if self.peers.marked(Mark::Asks).is_empty() {
            return;
        }
        let here = self.keys.context().clone();
        for node in self.peers.marked(Mark::Asks).clone() {
            let Ok(process) = self.process(&node) else {
                continue;
            };
            let seen = here.get(process.replica).map_or(0, Seqs::prefix);
            let awaited = &mut process.comparison.awaited;
            let answered = awaited.take_if(|(_, newest)| *newest <= seen);
            if let Some((number, _)) = answered {
                process.due.add(Due::Has(number));
            }
            let waits = process.comparison.awaited.is_some();
            self.peers.mark(Mark::Asks, &node, waits);
        }
    }

    /// Returns the nodes that have the writes of `confirm`, starting with this one if it counts.
    /// The writes are confirmed once the list reaches the required length.
    pub fn confirmed_by(&self, confirm: Confirm) -> Vec<NodeId> {
        let Some(confirmation) = self.quorum.confirmations.get(&confirm) else {
            return Vec::new();
        };
        let mut nodes = self.acknowledged_by(confirmation);
        if confirmation.level.is_some() && !self.has_enough_voters(nodes.iter()) {
            nodes.retain(|node| self.has_voted(node));
        }
        nodes
    }

    /// Returns the nodes that hold the writes of `confirmation`, with or without a vote.
    fn acknowledged_by(&self, confirmation: &Confirmation) -> Vec<NodeId> {
        let is_held = self.disk.confirms(&confirmation.events);
        let own = || is_held.then(|| self.config.node.clone()).into_iter();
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
                let statements = refresh.and_then(|refresh| self.quorum.refreshes.get(refresh));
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

    /// Recomputes the holders of every pending confirmation, for example after a membership change.
    pub(crate) fn ask_holders_again(&mut self) {
        let mut confirmations = std::mem::take(&mut self.quorum.confirmations);
        for confirmation in confirmations.values_mut() {
            confirmation.holders = self.holders(&confirmation.events);
            if let Some(level) = confirmation.level {
                confirmation.needed = level.needed(self.nodes());
            }
            if let Some(again) = &mut confirmation.again {
                if confirmation.level.is_some() {
                    let is_member = |node: &NodeId| self.peers.get(node).is_some_and(|p| p.member);
                    again.asked.retain(|node, _| is_member(node));
                }
                let (holders, answered) = (&confirmation.holders, &again.answered);
                let runs = |node: &NodeId, nonce: u64| holders.get(node) == Some(&nonce);
                let counts = |node: &NodeId, nonce| answered.contains(node) || runs(node, nonce);
                again.asked.retain(|node, nonce| counts(node, *nonce));
            }
        }
        self.quorum.confirmations = confirmations;
        self.ask_where_enough();
    }

    /// Updates pending confirmations after a frame from `node` or its disconnection. It may now
    /// have more of the writes, or be a different process.
    pub(crate) fn note_holder(&mut self, node: &NodeId) {
        if self.quorum.confirmations.is_empty() {
            return;
        }
        let mut confirmations = std::mem::take(&mut self.quorum.confirmations);
        for confirmation in confirmations.values_mut() {
            let nonce = self.holds(node, &confirmation.events);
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
        self.quorum.confirmations = confirmations;
        self.ask_where_enough();
    }

    /// Starts the second round for confirmations that have enough acknowledgements. If too few of
    /// the processes asked are still running, cancels the round and waits for other holders.
    fn ask_where_enough(&mut self) {
        let mut to_ask = Vec::new();
        let mut to_end = Vec::new();
        let mut lacks_voters = false;
        for (confirm, confirmation) in &self.quorum.confirmations {
            let again = confirmation.again.as_ref();
            let is_asked_again = confirmation.is_asked_again();
            if is_asked_again && again.is_some_and(|of| self.is_enough(confirmation, &of.asked)) {
                continue;
            }
            to_end.extend(again.map(|_| *confirm));
            let holders = &confirmation.holders;
            if !self.is_enough(confirmation, holders) {
                lacks_voters |= self.with_own(confirmation, holders).count() >= confirmation.needed;
            } else if is_asked_again {
                to_ask.push((*confirm, confirmation.clone()));
            }
        }
        for confirm in to_end {
            self.end_question(confirm);
        }
        for (confirm, confirmation) in to_ask {
            let again = self.ask_holders(confirmation);
            if let Some(confirmation) = self.quorum.confirmations.get_mut(&confirm) {
                confirmation.again = Some(again);
            }
        }
        self.poll_voters(lacks_voters);
    }

    /// Returns true if `others` and this node together satisfy `confirmation`.
    fn is_enough(&self, confirmation: &Confirmation, others: &Processes) -> bool {
        let holders = self.with_own(confirmation, others);
        holders.clone().count() >= confirmation.needed
            && (confirmation.level.is_none() || self.has_enough_voters(holders))
    }

    /// Returns `others`, preceded by this node if its own copy counts for `confirmation`.
    fn with_own<'a>(
        &'a self,
        confirmation: &Confirmation,
        others: &'a Processes,
    ) -> impl Iterator<Item = &'a NodeId> + Clone + use<'a> {
        let is_held = self.disk.confirms(&confirmation.events);
        let own = is_held.then_some(&self.config.node);
        own.into_iter().chain(others.keys())
    }

    /// Asks the holders of `confirmation` whether they still have its writes. They need not have
    /// later ones. If too few support that question, asks all members for their contexts.
    fn ask_holders(&mut self, confirmation: Confirmation) -> Again {
        let newest = confirmation.events.max(self.config.replica);
        let takes = |node: &NodeId| {
            let process = self.peers.process(node);
            process.is_some_and(|process| process.features & REPLIES != 0)
        };
        let mut asked = confirmation.holders.clone();
        asked.retain(|node, _| takes(node));
        let answered = BTreeSet::new();
        if !self.is_enough(&confirmation, &asked) {
            let refresh = self.ask_all();
            return Again {
                asked: confirmation.holders,
                answered,
                number: refresh.0,
                refresh: Some(refresh),
            };
        }
        self.quorum.last += 1;
        let number = self.quorum.last;
        for node in asked.keys() {
            if let Ok(process) = self.process(node) {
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

    /// Handles a peer's response that it has the events of confirmation request `number`.
    fn has_answered(&mut self, now: Time, node: &NodeId, number: u64) -> Result<(), FrameError> {
        if number > self.quorum.last {
            return Err(FrameError::Untrue(NOT_ASKED));
        }
        let process = self.process(node)?;
        let nonce = process.nonce;
        let question = &mut process.comparison.confirm;
        if let Some(question) = question.take_if(|question| question.number <= number) {
            let has = self.own_up_to(question.newest);
            self.process(node)?.known.say(&has);
            self.note_lag(now, node, number);
        }
        let again = self.quorum.confirmations.values_mut();
        for again in again.filter_map(|confirmation| confirmation.again.as_mut()) {
            // A response to an earlier request predates at least one of the acknowledgements.
            let is_asked = again.number <= number || !holds!("confirmation-matches-its-request");
            if is_asked && again.asked.get(node) == Some(&nonce) {
                again.answered.insert(node.clone());
            }
        }
        Ok(())
    }

    /// Releases `confirm`, whether or not it has completed.
    pub fn end_confirm(&mut self, confirm: Confirm) {
        self.end_question(confirm);
        self.quorum.confirmations.remove(&confirm);
        if self.quorum.confirmations.is_empty() {
            self.poll_voters(false);
        }
    }

    fn end_question(&mut self, confirm: Confirm) {
        let confirmation = self.quorum.confirmations.get_mut(&confirm);
        let again = confirmation.and_then(|confirmation| confirmation.again.take());
        if let Some(refresh) = again.and_then(|again| again.refresh) {
            self.end_refresh(refresh);
        }
    }

    /// Returns the other members whose current processes reported having `events`.
    fn holders(&self, events: &Context) -> Processes {
        let holder = |node: &NodeId| Some((node.clone(), self.holds(node, events)?));
        self.others().filter_map(holder).collect()
    }

    /// Returns the nonce of `node`'s process if it is a member and reported having `events`.
    fn holds(&self, node: &NodeId, events: &Context) -> Option<u64> {
        let peer = self.peers.get(node).filter(|peer| self.is_counted(peer))?;
        // A read replica may be using the name of a past member that was never removed.
        let counts =
            |process: &&Process| !process.is_reader() || !holds!("read-replica-never-confirms");
        let process = peer.process.as_ref().filter(counts)?;
        let has = match self.disk.acknowledges() {
            true => events.is_subset(&process.kept),
            false => process.known.has_all(events),
        };
        has.then_some(process.nonce)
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
        Ok(self.ask_all())
    }

    /// Like [`begin_refresh`](Self::begin_refresh), but for internal use and without a limit.
    pub(crate) fn ask_all(&mut self) -> Refresh {
        self.quorum.last += 1;
        let refresh = Refresh(self.quorum.last);
        self.quorum.refreshes.insert(refresh, Statements::new());
        let processes = self.peers.processes_mut();
        for process in processes.filter(|process| !process.is_reader()) {
            process.due.add(Due::Query);
        }
        refresh
    }

    /// Returns the voting nodes that responded to `refresh` and whose reported events have all
    /// arrived. This node comes first, if it votes.
    pub fn refreshed_by(&self, refresh: Refresh) -> Vec<NodeId> {
        let own = self.quorum.votes.then_some(&self.config.node);
        let others = self.caught_up_with(refresh).filter(|(_, votes)| *votes);
        let all = own.into_iter().chain(others.map(|(node, _)| node));
        all.cloned().collect()
    }

    /// Returns the context that `node` reported for `refresh`.
    pub(crate) fn answer_of(&self, refresh: Refresh, node: &NodeId) -> Option<&Context> {
        let statements = self.quorum.refreshes.get(&refresh)?;
        Some(&statements.get(node)?.context)
    }

    /// Releases `refresh`, whether or not it has completed.
    pub fn end_refresh(&mut self, refresh: Refresh) {
        self.quorum.refreshes.remove(&refresh);
    }

    /// Returns the nodes whose events reported for `refresh` have all arrived, and whether each one
    /// votes.
    fn caught_up_with(&self, refresh: Refresh) -> impl Iterator<Item = (&NodeId, bool)> {
        let statements = self.quorum.refreshes.get(&refresh);
        let statement = move |node: &NodeId| statements.and_then(|all| all.get(node));
        self.others().filter_map(move |node| {
            let of = statement(node)?;
            // Otherwise a read could miss a confirmed write that is still in flight.
            let is_here =
                of.lacking == Lacking::Nothing || !holds!("quorum-read-waits-for-reported-events");
            is_here.then_some((node, of.votes))
        })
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
        let process = self.process(node)?;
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
                self.check_context(&context)?;
                self.keys.adopt_seals(&context);
                context
            }
            _ => {
                self.process(node)?.due.add(Due::Digest);
                return Ok(());
            }
        };
        let newest = self.quorum.refreshes.keys().next_back();
        let uncovered = newest.is_some_and(|newest| *newest > Refresh(covers));
        let lacking = Lacking::of(&context, self.keys.context());
        let process = self.process(node)?;
        let nonce = process.nonce;
        process.states(&context);
        process.comparison.heard = Some(context.clone());
        process.due.add_if(uncovered, Due::Query);
        if lacking != Lacking::Nothing {
            // The missing events are usually in flight, so wait before requesting them.
            let lacking = &mut process.catch_up.lacking;
            lacking.get_or_insert((now, context.clone()));
        }
        for (refresh, statements) in self.quorum.refreshes.range_mut(..=Refresh(covers)) {
            let voted = statements.get(node).is_some_and(|of| of.votes);
            if !voted {
                let context = context.clone();
                let statement = Statement {
                    nonce,
                    votes,
                    context,
                    lacking,
                };
                statements.insert(node.clone(), statement);
                self.quorum.awaited = self.quorum.awaited.saturating_sub(1);
                if lacking != Lacking::Nothing {
                    self.quorum.incomplete.push((*refresh, node.clone()));
                }
            }
        }
        self.schedule_forgetting(now);
        Ok(())
    }

    /// Rechecks incomplete responses after events have arrived. Returns `true` if this process may
    /// now qualify for its vote.
    pub(crate) fn note_arrivals(&mut self) -> bool {
        let here = self.keys.context();
        let Quorum {
            incomplete,
            refreshes,
            awaited,
            ..
        } = &mut self.quorum;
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

    /// A process votes when it has what a majority of the others had after it started, if those vote, or
    /// what all of them had: what none of them has is lost whatever anybody does.
    ///
    /// A process that only doubts its last commit also counts members without a vote. One power
    /// failure can put all nodes in doubt, and must not be recorded as a loss of confirmed writes.
    pub(crate) fn recover(&mut self, now: Time) {
        if self.quorum.votes {
            return;
        }
        let others = self.others().count();
        let (all, voters) =
            self.caught_up_with(RECOVERY)
                .fold((0, 0), |(all, voters), (_, votes)| {
                    (
                        all + 1,
                        voters + usize::from(votes || self.quorum.is_in_doubt),
                    )
                });
        // Otherwise a majority read could count a process that lost a confirmed write when it
        // restarted.
        let enough = if holds!("vote-needs-majority-state") {
            others / 2
        } else {
            0
        };
        if all == others || voters > enough || !holds!("vote-needs-catch-up") {
            self.quorum.votes = true;
            self.end_refresh(RECOVERY);
            if voters <= enough {
                self.note_gap(now);
            }
        }
        // Each response raises either count by at most one.
        self.quorum.awaited = (others - all).min(enough + 1 - voters.min(enough));
    }

    /// Returns when to query `peer` again, in case a frame was lost or it has since gained its
    /// vote.
    pub(crate) fn ask_again_at(&self, peer: &Peer) -> Option<Time> {
        let timing = self.config.timing;
        let process = peer.process.as_ref()?;
        let asked = process.comparison.question.as_ref()?;
        let soon = !asked.answered || self.quorum.has_readers();
        let wait = match soon {
            true => timing.hold,
            false => timing.exchange_idle,
        };
        let due = process.due.contains(&Due::Query) || !self.quorum.waits_for(&peer.node);
        (!due).then_some(asked.at + wait)
    }
}
