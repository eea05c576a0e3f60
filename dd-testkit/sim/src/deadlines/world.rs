//! A small cluster with a single key, and the checker for the key's final state.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crdt_core::{Context, Dot};

use crate::deadlines::SYNC_STEPS;
use crate::deadlines::replicas::Replicas;

/// A client command. Durations are in steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// Adds a set element, which also models a counter increment.
    Add,
    /// Like `Add`, but the client follows up with `EXPIRE` if the key was empty.
    Incr,
    /// Replaces the value.
    Set,
    /// Replaces the value and sets a TTL.
    SetFor(u64),
    /// Sets a TTL.
    Expire(u64),
    /// Removes the TTL.
    Persist,
    /// Deletes the key.
    Del,
    /// Removes one element.
    Rem,
}

/// One step of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A client sends a command to the given node.
    At(usize, Command),
    /// The first node syncs with the second.
    Pull(usize, usize),
    /// Time advances by this many steps.
    Sleep(u64),
    /// Partitions the node, unless there is already a partition.
    Cut(usize),
    /// Heals the partition.
    Heal,
}

/// The state of the key on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    /// The node's causal context.
    pub(super) seen: Context,
    /// The events that make up the stored value, even if the value has expired.
    pub(super) values: BTreeSet<Dot>,
    /// Whether the key has an expiry record.
    pub(super) has_expiry_record: bool,
    /// Whether the key's expiry record holds a deadline, as opposed to "no TTL".
    pub(super) has_deadline: bool,
    /// Whether clients can see a value.
    pub(super) is_visible: bool,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = match (self.has_expiry_record, self.has_deadline) {
            (false, _) => "",
            (true, true) => ", ends",
            (true, false) => ", a word",
        };
        let is_visible = if self.is_visible { "" } else { " hidden" };
        write!(f, "{}{is_visible}{word}", self.values.len())
    }
}

/// A client's decision that the key should or should not expire, regardless of how the store
/// handled the command.
struct ExpiryIntent {
    time: u64,
    has_ttl: bool,
    seen: Context,
    values: BTreeSet<Dot>,
    /// Whether a later command that had seen this decision deleted the key or its last element.
    is_deleted: bool,
}

impl ExpiryIntent {
    /// Returns true if this decision is newer than `other`, or is concurrent and close enough in
    /// time that it may be.
    fn supersedes(&self, other: &Self) -> bool {
        let is_concurrent = !self.seen.is_subset(&other.seen);
        self.time > other.time || is_concurrent && other.time - self.time <= 2 * SYNC_STEPS
    }
}

/// The cluster, with a record of the clients' commands and intent.
pub(super) struct World {
    replicas: Replicas,
    now: u64,
    partitioned: Option<usize>,
    /// For each node, whether its client got 1 from `INCR` and must send `EXPIRE` next.
    pending_expire: Vec<bool>,
    intents: Vec<ExpiryIntent>,
    /// The value's events that were removed by commands.
    removed: BTreeSet<Dot>,
    /// For each write, the causal context of the node that made it.
    writer_contexts: BTreeMap<Dot, Context>,
    trace: Vec<String>,
}

impl World {
    /// Creates `nodes` nodes. The first one's clock is off by `skew` steps.
    pub(super) fn new(nodes: usize, skew: i64) -> Self {
        Self {
            pending_expire: vec![false; nodes],
            replicas: Replicas::new(nodes, skew),
            now: 0,
            partitioned: None,
            intents: Vec::new(),
            removed: BTreeSet::new(),
            writer_contexts: BTreeMap::new(),
            trace: Vec::new(),
        }
    }

    pub(super) fn state(&self, at: usize) -> State {
        self.replicas.state(at)
    }

    pub(super) fn now(&self) -> u64 {
        self.now
    }

    /// Executes `step` and returns its reply, or 0 if the step is not a command.
    ///
    /// A client that gets 1 from `INCR` always sends `EXPIRE` next. If `step` is a command on a
    /// node where that `EXPIRE` is still pending, the `EXPIRE` runs first.
    pub(super) fn step(&mut self, step: Step) -> usize {
        if let Step::At(at, _) = step
            && self.pending_expire[at]
        {
            self.step_on(Step::At(at, Command::Expire(6)));
        }
        self.step_on(step)
    }

    fn step_on(&mut self, step: Step) -> usize {
        let now = self.now + 1;
        let mut reply = 0;
        self.pass(1);
        match step {
            Step::At(at, command) => reply = self.command(at, command),
            Step::Pull(at, from) => {
                let are_apart = self
                    .partitioned
                    .is_some_and(|partitioned| (partitioned == at) != (partitioned == from));
                if at != from && !are_apart && !self.pending_expire[at] {
                    self.replicas.pull(at, from);
                }
            }
            Step::Sleep(steps) => self.pass(steps),
            Step::Cut(at) => {
                self.partitioned.get_or_insert(at);
                self.replicas.cut(self.partitioned);
            }
            Step::Heal => {
                self.heal();
                self.sync();
            }
        }
        let states = (0..self.pending_expire.len()).map(|at| self.state(at).to_string());
        let states: Vec<String> = states.collect();
        let states = states.join(" | ");
        self.trace
            .push(format!("{now:5}  {step:?} -> {reply}; then {states}"));
        if self.now / SYNC_STEPS != (now - 1) / SYNC_STEPS || matches!(step, Step::Sleep(_)) {
            self.sync();
        }
        reply
    }

    fn pass(&mut self, steps: u64) {
        self.now += steps;
        self.replicas.pass(steps);
    }

    pub(super) fn sync(&mut self) {
        self.replicas.sync(&self.pending_expire);
    }

    fn heal(&mut self) {
        self.partitioned = None;
        self.replicas.cut(None);
    }

    fn command(&mut self, at: usize, command: Command) -> usize {
        let before = self.replicas.state(at);
        if let Command::Expire(_) = command {
            self.pending_expire[at] = false;
        }
        let reply = self.replicas.command(at, command);
        let after = self.replicas.state(at);
        self.removed.extend(before.values.difference(&after.values));
        for dot in after.values.difference(&before.values) {
            self.writer_contexts.insert(*dot, after.seen.clone());
        }
        let has_ttl = match command {
            Command::Add | Command::Incr => (!before.is_visible).then_some(false),
            Command::Set => Some(false),
            Command::SetFor(_) => Some(true),
            Command::Expire(_) => before.is_visible.then_some(true),
            Command::Persist => (reply == 1).then_some(false),
            Command::Del | Command::Rem => None,
        };
        self.pending_expire[at] |= command == Command::Incr && reply == 1;
        let is_removal = matches!(command, Command::Del | Command::Rem) && before.is_visible;
        if is_removal && after.values.is_empty() {
            for intents in &mut self.intents {
                intents.is_deleted |= intents.seen.is_subset(&after.seen);
            }
        }
        if let Some(has_ttl) = has_ttl {
            self.intents.push(ExpiryIntent {
                time: self.now,
                has_ttl,
                seen: after.seen,
                values: after.values,
                is_deleted: false,
            });
        }
        reply
    }

    /// Heals the partition and lets a long time pass.
    pub(super) fn finish(&mut self) {
        for at in 0..self.pending_expire.len() {
            if self.pending_expire[at] {
                self.step_on(Step::At(at, Command::Expire(6)));
            }
        }
        self.heal();
        self.trace.push("       a long time passes".to_owned());
        for _ in 0..4 {
            self.sync();
            self.pass(1000);
        }
        self.sync();
    }

    /// Checks the final state, and returns a description of the violation if there is one.
    pub(super) fn fault(&self) -> Option<&'static str> {
        let first = self.state(0);
        let differs = |at| {
            let other = self.state(at);
            (other.values, other.has_expiry_record)
                != (first.values.clone(), first.has_expiry_record)
        };
        if (1..self.pending_expire.len()).any(differs) {
            return Some("the replicas diverged");
        }
        if first.has_expiry_record && (!first.has_deadline || first.values.is_empty()) {
            return Some("an obsolete expiry record is never collected");
        }
        let without_ttl = self.intents.iter().rfind(|intent| !intent.has_ttl);
        let with_ttl = self.intents.iter().rfind(|intent| intent.has_ttl);
        if let Some(without_ttl) = without_ttl
            && !self.of(true).any(|other| other.supersedes(without_ttl))
        {
            let lost = without_ttl.values.difference(&self.removed);
            if lost.into_iter().any(|dot| !first.values.contains(dot)) {
                return Some("the latest decision was 'no deadline', but a value expired");
            }
        }
        // The latest TTL must take effect, unless a "no TTL" decision overrides it. A decision made
        // without seeing the TTL stops overriding it once the key is deleted. Only the writes that
        // had seen such a decision may then remain.
        if let Some(with_ttl) = with_ttl
            && !self
                .of(false)
                .any(|other| !other.is_deleted && other.supersedes(with_ttl))
            && !self
                .of(false)
                .any(|other| with_ttl.seen.is_subset(&other.seen))
        {
            let newer: Vec<&ExpiryIntent> = self
                .of(false)
                .filter(|other| other.time > with_ttl.time)
                .collect();
            let is_free = |dot: &&Dot| {
                let writer_contexts = &self.writer_contexts[*dot];
                newer
                    .iter()
                    .any(|other| other.seen.is_subset(writer_contexts))
            };
            if first.values.iter().any(|dot| !is_free(&dot)) {
                return Some("the latest decision was a deadline, but a value never expires");
            }
        }
        None
    }

    fn of(&self, has_ttl: bool) -> impl Iterator<Item = &ExpiryIntent> {
        self.intents
            .iter()
            .filter(move |intent| intent.has_ttl == has_ttl)
    }
}

impl fmt::Display for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.trace.join("\n"))
    }
}
