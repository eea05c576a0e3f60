//! Quorums: whether other nodes have this replica's writes, and whether this one has theirs.
//!
//! Votes are those of nodes, not of processes; what a process acknowledged counts as long as it runs.
//! A process that may have lost what its node acknowledged before, as every new one of an in-memory
//! store may, has no vote in reads until it has what a majority of the others had after it started.
//! Without that rule a write confirmed by A and B is missed by a read of B and C, if B was restarted
//! in between.
//!
//! Nor are acknowledgements of several nodes enough. Of five nodes, B acknowledges a write of A, is
//! restarted and gets its vote from C, D and E, which have not got the write; then C acknowledges. A,
//! which has not noticed, counts A, B and C, and a read of B, D and E misses the write. There has to be
//! one moment at which as many processes have it: those that acknowledged are asked once more, and
//! count when they answer as the same processes. With one acknowledgement beside the own process the
//! moment is that of the acknowledgement.

use std::collections::{BTreeMap, BTreeSet};

use crdt_core::{Context, Dot, Seqs, holds};

use crate::replica::Replica;
use crate::replica::peer::due::Due;
use crate::replica::peer::{Peer, Process, REPLIES};
use crate::replica::peers::Mark;
use crate::replica::voters::Voters;
use crate::time::Time;
use crate::wire::frame::{Answer, FrameError};
use crate::{Consistency, NodeId};

/// Barriers that wait for other nodes at one time, at most, of each kind.
pub const MAX_BARRIERS: usize = 4096;

/// A read that waits for what other nodes have; see [`Replica::begin_refresh`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Refresh(u64);

/// Writes that wait until other nodes have them; see [`Replica::begin_confirm`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Confirm(u64);

/// Too many barriers wait: [`MAX_BARRIERS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{MAX_BARRIERS} calls wait for other nodes already: wait for some of them first")]
pub struct TooManyBarriers;

/// Each node's answer to a question.
type Statements = BTreeMap<NodeId, Statement>;

#[derive(Clone, Debug)]
struct Statement {
    /// The process that stated it.
    nonce: u64,
    votes: bool,
    context: Context,
    lacking: Lacking,
}

/// The part of a statement that was not here when that was looked at last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lacking {
    Nothing,
    /// Before this event has come there is no need to look at the others.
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
    /// The level from which `needed` is recomputed when the members change. `None` for a plain
    /// number of copies.
    level: Option<Consistency>,
    events: Context,
    /// The processes that have them.
    holders: Processes,
    again: Option<Again>,
}

/// Nodes with the nonces of their processes.
type Processes = BTreeMap<NodeId, u64>;

/// The question to those who have acknowledged.
#[derive(Clone, Debug)]
struct Again {
    /// Without those that ended before they answered.
    asked: Processes,
    answered: BTreeSet<NodeId>,
    number: u64,
    /// The question for the contexts of all, if too few take the short one.
    refresh: Option<Refresh>,
}

impl Confirmation {
    /// Returns true if those who acknowledged it are asked once more, as they need not have run at the same time.
    fn is_asked_again(&self) -> bool {
        holds!("again") && self.needed > 2
    }
}

/// The votes of this process and what it waits for.
#[derive(Clone, Debug, Default)]
pub(super) struct Quorum {
    votes: bool,
    /// We restarted from a disk that has everything we acknowledged, except perhaps one commit.
    pub(super) is_in_doubt: bool,
    pub(super) voters: Voters,
    /// The statements since each refresh began. A question carries the number of the newest refresh, and its answer
    /// counts for all up to that one.
    refreshes: BTreeMap<Refresh, Statements>,
    confirmations: BTreeMap<Confirm, Confirmation>,
    last: u64,
    /// Statements of which something was lacking.
    incomplete: Vec<(Refresh, NodeId)>,
    /// So many statements have to come, or to be complete, before it is worth counting whether this process may vote.
    awaited: usize,
}

const NOT_ASKED: &str = "an answer to what was not asked";

/// The refresh that gives a new process its vote.
const RECOVERY: Refresh = Refresh(0);

impl Quorum {
    /// `votes`: nothing can have been acknowledged by this node before.
    pub(super) fn new(votes: bool) -> Self {
        let recovery = (!votes).then(|| (RECOVERY, Statements::new()));
        Self {
            votes,
            refreshes: recovery.into_iter().collect(),
            ..Self::default()
        }
    }

    /// The state after a reset in the same process: callers that wait for barriers of the former replica must not take
    /// others for them.
    pub(super) fn reset(&self) -> Self {
        Self {
            last: self.last,
            voters: self.voters.reset(),
            ..Self::new(false)
        }
    }

    pub(super) fn votes(&self) -> bool {
        self.votes
    }

    /// The number of the newest refresh.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Whether anybody waits until others have what was written here.
    pub(super) fn has_writers(&self) -> bool {
        !self.confirmations.is_empty()
    }

    /// Whether anybody waits for other nodes, beside this process for its vote.
    pub(super) fn has_readers(&self) -> bool {
        self.readers() > 0
    }

    fn readers(&self) -> usize {
        self.refreshes.len() - usize::from(!self.votes)
    }

    /// Whether a node that votes has not answered yet.
    pub(super) fn waits_for(&self, node: &NodeId) -> bool {
        let votes = |statements: &Statements| statements.get(node).is_some_and(|of| of.votes);
        !self.refreshes.values().all(votes)
    }
}

impl Replica {
    /// The events that were seen here.
    pub fn context(&self) -> &Context {
        self.keys.context()
    }

    /// Whether all of these events are here.
    pub fn has_seen(&self, events: &Context) -> bool {
        events.is_subset(self.keys.context())
    }

    /// Waits until so many nodes, this one included, have everything that this replica wrote so far.
    /// Whoever waits ends it with [`end_confirm`](Self::end_confirm).
    ///
    /// # Errors
    ///
    /// [`TooManyBarriers`].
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

    /// Asks the members of other regions whether they have what was written here: nothing is pushed to them, so they acknowledge
    /// nothing.
    pub(super) fn ask_far_members(&mut self) {
        let far = self.peers.values().filter(|peer| peer.is_far);
        let far: Vec<NodeId> = far.map(|peer| peer.node.clone()).collect();
        for node in far {
            self.ask_whether_it_has_all(&node);
        }
    }

    /// As [`ask_far_members`](Self::ask_far_members), for one. Returns the number of the question.
    pub(super) fn ask_whether_it_has_all(&mut self, node: &NodeId) -> u64 {
        // A late answer to a question before must not count for what was written since.
        self.quorum.last += 1;
        let number = self.quorum.last;
        let newest = self.keys.context().max(self.config.replica);
        if let Ok(process) = self.process(node) {
            process.due.ask_whether_it_has(number, newest);
        }
        number
    }

    /// Answers the peers of which all events that they asked for are here.
    pub(super) fn answer_awaited(&mut self) {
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

    /// The nodes that have what was written, this one first. It is confirmed when there are as many as
    /// it needs.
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
                // One short of a majority until they have answered once more.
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

    /// Members came or went: finds out anew who has what is to be confirmed.
    pub(super) fn ask_holders_again(&mut self) {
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

    /// A frame of this peer came, or it is gone: it may have more of what is to be confirmed, or be another process.
    pub(super) fn note_holder(&mut self, node: &NodeId) {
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

    /// Where enough processes have acknowledged a write, they are asked once more. If too few of those
    /// still run, others are waited for.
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

    /// A peer says that it has the events that the question of this number is about.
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
            // An answer to a former question is older than some acknowledgement.
            let is_asked = again.number <= number || !holds!("question");
            if is_asked && again.asked.get(node) == Some(&nonce) {
                again.answered.insert(node.clone());
            }
        }
        Ok(())
    }

    /// Nobody waits for it any more.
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

    /// The other nodes whose present processes said that they have these events.
    fn holders(&self, events: &Context) -> Processes {
        let holder = |node: &NodeId| Some((node.clone(), self.holds(node, events)?));
        self.others().filter_map(holder).collect()
    }

    /// The nonce of a member's process if that said that it has these events.
    fn holds(&self, node: &NodeId, events: &Context) -> Option<u64> {
        let peer = self.peers.get(node).filter(|peer| self.is_counted(peer))?;
        // A reader may have the name of a node that was a member, and that nobody removed.
        let counts = |process: &&Process| !process.is_reader() || !holds!("readerholds");
        let process = peer.process.as_ref().filter(counts)?;
        let has = match self.disk.acknowledges() {
            true => events.is_subset(&process.kept),
            false => process.known.has_all(events),
        };
        has.then_some(process.nonce)
    }

    /// Whether this process has a vote in reads.
    pub fn votes(&self) -> bool {
        self.quorum.votes
    }

    /// Asks the other nodes what they have now. Whoever waits ends it with
    /// [`end_refresh`](Self::end_refresh).
    ///
    /// # Errors
    ///
    /// [`TooManyBarriers`].
    pub fn begin_refresh(&mut self) -> Result<Refresh, TooManyBarriers> {
        let questions = self.quorum.confirmations.values();
        let questions = questions.filter_map(|confirmation| confirmation.again.as_ref()?.refresh);
        let internal = questions.count() + usize::from(self.quorum.voters.is_polling());
        if self.quorum.readers() - internal >= MAX_BARRIERS {
            return Err(TooManyBarriers);
        }
        Ok(self.ask_all())
    }

    /// As [`begin_refresh`](Self::begin_refresh), for the replica itself.
    pub(super) fn ask_all(&mut self) -> Refresh {
        self.quorum.last += 1;
        let refresh = Refresh(self.quorum.last);
        self.quorum.refreshes.insert(refresh, Statements::new());
        let processes = self.peers.processes_mut();
        for process in processes.filter(|process| !process.is_reader()) {
            process.due.add(Due::Query);
        }
        refresh
    }

    /// The nodes that vote and of which everything that they had when they were asked is here; this one
    /// first, if it votes.
    pub fn refreshed_by(&self, refresh: Refresh) -> Vec<NodeId> {
        let own = self.quorum.votes.then_some(&self.config.node);
        let others = self.caught_up_with(refresh).filter(|(_, votes)| *votes);
        let all = own.into_iter().chain(others.map(|(node, _)| node));
        all.cloned().collect()
    }

    /// The context that a node had when it was asked.
    pub(super) fn answer_of(&self, refresh: Refresh, node: &NodeId) -> Option<&Context> {
        let statements = self.quorum.refreshes.get(&refresh)?;
        Some(&statements.get(node)?.context)
    }

    /// Nobody waits for it any more.
    pub fn end_refresh(&mut self, refresh: Refresh) {
        self.quorum.refreshes.remove(&refresh);
    }

    /// The nodes of which everything that they had when they were asked is here, and whether they
    /// vote.
    fn caught_up_with(&self, refresh: Refresh) -> impl Iterator<Item = (&NodeId, bool)> {
        let statements = self.quorum.refreshes.get(&refresh);
        let statement = move |node: &NodeId| statements.and_then(|all| all.get(node));
        self.others().filter_map(move |node| {
            let of = statement(node)?;
            // A read would otherwise miss a confirmed write that is still on its way.
            let is_here = of.lacking == Lacking::Nothing || !holds!("statement");
            is_here.then_some((node, of.votes))
        })
    }

    /// A peer answers the question of this number.
    pub(super) fn answered(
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
                    return Ok(()); // it is asked again after a while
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
            return Ok(()); // once more
        };
        asked.answered = true;
        // A read would otherwise miss a write that was confirmed after the question.
        let covers = match holds!("covers") {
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
            // Mostly it is on its way.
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

    /// Events came in: perhaps all of some statements are here now. Returns whether this process may have its vote with that.
    pub(super) fn note_arrivals(&mut self) -> bool {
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
    pub(super) fn recover(&mut self, now: Time) {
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
        // Reads of a majority would otherwise count a process that lost a confirmed write when it restarted.
        let enough = if holds!("voters") { others / 2 } else { 0 };
        if all == others || voters > enough || !holds!("vote") {
            self.quorum.votes = true;
            self.end_refresh(RECOVERY);
            if voters <= enough {
                self.note_gap(now);
            }
        }
        // A statement makes one more of either.
        self.quorum.awaited = (others - all).min(enough + 1 - voters.min(enough));
    }

    /// When a peer is asked again: a frame may have been lost, or it may vote by now.
    pub(super) fn ask_again_at(&self, peer: &Peer) -> Option<Time> {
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
