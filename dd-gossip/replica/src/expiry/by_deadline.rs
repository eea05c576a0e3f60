//! The visible keys that have a deadline, in the order in which they expire.
//!
//! A [`Name`] of over 22 bytes, which most session keys have, needs an allocation of its own. Such
//! names are [packed](super::packed_chunk) instead, which takes less than half the memory.

use std::collections::BTreeMap;
use std::ops::Bound;

use crdt_core::Name;

use crate::expiry::chunked_map::ChunkedMap;
use crate::expiry::packed_chunk::{Entry, MAX_ENTRIES, MAX_NAME, PackedChunk};

/// Maximum number of entries in a packed chunk. An insertion moves half of them on average.
const MAX_CHUNK: usize = 64;
/// Minimum number of entries in a packed chunk. A smaller chunk is merged with a neighbour.
const MIN_CHUNK: usize = MAX_CHUNK / 4;
/// Estimated heap bytes of a packed chunk besides its entries: its bound and its place in the map.
const CHUNK_OVERHEAD: usize = 256;

const _: () = assert!(MAX_CHUNK + MIN_CHUNK <= MAX_ENTRIES);

type Plain = ChunkedMap<(u64, Name)>;

/// A set of keys with their deadlines.
#[derive(Clone, Debug, Default)]
pub(super) struct ByDeadline {
    /// The keys whose names are too short to gain from packing, or too long to be packed.
    plain: Plain,
    plain_bytes: usize,
    packed: Packed,
}

impl ByDeadline {
    pub(super) fn len(&self) -> usize {
        self.plain.len() + self.packed.len
    }

    /// Estimates the heap size of the set.
    pub(super) fn heap_bytes(&self) -> usize {
        self.plain_bytes + self.packed.heap_bytes()
    }

    /// Returns the earliest deadline.
    pub(super) fn first_deadline(&self) -> Option<u64> {
        let plain = self.plain.first().map(|(at, _)| *at);
        match self.packed.first() {
            Some(packed) => Some(plain.map_or(packed.at, |at| at.min(packed.at))),
            None => plain,
        }
    }

    /// Returns the earliest deadline that is later than `wall`.
    pub(super) fn first_after(&self, wall: u64) -> Option<u64> {
        if self.first_deadline()? > wall {
            return self.first_deadline();
        }
        // No key is empty, so this precedes all entries with a later deadline.
        let bound = (wall.checked_add(1)?, Name::new(b""));
        let plain = self.plain.keys_after(Some(&bound)).next();
        let chunks = &self.packed.chunks;
        let before = chunks.range(..&bound).next_back();
        let candidates = before.into_iter().chain(chunks.range(&bound..));
        let entries = candidates.flat_map(|(_, chunk)| chunk.entries());
        let packed = entries.map(|it| it.at).find(|at| *at > wall);
        plain.map(|(at, _)| *at).into_iter().chain(packed).min()
    }

    /// Returns the earliest deadline with its key, if it is no later than `wall`.
    pub(super) fn first_due(&self, wall: u64) -> Option<(u64, Name)> {
        let plain = self.plain.first().filter(|(at, _)| *at <= wall).cloned();
        let Some(packed) = self.packed.first().filter(|it| it.at <= wall) else {
            return plain;
        };
        let packed = (packed.at, packed.name());
        plain.filter(|plain| *plain < packed).or(Some(packed))
    }

    /// Iterates over the keys whose deadline is no later than `wall`, in no particular order.
    pub(super) fn due_by(&self, wall: u64) -> impl Iterator<Item = Name> {
        let plain = self.plain.keys().take_while(move |(at, _)| *at <= wall);
        let packed = self.packed.chunks.values().flat_map(PackedChunk::entries);
        let packed = packed.take_while(move |it| it.at <= wall).map(Entry::name);
        plain.map(|(_, key)| key.clone()).chain(packed)
    }

    /// Adds an entry and returns `true`, unless it is already present.
    pub(super) fn insert(&mut self, at: u64, key: &Name) -> bool {
        if is_packed(key) {
            return self.packed.insert(at, key);
        }
        let is_new = self.plain.insert((at, key.clone()), ());
        self.plain_bytes += if is_new { plain_bytes(key) } else { 0 };
        is_new
    }

    /// Removes an entry, and returns whether it was present.
    pub(super) fn remove(&mut self, at: u64, key: &Name) -> bool {
        if is_packed(key) {
            return self.packed.remove(at, key);
        }
        let was_present = self.plain.remove(&(at, key.clone())).is_some();
        self.plain_bytes -= if was_present { plain_bytes(key) } else { 0 };
        was_present
    }
}

fn is_packed(key: &Name) -> bool {
    key.footprint() > size_of::<Name>() && key.len() <= MAX_NAME
}

/// Estimates the heap size of an entry for `key` that is not packed.
pub(super) fn plain_bytes(key: &Name) -> usize {
    Plain::ENTRY_BYTES + key.footprint() - size_of::<Name>()
}

#[derive(Clone, Debug, Default)]
struct Packed {
    /// Sorted, non-empty chunks. Each is stored under a bound that is no greater than its first
    /// entry, and greater than all entries of the previous chunk.
    chunks: BTreeMap<(u64, Name), PackedChunk>,
    len: usize,
    /// The sum of the chunks' [used bytes](PackedChunk::used_bytes).
    used_bytes: usize,
}

impl Packed {
    /// Assumes an eighth of spare capacity, as the other estimates do.
    fn heap_bytes(&self) -> usize {
        self.used_bytes + self.used_bytes / 8 + self.chunks.len() * CHUNK_OVERHEAD
    }

    fn first(&self) -> Option<Entry<'_>> {
        self.chunks.first_key_value()?.1.entries().next()
    }

    fn insert(&mut self, at: u64, key: &Name) -> bool {
        let Some((bound, chunk)) = chunk_of(&mut self.chunks, at, key) else {
            // The entry precedes all bounds, so lower the bound of the first chunk.
            let first = self.chunks.pop_first().map(|(_, chunk)| chunk);
            self.chunks
                .insert((at, key.clone()), first.unwrap_or_default());
            return self.insert(at, key);
        };
        let before = chunk.used_bytes();
        if !chunk.insert(at, key) {
            return false;
        }
        self.len += 1;
        self.used_bytes = self.used_bytes + chunk.used_bytes() - before;
        if chunk.len() > MAX_CHUNK {
            let bound = bound.clone();
            self.repack(bound, None);
        }
        true
    }

    fn remove(&mut self, at: u64, key: &Name) -> bool {
        let Some((bound, chunk)) = chunk_of(&mut self.chunks, at, key) else {
            return false;
        };
        let before = chunk.used_bytes();
        if !chunk.remove(at, key) {
            return false;
        }
        self.len -= 1;
        self.used_bytes -= before - chunk.used_bytes();
        if self.len == 0 {
            *self = Self::default();
        } else if chunk.len() < MIN_CHUNK {
            let bound = bound.clone();
            self.merge_with_neighbour(bound);
        }
        true
    }

    /// Merges the chunk at `bound` with the next one, or with the previous one if it is the last.
    fn merge_with_neighbour(&mut self, bound: (u64, Name)) {
        let later = (Bound::Excluded(&bound), Bound::Unbounded);
        if let Some((next, _)) = self.chunks.range::<(u64, Name), _>(later).next() {
            self.repack(bound, Some(next.clone()));
        } else if let Some((previous, _)) = self.chunks.range(..&bound).next_back() {
            self.repack(previous.clone(), Some(bound));
        }
    }

    /// Packs the entries of the chunk at `lower`, and of its successor at `upper`, into one chunk,
    /// or into two if they are too many.
    fn repack(&mut self, lower: (u64, Name), upper: Option<(u64, Name)>) {
        let old = [Some(&lower), upper.as_ref()].map(|bound| self.chunks.remove(bound?));
        let mut entries = Vec::with_capacity(MAX_CHUNK + MIN_CHUNK);
        for chunk in old.iter().flatten() {
            self.used_bytes -= chunk.used_bytes();
            entries.extend(chunk.entries());
        }
        if entries.len() > MAX_CHUNK {
            let half = entries.len() / 2;
            self.add((entries[half].at, entries[half].name()), &entries[half..]);
            entries.truncate(half);
        }
        self.add(lower, &entries);
    }

    fn add(&mut self, bound: (u64, Name), entries: &[Entry<'_>]) {
        let chunk = PackedChunk::pack(entries);
        self.used_bytes += chunk.used_bytes();
        self.chunks.insert(bound, chunk);
    }
}

/// Returns the chunk in which an entry belongs, with its bound.
fn chunk_of<'a>(
    chunks: &'a mut BTreeMap<(u64, Name), PackedChunk>,
    at: u64,
    key: &Name,
) -> Option<(&'a (u64, Name), &'a mut PackedChunk)> {
    // Most keys get the same TTL, so a new deadline is usually the latest.
    if chunks.last_key_value()?.0.0 < at {
        return chunks.iter_mut().next_back();
    }
    chunks.range_mut(..=(at, key.clone())).next_back()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    type Model = BTreeSet<(u64, Name)>;

    fn spread(n: u64) -> u64 {
        n.wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }

    fn session(n: u64) -> Name {
        Name::new(format!("session:{:016x}{n:020}", spread(n)).as_bytes())
    }

    /// Returns distinct entries with few deadlines or with any, and with names that share all,
    /// some or none of their bytes. Their lengths lie on both sides of both limits for packing.
    fn mixed(n: u64) -> (u64, Name) {
        let of_len = |len: usize| Name::new(&vec![b'x'; len]);
        match n / 100 {
            0 => (7, session(n)),
            1 => (1000 + n, session(0)),
            2 => (spread(n), session(n)),
            3 => (1 << 40, of_len(n as usize - 290)),
            4 => (n, of_len(MAX_NAME - 1 + n as usize % 3)),
            _ => (n - 100, Name::new(&[n as u8; MAX_NAME])),
        }
    }

    fn assert_matches(set: &ByDeadline, model: &Model) {
        assert_eq!(set.len(), model.len());
        assert_eq!(set.first_due(u64::MAX).as_ref(), model.first());
        assert_eq!(set.first_deadline(), model.first().map(|(at, _)| *at));
        let chunks = &set.packed.chunks;
        let used: usize = chunks.values().map(PackedChunk::used_bytes).sum();
        assert_eq!(set.packed.used_bytes, used);
        for chunk in chunks.values().filter(|_| chunks.len() > 1) {
            assert!((MIN_CHUNK..=MAX_CHUNK).contains(&chunk.len()));
        }
    }

    fn assert_due(set: &ByDeadline, model: &Model, wall: u64) {
        let later = model.iter().map(|(at, _)| *at).find(|at| *at > wall);
        assert_eq!(set.first_after(wall), later);
        let due = model.iter().filter(|(at, _)| *at <= wall);
        assert_eq!(set.first_due(wall).as_ref(), due.clone().next());
        let mut expected: Vec<_> = due.map(|(_, key)| key.clone()).collect();
        let mut found: Vec<_> = set.due_by(wall).collect();
        expected.sort();
        found.sort();
        assert_eq!(found, expected);
    }

    #[test]
    fn matches_a_model_in_any_order() {
        const KEYS: u64 = 601;
        // Multiples of these steps visit all entries in ascending, descending and scattered order.
        const STEPS: [u64; 3] = [1, KEYS - 1, 233];
        for (fill, drain) in STEPS.into_iter().flat_map(|a| STEPS.map(|b| (a, b))) {
            let (mut set, mut model) = (ByDeadline::default(), Model::new());
            for (at, key) in (1..=KEYS).map(|n| mixed(n * fill % KEYS)) {
                assert!(!set.remove(at, &key));
                assert!(set.insert(at, &key));
                assert!(!set.insert(at, &key));
                model.insert((at, key));
                assert_matches(&set, &model);
            }
            for wall in [6, 7, 450, 1 << 40, u64::MAX] {
                assert_due(&set, &model, wall);
            }
            for (at, key) in (1..=KEYS).map(|n| mixed(n * drain % KEYS)) {
                assert!(set.remove(at, &key));
                assert!(!set.remove(at, &key));
                model.remove(&(at, key));
                assert_matches(&set, &model);
            }
            assert_eq!(set.heap_bytes(), 0);
        }
    }

    #[test]
    fn a_session_takes_little_more_than_its_name() {
        const KEYS: u64 = 2000;
        let mut set = ByDeadline::default();
        for n in 0..KEYS {
            set.insert(1_800_000_000_000 + spread(n) % 60_000, &session(n));
        }
        assert_eq!((session(0).len(), plain_bytes(&session(0))), (44, 96));
        assert!(set.heap_bytes() <= 52 * KEYS as usize);
    }
}
