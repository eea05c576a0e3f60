//! The working copies of the most recently used documents, within a limit in bytes.

use std::sync::Arc;

use dd_store::by_bytes::{Lock, Reclaimable};
use lru::LruCache;
use parking_lot::Mutex;

use crate::working_copy::{Author, WorkingCopy};

/// The authors of evicted copies get one part in this many of the limit.
const AUTHORS_SHARE: usize = 16;
/// Heap size in bytes of a cached author and of an empty copy, apart from their keys.
const AUTHOR_BYTES: usize = 192;
const EMPTY_COPY_BYTES: usize = 12 * 1024;

/// A working copy, which one call uses at a time. Two copies of one document are safe, because they
/// have different authors. A slot can therefore be evicted while it is in use.
pub(crate) type Slot = Arc<Lock<WorkingCopy>>;

pub(crate) struct Cache(Mutex<Tables>);

struct Tables {
    copies: Table<Slot>,
    authors: Table<Author>,
}

impl Cache {
    pub(crate) fn new(limit: usize) -> Self {
        let for_authors = limit / AUTHORS_SHARE;
        Self(Mutex::new(Tables {
            copies: Table::new(limit - for_authors),
            authors: Table::new(for_authors),
        }))
    }

    /// Returns the slot of `key`, or an empty one. Call [`resize`](Self::resize) after using it.
    pub(crate) fn slot(&self, key: &str) -> Slot {
        let tables = &mut *self.0.lock();
        if let Some((slot, _)) = tables.copies.entries.get(key) {
            return Arc::clone(slot);
        }
        let slot = Arc::new(Lock::new(WorkingCopy::new(tables.authors.remove(key))));
        tables.copies.insert(key, Arc::clone(&slot), 0);
        slot
    }

    /// Records that the copy in `slot` takes `bytes`, and evicts copies to make room. Returns
    /// `false` if it is larger than the cache, and was dropped instead.
    pub(crate) fn resize(&self, key: &str, slot: &Slot, bytes: usize) -> bool {
        let bytes = bytes + EMPTY_COPY_BYTES;
        let mut evicted = Vec::new();
        let mut tables = self.0.lock();
        let fits = bytes + key.len() <= tables.copies.limit;
        let cached = tables.copies.entries.peek(key);
        if cached.is_some_and(|(cached, _)| Arc::ptr_eq(cached, slot)) {
            tables.copies.remove(key);
            match fits {
                true => tables.copies.insert(key, Arc::clone(slot), bytes),
                false => tables.keep_author(key, slot),
            }
        }
        while let Some((key, slot)) = tables.copies.pop_excess() {
            tables.keep_author(&key, &slot);
            evicted.push(slot);
        }
        // Freeing a large value takes time, for which other calls need not wait.
        drop(tables);
        fits
    }

    /// Forgets the deleted document at `key`.
    pub(crate) fn remove(&self, key: &str) {
        let mut tables = self.0.lock();
        tables.authors.remove(key);
        let slot = tables.copies.remove(key);
        drop((tables, slot));
    }
}

impl Reclaimable for Cache {
    fn reclaim(&self) -> bool {
        let mut tables = self.0.lock();
        let had_copies = !tables.copies.entries.is_empty();
        while let Some((key, slot)) = tables.copies.pop_oldest() {
            tables.keep_author(&key, &slot);
        }
        had_copies
    }
}

impl Tables {
    /// Moves the author out of the evicted `slot`, unless a call is using it.
    fn keep_author(&mut self, key: &str, slot: &Slot) {
        let author = slot.try_write().and_then(|mut copy| copy.author.take());
        if let Some(author) = author.filter(Author::has_written) {
            self.authors.insert(key, author, AUTHOR_BYTES);
            while self.authors.pop_excess().is_some() {}
        }
    }
}

/// Values by key in the order of their use, each with its size in bytes.
struct Table<V> {
    entries: LruCache<String, (V, usize)>,
    bytes: usize,
    limit: usize,
}

impl<V> Table<V> {
    fn new(limit: usize) -> Self {
        Self {
            entries: LruCache::unbounded(),
            bytes: 0,
            limit,
        }
    }

    fn insert(&mut self, key: &str, value: V, bytes: usize) {
        self.remove(key);
        self.bytes += key.len() + bytes;
        self.entries.put(key.into(), (value, key.len() + bytes));
    }

    fn remove(&mut self, key: &str) -> Option<V> {
        let (value, bytes) = self.entries.pop(key)?;
        self.bytes -= bytes;
        Some(value)
    }

    fn pop_oldest(&mut self) -> Option<(String, V)> {
        let (key, (value, bytes)) = self.entries.pop_lru()?;
        self.bytes -= bytes;
        Some((key, value))
    }

    /// Removes the least recently used entry, if the table exceeds its limit.
    fn pop_excess(&mut self) -> Option<(String, V)> {
        (self.bytes > self.limit).then(|| self.pop_oldest())?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread::{scope, sleep};
    use std::time::Duration;

    use super::*;

    /// Whole calls can't show this, because an unoptimised build is slow to take the slot again.
    #[test]
    fn a_thread_that_takes_a_slot_again_lets_a_waiting_one_go_first() {
        const ROUNDS: usize = 20;
        let slot = Cache::new(1 << 20).slot("notes");
        let is_fair = |_: &usize| {
            let (started, had_turn) = (Barrier::new(2), AtomicBool::new(false));
            scope(|threads| {
                let held = slot.write();
                threads.spawn(|| {
                    started.wait();
                    let _held = slot.write();
                    had_turn.store(true, Ordering::Relaxed);
                });
                started.wait();
                sleep(Duration::from_millis(20));
                drop(held);
                let _held = slot.write();
                had_turn.load(Ordering::Relaxed)
            })
        };
        // On a busy machine, the other thread may not have reached the queue, so allow exceptions.
        let fair = (0..ROUNDS).filter(is_fair).count();
        assert!(fair > ROUNDS / 2, "{fair} of {ROUNDS} rounds were fair");
    }
}
