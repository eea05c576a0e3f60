//! HyperLogLog, which estimates the number of distinct items in little memory.
//!
//! The estimator follows Ertl, *New cardinality estimation algorithms for HyperLogLog sketches*
//! (2017). The register count and the hash function match Redis, so both give the same estimates.
//!
//! A register value is stored in one of two forms, and readers take the maximum of both:
//!
//! * *Loose*, as an element of a set. This costs about 26 bytes per register, and all versions can
//!   read it.
//! * *Packed*, in a chunk of neighbouring registers. This costs about one byte per register.

mod chunk;
mod string;

use std::ops::RangeInclusive;

use crdt_core::{OrMap, OrSet, record};

use self::chunk::{CHUNK_LEN, Chunk};
pub use self::string::NotASketch;

/// The number of registers.
const REGISTERS: usize = 1 << INDEX_BITS;
/// The number of hash bits that select a register. The remaining bits determine its value.
const INDEX_BITS: u32 = 14;
const VALUE_BITS: usize = 64 - INDEX_BITS as usize;
/// Maximum number of individually stored (loose) register entries before a sketch is packed into
/// chunks. A smaller sketch would take more memory in chunks.
const MAX_LOOSE: usize = 256;

record! {
    /// A HyperLogLog sketch. Merging two sketches gives the sketch of their union.
    pub struct RedisHyperLogLog: "redis_hll", RedisHyperLogLogView, RedisHyperLogLogEdit {
        /// Individually stored (loose) register values, each encoded as `index << 8 | value`. If a
        /// register has several entries, the greatest applies. The entry 0 marks the sketch as
        /// existing.
        registers: OrSet<u32>,
        /// Packed registers, by the index of their chunk.
        chunks: OrMap<u8, Chunk>,
    }
}

/// Whether a write may store registers in packed form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packing {
    /// Pack the sketch unless it is small.
    Allowed,
    /// Keep the sketch in its current form.
    Keep,
    /// Store registers individually. Packed registers in the chunks being written are copied to
    /// individual entries too.
    Forbidden,
}

/// The values of all registers, copied out of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registers(Vec<u8>);

/// Returns the register entry for `item`: its register index, and the position of the
/// first 1 bit in the rest of its hash.
pub fn element(item: &[u8]) -> u32 {
    let hash = hash(item);
    let index = hash as u32 % REGISTERS as u32;
    let position = (hash >> INDEX_BITS | 1 << VALUE_BITS).trailing_zeros() + 1;
    index << 8 | position
}

/// Computes Appleby's 64-bit MurmurHash2.
fn hash(item: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    const SEED: u64 = 0xadc8_3b19;
    let mix = |number: u64| (number ^ number >> 47).wrapping_mul(FACTOR);
    let (words, rest) = item.as_chunks::<8>();
    let mut hash = SEED ^ (item.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let word = mix(u64::from_le_bytes(*word).wrapping_mul(FACTOR));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let mut word = [0; 8];
        word[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(word)).wrapping_mul(FACTOR);
    }
    let hash = mix(hash);
    hash ^ hash >> 47
}

/// Returns the index of the chunk that holds the register of the entry `element`.
fn chunk_of(element: u32) -> u8 {
    ((element >> 8) as usize / CHUNK_LEN) as u8
}

/// Returns the position of the register of the entry `element` within its chunk, and its value.
fn offset_and_value(element: u32) -> (usize, u8) {
    ((element >> 8) as usize % CHUNK_LEN, element as u8)
}

/// Returns the range of all entries that belong to the chunk `index`.
fn entries_of(index: u8) -> RangeInclusive<u32> {
    let len = (CHUNK_LEN as u32) << 8;
    let first = u32::from(index) * len;
    first..=first + (len - 1)
}

impl RedisHyperLogLogEdit<'_> {
    /// Adds the register entries `elements`, and returns `true` if the value of a register grew.
    ///
    /// If `rewrites` is set, an entry is written even if its register is already at least as great,
    /// so that it survives a concurrent delete.
    pub fn add(&mut self, mut elements: Vec<u32>, packing: Packing, rewrites: bool) -> bool {
        // Keep the greatest entry of each register.
        elements.sort_unstable_by(|a, b| b.cmp(a));
        elements.dedup_by_key(|element| *element >> 8);
        elements.reverse();
        let packs = self.should_pack(packing, elements.len());
        let mut has_grown = false;
        for elements in elements.chunk_by(|a, b| chunk_of(*a) == chunk_of(*b)) {
            let index = chunk_of(elements[0]);
            if packs {
                has_grown |= self.add_packed(index, elements, rewrites);
                continue;
            }
            self.unpack(index);
            for element in elements {
                has_grown |= self.add_loose(*element, rewrites);
            }
        }
        has_grown
    }

    /// Packs or unpacks all registers as `packing` requires. [`add`](Self::add) only converts the
    /// chunks that it writes to.
    pub fn convert(&mut self, packing: Packing) {
        let packs = self.should_pack(packing, 0);
        for index in 0..(REGISTERS / CHUNK_LEN) as u8 {
            if packs {
                self.add_packed(index, &[], false);
            } else {
                self.unpack(index);
            }
        }
    }

    /// Decides whether a write of `added` entries uses the packed form.
    fn should_pack(&self, packing: Packing, added: usize) -> bool {
        let has_chunks = !self.view().chunks().is_empty();
        let loose = self.view().registers().len();
        match packing {
            Packing::Allowed => has_chunks || loose + added > MAX_LOOSE,
            // Having chunks does not prove that the sketch is packed, because unpacking leaves them
            // in place. So also check the number of individual entries.
            Packing::Keep => has_chunks && loose <= MAX_LOOSE,
            Packing::Forbidden => false,
        }
    }

    /// Adds `elements`, which all belong to the chunk `index`, and moves the chunk's loose entries
    /// into it. Returns `true` if the value of a register grew.
    fn add_packed(&mut self, index: u8, elements: &[u32], rewrites: bool) -> bool {
        let loose: Vec<u32> = self.view().registers().range(entries_of(index)).collect();
        let chunk = self.view().chunks().get(&index).unwrap_or_default();
        let mut values = chunk.values();
        for (offset, value) in loose.iter().copied().map(offset_and_value) {
            values[offset] = value.max(values[offset]);
        }
        let (mut written, mut has_grown) = (Vec::new(), false);
        for (offset, value) in elements.iter().copied().map(offset_and_value) {
            let grows = value > values[offset];
            if grows || rewrites {
                written.push((offset, value));
            }
            values[offset] = value.max(values[offset]);
            has_grown |= grows;
        }
        if loose.is_empty() && chunk.has_room_for(written.len()) {
            for (offset, value) in written {
                self.chunks().entry(&index).add_recent(offset, value);
            }
            return has_grown;
        }
        // Write the chunk before removing the individual entries, so that no peer sees the removals
        // without the chunk.
        self.chunks().entry(&index).replace(&values);
        for element in loose {
            self.registers().remove(&element);
        }
        has_grown
    }

    /// Copies the packed registers of the chunk `index` to individual (loose) entries.
    ///
    /// The chunk is not removed. A sync would deliver its removal before the copies, and the
    /// registers would be lost if this node failed in between.
    fn unpack(&mut self, index: u8) {
        let Some(values) = self.view().chunks().get(&index).map(|chunk| chunk.values()) else {
            return;
        };
        for (register, value) in entries_of(index).step_by(1 << 8).zip(values) {
            if value > 0 {
                self.add_loose(register | u32::from(value), false);
            }
        }
    }

    /// Stores `element` as an individual (loose) entry. Returns `true` if it is greater than the
    /// register's other loose entries.
    fn add_loose(&mut self, element: u32, rewrites: bool) -> bool {
        let of_register = element & !0xff..=element | 0xff;
        let previous: Vec<u32> = self.view().registers().range(of_register).collect();
        if let Some(covering) = previous.last().filter(|last| **last >= element) {
            if rewrites {
                self.registers().insert(covering);
            }
            return false;
        }
        for previous in previous {
            self.registers().remove(&previous);
        }
        self.registers().insert(&element)
    }
}

impl Default for Registers {
    fn default() -> Self {
        Self(vec![0; REGISTERS])
    }
}

impl Registers {
    /// Raises each register to its value in `sketch`.
    pub fn merge(&mut self, sketch: &RedisHyperLogLogView<'_>) {
        for element in sketch.registers().iter() {
            self.raise((element >> 8) as usize, element as u8);
        }
        for (index, chunk) in sketch.chunks().iter() {
            for (offset, value) in chunk.values().into_iter().enumerate() {
                self.raise(usize::from(index) * CHUNK_LEN + offset, value);
            }
        }
    }

    /// Raises each register to its value in `other`.
    pub fn merge_registers(&mut self, other: &Self) {
        for (register, value) in self.0.iter_mut().zip(&other.0) {
            *register = (*value).max(*register);
        }
    }

    fn raise(&mut self, index: usize, value: u8) {
        if let Some(register) = self.0.get_mut(index) {
            *register = value.max(*register);
        }
    }

    /// Returns an entry for each register that is not zero.
    pub fn elements(&self) -> Vec<u32> {
        let used = self.0.iter().zip(0_u32..).filter(|(value, _)| **value > 0);
        used.map(|(value, index)| index << 8 | u32::from(*value))
            .collect()
    }

    /// Estimates the number of distinct items.
    pub fn count(&self) -> u64 {
        let mut with = [0u32; VALUE_BITS + 2];
        for register in &self.0 {
            with[usize::from(*register).min(VALUE_BITS + 1)] += 1;
        }
        let all = REGISTERS as f64;
        let full = f64::from(with[VALUE_BITS + 1]);
        let mut sum = all * tau(1.0 - full / all);
        for count in with[1..=VALUE_BITS].iter().rev() {
            sum = (sum + f64::from(*count)) / 2.0;
        }
        sum += all * sigma(f64::from(with[0]) / all);
        (all * all / (2.0 * std::f64::consts::LN_2 * sum)).round() as u64
    }
}

impl<'a> From<RedisHyperLogLogView<'a>> for Registers {
    fn from(sketch: RedisHyperLogLogView<'a>) -> Self {
        let mut registers = Self::default();
        registers.merge(&sketch);
        registers
    }
}

/// Ertl's sigma function, which corrects for the share of registers that are zero.
fn sigma(mut share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut factor, mut sum, mut previous) = (1.0, share, f64::NAN);
    while sum != previous {
        previous = sum;
        share *= share;
        sum += share * factor;
        factor += factor;
    }
    sum
}

/// Ertl's tau function, which corrects for saturated registers.
fn tau(mut share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let (mut factor, mut sum, mut previous) = (1.0, 1.0 - share, f64::NAN);
    while sum != previous {
        previous = sum;
        share = share.sqrt();
        factor /= 2.0;
        sum -= (1.0 - share).powi(2) * factor;
    }
    sum / 3.0
}

#[cfg(test)]
mod tests;
