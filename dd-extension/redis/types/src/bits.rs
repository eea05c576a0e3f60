//! Strings as bits: each bit that is set by itself is a value of its own, and so is each counter among them.
//!
//! They stand beside the string that was set as a whole, and are read over it.

use std::borrow::Cow;

use crdt_core::{MaxRegister, OrMap, OrSet, PnCounter, record};

record! {
    /// The bits of a string that were written one by one.
    pub struct RedisBits: "redis_bits", RedisBitsView, RedisBitsEdit {
        /// Those that are 1.
        ones: OrSet<u32>,
        /// Those that are 0 and not so in the string below.
        zeros: OrSet<u32>,
        /// The bytes that they reach.
        len: MaxRegister<u32>,
        /// The sum that was added to a number, by its first bit and its width.
        added: OrMap<(u32, u8), PnCounter>,
    }
}

/// A number among the bits: where it begins, and its width of 1 to 64.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field {
    /// Its first bit, which is the greatest.
    pub first: u32,
    /// How many bits it has.
    pub width: u8,
}

impl Field {
    /// The bit behind it.
    pub fn end(self) -> u32 {
        self.first + u32::from(self.width)
    }

    fn mask(self) -> u64 {
        u64::MAX >> (64 - u32::from(self.width))
    }
}

/// A string as bits.
#[derive(Clone, Debug)]
pub struct Bits<'a> {
    below: Cow<'a, [u8]>,
    own: RedisBitsView<'a>,
}

impl<'a> Bits<'a> {
    /// Bits over a string that was set as a whole.
    pub fn new(below: Cow<'a, [u8]>, own: RedisBitsView<'a>) -> Self {
        Self { below, own }
    }

    /// Bytes that it has.
    pub fn len(&self) -> usize {
        // Bits that survive a concurrent delete can lie beyond the recorded length.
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

    /// Whether it has none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Numbers to which something was added and that have one of these bits.
    fn fields(&self, first: u32, end: u32) -> impl Iterator<Item = Field> + use<'a> {
        let added = self.own.added();
        let before = (first.saturating_sub(63), 0)..(end, 0);
        let fields = (!added.is_empty()).then(|| added.range(before));
        let fields = fields.into_iter().flatten();
        let fields = fields.map(|((first, width), _)| Field { first, width });
        fields.filter(move |field| field.end() > first)
    }

    /// A bit, without what was added to numbers.
    fn plain(&self, at: u32) -> bool {
        let below = self.below.get(at as usize / 8);
        let is_below = below.is_some_and(|byte| byte >> (7 - at % 8) & 1 == 1);
        is_below && !self.own.zeros().contains(&at) || self.own.ones().contains(&at)
    }

    /// A bit; 0 behind the end.
    pub fn bit(&self, at: u32) -> bool {
        match self.fields(at, at + 1).last() {
            Some(field) => self.number(field) >> (field.end() - 1 - at) & 1 == 1,
            None => self.plain(at),
        }
    }

    /// A number, without a sign.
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
        // It goes on from the least behind the greatest.
        (i128::from(number) + added) as u64 & field.mask()
    }

    /// The whole string. Copied only if bits were written one by one.
    pub fn into_bytes(self) -> Cow<'a, [u8]> {
        let (len, fields) = (self.len(), self.fields(0, u32::MAX));
        let own = self.own;
        if len == self.below.len()
            && own.ones().is_empty()
            && own.zeros().is_empty()
            && own.added().is_empty()
        {
            return self.below;
        }
        let numbers = fields.map(|field| (field, self.number(field)));
        let numbers: Vec<(Field, u64)> = numbers.collect();
        let mut bytes = self.below.into_owned();
        bytes.resize(len, 0);
        let mut put = |at: u32, is_one: bool| {
            if let Some(byte) = bytes.get_mut(at as usize / 8) {
                let bit = 0x80 >> (at % 8);
                *byte = if is_one { *byte | bit } else { *byte & !bit };
            }
        };
        self.own.zeros().iter().for_each(|at| put(at, false));
        self.own.ones().iter().for_each(|at| put(at, true));
        for (field, number) in numbers {
            let bits = (field.first..field.end()).rev().enumerate();
            bits.for_each(|(place, at)| put(at, number >> place & 1 == 1));
        }
        bytes.into()
    }
}

/// A change of bits. It is made from what is there, and then written.
#[derive(Debug, Default)]
pub struct Change {
    ones: Vec<u32>,
    /// Bits to clear, and whether the string below has them.
    zeros: Vec<(u32, bool)>,
    /// Numbers that become plain bits.
    settled: Vec<Field>,
    added: Option<(Field, i64)>,
    /// The bytes that the string has then, if these are more.
    reaches: Option<u32>,
}

impl Change {
    /// Has the string reach the end of a number.
    pub fn reach(bits: &Bits<'_>, field: Field) -> Self {
        let len = field.end().div_ceil(8);
        Self {
            reaches: Some(len).filter(|len| *len as usize > bits.recorded_len()),
            ..Self::default()
        }
    }

    /// Sets a number.
    pub fn set(bits: &Bits<'_>, field: Field, number: u64) -> Self {
        let mut change = Self::settle(bits, field, None);
        change.put(bits, field, number);
        change
    }

    /// Adds to a number, beside what others add.
    pub fn add(bits: &Bits<'_>, field: Field, by: i64) -> Self {
        let mut change = Self::settle(bits, field, Some(field));
        change.added = Some((field, by));
        change
    }

    /// Makes plain bits of all numbers that share bits with one, but for `kept`.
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
            // Later ones count.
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

    /// Writes it.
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
