//! Operations on the data types. Each function does its setup, runs the counted part, and returns
//! the number of operations in it.

use std::hint::black_box;

use benches::subject::{Counter, Element, Map, Register, Set, counters, entries, set};

use crate::counted;

/// Number of operations that are counted together.
const BATCH: usize = 1_000;

/// Counts the instructions of `operation(input)`, excluding the cost of dropping the result.
fn count<T, R>(input: T, operation: impl FnOnce(T) -> R) {
    let mut before = Some((black_box(input), operation));
    let mut after = None;
    counted(&mut || after = before.take().map(|(input, operation)| operation(input)));
    black_box(&after);
}

/// Inserts a batch of elements in a single update.
pub(crate) fn insert<S: Set<u64>>(size: usize) -> usize {
    let elements: Vec<u64> = (size..size + BATCH).map(u64::nth).collect();
    count(set::<u64, S>(1, 0..size), |mut set| {
        set.insert_all(elements.iter().copied());
        set
    });
    BATCH
}

/// Inserts a batch of elements, with one update per element.
pub(crate) fn update<S: Set<u64>>() -> usize {
    let elements: Vec<u64> = (1_000..1_000 + BATCH).map(u64::nth).collect();
    count(set::<u64, S>(1, 0..1_000), |mut set| {
        for element in &elements {
            set.insert_all(std::iter::once(*element));
        }
        set
    });
    BATCH
}

/// Looks up a batch of elements, half of which are present.
pub(crate) fn contains<S: Set<u64>>(size: usize) -> usize {
    let asked: Vec<u64> = (0..BATCH)
        .map(|n| u64::nth(n * 7919 % (2 * size)))
        .collect();
    count(set::<u64, S>(1, 0..size), |set| {
        black_box(asked.iter().filter(|element| set.contains(element)).count());
        set
    });
    BATCH
}

/// Removes a batch of elements, with one update per element.
pub(crate) fn remove<S: Set<u64>>(size: usize) -> usize {
    let few = BATCH.min(size / 2);
    let removed: Vec<u64> = (0..few).map(|n| u64::nth(n * 2)).collect();
    count(set::<u64, S>(1, 0..size), |mut set| {
        removed.iter().for_each(|element| set.remove(element));
        set
    });
    few
}

/// Merges two half-overlapping sets. Each element of either set counts as one operation.
pub(crate) fn merge<S: Set<u64>>(size: usize) -> usize {
    let one: S = set(1, 0..size);
    let other: S = set(2, size / 2..size / 2 * 3);
    count((one, other), |(mut one, other)| {
        one.merge(other);
        one
    });
    2 * size
}

/// Encodes a set. Each element counts as one operation.
pub(crate) fn encode<S: Set<u64>>(size: usize) -> usize {
    count(set::<u64, S>(1, 0..size), |set| (set.encode(), set));
    size
}

/// Decodes a set. Each element counts as one operation.
pub(crate) fn decode<S: Set<u64>>(size: usize) -> usize {
    count(set::<u64, S>(1, 0..size).encode(), |bytes| {
        S::decode(&bytes)
    });
    size
}

/// Performs a batch of increments in a single update.
pub(crate) fn add<C: Counter>() -> usize {
    count(C::new(1), |mut counter| {
        counter.increment(BATCH as u64);
        counter
    });
    BATCH
}

/// Performs a batch of increments, with one update per increment.
pub(crate) fn add_one<C: Counter>() -> usize {
    count(C::new(1), |mut counter| {
        (0..BATCH).for_each(|_| counter.increment(1));
        counter
    });
    BATCH
}

/// Merges two counters. Each contributing replica counts as one operation.
pub(crate) fn merge_counters<C: Counter>() -> usize {
    let replicas = 1_000;
    count(counters::<C>(replicas as u64), |(mut once, twice)| {
        once.merge(twice);
        once
    });
    replicas
}

/// Performs a batch of register writes, with one update per write.
pub(crate) fn set_register<R: Register>() -> usize {
    count(R::new(1), |mut register| {
        (0..BATCH).for_each(|n| register.set(black_box(n as u64)));
        register
    });
    BATCH
}

/// Inserts a batch of map entries in a single update.
pub(crate) fn insert_entries<M: Map>(size: usize) -> usize {
    let mut map = M::new(1);
    map.set_all(&entries(0..size));
    let new = entries(size..size + BATCH);
    count(map, |mut map| {
        map.set_all(&new);
        map
    });
    BATCH
}
