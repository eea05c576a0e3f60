//! The index of key deadlines (TTL), which is derived from the expiry records in the store.

use std::collections::{BTreeMap, BTreeSet};

use crdt_core::Name;

use crate::keyspace::databases::{Database, DatabaseCounts};
use crate::keyspace::expiry_record::{NEVER, expiry_of, has_value};
use crate::keyspace::key_names::DEADLINES;
use crate::keyspace::key_space::KeySpace;
use crate::keyspace::values::ReadTime;
use crate::replica::expiry::cluster_clock::ClusterClock;
use crate::replica::expiry::eviction::Evictable;
use crate::replica::expiry::local_deadlines::LocalDeadlines;
use crate::replica::local::transaction::ExpiryContext;
use crate::replica::peers::Peers;
use crate::time::Time;

/// Keys ordered by a point in time.
pub(crate) type ByTime = BTreeSet<(Time, Name)>;

/// Estimates the heap size of an index of `key` that consists of a B-tree map with values of type
/// `V` and a [`ByTime`]. B-tree nodes are a little more than half full, and both share a long name.
pub(crate) fn index_bytes<V>(key: &Name) -> usize {
    let entries = size_of::<(Name, V)>() + size_of::<(u64, Name)>();
    entries * 7 / 4 + key.footprint() - size_of::<Name>()
}

/// Indexes every key that has an expiry record. A key is either in `by_deadline` or in `waiting`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deadlines {
    records: BTreeMap<Name, ExpiryRecord>,
    /// Visible keys, ordered by their deadline.
    by_deadline: BTreeSet<(u64, Name)>,
    /// Keys with data to delete, ordered by the time of their last change.
    waiting: ByTime,
    /// Number of keys that have an expiry record but no visible value.
    hidden: usize,
    /// The part of `hidden` that is under each database's prefixes.
    hidden_by_database: DatabaseCounts,
    /// Number of keys in `by_deadline` under each database's prefixes.
    expiring_by_database: DatabaseCounts,
    /// Whether any key in the store has ever had a deadline.
    is_used: bool,
    local: LocalDeadlines,
    heap_bytes: usize,
    /// The part of `heap_bytes` that belongs to keys without a visible value.
    hidden_bytes: usize,
    pub(super) evictable: Evictable,
}

/// A key's expiry record, as last read from the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ExpiryRecord {
    at: u64,
    /// Whether the key has a visible value.
    is_visible: bool,
    /// When the key last changed, if it has data awaiting deletion.
    since: Option<Time>,
}

impl Deadlines {
    /// Returns whether any key has ever had a deadline.
    pub(crate) fn is_used(&self) -> bool {
        self.is_used
    }

    /// Estimates the heap size of the index.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.heap_bytes + self.evictable.heap_bytes()
    }

    /// Returns the number of keys that have an expiry record but no visible value.
    pub(crate) fn hidden_count(&self) -> usize {
        self.hidden
    }

    /// Estimates the heap size of the index entries of keys without a visible value.
    pub(crate) fn hidden_bytes(&self) -> usize {
        self.hidden_bytes
    }

    /// Returns the number of visible keys that have a deadline.
    pub(crate) fn expiring_count(&self) -> usize {
        self.by_deadline.len()
    }

    /// Like [`expiring_count`](Self::expiring_count), for the keys under the prefixes of
    /// `database`.
    pub(crate) fn expiring_count_in(&self, database: Database) -> usize {
        self.expiring_by_database.get(database)
    }

    /// Returns the keys with data to delete, ordered by the time of their last change.
    pub(crate) fn waiting(&self) -> &ByTime {
        &self.waiting
    }

    /// Returns all keys that have an expiry record.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Name> {
        self.records.keys()
    }

    /// Returns the cluster time in the expiry record of `key`, even if the key is hidden.
    pub(crate) fn expires_at(&self, key: &[u8]) -> Option<u64> {
        self.records.get(key).map(|record| record.at)
    }

    /// Returns the deadline of `key` in cluster time, if it has one and is visible.
    pub(crate) fn visible_deadline(&self, key: &[u8]) -> Option<u64> {
        let record = self.records.get(key)?;
        (record.is_visible && record.at < NEVER).then_some(record.at)
    }

    /// Returns the deadlines that this process wrote while a clock may have been wrong.
    pub(crate) fn local(&self) -> &LocalDeadlines {
        &self.local
    }

    pub(crate) fn local_mut(&mut self) -> &mut LocalDeadlines {
        &mut self.local
    }

    /// Returns the next key whose deadline has passed. The caller must [reindex](Self::reindex) it.
    pub(crate) fn next_passed(
        &mut self,
        now: Time,
        clock: &ClusterClock,
        peers: &Peers,
    ) -> Option<Name> {
        let wall = clock.offset().to_cluster_time(clock.wall(now)?);
        if !clock.is_known(peers)
            && let Some(key) = self.local.take_passed(wall)
        {
            return Some(key);
        }
        let (at, key) = self.by_deadline.first()?;
        (*at <= wall && clock.knows_time(now, peers)).then(|| key.clone())
    }

    /// Updates the indexes for `key`. `record` holds its expiry record and whether it has a visible
    /// value, or is `None` if the key has no record.
    fn set_record(&mut self, now: Time, key: &Name, record: Option<(u64, bool)>) {
        let previous = self.records.get(key).copied();
        let is_same = |previous: ExpiryRecord| record == Some((previous.at, previous.is_visible));
        // If the key awaits deletion, any change restarts the wait, because the other members must
        // receive that change first.
        if previous.is_some_and(|previous| previous.since.is_none() && is_same(previous)) {
            return;
        }
        if let Some(ExpiryRecord {
            at,
            is_visible,
            since,
        }) = self.records.remove(key)
        {
            self.heap_bytes -= index_bytes::<ExpiryRecord>(key);
            if !is_visible {
                self.hidden -= 1;
                self.hidden_by_database.add(key, -1);
                self.hidden_bytes -= index_bytes::<ExpiryRecord>(key);
            }
            self.expiring_by_database
                .add(key, -i32::from(since.is_none()));
            match since {
                None => self.by_deadline.remove(&(at, key.clone())),
                Some(since) => self.waiting.remove(&(since, key.clone())),
            };
        }
        let Some((at, is_visible)) = record else {
            return;
        };
        self.is_used = true;
        self.heap_bytes += index_bytes::<ExpiryRecord>(key);
        if !is_visible {
            self.hidden += 1;
            self.hidden_by_database.add(key, 1);
            self.hidden_bytes += index_bytes::<ExpiryRecord>(key);
        }
        let ends = is_visible && at < NEVER;
        self.expiring_by_database.add(key, i32::from(ends));
        let since = (!ends).then_some(now);
        match since {
            None => self.by_deadline.insert((at, key.clone())),
            Some(since) => self.waiting.insert((since, key.clone())),
        };
        self.records.insert(
            key.clone(),
            ExpiryRecord {
                at,
                is_visible,
                since,
            },
        );
    }

    /// Returns the moment at which values are read, given the local wall clock `wall`.
    pub(crate) fn read_time(&self, clock: &ClusterClock, wall: u64) -> ReadTime {
        if !self.is_used {
            return ReadTime::default();
        }
        let hidden = self.hidden;
        let read_time = clock.read_time(wall);
        ReadTime {
            hidden,
            hidden_by_database: self.hidden_by_database,
            ..read_time
        }
    }

    /// Returns whether the deadline `at` of `key` has passed. While the cluster time is unknown,
    /// only deadlines that this process wrote can pass.
    pub(crate) fn has_passed(
        &self,
        now: Time,
        key: &Name,
        at: u64,
        clock: &ClusterClock,
        peers: &Peers,
    ) -> bool {
        let is_own = || self.local.contains(key, at);
        let wall = clock.wall(now);
        let wall = wall.filter(|_| clock.knows_time(now, peers) || is_own());
        wall.is_some_and(|wall| at <= clock.offset().to_cluster_time(wall))
    }

    /// Returns whether an expired value may be deleted without a trusted clock. A deadline that
    /// this process wrote moves with every correction of the clock, so it cannot pass early.
    pub(crate) fn is_local_and_undisputed(
        &self,
        key: &Name,
        at: u64,
        clock: &ClusterClock,
    ) -> bool {
        let is_own = self.local.contains(key, at);
        is_own && !clock.is_disputed()
    }

    /// Returns when the next deadline passes.
    pub(crate) fn poll_timeout(&self, clock: &ClusterClock, peers: &Peers) -> Option<Time> {
        let passes = |at: u64| clock.time_of(at);
        let first = self.by_deadline.first();
        let first = first.and_then(|(at, _)| passes(*at));
        if clock.is_known(peers) {
            return first;
        }
        let alone = first.map(|at| at.max(clock.comparison_deadline()));
        let own = self.local.next().and_then(passes);
        alone.into_iter().chain(own).min()
    }

    /// Returns the expiry state that a transaction needs, given the local wall clock `wall`.
    pub(crate) fn expiry_context(
        &self,
        now: Time,
        wall: u64,
        clock: &ClusterClock,
        peers: &Peers,
    ) -> ExpiryContext {
        ExpiryContext {
            wall: clock.offset().to_cluster_time(wall),
            is_clock_known: clock.is_known(peers),
            trusts_clock: clock.allows_deletion(peers),
            knows_time: clock.knows_time(now, peers),
            clock: clock.offset(),
            hidden: self.hidden,
            hidden_by_database: self.hidden_by_database,
            is_used: self.is_used,
            any_member_absent: self.is_used && peers.any_member_absent(),
        }
    }

    /// Updates the index from the expiry record of `key` in the store. Returns true if this hides a
    /// value that was visible.
    pub(crate) fn reindex(
        &mut self,
        now: Time,
        key: &Name,
        clock: &ClusterClock,
        keys: &KeySpace,
        peers: &Peers,
    ) -> bool {
        if key.as_bytes() == DEADLINES {
            self.is_used = true;
            return false;
        }
        let place = keys.store().root().children().get(key);
        let record = place.and_then(|place| {
            let at = expiry_of(place.children())?;
            let is_visible =
                has_value(place.children()) && !self.has_passed(now, key, at, clock, peers);
            Some((at, is_visible))
        });
        let previous = self.records.get(key).copied();
        let was_visible = previous.is_some_and(|record| record.is_visible);
        let has_value = || place.is_some_and(|place| has_value(place.children()));
        let has_expired =
            was_visible && record.is_some_and(|(_, is_visible)| !is_visible) && has_value();

        let stored = record.map(|(at, _)| at);
        self.local.compare(key, stored);
        if self.evictable.covers(key) {
            let deadline = stored.filter(|at| *at < NEVER && has_value());
            self.evictable
                .update(key, previous.map(|record| record.at), deadline);
        }
        self.set_record(now, key, record);
        has_expired
    }
}
