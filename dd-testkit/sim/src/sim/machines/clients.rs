//! Simulated clients and the values they expect to read.
//!
//! Each write adds a unique number, as a set element or as a power of two in a counter, so that
//! lost writes can be identified.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crdt_core::kernel::Dot;
use crdt_core::{OrSet, PnCounter};
use dd_gossip::{Replica, Time, Transaction, UpdateError};

use crate::sim::machines::history::Command;
use crate::sim::machines::world::{DAY, World};
use crate::sim::op::checked_write;

pub(super) type Set = OrSet<u64>;

const COUNT: &str = "count-";
/// Prefix of owned keys, which are deleted when their node goes away. Each node owns one.
pub(super) const ONLINE: &[u8] = b"online-";
/// Timing errors below this tolerance are ignored.
const SLACK: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Clients {
    keys: BTreeMap<String, Key>,
    writes: u64,
    /// The event that wrote the first expiry record of any key. A node that has not seen this event
    /// assumes that no key expires.
    first_expiry: Option<Dot>,
    /// For each node, when it first executed a command while all other members were down or paused.
    pub(super) first_lone_command: BTreeMap<usize, Time>,
    pub(super) regular: Vec<PeriodicCommand>,
}

/// A command that is repeated periodically.
pub(super) struct PeriodicCommand {
    pub(super) every: Duration,
    pub(super) next: Time,
    pub(super) at: usize,
    pub(super) command: Command,
}

/// The clients' model of a key.
#[derive(Default)]
pub(super) struct Key {
    writes: Vec<Write>,
    /// The latest expiry record.
    expiry: Option<ExpiryRecord>,
    /// When the key was last modified through each node.
    touched: BTreeMap<usize, Time>,
    /// Whether the model can't predict the key's value.
    pub(super) is_indeterminate: bool,
}

struct Write {
    number: u64,
    /// The nodes on which this write has been observed.
    seen_at: BTreeSet<usize>,
    is_deleted: bool,
    /// Whether this write must be present until the key expires.
    counts: bool,
}

struct ExpiryRecord {
    dot: Dot,
    at: Time,
    expires_at: Option<Time>,
    /// Whether this expiry record and all earlier ones for the key were written with correct
    /// clocks.
    is_timely: bool,
}

impl Key {
    /// Returns the key's deadline, if any.
    pub(super) fn expires_at(&self) -> Option<Time> {
        self.expiry.as_ref()?.expires_at
    }

    /// Returns the writes that the key must contain and the writes that it may contain, as sets of
    /// write numbers. Returns `None` if the model cannot predict the value.
    pub(super) fn expected(&self, now: Time) -> Option<[BTreeSet<u64>; 2]> {
        let (is_live, is_over) = match self.expires_at() {
            Some(expires_at) => (now + SLACK < expires_at, expires_at + SLACK < now),
            None => (true, false),
        };
        let stands = |write: &&Write| !write.is_deleted && !is_over;
        let all = self.writes.iter().filter(stands);
        let due = all.clone().filter(|write| write.counts && is_live);
        let numbers = [
            due.map(|w| w.number).collect(),
            all.map(|w| w.number).collect(),
        ];
        (!self.is_indeterminate).then_some(numbers)
    }
}

/// Returns the numbers that identify the writes visible under `key` on `replica`.
pub(super) fn shown(replica: &Replica, wall: u64, key: &str) -> BTreeSet<u64> {
    let values = replica.values(wall);
    if key.starts_with(COUNT) {
        let sum = values.view::<PnCounter>(key.as_bytes()).value();
        (0..64).filter(|bit| sum >> bit & 1 == 1).collect()
    } else {
        values.view::<Set>(key.as_bytes()).iter().collect()
    }
}

impl Clients {
    pub(super) fn keys(&self) -> impl Iterator<Item = (&String, &Key)> {
        self.keys.iter()
    }
}

impl World {
    /// Sends `command` to node `at`, if that node is serving clients.
    pub(super) fn command(&mut self, at: usize, command: Command) -> Result<(), String> {
        let key = match command {
            Command::Buy(tickets) => return self.buy(at, tickets),
            Command::CountTickets => return self.count_tickets(at),
            Command::Contended(command) => return self.key_command(at, command),
            Command::Open(_) => format!("session-{}", self.clients.writes),
            Command::Add(key) | Command::Set(key, _) | Command::Expire(key, _) => key.to_owned(),
            Command::Persist(key) | Command::Count(key) | Command::Delete(key) => key.to_owned(),
        };
        self.send_command(at, key, command)
    }

    /// Like `command`, but for the key `name`.
    pub(super) fn send_command(
        &mut self,
        at: usize,
        name: String,
        command: Command,
    ) -> Result<(), String> {
        use Command::{
            Add, Buy, Contended, Count, CountTickets, Delete, Expire, Open, Persist, Set as Replace,
        };
        let command = match command {
            Open(duration) => Replace("", Some(duration)),
            _ => command,
        };
        let (now, wall) = (self.now, self.wall(at));
        let knows_time = self.knows_time(at);
        let members: Vec<usize> = (0..self.machines.len())
            .filter(|other| *other != at && self.machines[*other].belongs)
            .collect();
        if !members.iter().any(|other| self.machines[*other].is_awake()) {
            self.clients.first_lone_command.entry(at).or_insert(now);
        }
        let machine = &mut self.machines[at];
        let (ahead, is_awake) = (machine.ahead, machine.is_awake());
        let Some(process) = machine.process.as_mut().filter(|_| is_awake) else {
            return Ok(());
        };
        let time = process.time(now);
        let store = process.store.as_mut();
        let Some(store) = store.filter(|store| store.is_open) else {
            return Ok(());
        };
        self.clients.writes += 1;
        let mut number = self.clients.writes;
        let known = self.clients.keys.entry(name.clone()).or_default();
        if let Count(_) = command {
            number = known.writes.len() as u64;
        }
        let before = shown(&store.replica, wall, &name);
        // Read with a wall clock of 0 to include expired values.
        let stored = shown(&store.replica, 0, &name);
        let key = name.as_bytes();
        let expires_at = |duration: u64| wall + duration * 1000;
        let run = |tx: &mut Transaction<'_>| {
            match command {
                Add(_) | Open(_) => drop(tx.edit::<Set>(key).insert(&number)),
                Replace(_, duration) => {
                    let mut set = tx.edit::<Set>(key);
                    set.clear();
                    set.insert(&number);
                    tx.begin_life(key, duration.map(expires_at));
                }
                Expire(_, duration) => drop(tx.expire_at(key, Some(expires_at(duration)))),
                Persist(_) => drop(tx.expire_at(key, None)),
                Count(_) => tx.edit::<PnCounter>(key).add(1_i64 << number),
                Delete(_) => drop(tx.delete(key)),
                Buy(_) | CountTickets | Contended(_) => {}
            }
            Ok(())
        };
        let done = checked_write(&mut store.replica, |replica| {
            replica.update_keys::<_, UpdateError>(time, wall, run)
        });
        done.map_err(|error| format!("{command:?} was rejected: {error}"))?;
        let (id, context) = (store.replica.replica_id(), store.replica.context());
        let dot = Dot::new(id, context.max(id));
        // A node that has just started knows only its own clock, so it may hide a value as expired
        // without deleting it. A write then adds to that value, which may really have expired.
        let is_hidden = store.replica.is_expired(key, wall) && now.since(store.began) < SLACK * 3;

        let removes = matches!(command, Replace(..) | Delete(_));
        let writes = matches!(command, Add(_) | Replace(..) | Count(_));
        // A process that has not yet compared clocks with a peer rewrites the deadline that it
        // knows, which may be outdated. The result is unpredictable if it has not seen the latest
        // expiry record, because that record may have been deleted since.
        let has_compared = !process.wires.is_empty() && now.since(store.began) >= SLACK * 3;
        let knows_word = known
            .expiry
            .as_ref()
            .is_none_or(|expiry| context.contains(expiry.dot));
        known.is_indeterminate |= writes && !before.is_empty() && !has_compared && !knows_word;
        known.touched.insert(at, now);
        if removes {
            let removed = known.writes.iter_mut();
            let removed = removed.filter(|write| before.contains(&write.number));
            removed.for_each(|write| write.is_deleted = true);
        }
        if let Delete(_) = command {
            // A delete also removes expired values, even if another node has extended their TTL.
            for write in &mut known.writes {
                write.counts &= !stored.contains(&write.number);
            }
        }
        // Writing to an empty key starts a new lifetime of the key.
        let begins = writes && before.is_empty() && known.expiry.is_some();
        let says = match command {
            Replace(_, duration) => Some(duration),
            Expire(_, duration) if !before.is_empty() => Some(Some(duration)),
            Persist(_) if !before.is_empty() => Some(None),
            Add(_) | Count(_) if begins => Some(None),
            _ => None,
        };
        // If this command writes an expiry record, check whether the previous deadline has passed
        // or is within `SLACK`. If so, values that this node cannot see may have expired already,
        // and the model stops requiring the key to contain them (see `had_ended` below).
        let expires_at = known.expires_at().filter(|_| says.is_some());
        let had_ended = expires_at.is_some_and(|expires_at| expires_at < now + SLACK);
        if let Some(duration) = says {
            // An expiry record is timestamped after the record it replaces, so it inherits any
            // clock error of that record.
            let is_timely =
                ahead.abs() < 1_000 && known.expiry.as_ref().is_none_or(|w| w.is_timely);
            // A write to an empty key only adds a "no TTL" expiry record if a member is absent.
            // With all members present, an expiry record that is still in flight applies to the
            // write.
            let is_away = || {
                members
                    .iter()
                    .any(|other| !process.wires.contains_key(other))
            };
            if !begins || duration.is_some() {
                self.clients.first_expiry.get_or_insert(dot);
            }
            let first = self.clients.first_expiry;
            let is_away = || is_away() && first.is_some_and(|first| context.contains(first));
            let follows = known.expiry.as_ref().is_none_or(|expiry| {
                let is_later = now.since(expiry.at) > SLACK && (!begins || is_away());
                let is_later = is_later && expiry.is_timely && is_timely;
                context.contains(expiry.dot) || is_later
            });
            known.is_indeterminate |= !follows || is_hidden || duration.is_some() && !knows_time;
            let expires_at = duration.map(|duration| now + Duration::from_secs(duration));
            known.expiry = Some(ExpiryRecord {
                dot,
                at: now,
                expires_at,
                is_timely,
            });
        }
        if begins {
            known
                .writes
                .iter_mut()
                .for_each(|write| write.counts = false);
        }
        for write in &mut known.writes {
            if before.contains(&write.number) {
                write.seen_at.insert(at);
            }
            // Use `seen_at`, which includes this node even if it has since lost the write.
            let is_seen = write.seen_at.contains(&at);
            write.counts &= before.contains(&write.number) || !had_ended;
            // An expiry command only applies to values that its client could see.
            write.counts &= is_seen || !matches!(command, Expire(..) | Persist(_));
        }
        if writes {
            known.writes.push(Write {
                number,
                seen_at: [at].into(),
                is_deleted: false,
                counts: true,
            });
        }
        self.tick(at)
    }

    /// Returns true if node `at` can determine the time. With only two clocks that disagree, it
    /// cannot tell which is right.
    fn knows_time(&self, at: usize) -> bool {
        let is_right = |at: usize| self.machines[at].ahead.abs() < 1_000;
        let process = self.machines[at].process.as_ref();
        let others = process.map_or(0, |process| process.wires.len());
        others != 1 || (0..self.machines.len()).all(is_right)
    }

    /// Stops checking the keys that node `at` modified if it was removed and returns too late,
    /// because its unreplicated writes may be lost.
    pub(super) fn exempt_if_late(&mut self, at: usize) {
        let removed = self.removed.iter().filter(|((whom, _), _)| *whom == at);
        let since = removed.map(|(_, since)| self.now.since(*since)).min();
        if since >= Some(self.setting.shorten(DAY)) {
            self.exempt_keys(at, Time::ZERO);
        }
    }

    /// Stops checking the keys that node `at` modified at or after `since`, because it may have
    /// lost those writes.
    pub(super) fn exempt_keys(&mut self, at: usize, since: Time) {
        for key in self.clients.keys.values_mut() {
            key.is_indeterminate |= key.touched.get(&at).is_some_and(|then| *then >= since);
        }
    }
}
