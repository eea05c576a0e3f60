//! Estimates how often each key is used, so that eviction can keep the busy ones.
//!
//! This is a count-min sketch with 4-bit counters and conservative update, as in Einziger, Friedman
//! and Manes, *TinyLFU* (2017). It takes no memory per key, and a key's count outlives its
//! eviction.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use xxhash_rust::xxh3::xxh3_64;

/// The table takes the memory limit divided by this, which gives a 220-byte key seven counters.
const LIMIT_DIVISOR: u64 = 64;
/// Maximum size of the table in bytes, which is enough for about 20 million keys.
const MAX_BYTES: u64 = 64 * 1024 * 1024;
const COUNTERS_PER_WORD: usize = 16;
const MAX_COUNT: u64 = 15;

/// The use counts of a replica's keys. Clones share them, and they stay valid across a reset.
///
/// Nothing is stored or counted unless the replica [evicts](crate::Replica::set_eviction). Threads
/// don't synchronize, so concurrent uses may be counted once.
#[derive(Clone, Default)]
pub struct UseCounts(Arc<OnceLock<Box<[AtomicU64]>>>);

impl UseCounts {
    /// Counts a read of `key` that found a value. The replica counts writes itself.
    #[inline]
    pub fn record(&self, key: &[u8]) {
        let Some((word, shifts)) = self.locate(key) else {
            return;
        };
        let counters = word.load(Relaxed);
        let [one, other] = shifts.map(|shift| counters >> shift & MAX_COUNT);
        // Store nothing for the busiest keys, so that their readers share the cache line.
        if one.min(other) < MAX_COUNT {
            let raised =
                u64::from(one <= other) << shifts[0] | u64::from(other <= one) << shifts[1];
            word.store(counters + raised, Relaxed);
        }
    }

    /// Returns the estimated number of recent uses of `key`, from 0 to 15.
    pub(crate) fn get(&self, key: &[u8]) -> u64 {
        self.locate(key).map_or(0, |(word, [one, other])| {
            let counters = word.load(Relaxed);
            (counters >> one & MAX_COUNT).min(counters >> other & MAX_COUNT)
        })
    }

    /// Returns the word that holds the two counters of `key`, and their positions in it.
    #[inline]
    fn locate(&self, key: &[u8]) -> Option<(&AtomicU64, [u64; 2])> {
        let words = self.0.get()?;
        let hash = xxh3_64(key);
        let index = ((hash >> 32) * words.len() as u64) >> 32;
        Some((words.get(index as usize)?, [hash & 0x3c, hash >> 8 & 0x3c]))
    }

    /// Starts counting, in a table for `limit` bytes of data. Later calls do nothing.
    pub(crate) fn enable(&self, limit: u64) {
        let words = (limit / LIMIT_DIVISOR).min(MAX_BYTES) / 8 + 1;
        self.0
            .get_or_init(|| (0..words).map(|_| AtomicU64::new(0)).collect());
    }

    /// Returns the number of counters.
    pub(crate) fn len(&self) -> usize {
        self.0.get().map_or(0, |it| it.len() * COUNTERS_PER_WORD)
    }

    /// Halves about `count` counters, starting at the one with the index `from` and wrapping around.
    /// Returns the index at which to continue.
    pub(crate) fn halve(&self, from: usize, count: usize) -> usize {
        let Some(words) = self.0.get() else {
            return 0;
        };
        let end = from + count.min(self.len());
        for index in from / COUNTERS_PER_WORD..end / COUNTERS_PER_WORD {
            let word = &words[index % words.len()];
            word.store(word.load(Relaxed) >> 1 & 0x7777_7777_7777_7777, Relaxed);
        }
        end % self.len()
    }
}

impl fmt::Debug for UseCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "UseCounts({} counters)", self.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_saturate_and_halve_without_affecting_their_neighbours() {
        let counts = UseCounts::default();
        counts.record(b"before");
        counts.enable(10_000_000);
        let key = |uses: u64| format!("key:{uses}").into_bytes();
        for uses in 0..40 {
            (0..uses).for_each(|_| counts.record(&key(uses)));
        }
        assert_eq!(counts.get(b"before"), 0);
        assert!((0..40).all(|uses| counts.get(&key(uses)) == uses.min(15)));
        let middle = counts.halve(0, counts.len() / 2 + 5);
        assert_eq!(counts.halve(middle, counts.len() - middle), 0);
        assert!((0..40).all(|uses| counts.get(&key(uses)) == uses.min(15) / 2));
    }
}
