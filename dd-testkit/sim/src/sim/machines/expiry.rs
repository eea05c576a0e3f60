//! Checks that one contended key expires as its clients intended.
//!
//! Until a command runs during a partition, every reply must match a single Redis server. In the
//! end, the latest decision about the key's TTL must have taken effect, and a rate limiter's
//! counter must be gone. The only faults in these histories are partitions and a constant clock
//! error, so unlike [`clients`](super::clients), this model never has to give up on the key.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crdt_core::Context;
use dd_gossip::{Time, Transaction, UpdateError};

use crate::sim::machines::clients::{Set, shown};
use crate::sim::machines::world::World;

const KEY: &str = "contended";
/// Time before and after each command, in which connected nodes exchange their writes.
const REPLICATION_TIME: Duration = Duration::from_secs(1);
/// Concurrent decisions that are this close may win in either order, because the nodes may not have
/// noticed the partition yet.
const RACE_TIME: Duration = Duration::from_secs(15);
/// The TTL of a rate limiter's counter, in seconds.
const WINDOW: u64 = 25;

/// A command on the contended key. Each takes two seconds, and TTLs are in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyCommand {
    /// Adds a set element.
    Add,
    /// Like `Add`, followed by `EXPIRE` if the key was empty, as in a rate limiter.
    Incr,
    /// Replaces the value, with an optional TTL.
    Set(Option<u64>),
    /// Sets a TTL.
    Expire(u64),
    /// Removes the TTL.
    Persist,
    /// Deletes the key.
    Del,
    /// Removes one element.
    Rem,
    /// Checks the state of the key, now and in the end. This must be the last command.
    Expect(KeyState),
}

/// The state of a key, as `TTL` reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// The key does not exist.
    Gone,
    /// The key has a value with a TTL.
    Expires,
    /// The key has a value without a TTL.
    Persistent,
}

impl KeyState {
    fn new(size: usize, has_deadline: bool) -> Self {
        match (size, has_deadline) {
            (0, _) => Self::Gone,
            (_, true) => Self::Expires,
            (_, false) => Self::Persistent,
        }
    }
}

/// What clients have done to the key.
#[derive(Default)]
pub(super) struct ExpiryModel {
    commands: Vec<KeyCommand>,
    single_server: SingleServer,
    was_partitioned: bool,
    decisions: Vec<Decision>,
    /// The elements that commands have removed.
    removed: BTreeSet<u64>,
    /// For each element, the causal context of the node that wrote it.
    writer_contexts: BTreeMap<u64, Context>,
}

/// A client's decision that the key should or should not expire, however the store recorded it.
struct Decision {
    time: Time,
    has_ttl: bool,
    seen: Context,
    elements: BTreeSet<u64>,
    /// Whether a command that had seen this decision deleted the key or its last element.
    is_deleted: bool,
}

impl Decision {
    fn may_override(&self, other: &Self) -> bool {
        let is_concurrent = !self.seen.is_subset(&other.seen);
        self.time > other.time || is_concurrent && other.time.since(self.time) <= RACE_TIME
    }
}

/// The key on one node.
struct View {
    state: KeyState,
    size: usize,
    /// The elements, including expired ones.
    stored: BTreeSet<u64>,
    seen: Context,
}

impl World {
    /// Sends `command` to node `at`.
    pub(super) fn key_command(&mut self, at: usize, command: KeyCommand) -> Result<(), String> {
        self.pass(REPLICATION_TIME)?;
        self.expiry.commands.push(command);
        self.expiry.was_partitioned |= !self.partitioned.is_empty();
        let after = self.write_key(at, command)?;
        match command {
            KeyCommand::Incr if after.size == 1 => {
                self.write_key(at, KeyCommand::Expire(WINDOW))?;
            }
            KeyCommand::Expect(state) if state != after.state => {
                return Err(format!("the key is {:?}", after.state));
            }
            _ => {}
        }
        self.tick(at)?;
        self.pass(REPLICATION_TIME)
    }

    fn write_key(&mut self, at: usize, command: KeyCommand) -> Result<View, String> {
        let before = self.view(at)?;
        let (wall, element) = (self.wall(at), self.expiry.commands.len() as u64);
        let process = self.machines[at].process.as_ref();
        let time = process.ok_or("the node is down")?.time(self.now);
        let store = self.open_store(at).ok_or("the node has no store")?;
        let written = store.replica.update_keys(time, wall, |tx| {
            execute(tx, command, element, wall);
            Ok::<_, UpdateError>(())
        });
        written.map_err(|error| format!("{command:?} was rejected: {error}"))?;
        let after = self.view(at)?;

        self.expiry.record(self.now, command, &before, &after);
        let expected = self.expiry.single_server.execute(self.now, command);
        let found = [(before.size, before.state), (after.size, after.state)];
        if found != expected && !self.expiry.was_partitioned {
            return Err(format!("the key was {found:?}, but {expected:?} in Redis"));
        }
        Ok(after)
    }

    fn view(&self, at: usize) -> Result<View, String> {
        let replica = self.machines[at].replica().ok_or("the node has no store")?;
        let size = shown(replica, self.wall(at), KEY).len();
        Ok(View {
            state: KeyState::new(size, replica.deadline(KEY.as_bytes()).is_some()),
            size,
            stored: shown(replica, 0, KEY),
            seen: replica.context().clone(),
        })
    }

    /// Checks what is left of the key once the replicas are equal and all deadlines have passed.
    pub(super) fn check_expiry(&self) -> Result<(), String> {
        if self.expiry.commands.is_empty() {
            return Ok(());
        }
        Ok(self.expiry.check(&self.view(0)?.stored)?)
    }
}

fn execute(tx: &mut Transaction<'_>, command: KeyCommand, element: u64, wall: u64) {
    let key = KEY.as_bytes();
    let deadline = |ttl: u64| wall + ttl * 1000;
    match command {
        KeyCommand::Add | KeyCommand::Incr => drop(tx.edit::<Set>(key).insert(&element)),
        KeyCommand::Set(ttl) => {
            let mut set = tx.edit::<Set>(key);
            set.clear();
            set.insert(&element);
            tx.begin_life(key, ttl.map(deadline));
        }
        KeyCommand::Expire(ttl) => drop(tx.expire_at(key, Some(deadline(ttl)))),
        KeyCommand::Persist => drop(tx.expire_at(key, None)),
        KeyCommand::Del => drop(tx.delete(key)),
        KeyCommand::Rem => {
            let first = tx.view::<Set>(key).iter().next();
            tx.edit::<Set>(key).remove(&first.unwrap_or_default());
        }
        KeyCommand::Expect(_) => {}
    }
}

impl ExpiryModel {
    fn record(&mut self, time: Time, command: KeyCommand, before: &View, after: &View) {
        self.removed.extend(before.stored.difference(&after.stored));
        for element in after.stored.difference(&before.stored) {
            self.writer_contexts.insert(*element, after.seen.clone());
        }
        let existed = before.state != KeyState::Gone;
        let has_ttl = match command {
            KeyCommand::Add | KeyCommand::Incr if !existed => false,
            KeyCommand::Set(ttl) => ttl.is_some(),
            KeyCommand::Expire(_) if existed => true,
            KeyCommand::Persist if existed => false,
            KeyCommand::Del | KeyCommand::Rem if existed && after.stored.is_empty() => {
                for decision in &mut self.decisions {
                    decision.is_deleted |= decision.seen.is_subset(&after.seen);
                }
                return;
            }
            _ => return,
        };
        self.decisions.push(Decision {
            time,
            has_ttl,
            seen: after.seen.clone(),
            elements: after.stored.clone(),
            is_deleted: false,
        });
    }

    fn check(&self, left: &BTreeSet<u64>) -> Result<(), &'static str> {
        if let Some(KeyCommand::Expect(state)) = self.commands.last()
            && left.is_empty() == (*state == KeyState::Persistent)
        {
            return Err("the key did not keep its expected state");
        }
        let is_limiter = |it: &KeyCommand| matches!(it, KeyCommand::Incr | KeyCommand::Del);
        if self.commands.iter().all(is_limiter) && !left.is_empty() {
            return Err("a rate limiter's counter never expires");
        }
        let (with_ttl, without_ttl): (Vec<_>, Vec<_>) =
            self.decisions.iter().partition(|it| it.has_ttl);
        if let Some(latest) = without_ttl.last()
            && !with_ttl
                .iter()
                .any(|it| it.may_override(latest) || latest.seen.is_subset(&it.seen))
            && !(&latest.elements - &self.removed).is_subset(left)
        {
            return Err("the latest decision was 'no TTL', but a value expired");
        }
        // The latest TTL must take effect, unless a "no TTL" decision overrides it. A decision made
        // without seeing the TTL stops overriding it once the key is deleted. Only the writes that
        // had seen such a decision may then remain.
        let Some(latest) = with_ttl.last() else {
            return Ok(());
        };
        let is_overridden = without_ttl
            .iter()
            .any(|it| !it.is_deleted && it.may_override(latest) || latest.seen.is_subset(&it.seen));
        let may_remain = |element: &u64| {
            without_ttl.iter().any(|it| {
                it.time > latest.time && it.seen.is_subset(&self.writer_contexts[element])
            })
        };
        match is_overridden || left.iter().all(may_remain) {
            true => Ok(()),
            false => Err("the latest decision was a TTL, but a value never expires"),
        }
    }
}

/// The key on a single Redis server.
#[derive(Default)]
struct SingleServer {
    size: usize,
    deadline: Option<Time>,
}

impl SingleServer {
    /// Returns the size and state of the key before and after `command`.
    fn execute(&mut self, now: Time, command: KeyCommand) -> [(usize, KeyState); 2] {
        let before = self.read(now);
        let deadline = |ttl| now + Duration::from_secs(ttl);
        match command {
            KeyCommand::Add | KeyCommand::Incr => self.size += 1,
            KeyCommand::Set(ttl) => (self.size, self.deadline) = (1, ttl.map(deadline)),
            KeyCommand::Expire(ttl) => self.deadline = Some(deadline(ttl)),
            KeyCommand::Persist => self.deadline = None,
            KeyCommand::Del => self.size = 0,
            KeyCommand::Rem => self.size = self.size.saturating_sub(1),
            KeyCommand::Expect(_) => {}
        }
        [before, self.read(now)]
    }

    fn read(&mut self, now: Time) -> (usize, KeyState) {
        if self.size == 0 || self.deadline.is_some_and(|at| at <= now) {
            *self = Self::default();
        }
        (self.size, KeyState::new(self.size, self.deadline.is_some()))
    }
}
