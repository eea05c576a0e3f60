//! The columnar encoding of a sibling group: consecutive siblings that each hold a single value
//! without a payload, such as the elements of a set.
//!
//! ```text
//! group   = count  length+1 (0 if the lengths differ)  name*  origins  numbers
//! name    = bytes, length-prefixed unless all names, including the first, are equally long
//! origins = count origin*, ascending; if several, each member's index in this list, packed
//! numbers = minimum seq, bit width, each member's offset from the minimum, packed
//! packed  = fixed-width integers, least significant bit first, zero-padded to a whole byte
//! ```
//!
//! The first name is omitted, because it is the last name of the path that precedes the group.

use alloc::vec::Vec;

use crate::Dot;
use crate::causality::seqs::MAX_SEQ;
use crate::encoding::codec::{DecodeError, Reader, Writer};

/// Minimum number of siblings in a group. Fewer are encoded as individual leaves.
pub(in crate::kernel) const MIN_GROUP: usize = 4;

/// The names and dots of a sibling group, sorted by name.
#[derive(Debug, Default)]
pub(in crate::kernel) struct Group {
    names: Vec<u8>,
    ends: Vec<usize>,
    dots: Vec<Dot>,
}

impl Group {
    pub(in crate::kernel) fn len(&self) -> usize {
        self.dots.len()
    }

    pub(in crate::kernel) fn push(&mut self, name: &[u8], dot: Dot) {
        self.names.extend_from_slice(name);
        self.ends.push(self.names.len());
        self.dots.push(dot);
    }

    pub(in crate::kernel) fn clear(&mut self) {
        self.names.clear();
        self.ends.clear();
        self.dots.clear();
    }

    pub(in crate::kernel) fn dots(&self) -> impl Iterator<Item = Dot> {
        self.dots.iter().copied()
    }

    pub(in crate::kernel) fn member(&self, at: usize) -> (&[u8], Dot) {
        let from = if at == 0 { 0 } else { self.ends[at - 1] };
        (&self.names[from..self.ends[at]], self.dots[at])
    }

    /// Encodes the group, except for its first name. `origin` returns the index of a dot's origin
    /// in the origin list of the enclosing delta.
    pub(in crate::kernel) fn encode(&self, w: &mut Writer, origin: impl Fn(Dot) -> usize) {
        w.count(self.len());
        let first = self.ends[0];
        let equal = self
            .ends
            .iter()
            .enumerate()
            .all(|(at, end)| *end == first * (at + 1));
        w.count(if equal { first + 1 } else { 0 });
        if equal {
            w.raw(&self.names[first..]);
        } else {
            (1..self.len()).for_each(|at| w.bytes(self.member(at).0));
        }
        self.encode_origins(w, origin);
        let (min_seq, max) = self.bounds();
        w.varint(min_seq);
        let width = bits(max - min_seq);
        w.byte(width as u8);
        pack(w, width, self.dots.iter().map(|dot| dot.seq - min_seq));
    }

    fn encode_origins(&self, w: &mut Writer, origin: impl Fn(Dot) -> usize) {
        let mut last = (self.dots[0].replica, origin(self.dots[0]));
        let indices = self.dots.iter().map(|dot| {
            if dot.replica != last.0 {
                last = (dot.replica, origin(*dot));
            }
            last.1
        });
        let indices: Vec<usize> = indices.collect();
        let mut used = indices.clone();
        used.sort_unstable();
        used.dedup();
        w.count(used.len());
        used.iter().for_each(|index| w.count(*index));
        if used.len() > 1 {
            let local = indices
                .iter()
                .map(|index| used.partition_point(|p| p < index) as u64);
            pack(w, bits(used.len() as u64 - 1), local);
        }
    }

    fn bounds(&self) -> (u64, u64) {
        let seqs = || self.dots.iter().map(|dot| dot.seq);
        (seqs().min().unwrap_or(0), seqs().max().unwrap_or(0))
    }

    /// Decodes a group whose first name is `first`, allowing up to `max` members and names of up to
    /// `max_name_len` bytes. `origin` resolves an index in the origin list of the enclosing delta.
    pub(in crate::kernel) fn decode(
        &mut self,
        r: &mut Reader<'_>,
        first: &[u8],
        (max, max_name_len): (usize, usize),
        mut origin: impl FnMut(u64) -> Result<crate::ReplicaId, DecodeError>,
    ) -> Result<(), DecodeError> {
        self.clear();
        // Every member except the first takes at least one byte for its name, so the input length
        // bounds `count`.
        let count = usize::try_from(r.varint()?).unwrap_or(usize::MAX);
        if count < MIN_GROUP {
            return Err(DecodeError::NotCanonical);
        }
        if count > max {
            return Err(DecodeError::Limit("paths in a unit"));
        }
        if count > r.remaining() {
            return Err(DecodeError::Truncated);
        }
        let zero = Dot::new(crate::ReplicaId::from_bytes([0; 16]), 0);
        self.push(first, zero);
        self.decode_names(r, count, max_name_len)?;
        let distinct = r.count()?;
        if distinct > count {
            return Err(DecodeError::NotCanonical);
        }
        let used = (0..distinct)
            .map(|_| r.varint())
            .collect::<Result<Vec<u64>, _>>()?;
        if used.is_empty() || !used.is_sorted_by(|a, b| a < b) {
            return Err(DecodeError::NotCanonical);
        }
        let replicas = used
            .iter()
            .map(|index| origin(*index))
            .collect::<Result<Vec<_>, _>>()?;
        let mut seen = alloc::vec![used.len() == 1; used.len()];
        for (dot, replica) in self.dots.iter_mut().zip(core::iter::repeat(replicas[0])) {
            dot.replica = replica;
        }
        if used.len() > 1 {
            let mut packed = Packed::new(r, bits(used.len() as u64 - 1), count)?;
            for dot in &mut self.dots {
                let local = packed.next() as usize;
                dot.replica = *replicas.get(local).ok_or(DecodeError::Invalid("origin"))?;
                seen[local] = true;
            }
            packed.finish()?;
        }
        if seen.contains(&false) {
            return Err(DecodeError::NotCanonical);
        }
        self.decode_numbers(r)
    }

    fn decode_names(
        &mut self,
        r: &mut Reader<'_>,
        count: usize,
        max_name_len: usize,
    ) -> Result<(), DecodeError> {
        let zero = self.dots[0];
        let first = self.ends[0];
        let length = r.varint()?;
        if length != 0 && length != first as u64 + 1 {
            return Err(DecodeError::NotCanonical);
        }
        let mut equal = true;
        for at in 1..count {
            let name = if length == 0 {
                r.bytes()?
            } else {
                r.raw(first)?
            };
            if name.len() > max_name_len {
                return Err(DecodeError::Limit("length of a path component"));
            }
            equal &= name.len() == first;
            if self.member(at - 1).0 >= name {
                return Err(DecodeError::NotCanonical);
            }
            self.push(name, zero);
        }
        if equal == (length == 0) {
            return Err(DecodeError::NotCanonical);
        }
        Ok(())
    }

    fn decode_numbers(&mut self, r: &mut Reader<'_>) -> Result<(), DecodeError> {
        let min_seq = r.varint()?;
        let width = u32::from(r.byte()?);
        if min_seq == 0 || min_seq > MAX_SEQ || width > bits(MAX_SEQ) {
            return Err(DecodeError::Limit("sequence number"));
        }
        let mut packed = Packed::new(r, width, self.dots.len())?;
        for dot in &mut self.dots {
            dot.seq = min_seq + packed.next();
            if dot.seq > MAX_SEQ {
                return Err(DecodeError::Limit("sequence number"));
            }
        }
        packed.finish()?;
        let (min, max) = self.bounds();
        if min == min_seq && bits(max - min) == width {
            Ok(())
        } else {
            Err(DecodeError::NotCanonical)
        }
    }
}

/// Returns the number of bits needed to represent `n`.
fn bits(n: u64) -> u32 {
    u64::BITS - n.leading_zeros()
}

fn pack(w: &mut Writer, width: u32, numbers: impl Iterator<Item = u64>) {
    let (mut buffer, mut buffered_bits) = (0u128, 0);
    for n in numbers {
        buffer |= u128::from(n) << buffered_bits;
        buffered_bits += width;
        while buffered_bits >= 8 {
            w.byte(buffer as u8);
            buffer >>= 8;
            buffered_bits -= 8;
        }
    }
    if buffered_bits > 0 {
        w.byte(buffer as u8);
    }
}

struct Packed<'a> {
    bytes: core::slice::Iter<'a, u8>,
    buffer: u128,
    buffered_bits: u32,
    width: u32,
}

impl<'a> Packed<'a> {
    fn new(r: &mut Reader<'a>, width: u32, count: usize) -> Result<Self, DecodeError> {
        let len = (width as usize * count).div_ceil(8);
        Ok(Self {
            bytes: r.raw(len)?.iter(),
            buffer: 0,
            buffered_bits: 0,
            width,
        })
    }

    fn next(&mut self) -> u64 {
        while self.buffered_bits < self.width {
            let byte = self.bytes.next().copied().unwrap_or(0);
            self.buffer |= u128::from(byte) << self.buffered_bits;
            self.buffered_bits += 8;
        }
        let n = self.buffer & ((1 << self.width) - 1);
        self.buffer >>= self.width;
        self.buffered_bits -= self.width;
        n as u64
    }

    /// Checks that the padding bits after the last number are zero.
    fn finish(self) -> Result<(), DecodeError> {
        if self.buffer == 0 {
            Ok(())
        } else {
            Err(DecodeError::NotCanonical)
        }
    }
}
