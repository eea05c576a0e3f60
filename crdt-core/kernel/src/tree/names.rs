//! A compact, searchable list of names, stored in a single buffer.

use alloc::vec::Vec;
use core::cmp::Ordering;

use dd_crdt_causality::{shrink_if_sparse, shrink_to_fit};

/// Maximum number of bytes to reserve in advance for future entries.
pub(crate) const MAX_RESERVED_BYTES: usize = 4096;
/// Size of a line of the CPU cache, in bytes.
pub(crate) const CACHE_LINE: usize = 64;
/// Maximum number of entries by which a vector grows at once. Smaller vectors double instead,
/// because most hold only one or a few entries.
const MAX_GROWTH: usize = 16;

/// Returns the number of entries by which to grow a vector of length `len`.
pub(crate) fn growth_step(len: usize) -> usize {
    len.clamp(1, MAX_GROWTH)
}

/// Returns the bytes to reserve for `names` names as long as `name`: at most `MAX_RESERVED_BYTES`,
/// but always enough for one.
fn bytes_to_reserve(name: &[u8], names: usize) -> usize {
    name.len().max((name.len() * names).min(MAX_RESERVED_BYTES))
}

/// Returns the length of the common prefix of `a` and `b`. Most names are so short that calling
/// `memcmp` would be slower.
#[inline]
fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    let len = a.len().min(b.len());
    let (a, b) = (&a[..len], &b[..len]);
    let (Some(end), Some(other_end)) = (a.last_chunk::<8>(), b.last_chunk::<8>()) else {
        return a.iter().zip(b).take_while(|(a, b)| a == b).count();
    };
    let differs = |a: &[u8; 8], b: &[u8; 8]| u64::from_le_bytes(*a) ^ u64::from_le_bytes(*b);
    let words = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
    for (at, (word, other)) in words.enumerate() {
        if word != other {
            return 8 * at + (differs(word, other).trailing_zeros() / 8) as usize;
        }
    }
    // Compare the last 8 bytes, which may overlap the previous chunk.
    len - 8 + (differs(end, other_end).trailing_zeros() / 8) as usize
}

/// Compares two names lexicographically.
#[inline]
pub(crate) fn compare(a: &[u8], b: &[u8]) -> Ordering {
    let same = common_prefix_len(a, b);
    a.get(same).cmp(&b.get(same))
}

/// Returns the first four bytes of `bytes`, zero-padded, as an integer that sorts the same way. We
/// use four because two would not distinguish neighbouring names that end in decimal digits.
#[inline]
fn head(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(match *bytes {
        [] => [0; 4],
        [a] => [a, 0, 0, 0],
        [a, b] => [a, b, 0, 0],
        [a, b, c] => [a, b, c, 0],
        [a, b, c, d, ..] => [a, b, c, d],
    })
}

/// Returns how many of the sorted `heads` are less than `wanted`.
///
/// Compares the last head of every group of eight, and then the heads of one group. The CPU can do
/// the loads of each step in parallel, whereas each load in a binary search depends on the previous
/// one.
#[inline]
fn count_smaller(heads: &[u32], wanted: u32) -> usize {
    const GROUP: usize = 8;
    let count = |heads: &[u32]| {
        let smaller = heads.iter().map(|head| u32::from(*head < wanted));
        smaller.sum::<u32>() as usize
    };
    let Some(last_start) = heads.len().checked_sub(GROUP) else {
        return count(heads);
    };
    let groups = heads.as_chunks::<GROUP>().0.iter();
    let skipped = groups.filter(|group| group[GROUP - 1] < wanted).count();
    let start = (skipped * GROUP).min(last_start);
    start + count(&heads[start..start + GROUP])
}

/// A list of concatenated names. Offsets take four bytes per name, and are only stored if the names
/// differ in length.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names {
    bytes: Vec<u8>,
    /// The end offset of each name. Empty while all names have length `stride`.
    ends: Vec<u32>,
    stride: u32,
    len: u32,
    /// Length of a prefix that all names share, though not necessarily the longest.
    shared: u32,
    /// For each name, the [`head`] of the bytes after the shared prefix. A search can usually
    /// locate a name from this alone.
    heads: Vec<u32>,
}

impl Names {
    /// Returns the number of names.
    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    /// Returns `true` if the list is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the total length of all names, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the heap bytes in use, without spare capacity.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&*self.ends) + size_of_val(&*self.heads)
    }

    /// Returns the name at index `at`, which must be in bounds.
    #[inline]
    pub(crate) fn get(&self, at: usize) -> &[u8] {
        let (from, to) = self.bounds(at);
        &self.bytes[from..to]
    }

    #[inline]
    fn bounds(&self, at: usize) -> (usize, usize) {
        if self.ends.is_empty() {
            let stride = self.stride as usize;
            (at * stride, (at + 1) * stride)
        } else {
            let from = if at == 0 {
                0
            } else {
                self.ends[at - 1] as usize
            };
            (from, self.ends[at] as usize)
        }
    }

    /// Returns the index of `name`, or the index at which it would be inserted. The list must be
    /// sorted.
    #[inline(always)]
    pub(crate) fn search(&self, name: &[u8]) -> Result<usize, usize> {
        if self.is_empty() {
            return Err(0);
        }
        let shared = self.shared as usize;
        let wanted = head(name.get(shared..).unwrap_or_default());
        let mut at = count_smaller(&self.heads, wanted);
        if self.heads.get(at) == Some(&wanted) {
            // Binary-search the names that have this four-byte prefix. Usually there is only one,
            // but there can be many if the block spans several key prefixes, such as `cart:…` and
            // `session:…`.
            let mut end = at + 1;
            if self.heads.get(end) == Some(&wanted) {
                end += self.heads[end..].partition_point(|head| *head == wanted);
            }
            while at < end {
                let middle = at + (end - at) / 2;
                match compare(self.get(middle), name) {
                    Ordering::Less => at = middle + 1,
                    Ordering::Equal => return Ok(middle),
                    Ordering::Greater => end = middle,
                }
            }
        }
        // Check the shared prefix only on a miss, so that a hit does not have to load the first
        // name from elsewhere in memory.
        let first = &self.bytes[..shared];
        if common_prefix_len(first, name) < shared {
            return Err(if name < first { 0 } else { self.len() });
        }
        Err(at)
    }

    /// Loads what [`guess`](Self::guess) reads into the CPU cache. Returns a meaningless number.
    #[inline]
    pub(crate) fn load_index(&self) -> usize {
        let heads = self.heads.iter().step_by(CACHE_LINE / size_of::<u32>());
        let heads = heads.chain(self.heads.last()).map(|head| *head as u8);
        heads.map(usize::from).sum()
    }

    /// Returns the index at which `name` probably is or belongs, without reading any name.
    #[inline]
    pub(crate) fn guess(&self, name: &[u8]) -> usize {
        let rest = name.get(self.shared as usize..).unwrap_or_default();
        count_smaller(&self.heads, head(rest))
    }

    /// Updates `shared` and `heads` before `name` is inserted at `at`. Only an insertion at either
    /// end can shorten the shared prefix.
    fn update_shared_prefix(&mut self, at: usize, name: &[u8]) {
        if self.len == 0 {
            self.shared = name.len() as u32;
        } else if at == 0 || at == self.len() {
            let same = common_prefix_len(self.get(0), name) as u32;
            if same < self.shared {
                self.shared = same;
                let heads = (0..self.len()).map(|at| head(&self.get(at)[same as usize..]));
                self.heads = heads.collect();
            }
        }
        if self.heads.len() == self.heads.capacity() {
            self.heads.reserve_exact(growth_step(self.len()));
        }
        self.heads.insert(at, head(&name[self.shared as usize..]));
    }

    /// Appends `name`, reserving space for `count` names if the buffer is full. Call
    /// [`index`](Self::index) after the last one.
    pub(crate) fn append(&mut self, name: &[u8], count: usize) {
        if self.bytes.capacity() < self.bytes.len() + name.len() {
            self.bytes.reserve_exact(bytes_to_reserve(name, count));
        }
        if self.len == 0 {
            self.stride = name.len() as u32;
        } else if self.ends.is_empty() && self.stride as usize != name.len() {
            self.ends = (1..=self.len).map(|n| n * self.stride).collect();
        }
        self.bytes.extend_from_slice(name);
        if !self.ends.is_empty() {
            self.ends.push(self.bytes.len() as u32);
        }
        self.len += 1;
    }

    /// Makes the [appended](Self::append) names searchable and releases unused capacity.
    pub(crate) fn index(&mut self) {
        self.heads.clear();
        if !self.is_empty() {
            self.shared = common_prefix_len(self.get(0), self.get(self.len() - 1)) as u32;
            let shared = self.shared as usize;
            let heads = (0..self.len()).map(|at| head(&self.get(at)[shared..]));
            self.heads = heads.collect();
        }
        shrink_to_fit(&mut self.bytes);
        shrink_to_fit(&mut self.ends);
    }

    /// Inserts `name` at index `at`.
    pub(crate) fn insert(&mut self, at: usize, name: &[u8]) {
        self.update_shared_prefix(at, name);
        if self.len == 0 {
            self.stride = name.len() as u32;
        } else if self.ends.is_empty() && self.stride as usize != name.len() {
            self.ends = (1..=self.len).map(|n| n * self.stride).collect();
        }
        let from = if at == 0 { 0 } else { self.bounds(at - 1).1 };
        let old = self.bytes.len();
        if self.bytes.capacity() < old + name.len() {
            self.bytes
                .reserve_exact(bytes_to_reserve(name, growth_step(self.len())));
        }
        if from == old {
            self.bytes.extend_from_slice(name);
        } else {
            self.bytes.resize(old + name.len(), 0);
            self.bytes.copy_within(from..old, from + name.len());
            self.bytes[from..from + name.len()].copy_from_slice(name);
        }
        if !self.ends.is_empty() {
            self.ends.insert(at, from as u32);
            for end in &mut self.ends[at..] {
                *end += name.len() as u32;
            }
        }
        self.len += 1;
    }

    /// Splits off and returns the names from index `at` onwards. The list must be sorted.
    #[must_use]
    pub(crate) fn split_off(&mut self, at: usize) -> Self {
        let from = if at == 0 { 0 } else { self.bounds(at - 1).1 };
        let mut right = Self {
            bytes: self.bytes.split_off(from),
            ends: self.ends.split_off(at.min(self.ends.len())),
            stride: self.stride,
            len: self.len - at as u32,
            shared: self.shared,
            heads: self.heads.split_off(at),
        };
        self.len = at as u32;
        for end in &mut right.ends {
            *end -= from as u32;
        }
        // Each half may share a longer prefix than the whole list did.
        self.index();
        right.index();
        right
    }

    /// Removes the name at index `at`.
    pub(crate) fn remove(&mut self, at: usize) {
        let (from, to) = self.bounds(at);
        self.bytes.copy_within(to.., from);
        self.bytes.truncate(self.bytes.len() - (to - from));
        shrink_if_sparse(&mut self.bytes);
        self.heads.remove(at);
        if !self.ends.is_empty() {
            self.ends.remove(at);
            for end in &mut self.ends[at..] {
                *end -= (to - from) as u32;
            }
        }
        self.len -= 1;
        if self.len == 0 {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_matches_binary_search() {
        // Covers equal and mixed lengths, shared prefixes from empty to long, zero bytes, and names
        // that are prefixes of other names.
        let prefixes: [&[u8]; 5] = [b"", b"c", b"counter/", b"counter/of-a-long-name/", &[0; 9]];
        let mut all: Vec<Vec<u8>> = Vec::new();
        for prefix in prefixes {
            for end in [0u64, 1, 7, 255, 256, 1 << 32, u64::MAX, 0x6162_6364] {
                for len in [0, 1, 3, 7, 8] {
                    all.push([prefix, &end.to_be_bytes()[8 - len..]].concat());
                    all.push([prefix, &end.to_le_bytes()[8 - len..], b"behind"].concat());
                }
            }
        }
        all.sort_unstable();
        all.dedup();
        let mut tried = 0;
        for step in [1, 2, 3, 5, 11, 40] {
            for from in (0..all.len()).step_by(7) {
                let few: Vec<&Vec<u8>> = all[from..].iter().step_by(step).take(24).collect();
                let same = few.iter().filter(|name| name.len() == few[0].len());
                for few in [few.clone(), same.copied().collect()] {
                    let mut names = Names::default();
                    few.iter()
                        .for_each(|name| names.append(name, RESERVED_NAMES));
                    names.index();
                    for name in &all {
                        assert_eq!(
                            names.search(name),
                            few.binary_search(&name),
                            "{few:?} {name:?}"
                        );
                        tried += 1;
                    }
                }
            }
        }
        assert!(tried > 10_000);
        assert_eq!(Names::default().search(b"any"), Err(0));
    }

    const RESERVED_NAMES: usize = 24;
}
