//! Traits for the benchmarked types, implemented once per library: sets, counters, registers and
//! maps.

use std::fmt::Debug;
use std::hash::Hash;
use std::ops::Range;

use crate::spread;

/// An element type with deterministic test values.
pub trait Element: crdt_core::Element + Copy + Debug + Eq + Hash {
    /// Returns the `n`-th test value.
    fn nth(n: usize) -> Self;
}

impl Element for u64 {
    fn nth(n: usize) -> Self {
        spread(n as u64)
    }
}

/// One replica of a set.
pub trait Set<E: Element>: Sized {
    /// Creates an empty set.
    fn new(replica: u64) -> Self;
    /// Inserts `elements`, in a single transaction if the library supports them.
    fn insert_all(&mut self, elements: impl Iterator<Item = E>);
    /// Removes `element`.
    fn remove(&mut self, element: &E);
    /// Returns `true` if the set contains `element`.
    fn contains(&self, element: &E) -> bool;
    /// Merges `other` into `self`.
    fn merge(&mut self, other: Self);
    /// Encodes the whole set.
    fn encode(&self) -> Vec<u8>;
    /// Decodes the output of `encode`.
    fn decode(bytes: &[u8]) -> Self;
}

/// Creates a set with the test values whose indexes are in `range`.
pub fn set<E: Element, S: Set<E>>(replica: u64, range: Range<usize>) -> S {
    let mut set = S::new(replica);
    set.insert_all(range.map(E::nth));
    set
}

/// One replica of a counter.
pub trait Counter: Sized {
    /// Creates a counter at zero.
    fn new(replica: u64) -> Self;
    /// Creates a copy with the id `replica`.
    fn fork(&self, replica: u64) -> Self;
    /// Increments the counter `times` times, in a single transaction if the library supports them.
    fn increment(&mut self, times: u64);
    /// Merges `other` into `self`.
    fn merge(&mut self, other: Self);
}

/// Returns two counters with contributions from `replicas` replicas. Each replica has incremented
/// the first counter once and the second twice.
pub fn counters<C: Counter>(replicas: u64) -> (C, C) {
    let (mut once, mut twice) = (C::new(0), C::new(0));
    for replica in 1..=replicas {
        let mut one = C::new(spread(replica));
        one.increment(1);
        once.merge(one.fork(replica));
        one.increment(1);
        twice.merge(one);
    }
    (once, twice)
}

/// One replica of a `u64` register.
pub trait Register: Sized {
    /// Creates an empty register.
    fn new(replica: u64) -> Self;
    /// Overwrites the register with `value`.
    fn set(&mut self, value: u64);
}

/// One replica of a map from strings to `u64` registers.
pub trait Map: Sized {
    /// Creates an empty map.
    fn new(replica: u64) -> Self;
    /// Writes `entries`, in a single transaction if the library supports them.
    fn set_all(&mut self, entries: &[(String, u64)]);
}

/// Returns the test entries whose indexes are in `range`. The keys are in scattered order.
pub fn entries(range: Range<usize>) -> Vec<(String, u64)> {
    let entry = |n: usize| (format!("key-{:08x}", spread(n as u64) >> 32), n as u64);
    range.map(entry).collect()
}
