//! An ordered map for the expiry indexes, which have an entry for each key with a TTL.
//!
//! The nodes of a `BTreeMap` are little more than half full. This map keeps its entries in sorted
//! vectors that have almost no spare capacity, and uses a `BTreeMap` only to find the right vector.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Maximum number of entries in a chunk. An insertion moves half of them on average.
const MAX_CHUNK: usize = 64;
/// Minimum number of entries in a chunk. A smaller chunk is merged with a neighbour.
const MIN_CHUNK: usize = MAX_CHUNK / 4;
/// Number of entries by which the capacity of a chunk grows.
const GROWTH: usize = 8;

#[derive(Clone, Debug)]
pub(crate) struct ChunkedMap<K, V = ()> {
    /// Sorted, non-empty chunks. Each is stored under a bound that is no greater than its first
    /// key, and greater than all keys of the previous chunk.
    chunks: BTreeMap<K, Vec<(K, V)>>,
    len: usize,
}

impl<K, V> Default for ChunkedMap<K, V> {
    fn default() -> Self {
        Self {
            chunks: BTreeMap::new(),
            len: 0,
        }
    }
}

impl<K: Ord + Clone, V> ChunkedMap<K, V> {
    /// The average heap size of an entry in bytes, without any allocations that it owns.
    pub(crate) const ENTRY_BYTES: usize = size_of::<(K, V)>() * 9 / 8;

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the smallest key.
    pub(crate) fn first(&self) -> Option<&K> {
        let (_, chunk) = self.chunks.first_key_value()?;
        chunk.first().map(|(key, _)| key)
    }

    pub(crate) fn contains(&self, key: &K) -> bool {
        let chunk = self.chunks.range(..=key).next_back();
        chunk.is_some_and(|(_, chunk)| search(chunk, key).is_ok())
    }

    /// Iterates over all keys in order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.keys_after(None)
    }

    /// Iterates in order over the keys that are greater than `after`, or over all if it is `None`.
    pub(crate) fn keys_after<'a>(
        &'a self,
        after: Option<&K>,
    ) -> impl Iterator<Item = &'a K> + use<'a, K, V> {
        let (mut start, mut skipped) = (Bound::Unbounded, 0);
        if let Some(after) = after
            && let Some((bound, chunk)) = self.chunks.range(..=after).next_back()
        {
            start = Bound::Included(bound);
            skipped = chunk.partition_point(|(key, _)| key <= after);
        }
        let chunks = self.chunks.range::<K, _>((start, Bound::Unbounded));
        let entries = chunks.flat_map(|(_, chunk)| chunk).skip(skipped);
        entries.map(|(key, _)| key)
    }

    /// Adds an entry and returns `true`, unless `key` is already present.
    pub(crate) fn insert(&mut self, key: K, value: V) -> bool {
        let Some((_, chunk)) = self.chunks.range_mut(..=&key).next_back() else {
            // The key precedes all bounds, so lower the bound of the first chunk.
            let first = self.chunks.pop_first().map(|(_, chunk)| chunk);
            self.chunks.insert(key.clone(), first.unwrap_or_default());
            return self.insert(key, value);
        };
        let Err(at) = search(chunk, &key) else {
            return false;
        };
        if chunk.len() == chunk.capacity() {
            chunk.reserve_exact(GROWTH);
        }
        chunk.insert(at, (key, value));
        self.len += 1;
        if let Some((bound, upper)) = split_if_too_long(chunk) {
            self.chunks.insert(bound, upper);
        }
        true
    }

    /// Removes the entry for `key` and returns its value.
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        if self.is_empty() {
            return None;
        }
        let (bound, chunk) = self.chunks.range_mut(..=key).next_back()?;
        let at = search(chunk, key).ok()?;
        let (_, value) = chunk.remove(at);
        self.len -= 1;
        if chunk.len() < MIN_CHUNK {
            let bound = bound.clone();
            self.merge_with_neighbour(&bound);
        } else if chunk.capacity() - chunk.len() > 2 * GROWTH {
            release_spare_capacity(chunk);
        }
        Some(value)
    }

    /// Merges the chunk at `bound` with the next one, or with the previous one if it is the last.
    fn merge_with_neighbour(&mut self, bound: &K) {
        if self.chunks.len() == 1 {
            if self.is_empty() {
                self.chunks.clear();
            }
            return;
        }
        let later = (Bound::Excluded(bound), Bound::Unbounded);
        let next = self.chunks.range::<K, _>(later).next();
        let upper_bound = next.map_or(bound, |(next, _)| next).clone();
        if let Some(mut upper) = self.chunks.remove(&upper_bound)
            && let Some((_, lower)) = self.chunks.range_mut(..&upper_bound).next_back()
        {
            lower.reserve_exact(upper.len());
            lower.append(&mut upper);
            if let Some((bound, upper)) = split_if_too_long(lower) {
                self.chunks.insert(bound, upper);
            }
        }
    }
}

/// Finds `key` in `chunk`, which is usually not in the CPU cache. The CPU can load the last entries
/// of all groups in parallel, whereas each load in a binary search depends on the previous one.
fn search<K: Ord, V>(chunk: &[(K, V)], key: &K) -> Result<usize, usize> {
    const GROUP: usize = 8;
    let groups = chunk.as_chunks::<GROUP>().0.iter();
    let start = GROUP * groups.take_while(|group| group[GROUP - 1].0 < *key).count();
    for (at, (other, _)) in chunk.iter().enumerate().skip(start) {
        match other.cmp(key) {
            Ordering::Less => {}
            Ordering::Equal => return Ok(at),
            Ordering::Greater => return Err(at),
        }
    }
    Err(chunk.len())
}

/// Splits off the upper half of `chunk` if it exceeds [`MAX_CHUNK`]. Returns it with its bound.
fn split_if_too_long<K: Clone, V>(chunk: &mut Vec<(K, V)>) -> Option<(K, Vec<(K, V)>)> {
    if chunk.len() <= MAX_CHUNK {
        return None;
    }
    let upper = chunk.split_off(chunk.len() / 2);
    release_spare_capacity(chunk);
    Some((upper[0].0.clone(), upper))
}

/// Moves `entries` to a smaller allocation. Allocators may ignore a request to shrink in place.
fn release_spare_capacity<T>(entries: &mut Vec<T>) {
    let mut exact = Vec::with_capacity(entries.len());
    exact.append(entries);
    *entries = exact;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_matches(map: &ChunkedMap<u32, u32>, model: &BTreeMap<u32, u32>, probe: u32) {
        assert_eq!((map.len(), map.first()), (model.len(), model.keys().next()));
        assert!(map.keys().eq(model.keys()));
        let later = model.keys().filter(|key| **key > probe);
        assert!(map.keys_after(Some(&probe)).eq(later));
        assert_eq!(map.contains(&probe), model.contains_key(&probe));
        for chunk in map.chunks.values().filter(|_| map.chunks.len() > 1) {
            assert!((MIN_CHUNK..=MAX_CHUNK).contains(&chunk.len()));
            assert!(chunk.capacity() - chunk.len() <= 2 * GROWTH);
        }
    }

    #[test]
    fn matches_a_model_and_stays_dense_in_any_order() {
        const KEYS: u32 = 601;
        // Multiples of these steps visit all keys in ascending, descending and scattered order.
        const STEPS: [u32; 3] = [1, KEYS - 1, 233];
        for (fill, drain) in STEPS.into_iter().flat_map(|a| STEPS.map(|b| (a, b))) {
            let (mut map, mut model) = (ChunkedMap::default(), BTreeMap::new());
            for key in (1..=KEYS).map(|n| n * fill % KEYS) {
                assert!(map.insert(key, key + 1));
                assert!(!map.insert(key, 0));
                model.insert(key, key + 1);
                assert_matches(&map, &model, key * 7 % KEYS);
            }
            for key in (1..=KEYS).map(|n| n * drain % KEYS) {
                assert_eq!(map.remove(&key), model.remove(&key));
                assert_eq!(map.remove(&key), None);
                assert_matches(&map, &model, key * 7 % KEYS);
            }
            assert!(map.chunks.is_empty());
        }
    }
}
