//! The memory limit, the memory ceiling and eviction.

use std::sync::{Arc, Weak};

use dd_gossip::Database;

use super::ByteStore;
use crate::error::StoreError;
use crate::state::memory::policy::SHRINK_PERCENT;
use crate::state::memory::resident::{Reclaimable, resident};

/// Memory and eviction.
impl ByteStore {
    /// Checks that all members have enough memory for a write that grows the store.
    /// [`write`](Self::write) doesn't check this, because it can't distinguish such a write from a
    /// delete. The store takes each call as a sign that a client needs room.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::OutOfMemory`] if a member has reached its memory limit, and
    /// [`StoreError::MemoryCeiling`] if this process is close to its ceiling.
    pub fn check_memory(&self) -> Result<(), StoreError> {
        self.0.inner.check_memory(self.0.inner.now())
    }

    /// Checks that this process has room for `bytes` more. Call it right before allocating a large
    /// amount for a client. It takes no replica lock, so it can be called inside a write.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::MemoryCeiling`] if the process would exceed 80% of its
    /// [ceiling](crate::MaxMemory), or 95% if it has keys to evict.
    pub fn reserve(&self, bytes: u64) -> Result<(), StoreError> {
        self.0.inner.memory.reserve(self.0.inner.now(), bytes)
    }

    /// Returns the largest number of bytes that [`reserve`](Self::reserve) would grant now, or
    /// `u64::MAX` if the process has no memory ceiling.
    pub fn reservable(&self) -> u64 {
        self.0.inner.memory.reservable(self.0.inner.now())
    }

    /// Makes the store clear `cache` before it refuses a reservation or sheds load. The store keeps
    /// a weak reference. Does nothing if there is no [ceiling](crate::MaxMemory).
    pub fn register_cache(&self, cache: &Arc<impl Reclaimable + 'static>) {
        let cache: Weak<dyn Reclaimable> = Arc::downgrade(cache) as _;
        self.0.inner.memory.register_cache(cache);
    }

    /// Clears the [registered](Self::register_cache) caches, and returns whether any had contents.
    /// Call it before refusing work for which [`reservable`](Self::reservable) was too low.
    pub fn reclaim_caches(&self) -> bool {
        self.0.inner.memory.reclaim_caches(self.0.inner.now())
    }

    /// Returns the limit on the size of the stored data, in bytes. Returns `None` if there is no
    /// memory limit, or if it applies to the whole process because of
    /// [`counted_by`](crate::MaxMemory::counted_by).
    pub fn data_limit(&self) -> Option<u64> {
        self.0.inner.memory.data_limit()
    }

    /// Returns the size in bytes for a server's table that needs `max` at most: a thirty-second of
    /// the memory limit, if that is less, but at least 64 KiB.
    #[doc(hidden)]
    pub fn table_size(&self, max: usize) -> usize {
        const LIMIT_DIVISOR: u64 = 32;
        const MIN_TABLE_SIZE: usize = 64 * 1024;
        let share = self
            .0
            .inner
            .memory
            .limit()
            .map(|limit| limit / LIMIT_DIVISOR);
        let share = share.and_then(|share| usize::try_from(share).ok());
        share.map_or(max, |share| share.max(MIN_TABLE_SIZE).min(max))
    }

    /// Returns true if the store evicts keys, and its process is so large that it may lower its
    /// eviction target.
    #[doc(hidden)]
    pub fn may_shrink_cache(&self) -> bool {
        let reaches = |ceiling: u64| self.memory() >= Some(ceiling / 100 * SHRINK_PERCENT);
        self.evicts() && self.memory_ceiling().is_some_and(reaches)
    }

    /// Returns true if this process has reached 90% of its [memory ceiling](crate::MaxMemory), and
    /// should free the memory that it holds for clients.
    pub fn is_memory_critical(&self) -> bool {
        self.0.inner.memory.check_critical(self.0.inner.now())
    }

    /// Returns the process's resident memory in bytes, if the operating system reports it.
    pub fn memory(&self) -> Option<u64> {
        resident()
    }

    /// Returns the bytes that count towards the memory limit: the size of the stored data, unless
    /// the limit is [`counted_by`](crate::MaxMemory::counted_by) a function. Never `None`.
    pub fn memory_in_use(&self) -> Option<u64> {
        Some(self.0.inner.memory.in_use())
    }

    /// Returns an estimate of the bytes that eviction can free. This has no stable API.
    #[doc(hidden)]
    pub fn evictable_bytes(&self) -> u64 {
        self.0.inner.memory.evictable()
    }

    /// Returns [`StoreStatus::eviction_target`](crate::StoreStatus::eviction_target). This has no
    /// stable API.
    #[doc(hidden)]
    pub fn eviction_target(&self) -> Option<u64> {
        self.0.inner.memory.eviction_target()
    }

    /// Returns the memory limit in bytes, if there is one.
    pub fn memory_limit(&self) -> Option<u64> {
        self.0.inner.memory.limit()
    }

    /// Raises the memory limit and the ceiling to those of `max` until the store stops, and ignores
    /// its other settings. Returns false, and changes nothing, unless the store has a lower limit.
    #[doc(hidden)]
    pub fn raise_memory_limit(&self, max: crate::MaxMemory) -> bool {
        self.0.inner.raise_memory_limit(max)
    }

    /// Returns the [ceiling](crate::MaxMemory) on [`memory`](Self::memory) in bytes, if there is
    /// one.
    pub fn memory_ceiling(&self) -> Option<u64> {
        self.0.inner.memory.ceiling()
    }

    /// Returns the peak of [`memory_in_use`](Self::memory_in_use). Never `None`.
    pub fn memory_peak(&self) -> Option<u64> {
        Some(self.0.inner.memory.peak())
    }

    /// Returns whether this node is configured to [evict](crate::StoreConfig::evict) keys.
    pub fn evicts(&self) -> bool {
        let memory = &self.0.inner.memory;
        !memory.evict.is_empty() || !memory.cache.is_empty()
    }

    /// Returns whether this node may evict keys of `database` that have a deadline, and whether it
    /// may also evict some that have none.
    pub fn evicts_from(&self, database: Database) -> (bool, bool) {
        let memory = &self.0.inner.memory;
        let is_cache = memory.cache.iter().any(|(it, _)| *it == database.index());
        (is_cache || !memory.evict.is_empty(), is_cache)
    }

    /// Counts a read of `key` that found a value, so that eviction prefers other keys.
    #[inline]
    pub fn record_use(&self, key: &[u8]) {
        self.0.inner.memory.uses.record(key);
    }

    /// Returns how often `key` has been used, or `None` if the store does not evict.
    #[doc(hidden)]
    pub fn use_count(&self, key: &[u8]) -> Option<u64> {
        self.0.inner.memory.uses.count(key)
    }

    /// Starts or stops remembering evicted keys for [`take_eviction`](Self::take_eviction).
    pub fn track_evictions(&self, is_on: bool) {
        let store = &self.0.inner;
        store.write_soon(move |_, replica| replica.track_evictions(is_on));
    }

    /// Returns whether this node has evicted `key` since the last call for that key.
    pub fn take_eviction(&self, key: &[u8]) -> bool {
        self.evicts() && self.0.inner.replica.blocking_write().take_eviction(key)
    }

    /// Returns the number of keys that this node has evicted since it started.
    pub fn evicted_keys(&self) -> u64 {
        self.0.inner.replica.blocking_read().counts().keys_evicted
    }
}
