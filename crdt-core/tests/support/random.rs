//! Seeded random choices, for tests whose steps depend on the state that they have reached.

use std::ops::Range;

use crdt_core::ReplicaId;
use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::from_env;

pub(crate) struct Random(TestRng);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        let mixed = u128::from(seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
        Self(TestRng::from_seed(
            RngAlgorithm::XorShift,
            &mixed.to_le_bytes(),
        ))
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0.next_u64() % end
    }

    pub(crate) fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    pub(crate) fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }

    pub(crate) fn id(&mut self) -> ReplicaId {
        ReplicaId::new(self.0.next_u64(), self.0.next_u64())
    }
}

/// Returns `count` seeds. `TEST_SEED` overrides the first, and `LAW_CASES` their number.
pub(crate) fn seeds(count: u64) -> Range<u64> {
    let first = from_env("TEST_SEED").unwrap_or(0);
    first..first + from_env("LAW_CASES").unwrap_or(count)
}
