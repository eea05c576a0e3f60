//! Owned keys, in runs with dynamic membership. Nodes claim key prefixes and write their own keys,
//! and occasionally another node's.
//!
//! A replica's automatic deletes and corrections are ordinary events, so the oracle covers them. At
//! the end, every node must hold exactly the latest writes of the running processes under those
//! prefixes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crdt_core::{LwwRegister, OrSet, PnCounter};
use dd_gossip::{Replica, Time, UpdateError};
use dd_testkit::Rng;

use crate::oracle::Kind;
use crate::sim::world::World;

const PREFIXES: [&str; 2] = ["own/", "p/"];
const SUFFIXES: [&str; 2] = ["a", "b"];

pub(super) struct Owned {
    rng: Rng,
    /// The values written by each node's current process, by key.
    wrote: Vec<BTreeMap<String, Value>>,
}

/// The value stored under a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Value {
    register: Option<u32>,
    tags: BTreeSet<String>,
    counter: Option<i128>,
}

impl Value {
    fn of(replica: &Replica, key: &str) -> Self {
        let key = key.as_bytes();
        let tags = replica.view::<OrSet<String>>(key);
        let shape = crdt_core::Shape::of::<PnCounter>();
        let counts = replica.value(key, &shape).is_some();
        Self {
            register: replica
                .view::<LwwRegister<u32>>(key)
                .get()
                .unwrap_or_default(),
            tags: tags.iter().collect(),
            counter: counts.then(|| replica.view::<PnCounter>(key).value()),
        }
    }
}

#[derive(Clone, Debug)]
enum Change {
    Set(u32),
    Insert(String),
    Remove(String),
    Count(i64),
    Delete,
}

impl Change {
    fn random(rng: &mut Rng) -> Self {
        let tag = ["x", "y"][rng.below(2)].to_owned();
        match rng.below(10) {
            0..=3 => Self::Set(rng.below(1000) as u32),
            4..=5 => Self::Insert(tag),
            6 => Self::Remove(tag),
            7..=8 => Self::Count([1, 5, -2][rng.below(3)]),
            _ => Self::Delete,
        }
    }

    fn make(
        &self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        key: &str,
    ) -> Result<(), UpdateError> {
        let key = key.as_bytes();
        match self {
            Self::Set(value) => {
                replica.update::<LwwRegister<u32>, _, UpdateError>(now, wall, key, |register| {
                    register.set(value);
                    Ok(())
                })
            }
            Self::Insert(tag) => {
                replica.update::<OrSet<String>, _, UpdateError>(now, wall, key, |set| {
                    set.insert(tag);
                    Ok(())
                })
            }
            Self::Remove(tag) => {
                replica.update::<OrSet<String>, _, UpdateError>(now, wall, key, |set| {
                    set.remove(tag);
                    Ok(())
                })
            }
            Self::Count(n) => {
                replica.update::<PnCounter, _, UpdateError>(now, wall, key, |counter| {
                    counter.add(*n);
                    Ok(())
                })
            }
            Self::Delete => replica.delete(now, key).map(drop),
        }
    }

    fn record(&self, value: &mut Value) {
        match self {
            Self::Set(to) => value.register = Some(*to),
            Self::Insert(tag) => drop(value.tags.insert(tag.clone())),
            Self::Remove(tag) => drop(value.tags.remove(tag)),
            Self::Count(n) => *value.counter.get_or_insert(0) += i128::from(*n),
            Self::Delete => *value = Value::default(),
        }
    }
}

impl Owned {
    pub(super) fn new(seed: u64, nodes: usize) -> Self {
        Self {
            rng: Rng::new(seed.rotate_left(24) ^ 0x0371),
            wrote: vec![BTreeMap::new(); nodes],
        }
    }

    /// Picks how long a node must be dead before its owned keys are deleted.
    pub(super) fn orphaned(&mut self) -> Duration {
        Duration::from_millis([0, 200, 2_000][self.rng.below(3)])
    }

    /// Forgets the writes of node `at` when its process exits.
    pub(super) fn end(&mut self, at: usize) {
        self.wrote[at].clear();
    }
}

impl World {
    /// Occasionally writes an owned key.
    pub(super) fn write_owned(&mut self) -> Result<(), String> {
        let Some(Owned { rng, wrote }) = &mut self.owned else {
            return Ok(());
        };
        if !rng.chance(20) {
            return Ok(());
        }
        let at = rng.below(self.nodes.len());
        // Sometimes write a key that belongs to another node. The owner reverts such a write, or it
        // is deleted along with the owner's keys.
        let other = rng.below(self.nodes.len());
        let members = self.members.as_ref();
        let lives = members.is_some_and(|members| members.considers_alive(at, other));
        let owner = if lives && rng.chance(10) { other } else { at };
        let family = PREFIXES[rng.below(PREFIXES.len())];
        let rest = SUFFIXES[rng.below(SUFFIXES.len())];
        let key = format!("{family}{}/{rest}", self.nodes[owner].id);
        let change = Change::random(rng);
        let (now, wall) = (
            self.now,
            1_700_000_000_000 + self.now.since_start().as_millis() as u64,
        );
        let Some(replica) = self.nodes[at].writable() else {
            return Ok(());
        };
        let before = replica.state();
        replica
            .own(now, family.as_bytes())
            .and_then(|()| change.make(replica, now, wall, &key))
            .map_err(|error| format!("{change:?} at {key} was rejected: {error}"))?;
        if owner == at {
            let value = wrote[at].entry(key.clone()).or_default();
            change.record(value);
            let stands = Value::of(replica, &key);
            if stands != *value {
                return Err(format!(
                    "after {change:?}, the owner has {stands:?} at {key}, but wrote {value:?}"
                ));
            }
        }
        self.tally.owned_writes += self.record_new_events(at, &before)?.len() as u64;
        self.pump(at, "a write to an owned key")
    }

    /// Records and counts the automatic changes that replica `at` made to owned keys since the
    /// state `before`.
    pub(super) fn record_automatic_changes(
        &mut self,
        at: usize,
        before: &crdt_core::kernel::DotStore,
    ) -> Result<(), String> {
        let own = format!("{}/", self.nodes[at].id);
        for (_, path, kind) in self.record_new_events(at, before)? {
            let key = path.first().map(|key| key.as_bytes()).unwrap_or_default();
            let family = PREFIXES.iter().find_map(|f| key.strip_prefix(f.as_bytes()));
            let rest =
                family.ok_or("a node made an automatic change to a key that has no owner")?;
            if rest.starts_with(own.as_bytes()) {
                self.tally.owned_put_right += 1;
            } else if kind == Kind::Remove {
                self.tally.owned_deleted += 1;
            } else {
                return Err(format!(
                    "node {at} made an unexpected automatic write at {path:?}"
                ));
            }
        }
        Ok(())
    }

    /// Describes a node whose owned keys differ from the running processes' writes, if there is
    /// one.
    pub(super) fn misplaced_owned(&self) -> Option<String> {
        let owned = self.owned.as_ref()?;
        let wrote = owned.wrote.iter().flatten();
        let wrote = wrote.filter(|(_, value)| **value != Value::default());
        let wanted: BTreeMap<&String, &Value> = wrote.collect();
        self.nodes.iter().find_map(|node| {
            let replica = node.replica.as_ref()?;
            let keys = PREFIXES.map(|family| replica.keys(family.as_bytes(), None, usize::MAX));
            let keys = keys.iter().flatten();
            let keys: Vec<_> = keys.map(|key| String::from_utf8_lossy(key)).collect();
            let stands: Vec<(String, Value)> = keys
                .iter()
                .map(|key| (key.to_string(), Value::of(replica, key)))
                .collect();
            let equal = stands
                .iter()
                .map(|(key, value)| (key, value))
                .eq(wanted.clone());
            (!equal).then(|| format!("{} has {stands:?}, expected {wanted:?}", node.id))
        })
    }
}
