//! The timers of the keys that have an [idle timeout](super::idle_timeouts).
//!
//! A timer only records when it started. It is queued under the longest prefix with a timeout that
//! matches its key, so changing that timeout visits no key. Adding or removing a prefix starts a
//! *scan*, which moves the keys under it to their new queue in batches. No key is due while a scan
//! is in progress, because it might still be queued under its old timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use crdt_core::{Name, holds};
use dd_gossip_keyspace::expiry_record::has_value;
use dd_gossip_keyspace::{KeySpace, is_document};
use dd_gossip_types::Time;

/// Number of keys that one step of a scan visits. That blocks clients for about a millisecond.
const SCAN_BATCH: usize = 512;

#[derive(Clone, Debug, Default)]
pub(crate) struct IdleTimers {
    /// The queue of each prefix that has a timeout, or is being scanned because it lost one.
    queues: BTreeMap<Name, Queue>,
    timers: BTreeMap<Name, Timer>,
    /// The prefixes that are being scanned, each with the last key that was visited.
    scans: BTreeMap<Name, Option<Name>>,
    /// When all timers were last restarted. A timer that started earlier counts from this time.
    restarted_at: Time,
    heap_bytes: usize,
}

#[derive(Clone, Copy, Debug)]
struct Timer {
    started_at: Time,
    /// The length of the prefix under which the timer is queued.
    prefix_len: usize,
}

/// The timers under one prefix.
#[derive(Clone, Debug, Default)]
struct Queue {
    timeout: Option<Duration>,
    by_start: BTreeSet<(Time, Name)>,
    /// The timers up to this one have run out, but their keys have to be kept for now.
    checked: Option<(Time, Name)>,
}

impl Queue {
    /// Iterates over the timers, oldest first. If `skips_checked` is set, starts after `checked`.
    fn iter(&self, skips_checked: bool) -> impl Iterator<Item = &(Time, Name)> {
        let checked = self.checked.as_ref().filter(|_| skips_checked);
        let from = checked.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_start.range((from, Bound::Unbounded))
    }
}

impl IdleTimers {
    /// Estimates the heap size of the timers.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    /// Returns `true` if no prefix has a timeout or is being scanned.
    #[inline]
    pub(crate) fn is_unused(&self) -> bool {
        self.queues.is_empty()
    }

    #[inline]
    pub(crate) fn is_scanning(&self) -> bool {
        !self.scans.is_empty()
    }

    /// Iterates in order over the prefixes that have a timeout.
    pub(crate) fn timeouts(&self) -> impl Iterator<Item = (&Name, &Duration)> {
        let queues = self.queues.iter();
        queues.filter_map(|(prefix, queue)| Some((prefix, queue.timeout.as_ref()?)))
    }

    /// Iterates over the prefixes that have a timeout and any keys, each with the start of its
    /// oldest timer.
    pub(crate) fn oldest(&self) -> impl Iterator<Item = (&Name, Time)> {
        self.queues.iter().filter_map(|(prefix, queue)| {
            let (started_at, _) = queue.timeout.and(queue.by_start.first())?;
            Some((prefix, self.restarted_at.max(*started_at)))
        })
    }

    /// Iterates over the prefixes whose changes must be passed to
    /// [`handle_change`](Self::handle_change).
    pub(crate) fn watched_prefixes(&self) -> impl Iterator<Item = Name> + '_ {
        self.queues.keys().cloned()
    }

    /// Replaces all timeouts. Visits no keys, but starts a scan of each added or removed prefix.
    pub(crate) fn set_timeouts(&mut self, timeouts: &BTreeMap<Name, Duration>) {
        for prefix in timeouts.keys() {
            self.queues.entry(prefix.clone()).or_default();
        }
        for (prefix, queue) in &mut self.queues {
            let timeout = timeouts.get(prefix).copied();
            if timeout.is_some() != queue.timeout.is_some() {
                self.scans.insert(prefix.clone(), None);
            }
            queue.timeout = timeout;
        }
    }

    /// Visits the next batch of keys, if a scan is in progress. A key that had no timer gets one
    /// that starts `now`.
    pub(crate) fn scan(&mut self, now: Time, keys: &KeySpace) {
        let mut budget = SCAN_BATCH;
        while budget > 0
            && let Some((prefix, after)) = self.scans.pop_first()
        {
            let mut batch = keys.keys(&prefix, after.as_deref(), budget);
            budget -= batch.len();
            for key in &batch {
                let started_at = self.timers.get(key).map_or(now, |it| it.started_at);
                self.set_timer(key, started_at, keys);
            }
            if budget == 0 {
                self.scans.insert(prefix, batch.pop());
            }
        }
        if !self.is_scanning() {
            self.queues
                .retain(|_, queue| queue.timeout.is_some() || !queue.by_start.is_empty());
            // The scans may have queued timers ahead of the checked ones.
            self.forget_checked();
        }
    }

    /// Restarts the timer of `key`, or stops it if the key no longer has a value.
    #[inline]
    pub(crate) fn handle_change(&mut self, now: Time, key: &Name, keys: &KeySpace) {
        if self.queues.keys().any(|prefix| key.starts_with(prefix)) {
            self.set_timer(key, now, keys);
        }
    }

    /// Restarts all timers, in O(1).
    pub(crate) fn restart_all(&mut self, now: Time) {
        self.restarted_at = now;
    }

    /// Returns when the first timer runs out, apart from the checked ones if `skips_checked` is
    /// set.
    pub(crate) fn next_end(&self, skips_checked: bool) -> Option<Time> {
        let ends = self.due_queues().filter_map(|(queue, timeout)| {
            let (started_at, _) = queue.iter(skips_checked).next()?;
            Some(self.restarted_at.max(*started_at) + timeout)
        });
        ends.min()
    }

    /// Returns up to `limit` unchecked keys whose timers satisfy `is_due`, which is passed the start
    /// and the end of a timer.
    pub(crate) fn due(&self, limit: usize, is_due: impl Fn(Time, Time) -> bool) -> Vec<Name> {
        let is_due = &is_due;
        let due = self.due_queues().flat_map(|(queue, timeout)| {
            queue.iter(true).take_while(move |(started_at, _)| {
                let started_at = self.restarted_at.max(*started_at);
                is_due(started_at, started_at + timeout)
            })
        });
        due.take(limit).map(|(_, key)| key.clone()).collect()
    }

    /// Marks the timer of `key` as checked, and the older ones under its prefix too.
    pub(crate) fn mark_checked(&mut self, key: &Name) {
        if let Some(timer) = self.timers.get(key)
            && let Some(queue) = self.queues.get_mut(&key[..timer.prefix_len])
        {
            queue.checked = Some((timer.started_at, key.clone()));
        }
    }

    /// Makes all timers unchecked, because keys that had to be kept may now be deletable.
    pub(crate) fn forget_checked(&mut self) {
        self.queues.values_mut().for_each(|it| it.checked = None);
    }

    /// Iterates over the queues whose keys can be due, each with its timeout.
    fn due_queues(&self) -> impl Iterator<Item = (&Queue, Duration)> {
        let is_paused = self.is_scanning() && holds!("idle-keys-wait-for-scan");
        let queues = self.queues.values().take_while(move |_| !is_paused);
        queues.filter_map(|queue| Some((queue, queue.timeout?)))
    }

    /// Replaces the timer of `key` with one that started at `started_at`, if the key has a value and
    /// a timeout, and is not a document. Otherwise removes it.
    fn set_timer(&mut self, key: &Name, started_at: Time, keys: &KeySpace) {
        if let Some(old) = self.timers.remove(key) {
            self.heap_bytes -= timer_bytes(key);
            if let Some(queue) = self.queues.get_mut(&key[..old.prefix_len]) {
                queue.by_start.remove(&(old.started_at, key.clone()));
            }
        }
        // Of the prefixes that match, the longest sorts last.
        let mut queues = self.queues.iter_mut();
        let longest = queues.rfind(|(prefix, it)| it.timeout.is_some() && key.starts_with(prefix));
        if let Some((prefix, queue)) = longest
            && let Some(place) = keys.store().key(key)
            && has_value(place.children())
            && !(is_document(place.children()) && holds!("idle-timeout-spares-documents"))
        {
            queue.by_start.insert((started_at, key.clone()));
            let timer = Timer {
                started_at,
                prefix_len: prefix.len(),
            };
            self.timers.insert(key.clone(), timer);
            self.heap_bytes += timer_bytes(key);
        }
    }
}

/// Estimates the heap memory that the timer of `key` uses, in bytes.
///
/// A timer has one entry in each of two B-trees, `timers` and `by_start`. The factor 7/4 accounts
/// for B-tree nodes being only a little more than half full. If `key` is too long to be stored
/// inline, both entries share its allocation, so it is counted once.
fn timer_bytes(key: &Name) -> usize {
    let entries = size_of::<(Name, Timer)>() + size_of::<(Time, Name)>();
    entries * 7 / 4 + key.footprint() - size_of::<Name>()
}
