//! Range-compressed sets of sequence numbers from a single origin.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;
use core::ops::Deref;

use dd_crdt_encoding::codec::{DecodeError, Reader, Writer};

/// The number of ranges after the contiguous prefix, per origin, that replicas keep their contexts
/// below.
///
/// Decoding is bounded by the size of the input instead, because stored contexts can have more.
pub const MAX_RANGES: usize = 65_536;

/// The highest valid sequence number.
///
/// It is far more than a replica can use up, and low enough that arithmetic on numbers received
/// from a peer cannot overflow.
pub const MAX_SEQ: u64 = (1 << 56) - 1;

/// A set of sequence numbers from one origin, stored as ascending inclusive ranges that neither
/// overlap nor touch.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Seqs {
    prefix: u64,
    ranges: Ranges,
}

/// The ranges after the prefix. Boxed so that the common empty case takes a single word.
#[derive(Clone, Default, PartialEq, Eq)]
#[allow(clippy::box_collection)]
struct Ranges(Option<Box<Vec<(u64, u64)>>>);

impl Ranges {
    const NONE: Self = Self(None);

    fn change(&mut self, change: impl FnOnce(&mut Vec<(u64, u64)>)) {
        change(self.0.get_or_insert_default());
        self.0.take_if(|ranges| ranges.is_empty());
    }
}

impl From<Vec<(u64, u64)>> for Ranges {
    fn from(ranges: Vec<(u64, u64)>) -> Self {
        Self((!ranges.is_empty()).then(|| Box::new(ranges)))
    }
}

impl Deref for Ranges {
    type Target = [(u64, u64)];

    #[inline]
    fn deref(&self) -> &[(u64, u64)] {
        self.0.as_deref().map_or(&[], Vec::as_slice)
    }
}

static NONE: Seqs = Seqs {
    prefix: 0,
    ranges: Ranges::NONE,
};

/// The set of all valid sequence numbers.
static ALL: Seqs = Seqs {
    prefix: MAX_SEQ,
    ranges: Ranges::NONE,
};

impl Seqs {
    /// Creates the set `1..=prefix`.
    #[inline]
    pub fn up_to(prefix: u64) -> Self {
        Self {
            prefix,
            ranges: Ranges::NONE,
        }
    }

    /// Returns the empty set.
    #[inline]
    pub fn none() -> &'static Self {
        &NONE
    }

    /// Returns the set of all valid sequence numbers.
    pub(crate) fn all() -> &'static Self {
        &ALL
    }

    /// Returns the number of ranges after the contiguous prefix.
    #[inline]
    pub fn gaps(&self) -> usize {
        self.ranges.len()
    }

    /// Returns the end of the contiguous range that starts at 1, or 0 if the set does not contain
    /// 1.
    #[inline]
    pub fn prefix(&self) -> u64 {
        self.prefix
    }

    /// Returns the highest number in the set, or 0 if it is empty.
    #[inline]
    pub fn max(&self) -> u64 {
        self.ranges.last().map_or(self.prefix, |r| r.1)
    }

    /// Returns `true` if the set is empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.prefix == 0 && self.ranges.is_empty()
    }

    /// Returns the number of sequence numbers in the set.
    #[inline]
    pub fn len(&self) -> u64 {
        self.ranges().map(|(a, b)| b - a + 1).sum()
    }

    /// Returns `true` if the set contains `seq`.
    #[inline]
    pub fn contains(&self, seq: u64) -> bool {
        if seq <= self.prefix {
            return seq > 0;
        }
        let at = self.ranges.partition_point(|r| r.1 < seq);
        self.ranges.get(at).is_some_and(|r| r.0 <= seq)
    }

    /// Returns the lowest number at or above `seq` that is not in the set.
    #[inline]
    pub fn next_missing(&self, seq: u64) -> u64 {
        if seq <= self.prefix {
            return self.prefix + 1;
        }
        let at = self.ranges.partition_point(|r| r.1 < seq);
        match self.ranges.get(at) {
            Some(&(first, last)) if first <= seq => last + 1,
            _ => seq,
        }
    }

    /// Iterates over all inclusive ranges in ascending order, starting with the prefix if there is
    /// one.
    #[inline]
    pub fn ranges(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let prefix = (self.prefix > 0).then_some((1, self.prefix));
        prefix.into_iter().chain(self.ranges.iter().copied())
    }

    /// Iterates over the ranges that end at or after `from`, in ascending order. Seeking is O(log
    /// n).
    #[inline]
    pub fn ranges_from(&self, from: u64) -> impl Iterator<Item = (u64, u64)> + '_ {
        let prefix = (self.prefix > 0 && self.prefix >= from).then_some((1, self.prefix));
        let at = self.ranges.partition_point(|r| r.1 < from);
        prefix.into_iter().chain(self.ranges[at..].iter().copied())
    }

    /// Adds `seq` to the set.
    #[inline]
    pub fn insert(&mut self, seq: u64) {
        self.insert_range(seq, seq);
    }

    /// Adds `first..=last` to the set.
    pub fn insert_range(&mut self, first: u64, last: u64) {
        debug_assert!(first > 0 && first <= last);
        if first <= self.prefix + 1 {
            self.prefix = self.prefix.max(last);
            if self.ranges.0.is_none() {
                return;
            }
        } else {
            let from = self.ranges.partition_point(|r| r.1 + 1 < first);
            let to = self.ranges.partition_point(|r| r.0 <= last + 1);
            self.ranges.change(|ranges| {
                if from == to {
                    ranges.insert(from, (first, last));
                } else {
                    ranges[from] = (first.min(ranges[from].0), last.max(ranges[to - 1].1));
                    ranges.drain(from + 1..to);
                }
            });
        }
        self.absorb();
    }

    /// Adds the sorted `ranges`. Existing later ranges are shifted once, instead of once per
    /// inserted range.
    pub(crate) fn insert_ranges(&mut self, ranges: &[(u64, u64)]) {
        let (Some(&(first, _)), Some(&(_, last))) = (ranges.first(), ranges.last()) else {
            return;
        };
        if ranges.len() == 1 {
            return self.insert_range(first, last);
        }
        let from = self.ranges.partition_point(|r| r.1 + 1 < first);
        let to = self.ranges.partition_point(|r| r.0 <= last + 1);
        let mut both = [&self.ranges[from..to], ranges].concat();
        // The stable sort detects the two sorted runs and merges them.
        both.sort();
        both.dedup_by(|next, before| {
            let touches = next.0 <= before.1 + 1;
            if touches {
                before.1 = before.1.max(next.1);
            }
            touches
        });
        self.ranges.change(|own| drop(own.splice(from..to, both)));
        self.absorb();
    }

    /// Extends the contiguous prefix over any ranges that touch or overlap it, and removes those
    /// ranges.
    fn absorb(&mut self) {
        let absorbed = self.ranges.partition_point(|r| r.0 <= self.prefix + 1);
        if absorbed > 0 {
            self.prefix = self.prefix.max(self.ranges[absorbed - 1].1);
            self.ranges.change(|ranges| drop(ranges.drain(..absorbed)));
        }
    }

    /// Adds all numbers in `other`. Returns `true` if the set grew.
    #[inline]
    pub fn union(&mut self, other: &Self) -> bool {
        if self.ranges.0.is_none() && other.ranges.0.is_none() {
            let grows = self.prefix < other.prefix;
            self.prefix = self.prefix.max(other.prefix);
            return grows;
        }
        self.union_ranges(other)
    }

    fn union_ranges(&mut self, other: &Self) -> bool {
        let new: Vec<(u64, u64)> = other.without(self).collect();
        self.insert_ranges(&new);
        !new.is_empty()
    }

    /// Returns `true` if `other` contains every number in `self`.
    #[inline]
    pub fn is_subset(&self, other: &Self) -> bool {
        if self.ranges.0.is_none() {
            return self.prefix <= other.prefix;
        }
        self.are_ranges_in(other)
    }

    /// Kept apart, so that the common case is inlined into loops over all origins.
    #[inline(never)]
    fn are_ranges_in(&self, other: &Self) -> bool {
        self.without(other).next().is_none()
    }

    /// Iterates over the ranges that are in `self` but not in `other`, in ascending order.
    pub fn without<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (u64, u64)> + 'a {
        let mut mine = self.ranges();
        let mut current = mine.next();
        let mut at = 0;
        core::iter::from_fn(move || {
            loop {
                let (first, last) = current?;
                if first <= other.prefix {
                    current = if last <= other.prefix {
                        mine.next()
                    } else {
                        Some((other.prefix + 1, last))
                    };
                    continue;
                }
                while other.ranges.get(at).is_some_and(|r| r.1 < first) {
                    at += 1;
                }
                match other.ranges.get(at).copied() {
                    Some((from, to)) if from <= first => {
                        current = if to >= last {
                            mine.next()
                        } else {
                            Some((to + 1, last))
                        };
                    }
                    Some((from, _)) if from <= last => {
                        current = Some((from, last));
                        return Some((first, from - 1));
                    }
                    _ => {
                        current = mine.next();
                        return Some((first, last));
                    }
                }
            }
        })
    }

    /// Writes the canonical encoding to `w`.
    #[inline]
    pub fn encode(&self, w: &mut Writer) {
        w.varint(self.prefix);
        w.count(self.ranges.len());
        let mut end = self.prefix;
        for &(first, last) in &*self.ranges {
            w.varint(first - end - 2);
            w.varint(last - first);
            end = last;
        }
    }

    /// Decodes a set written by [`encode`](Self::encode).
    ///
    /// # Errors
    ///
    /// Returns a [`DecodeError`] if the input is not a canonical encoding, or if it exceeds
    /// [`MAX_SEQ`].
    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let seq = |n: u64| {
            if n <= MAX_SEQ {
                Ok(n)
            } else {
                Err(DecodeError::Limit("sequence number"))
            }
        };
        let prefix = seq(r.varint()?)?;
        let count = r.count()?;
        // Each range takes at least two bytes.
        if count > r.remaining() / 2 {
            return Err(DecodeError::Truncated);
        }
        let mut ranges = Vec::with_capacity(count);
        let mut end = prefix;
        for _ in 0..count {
            let first = seq(seq(r.varint()?)? + end + 2)?;
            let last = seq(seq(r.varint()?)? + first)?;
            ranges.push((first, last));
            end = last;
        }
        let ranges = ranges.into();
        Ok(Self { prefix, ranges })
    }
}

impl fmt::Debug for Seqs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.ranges()).finish()
    }
}
