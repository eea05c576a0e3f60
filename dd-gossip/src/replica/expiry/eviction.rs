//! Eviction: deletes cache keys before their deadline when the data approaches the memory limit.
//!
//! Victims are the keys under the configured prefixes that have a deadline, nearest deadline first.
//! They are removed with ordinary deletes. That does not wait for the other members, and
//! replicas that evict at the same time pick the same victims.
//!
//! Each eviction must lower the amount that is compared with the target. Otherwise a replica whose
//! garbage collection is held up would evict all keys at once.

use crdt_core::{Name, PnCounter, Shape, holds};

use crate::Time;
use crate::replica::core::Core;
use crate::replica::expiry::Expiry;
use crate::replica::expiry::deadlines::KeysByTime;

/// Percentage of the memory limit above which keys are evicted, until the driver sets another.
const DEFAULT_TARGET_PERCENT: u64 = 90;
/// Percentage of the memory limit set aside for the expiry records of evicted keys, which are kept
/// for a second or two after the eviction.
const DEADLINES_PERCENT: u64 = 5;
/// Maximum number of keys evicted per step. Clients are blocked during a step.
const EVICTION_BATCH: usize = 1024;

/// The eviction settings, and the index of the keys that may be evicted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evictable {
    prefixes: Vec<Name>,
    /// The memory limit in bytes.
    limit: u64,
    /// The percentage of `limit` above which keys are evicted.
    target_percent: u64,
    /// The keys under `prefixes` that have a value and a deadline, ordered by the deadline. Expired
    /// values are included, because a replica in a minority has no other way to delete them.
    by_deadline: KeysByTime,
}

impl Evictable {
    /// Returns whether `key`, from which the prefix of its namespace was removed, starts with one
    /// of the eviction prefixes. Internal keys of the store and its servers, which start with byte
    /// 0 or 1, never match.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        let mut prefixes = self.prefixes.iter();
        prefixes.any(|prefix| key.starts_with(prefix)) && key.first() > Some(&1)
    }

    pub(super) fn insert(&mut self, key: &Name, deadline: u64) {
        self.by_deadline.insert((deadline, key.clone()), ());
    }

    pub(super) fn remove(&mut self, key: &Name, deadline: u64) {
        self.by_deadline.remove(&(deadline, key.clone()));
    }

    /// Removes and returns the key with the nearest deadline.
    fn pop_nearest(&mut self) -> Option<Name> {
        let (deadline, key) = self.by_deadline.first()?.clone();
        self.remove(&key, deadline);
        Some(key)
    }

    /// Estimates the heap size of the index.
    pub(super) fn heap_bytes(&self) -> usize {
        self.by_deadline.len() * KeysByTime::ENTRY_BYTES
    }

    fn percent(&self, percent: u64) -> u64 {
        self.limit / 100 * percent
    }
}

impl Expiry {
    /// Implements [`Replica::set_eviction`](crate::Replica::set_eviction).
    pub(crate) fn set_eviction(
        &mut self,
        core: &mut Core,
        now: Time,
        prefixes: Vec<Name>,
        limit: u64,
    ) {
        if core.is_reader() {
            return;
        }
        self.deadlines.evictable = Evictable {
            prefixes,
            limit,
            target_percent: DEFAULT_TARGET_PERCENT,
            by_deadline: KeysByTime::default(),
        };
        self.reindex_all_expiry(core, now);
    }

    /// Implements [`Replica::set_eviction_target`](crate::Replica::set_eviction_target).
    pub(crate) fn set_eviction_target(&mut self, percent: u64) {
        self.deadlines.evictable.target_percent = percent.min(100);
    }

    /// Implements [`Replica::can_evict`](crate::Replica::can_evict).
    pub(crate) fn can_evict(&self) -> bool {
        !self.deadlines.evictable.by_deadline.is_empty()
    }

    /// Copies the eviction settings of the replica that this one replaces after a reset.
    pub(super) fn inherit_eviction(&mut self, core: &mut Core, now: Time, previous: &Self) {
        let Evictable {
            prefixes, limit, ..
        } = &previous.deadlines.evictable;
        self.set_eviction(core, now, prefixes.clone(), *limit);
    }

    /// Returns whether [`evict`](Self::evict) has work to do.
    pub(crate) fn must_evict(&self, core: &Core) -> bool {
        // After a restart, our deadlines may be outdated, so don't evict until we have caught up.
        if !self.can_evict() || !core.is_caught_up() {
            return false;
        }
        let evictable = &self.deadlines.evictable;
        let leaving = self.deadlines.hidden_bytes() as u64;
        let leaving = leaving.min(evictable.percent(DEADLINES_PERCENT));
        self.data_bytes(core) - leaving > evictable.percent(evictable.target_percent)
    }

    /// Evicts a batch of keys if the data exceeds the target.
    #[inline]
    pub(crate) fn evict(&mut self, core: &mut Core, now: Time) {
        if self.can_evict() {
            self.evict_batch(core, now);
        }
    }

    fn evict_batch(&mut self, core: &mut Core, now: Time) {
        for _ in 0..EVICTION_BATCH {
            if !self.must_evict(core) {
                return;
            }
            // A key that is exempt from eviction stays out of the index until it changes, so it is
            // examined only once.
            if let Some(key) = self.deadlines.evictable.pop_nearest()
                && !self.is_exempt_from_eviction(core, &key)
            {
                self.evict_key(core, now, &key);
            }
        }
    }

    fn is_exempt_from_eviction(&self, core: &Core, key: &Name) -> bool {
        self.owned.covers(key) || is_window_counter(key, &core.keys.shapes(key))
    }

    fn evict_key(&mut self, core: &mut Core, now: Time, key: &Name) {
        let was_visible = !self.deadlines.is_hidden(key);
        // If memory allows, delete the value but keep its deadline, so that a concurrent write to
        // the key expires too.
        let room = self.deadlines.evictable.percent(DEADLINES_PERCENT);
        let has_room = (self.deadlines.hidden_bytes() as u64) < room;
        let removed = match has_room && holds!("eviction-keeps-deadline") {
            true => self.remove_key(core, now, key),
            false => self.remove_at(core, now, std::slice::from_ref(key)),
        };
        match removed {
            Ok(_) => core.counts.keys_evicted += u64::from(was_visible),
            Err(error) => tracing::warn!(%error, "failed to evict a key"),
        }
    }
}

/// Returns whether `key`, whose values have the types `shapes`, looks like the counter for one time
/// window of a [rate limit](crate::Budget). Evicting such a counter would let the window's units be
/// spent again.
fn is_window_counter(key: &[u8], shapes: &[Shape]) -> bool {
    let digits = key.iter().rev().take_while(|byte| byte.is_ascii_digit());
    let (name, window) = key.split_at(key.len() - digits.count());
    name.ends_with(b"#") && !window.is_empty() && shapes.contains(&Shape::of::<PnCounter>())
}
