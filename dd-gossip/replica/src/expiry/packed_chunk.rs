//! A sorted run of deadlines and names, packed into one buffer.
//!
//! Neighbours in the deadline index expire at nearly the same time, and their names usually start
//! alike. A chunk stores the high bytes of the deadlines and the start of the names only once.

use std::cmp::Ordering;
use std::ops::Range;

use crdt_core::Name;

/// Maximum length of a packed name, in bytes.
pub(super) const MAX_NAME: usize = 255;
/// Maximum number of entries in a chunk, which lets offsets fit in 16 bits.
pub(super) const MAX_ENTRIES: usize = u16::MAX as usize / (DEADLINE + MAX_NAME) - 1;
/// Size of a deadline in bytes.
const DEADLINE: usize = size_of::<u64>();
/// Number of entries by which the capacity of a chunk grows.
const GROWTH: usize = 4;

#[derive(Clone, Debug, Default)]
pub(super) struct PackedChunk {
    /// The common prefix of the names, followed by the records. A record consists of the low
    /// `width` bytes of a deadline in big-endian order, and the rest of a name.
    bytes: Vec<u8>,
    /// The end of each record in `bytes`.
    ends: Vec<u16>,
    /// The bytes that all deadlines have in common. The low `width` bytes are zero.
    high: u64,
    width: u8,
    prefix_len: u8,
}

/// A deadline, and a name in two parts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry<'a> {
    pub(super) at: u64,
    head: &'a [u8],
    tail: &'a [u8],
}

impl<'a> Entry<'a> {
    pub(super) fn name(self) -> Name {
        let mut name = [0; MAX_NAME];
        let (split, len) = (self.head.len(), self.name_len());
        name[..split].copy_from_slice(self.head);
        name[split..len].copy_from_slice(self.tail);
        Name::new(&name[..len])
    }

    fn name_len(self) -> usize {
        self.head.len() + self.tail.len()
    }

    fn name_bytes(self) -> impl Iterator<Item = &'a u8> {
        self.head.iter().chain(self.tail)
    }

    /// Returns the length of the prefix that the name has in common with that of `other`, up to
    /// `max`.
    fn common_len(self, other: Self, max: usize) -> usize {
        let common = |a: &[u8], b: &[u8]| a.iter().zip(b).take_while(|(a, b)| a == b).count();
        if std::ptr::eq(self.head, other.head) {
            return max.min(self.head.len() + common(self.tail, other.tail));
        }
        let pairs = self.name_bytes().zip(other.name_bytes()).take(max);
        pairs.take_while(|(a, b)| a == b).count()
    }
}

impl PackedChunk {
    /// Packs `entries`, which must be sorted and at most [`MAX_ENTRIES`].
    pub(super) fn pack(entries: &[Entry<'_>]) -> Self {
        debug_assert!(entries.len() <= MAX_ENTRIES);
        let (Some(&first), Some(last)) = (entries.first(), entries.last()) else {
            return Self::default();
        };
        let width = DEADLINE - (first.at ^ last.at).leading_zeros() as usize / 8;
        let others = entries[1..].iter();
        let prefix_len = others.fold(first.name_len(), |max, it| first.common_len(*it, max));
        let name_bytes: usize = entries.iter().map(|it| it.name_len() - prefix_len).sum();
        let mut bytes = Vec::with_capacity(prefix_len + entries.len() * width + name_bytes);
        bytes.extend(first.name_bytes().take(prefix_len));
        let push = |entry: &Entry<'_>| {
            let in_head = prefix_len.min(entry.head.len());
            bytes.extend_from_slice(&entry.at.to_be_bytes()[DEADLINE - width..]);
            if in_head < entry.head.len() {
                bytes.extend_from_slice(&entry.head[in_head..]);
            }
            bytes.extend_from_slice(&entry.tail[prefix_len - in_head..]);
            bytes.len() as u16
        };
        Self {
            ends: entries.iter().map(push).collect(),
            bytes,
            high: high_bytes(first.at, width as u8),
            width: width as u8,
            prefix_len: prefix_len as u8,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the number of heap bytes in use, without spare capacity.
    pub(super) fn used_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&*self.ends)
    }

    /// Iterates over the entries in order.
    pub(super) fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        (0..self.len()).map(|index| self.entry(index))
    }

    /// Adds an entry and returns `true`, unless it is already present. `name` must not exceed
    /// [`MAX_NAME`].
    pub(super) fn insert(&mut self, at: u64, name: &[u8]) -> bool {
        let Some(tail) = self.tail_of(at, name) else {
            self.repack_with(at, name);
            return true;
        };
        let Err(index) = self.search(at, tail) else {
            return false;
        };
        let low = &at.to_be_bytes()[DEADLINE - usize::from(self.width)..];
        let (start, size, len) = (self.start(index), low.len() + tail.len(), self.bytes.len());
        if self.bytes.capacity() < len + size {
            self.bytes.reserve_exact(GROWTH * size);
        }
        self.bytes.resize(len + size, 0);
        self.bytes.copy_within(start..len, start + size);
        self.bytes[start..start + low.len()].copy_from_slice(low);
        self.bytes[start + low.len()..start + size].copy_from_slice(tail);
        self.ends.insert(index, start as u16);
        for end in &mut self.ends[index..] {
            *end += size as u16;
        }
        true
    }

    /// Removes an entry, and returns whether it was present.
    pub(super) fn remove(&mut self, at: u64, name: &[u8]) -> bool {
        let Some(Ok(index)) = self.tail_of(at, name).map(|tail| self.search(at, tail)) else {
            return false;
        };
        let record = self.record(index);
        let size = record.len();
        self.bytes.drain(record);
        self.ends.remove(index);
        for end in &mut self.ends[index..] {
            *end -= size as u16;
        }
        if self.bytes.capacity() - self.bytes.len() > 4 * GROWTH * size {
            // Copy, because allocators may ignore a request to shrink in place.
            self.bytes = self.bytes.to_vec();
        }
        true
    }

    /// Adds an entry that does not have the common bytes of the others.
    #[cold]
    fn repack_with(&mut self, at: u64, name: &[u8]) {
        let mut entries: Vec<_> = self.entries().collect();
        let is_before = |it: &Entry<'_>| {
            let by_name = || it.name_bytes().cmp(name);
            it.at.cmp(&at).then_with(by_name).is_lt()
        };
        let (head, tail) = (&[][..], name);
        entries.insert(entries.partition_point(is_before), Entry { at, head, tail });
        *self = Self::pack(&entries);
    }

    /// Returns the part of `name` that a record stores, or `None` if the entry does not have the
    /// common bytes of this chunk.
    fn tail_of<'n>(&self, at: u64, name: &'n [u8]) -> Option<&'n [u8]> {
        let tail = name.strip_prefix(self.prefix())?;
        (high_bytes(at, self.width) == self.high).then_some(tail)
    }

    fn search(&self, at: u64, tail: &[u8]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.len());
        // Start at the end, where a key with the usual TTL belongs.
        let mut middle = high.saturating_sub(1);
        while low < high {
            let by_name = || self.tail(middle).cmp(tail);
            match self.deadline(middle).cmp(&at).then_with(by_name) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
            // Then try the start, where keys expire.
            middle = if middle + 1 == self.len() {
                0
            } else {
                low.midpoint(high)
            };
        }
        Err(low)
    }

    #[inline]
    fn entry(&self, index: usize) -> Entry<'_> {
        Entry {
            at: self.deadline(index),
            head: self.prefix(),
            tail: self.tail(index),
        }
    }

    #[inline]
    fn deadline(&self, index: usize) -> u64 {
        let rest = &self.bytes[self.start(index)..];
        // Reading a whole word is much faster than reading `width` bytes.
        let word = rest.first_chunk().copied().unwrap_or_else(|| padded(rest));
        let excess_bits = u64::BITS - 8 * u32::from(self.width);
        self.high | u64::from_be_bytes(word).unbounded_shr(excess_bits)
    }

    #[inline]
    fn tail(&self, index: usize) -> &[u8] {
        &self.bytes[self.record(index)][self.width.into()..]
    }

    fn prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix_len.into()]
    }

    fn record(&self, index: usize) -> Range<usize> {
        self.start(index)..self.ends[index].into()
    }

    fn start(&self, index: usize) -> usize {
        match index.checked_sub(1) {
            Some(previous) => self.ends[previous].into(),
            None => self.prefix_len.into(),
        }
    }
}

/// Clears the low `width` bytes of `at`.
fn high_bytes(at: u64, width: u8) -> u64 {
    at & u64::MAX.unbounded_shl(8 * u32::from(width))
}

/// Extends `bytes`, which are shorter than a deadline, with zeros.
#[cold]
fn padded(bytes: &[u8]) -> [u8; DEADLINE] {
    let mut word = [0; DEADLINE];
    word[..bytes.len()].copy_from_slice(bytes);
    word
}
