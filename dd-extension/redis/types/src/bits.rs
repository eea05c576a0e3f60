//! Bitmaps and bitfields. Each individually written bit and each bitfield counter is a separate
//! CRDT value.
//!
//! These values form an overlay. They are stored next to the base string, which was set as a whole,
//! and are applied on top of it when reading.

use std::borrow::Cow;
use std::ops::Range;

use crdt_core::{MaxRegister, OrMap, OrSet, PnCounter, record};

record! {
    /// The overlay of individual bit writes on a string.
    pub struct RedisBits: "redis_bits", RedisBitsView, RedisBitsEdit {
        /// Offsets of the bits that were set to 1.
        ones: OrSet<u32>,
        /// Offsets of the bits that were cleared but are 1 in the base string.
        zeros: OrSet<u32>,
        /// The length in bytes to which bit writes have extended the string.
        len: MaxRegister<u32>,
        /// The sum of the increments to each field, keyed by offset and width.
        added: OrMap<(u32, u8), PnCounter>,
    }
}

/// An integer field within a bitmap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field {
    /// The offset of the first, most significant bit.
    pub first: u32,
    /// The width in bits, from 1 to 64.
    pub width: u8,
}

impl Field {
    /// Returns the offset just past the field's last bit.
    pub fn end(self) -> u32 {
        self.first + u32::from(self.width)
    }

    fn mask(self) -> u64 {
        u64::MAX >> (64 - u32::from(self.width))
    }
}

/// A read-only bitmap view that combines a base string with its overlay.
#[derive(Clone, Debug)]
pub struct Bits<'a> {
    below: Cow<'a, [u8]>,
    own: RedisBitsView<'a>,
}

impl<'a> Bits<'a> {
    /// Creates a view of the overlay `own` on top of the base string `below`.
    pub fn new(below: Cow<'a, [u8]>, own: RedisBitsView<'a>) -> Self {
        Self { below, own }
    }

    /// Returns the length in bytes.
    pub fn len(&self) -> usize {
        // Also consider the highest written bit, because bits that survive a concurrent delete can
        // lie beyond the recorded length.
        let ones = self.own.ones().last().map(|at| at as usize + 1);
        let last = self.own.added().last_key_value();
        let added = last.map(|((first, width), _)| first as usize + usize::from(width));
        let used = ones.max(added).unwrap_or(0).div_ceil(8);
        self.recorded_len().max(used)
    }

    /// Returns the length in bytes that writes have recorded.
    fn recorded_len(&self) -> usize {
        let own = self.own.len().get().unwrap_or(0);
        self.below.len().max(own as usize)
    }

    /// Returns `true` if the length is zero.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the incremented fields that overlap the bits `first..end`.
    fn fields(&self, first: u32, end: u32) -> impl Iterator<Item = Field> + use<'a> {
        let added = self.own.added();
        let before = (first.saturating_sub(63), 0)..(end, 0);
        let fields = (!added.is_empty()).then(|| added.range(before));
        let fields = fields.into_iter().flatten();
        let fields = fields.map(|((first, width), _)| Field { first, width });
        fields.filter(move |field| field.end() > first)
    }

    /// Returns the bit at offset `at` from the base string and the individual bit writes, without
    /// applying field increments.
    fn plain(&self, at: u32) -> bool {
        let below = self.below.get(at as usize / 8);
        let is_below = below.is_some_and(|byte| byte >> (7 - at % 8) & 1 == 1);
        is_below && !self.own.zeros().contains(&at) || self.own.ones().contains(&at)
    }

    /// Returns the bit at offset `at`. Bits past the end are 0.
    pub fn bit(&self, at: u32) -> bool {
        match self.fields(at, at + 1).last() {
            Some(field) => self.number(field) >> (field.end() - 1 - at) & 1 == 1,
            None => self.plain(at),
        }
    }

    /// Returns the value of `field` as an unsigned integer.
    pub fn number(&self, field: Field) -> u64 {
        let bits = field.first..field.end();
        let added = self.own.added().get(&(field.first, field.width));
        let mut others = self
            .fields(field.first, field.end())
            .filter(|other| *other != field);
        let is_plain = added.is_some() || others.next().is_none();
        let bit = |at| {
            if is_plain {
                self.plain(at)
            } else {
                self.bit(at)
            }
        };
        let number = bits.fold(0, |number, at| number << 1 | u64::from(bit(at)));
        let added = added.map_or(0, |added| added.value());
        // Wrap around on overflow.
        (i128::from(number) + added) as u64 & field.mask()
    }

    /// Returns the string with the overlay applied. It is copied only if the overlay is not empty.
    pub fn into_bytes(self) -> Cow<'a, [u8]> {
        let (len, own) = (self.len(), self.own);
        if len == self.below.len()
            && own.ones().is_empty()
            && own.zeros().is_empty()
            && own.added().is_empty()
        {
            return self.below;
        }
        self.slice(0..len).into_owned().into()
    }

    /// Returns the bytes in `range`, with zeros past the end. Only the part of the overlay that
    /// lies in the range is read.
    pub fn slice(&self, range: Range<usize>) -> Cow<'_, [u8]> {
        let bit_at = |byte: usize| u32::try_from(byte.saturating_mul(8)).unwrap_or(u32::MAX);
        let (first, end) = (bit_at(range.start), bit_at(range.end));
        let mut bytes = match self.below.get(range.clone()) {
            Some(below) => Cow::Borrowed(below),
            None => {
                let below = self.below.get(range.start..).unwrap_or_default();
                let mut bytes = vec![0; range.len()];
                let len = below.len().min(bytes.len());
                bytes[..len].copy_from_slice(&below[..len]);
                Cow::Owned(bytes)
            }
        };
        let mut put = |at: u32, is_one: bool| {
            if (first..end).contains(&at) {
                let byte = &mut bytes.to_mut()[at as usize / 8 - range.start];
                let bit = 0x80 >> (at % 8);
                *byte = if is_one { *byte | bit } else { *byte & !bit };
            }
        };
        let (zeros, ones) = (self.own.zeros(), self.own.ones());
        zeros.range(first..end).for_each(|at| put(at, false));
        ones.range(first..end).for_each(|at| put(at, true));
        for field in self.fields(first, end) {
            let number = self.number(field);
            let bits = (field.first..field.end()).rev().enumerate();
            bits.for_each(|(place, at)| put(at, number >> place & 1 == 1));
        }
        bytes
    }

    /// Returns the number of bits that are 1, or `None` if counting them would require a scan.
    pub fn known_ones(&self) -> Option<usize> {
        let has_only_bits = self.below.is_empty() && self.own.added().is_empty();
        has_only_bits.then(|| self.own.ones().len())
    }
}

/// A pending change to a bitmap. It is computed from a view first, and then written.
#[derive(Debug, Default)]
pub struct Change {
    ones: Vec<u32>,
    /// The bits to clear, each with whether it is set in the base string.
    zeros: Vec<(u32, bool)>,
    /// Fields whose increment counters are removed. Their values are written through `ones` and
    /// `zeros` instead.
    settled: Vec<Field>,
    added: Option<(Field, i64)>,
    /// The new length in bytes, if the string grows.
    reaches: Option<u32>,
}

impl Change {
    /// Creates a change that extends the string to cover `field`.
    pub fn reach(bits: &Bits<'_>, field: Field) -> Self {
        let len = field.end().div_ceil(8);
        Self {
            reaches: Some(len).filter(|len| *len as usize > bits.recorded_len()),
            ..Self::default()
        }
    }

    /// Creates a change that sets `field` to `number`.
    pub fn set(bits: &Bits<'_>, field: Field, number: u64) -> Self {
        let mut change = Self::settle(bits, field, None);
        change.put(bits, field, number);
        change
    }

    /// Creates a change that increments `field` by `by`. Concurrent increments add up.
    pub fn add(bits: &Bits<'_>, field: Field, by: i64) -> Self {
        let mut change = Self::settle(bits, field, Some(field));
        change.added = Some((field, by));
        change
    }

    /// Creates a change that prepares for a write to `field`, by removing the increment counters
    /// that overlap it.
    ///
    /// An incremented field is stored as its bits plus a counter, which would also be added to the
    /// newly written bits. So for each overlapping field, the change writes the current value as
    /// individual bits and removes the counter. The field `kept`, if given, keeps its counter.
    fn settle(bits: &Bits<'_>, field: Field, kept: Option<Field>) -> Self {
        let mut change = Self::reach(bits, field);
        for other in bits.fields(field.first, field.end()) {
            if Some(other) != kept {
                change.put(bits, other, bits.number(other));
                change.settled.push(other);
            }
        }
        change
    }

    fn put(&mut self, bits: &Bits<'_>, field: Field, number: u64) {
        for at in field.first..field.end() {
            // A later write to a bit replaces an earlier one.
            self.ones.retain(|other| *other != at);
            self.zeros.retain(|(other, _)| *other != at);
            if number >> (field.end() - 1 - at) & 1 == 1 {
                self.ones.push(at);
            } else {
                let below = bits.below.get(at as usize / 8);
                self.zeros
                    .push((at, below.is_some_and(|byte| byte >> (7 - at % 8) & 1 == 1)));
            }
        }
    }

    /// Applies the change to `edit`.
    pub fn write(&self, edit: &mut RedisBitsEdit<'_>) {
        for field in &self.settled {
            edit.added().remove(&(field.first, field.width));
        }
        for at in &self.ones {
            edit.zeros().remove(at);
            edit.ones().insert(at);
        }
        for (at, is_below) in &self.zeros {
            edit.ones().remove(at);
            if *is_below {
                edit.zeros().ensure(at);
            }
        }
        if let Some((field, by)) = self.added
            && by != 0
        {
            edit.added().entry(&(field.first, field.width)).add(by);
        }
        if let Some(len) = self.reaches {
            edit.len().ensure(&len);
        }
    }
}
