//! The keys of one client: which writes to send, and what each key must hold afterwards.
//!
//! No other client writes these keys, so the ledger knows their exact contents. Every value is a
//! list of *items*, which start with `v` and sort in the order in which they were written.

use std::fmt;

use anyhow::{Result, bail, ensure};
use dd_processes::cluster::clipped;
use dd_testkit::Rng;
use dd_testkit::redis::Client;

use crate::ledger::{Ledger, count};

/// The counter that all clients add to.
pub(super) const SHARED_COUNTER: &str = "total";
/// The prefix of keys that a node may evict.
pub(super) const CACHE_PREFIX: &str = "cache:";
/// The TTL of tokens, which expire during the run.
pub(super) const SHORT_TTL_MS: u64 = 1500;
/// The TTL of sessions and cache entries, which outlast the run.
const LONG_TTL_SECS: i64 = 86_400;
/// Number of keys of each kind per client. Small, so that keys are often deleted and recreated.
const KEYS_PER_KIND: usize = 40;
/// Number of keys that are read in one pipeline.
const READ_BATCH: usize = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Session,
    Token,
    Text,
    Counter,
    Hash,
    Set,
    SortedSet,
    List,
    Stream,
}

const KINDS: [Kind; 9] = [
    Kind::Session,
    Kind::Token,
    Kind::Text,
    Kind::Counter,
    Kind::Hash,
    Kind::Set,
    Kind::SortedSet,
    Kind::List,
    Kind::Stream,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) kind: Kind,
    client: usize,
    number: usize,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}:{}:{}", self.kind, self.client, self.number)
    }
}

impl Key {
    /// Returns the command that reads the whole value.
    pub(super) fn read(self) -> String {
        match self.kind {
            Kind::Session | Kind::Token | Kind::Text | Kind::Counter => format!("GET {self}"),
            Kind::Hash => format!("HVALS {self}"),
            Kind::Set => format!("SMEMBERS {self}"),
            Kind::SortedSet => format!("ZRANGE {self} 0 -1"),
            Kind::List => format!("LRANGE {self} 0 -1"),
            Kind::Stream => format!("XRANGE {self} - +"),
        }
    }

    /// Extracts the items from the reply to [`read`](Self::read).
    fn items(self, reply: &str) -> Result<Vec<String>> {
        ensure!(!reply.starts_with('-'), "{}: {reply}", self.read());
        let strings = reply.split('"').skip(1).step_by(2);
        // A stream also returns its IDs and field names.
        let items = strings.filter(|text| self.kind != Kind::Stream || text.starts_with('v'));
        let mut items: Vec<String> = items.map(str::to_owned).collect();
        if matches!(self.kind, Kind::Hash | Kind::Set) {
            items.sort();
        }
        Ok(items)
    }
}

/// Commands to send together, and their effect on the ledger.
pub(super) struct Write {
    pub(super) commands: Vec<String>,
    /// The key and its new items. A cache entry may be evicted, so it is not recorded.
    pub(super) effect: Option<(Key, Vec<String>)>,
}

pub(super) struct Workload {
    client: usize,
    rng: Rng,
    pub(super) ledger: Ledger<Key>,
    sessions: usize,
    /// Number of items written so far.
    written: u64,
}

impl Workload {
    pub(super) fn new(client: usize, seed: u64) -> Self {
        Self {
            client,
            rng: Rng::new(seed ^ ((client as u64) << 32)),
            ledger: Ledger::new(),
            sessions: KEYS_PER_KIND,
            written: 0,
        }
    }

    /// Returns a write that adds to the sessions which [`next_write`](Self::next_write) picks from.
    pub(super) fn new_session(&mut self) -> Write {
        self.sessions += 1;
        self.write_to(self.key(Kind::Session, self.sessions - 1))
    }

    pub(super) fn new_cache_entry(&mut self) -> Write {
        let (value, client, number) = (self.item(4000), self.client, self.written);
        Write {
            commands: vec![format!(
                "SET {CACHE_PREFIX}{client}:{number} {value} EX {LONG_TTL_SECS}"
            )],
            effect: None,
        }
    }

    /// Returns a random write: mostly an update, sometimes the removal of an item or a key.
    pub(super) fn next_write(&mut self) -> Write {
        let kind = KINDS[self.rng.below(KINDS.len())];
        let number = self.rng.below(match kind {
            Kind::Session => self.sessions,
            _ => KEYS_PER_KIND,
        });
        let key = self.key(kind, number);
        // The counters must add up to the shared one, so they are never deleted.
        if kind != Kind::Counter && self.rng.chance(15) {
            return Write {
                commands: vec![format!("DEL {key}")],
                effect: Some((key, Vec::new())),
            };
        }
        let removal = self.remove_oldest(key).filter(|_| self.rng.chance(25));
        removal.unwrap_or_else(|| self.write_to(key))
    }

    fn key(&self, kind: Kind, number: usize) -> Key {
        let client = self.client;
        Key {
            kind,
            client,
            number,
        }
    }

    /// Returns a new item of 100 to `max` bytes.
    fn item(&mut self, max: usize) -> String {
        self.written += 1;
        let length = self.rng.range(100, max);
        format!("{:x<length$}", format!("v{:09}", self.written))
    }

    fn write_to(&mut self, key: Key) -> Write {
        let is_string = matches!(key.kind, Kind::Session | Kind::Token | Kind::Text);
        let item = self.item(if is_string { 4000 } else { 200 });
        let command = match key.kind {
            Kind::Counter => return self.increment(key),
            Kind::Session => format!("SET {key} {item} EX {LONG_TTL_SECS}"),
            Kind::Token => format!("SET {key} {item} PX {SHORT_TTL_MS}"),
            Kind::Text => format!("SET {key} {item}"),
            Kind::Hash => format!("HSET {key} {} {item}", field(&item)),
            Kind::Set => format!("SADD {key} {item}"),
            Kind::SortedSet => format!("ZADD {key} {} {item}", self.written),
            Kind::List => format!("RPUSH {key} {item}"),
            Kind::Stream => format!("XADD {key} * field {item}"),
        };
        let items = match key.kind {
            // Tokens are only read once they have expired.
            Kind::Token => Vec::new(),
            Kind::Session | Kind::Text => vec![item],
            _ => [self.ledger.confirmed(key), &[item]].concat(),
        };
        Write {
            commands: vec![command],
            effect: Some((key, items)),
        }
    }

    /// Adds to `key` and the shared counter together, so that `key` shows whether both happened.
    fn increment(&mut self, key: Key) -> Write {
        let amount = self.rng.range(1, 9) as u64;
        let total = count(self.ledger.confirmed(key)) + amount;
        Write {
            commands: vec![
                "MULTI".to_owned(),
                format!("INCRBY {key} {amount}"),
                format!("INCRBY {SHARED_COUNTER} {amount}"),
                "EXEC".to_owned(),
            ],
            effect: Some((key, vec![total.to_string()])),
        }
    }

    fn remove_oldest(&self, key: Key) -> Option<Write> {
        let (oldest, rest) = self.ledger.confirmed(key).split_first()?;
        let command = match key.kind {
            Kind::Hash => format!("HDEL {key} {}", field(oldest)),
            Kind::Set => format!("SREM {key} {oldest}"),
            Kind::SortedSet => format!("ZREM {key} {oldest}"),
            Kind::List => format!("LPOP {key}"),
            Kind::Stream => format!("XTRIM {key} MAXLEN {}", rest.len()),
            Kind::Session | Kind::Token | Kind::Text | Kind::Counter => return None,
        };
        Some(Write {
            commands: vec![command],
            effect: Some((key, rest.to_vec())),
        })
    }

    /// Records that `write` has happened.
    pub(super) fn confirm(&mut self, write: Write) {
        if let Some((key, items)) = write.effect {
            self.ledger.settle(key, items);
        }
    }

    /// Finds out whether `write`, which a stopping node did not confirm, has happened.
    pub(super) fn resolve(&mut self, write: Write, client: &mut Client) -> Result<()> {
        if let Some((key, items)) = write.effect
            && key.kind != Kind::Token
        {
            self.ledger.attempt(key, items);
            let reply = client.ask(&key.read())?;
            self.check(key, &reply)?;
            self.ledger.settle(key, key.items(&reply)?);
        }
        Ok(())
    }

    /// Returns this client's share of the shared counter.
    pub(super) fn counted(&self) -> u64 {
        self.ledger
            .keys()
            .filter(|key| key.kind == Kind::Counter)
            .map(|key| count(self.ledger.confirmed(key)))
            .sum()
    }

    /// Checks the `reply` to a read of `key`.
    pub(super) fn check(&self, key: Key, reply: &str) -> Result<()> {
        let found = key.items(reply)?;
        let Err(wrong) = self.ledger.check(key, &found) else {
            return Ok(());
        };
        let show =
            |items: &[String]| clipped(&Vec::from_iter(items.iter().map(|i| field(i))).join(" "));
        bail!(
            "{wrong}: {key} holds [{}], not [{}]",
            show(&found),
            show(self.ledger.confirmed(key))
        )
    }

    /// Checks the contents and the TTL of every key. All tokens must have expired.
    pub(super) fn check_all(&self, client: &mut Client) -> Result<()> {
        for keys in Vec::from_iter(self.ledger.keys()).chunks(READ_BATCH) {
            let reads = keys
                .iter()
                .map(|key| format!("{}\r\nTTL {key}\r\n", key.read()));
            client.send(reads.collect::<String>().as_bytes())?;
            for &key in keys {
                self.check(key, &client.reply()?)?;
                let reply = client.reply()?;
                let ttl = reply.strip_prefix(':').and_then(|ttl| ttl.parse().ok());
                let expected = match (key.kind, self.ledger.confirmed(key).is_empty()) {
                    // A stream still exists when it has been trimmed to nothing.
                    (Kind::Stream, true) => -2..=-1,
                    (_, true) => -2..=-2,
                    (Kind::Session, false) => LONG_TTL_SECS - 3600..=LONG_TTL_SECS + 1,
                    (_, false) => -1..=-1,
                };
                let is_right = ttl.is_some_and(|ttl| expected.contains(&ttl));
                ensure!(
                    is_right,
                    "a TTL is wrong: {key} has {reply}, not {expected:?}"
                );
            }
        }
        Ok(())
    }
}

/// Returns the part of `item` that identifies it.
fn field(item: &str) -> &str {
    item.trim_end_matches('x')
}
