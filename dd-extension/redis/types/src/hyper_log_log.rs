//! HyperLogLog, which estimates the number of distinct items in little memory.
//!
//! The estimator follows Ertl, *New cardinality estimation algorithms for HyperLogLog sketches*
//! (2017). The register count and the hash function match Redis, so both give the same estimates.

use crdt_core::{OrSet, record};

/// The number of registers.
const REGISTERS: usize = 1 << INDEX_BITS;
/// The number of hash bits that select a register. The remaining bits determine its value.
const INDEX_BITS: u32 = 14;
const VALUE_BITS: usize = 64 - INDEX_BITS as usize;

record! {
    /// A HyperLogLog sketch. Merging two sketches gives the sketch of their union.
    pub struct RedisHyperLogLog: "redis_hll", RedisHyperLogLogView, RedisHyperLogLogEdit {
        /// Register entries, encoded as `index << 8 | value`. If a register has several entries,
        /// the greatest applies. The entry 0 marks the sketch as existing.
        registers: OrSet<u32>,
    }
}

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

impl RedisHyperLogLogEdit<'_> {
    /// Adds a register entry. Returns `false` if the register's value is already at least as great.
    pub fn add(&mut self, element: u32) -> bool {
        let of_register = element & !0xff..=element | 0xff;
        let previous: Vec<u32> = self.view().registers().range(of_register).collect();
        if previous.iter().any(|previous| *previous >= element) {
            return false;
        }
        for previous in previous {
            self.registers().remove(&previous);
        }
        self.registers().insert(&element)
    }

    /// Like [`add`](Self::add), but rewrites the register even if its value stays the same, so
    /// that it survives a concurrent delete.
    pub fn add_again(&mut self, element: u32) -> bool {
        let covering = self
            .view()
            .registers()
            .range(element..=element | 0xff)
            .last();
        match covering {
            Some(covering) => self.registers().insert(&covering),
            None => self.add(element),
        }
    }
}

/// Estimates the number of distinct items from the register entries `elements`.
pub fn count(elements: impl IntoIterator<Item = u32>) -> u64 {
    let mut registers = vec![0u8; REGISTERS];
    for element in elements {
        if let Some(register) = registers.get_mut((element >> 8) as usize) {
            *register = (element as u8).max(*register);
        }
    }
    let mut with = [0u32; VALUE_BITS + 2];
    for register in registers {
        with[usize::from(register).min(VALUE_BITS + 1)] += 1;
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
mod tests {
    use super::*;

    /// The expected values come from Redis.
    #[test]
    fn estimates_match_redis() {
        for (items, expected) in [(0, 0), (1, 1), (5_000, 4_985), (100_000, 99_562)] {
            let items = (1..=items).map(|item: u32| element(item.to_string().as_bytes()));
            assert_eq!(count(items), expected);
        }
    }
}
