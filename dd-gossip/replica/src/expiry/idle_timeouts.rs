//! Idle timeouts: the timeout of each key prefix, and when each key under one last changed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crdt_core::{Crdt, LwwMap, LwwMapEdit, Name, Shape};
use dd_gossip_keyspace::KeySpace;
use dd_gossip_keyspace::expiry_record::has_value;
use dd_gossip_keyspace::key_names::IDLE;
use dd_gossip_types::Time;

use crate::core::Core;
use crate::core::update_error::{MAX_FAMILY, MIN_IDLE, UpdateError, check_prefix};
use crate::expiry::Expiry;

/// Maximum number of key prefixes that can have an idle timeout.
pub const MAX_IDLE_FAMILIES: usize = 256;
/// Maximum idle timeout, about 100 years.
pub const MAX_IDLE: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

type StoredTimeouts = LwwMap<Vec<u8>, u64>;

/// Keys ordered by a point in time.
type ByTime = BTreeSet<(Time, Name)>;

/// Estimates the heap memory that the idle timer of `key` uses, in bytes.
///
/// A timer has one entry in each of two B-trees, `changed` and `by_end`. The factor 7/4 accounts
/// for B-tree nodes being only a little more than half full. If `key` is too long to be stored
/// inline, both entries share its allocation, so it is counted once.
fn timer_bytes(key: &Name) -> usize {
    let entries = size_of::<(Name, (Time, Time))>() + size_of::<(u64, Name)>();
    entries * 7 / 4 + key.footprint() - size_of::<Name>()
}

#[derive(Clone, Debug, Default)]
pub(crate) struct IdleTimeouts {
    by_prefix: BTreeMap<Name, Duration>,
    /// For each key with an idle timeout, when it last changed and when it expires.
    changed: BTreeMap<Name, (Time, Time)>,
    by_end: ByTime,
    heap_bytes: usize,
}

impl IdleTimeouts {
    /// Estimates the heap size of the timers.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    /// Returns the keys that have an idle timeout, ordered by when they expire.
    pub(crate) fn by_end(&self) -> &ByTime {
        &self.by_end
    }

    /// Returns whether `key` has changed after `time`.
    pub(crate) fn has_changed_after(&self, key: &Name, time: Time) -> bool {
        self.changed.get(key).is_some_and(|(at, _)| *at > time)
    }

    /// Restarts the idle timer of `key`, or stops it if the key no longer has a value.
    pub(crate) fn handle_change(&mut self, now: Time, key: &Name, keys: &KeySpace) {
        if self.timeout_of(key).is_some() {
            let place = keys.store().key(key);
            let exists = place.is_some_and(|place| has_value(place.children()));
            self.set_changed(key, exists.then_some(now));
        }
    }

    fn set_changed(&mut self, key: &Name, changed: Option<Time>) {
        if let Some((_, end)) = self.changed.remove(key) {
            self.heap_bytes -= timer_bytes(key);
            self.by_end.remove(&(end, key.clone()));
        }
        if let Some((at, timeout)) = changed.zip(self.timeout_of(key)) {
            let end = at + timeout;
            self.changed.insert(key.clone(), (at, end));
            self.heap_bytes += timer_bytes(key);
            self.by_end.insert((end, key.clone()));
        }
    }

    /// Returns the idle timeout of the longest prefix that matches `key`.
    fn timeout_of(&self, key: &[u8]) -> Option<Duration> {
        let timeouts = self.by_prefix.iter().rev();
        let mut timeouts = timeouts.filter(|(prefix, _)| key.starts_with(prefix));
        timeouts.next().map(|(_, timeout)| *timeout)
    }

    /// Returns the key prefixes to watch for changes.
    pub(crate) fn prefixes(&self) -> impl Iterator<Item = Name> + '_ {
        self.by_prefix.keys().cloned().chain([Name::new(IDLE)])
    }

    /// Reads the timeouts from the store, and starts the timers of the keys that they newly cover.
    pub(crate) fn load(&mut self, now: Time, keys: &KeySpace) {
        let all = StoredTimeouts::view(keys.value(IDLE, &Shape::of::<StoredTimeouts>()));
        let usable = |(prefix, timeout): (Vec<u8>, Result<u64, _>)| {
            let prefix = Some(prefix).filter(|p| (1..=MAX_FAMILY).contains(&p.len()))?;
            // Clamp the timeout, because another node may have stored one that is out of range.
            let timeout = Duration::from_millis(timeout.ok()?).clamp(MIN_IDLE, MAX_IDLE);
            Some((Name::new(prefix.as_slice()), timeout))
        };
        let idle = all.iter().filter_map(usable).take(MAX_IDLE_FAMILIES);
        self.by_prefix = idle.collect();
        for (key, (changed, _)) in self.changed.clone() {
            self.set_changed(&key, Some(changed));
        }
        for prefix in self.by_prefix.clone().into_keys() {
            for key in keys.keys(&prefix, None, usize::MAX) {
                if !self.changed.contains_key(&key) {
                    self.set_changed(&key, Some(now));
                }
            }
        }
    }
}

impl Expiry {
    pub(crate) fn idle_timeouts(&self) -> impl Iterator<Item = (&Name, &Duration)> {
        self.idle.by_prefix.iter()
    }

    /// Implements [`Replica::expire_idle`](crate::Replica::expire_idle).
    pub(crate) fn expire_idle(
        &mut self,
        core: &mut Core,
        now: Time,
        wall: u64,
        prefix: &[u8],
        timeout: Option<Duration>,
    ) -> Result<(), UpdateError> {
        if let Some(timeout) = timeout.filter(|timeout| *timeout < MIN_IDLE) {
            return Err(UpdateError::Idle(timeout));
        }
        // Cap and round the timeout as it would be stored, so that it can be compared with the
        // current one.
        let timeout = timeout.map(|timeout| timeout.min(MAX_IDLE).as_nanos().div_ceil(1_000_000));
        let timeout = timeout.map(|millis| Duration::from_millis(millis as u64));
        let known = self.idle.by_prefix.get(prefix).copied();
        if known == timeout {
            return Ok(());
        }
        // Updating an existing prefix does not count against the limit.
        let others = self.idle.by_prefix.len() - usize::from(known.is_some());
        check_prefix(prefix, others, MAX_IDLE_FAMILIES)?;
        let clock = self.timestamp(core, wall);
        let change = |timeouts: &mut LwwMapEdit<'_, Vec<u8>, u64>| {
            match timeout {
                Some(timeout) => timeouts.insert(&prefix.to_vec(), &(timeout.as_millis() as u64)),
                None => drop(timeouts.remove(&prefix.to_vec())),
            }
            Ok::<_, UpdateError>(())
        };
        self.write_setting::<StoredTimeouts, _, _>(core, now, clock, IDLE, change)
    }
}
