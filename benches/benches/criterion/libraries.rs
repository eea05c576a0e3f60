//! Compares our sets and counters with those of the `crdts` crate.
//!
//! Each group measures one operation for every library. The `compare-memory` binary compares their
//! memory usage.

use std::time::Duration;

use benches::others::crdts::{CrdtsCounter, CrdtsSet};
use benches::ours::Ours;
use benches::subject::{Counter, Element, Set, counters, set};
use crdt_core::{OrSet, PnCounter};
use criterion::measurement::WallTime;
use criterion::{BatchSize, Bencher, BenchmarkGroup, Criterion, SamplingMode, Throughput};

/// The set sizes. `cargo test` runs each benchmark unoptimized, so it skips the large size.
const SIZES: &[usize] = if cfg!(debug_assertions) {
    &[1_000]
} else {
    &[1_000, 100_000]
};
/// Number of insertions, lookups or removals in one iteration.
const BATCH: usize = 1_000;
/// Number of counter increments in one iteration.
const INCREMENTS: usize = 100_000;
/// Number of replicas that have incremented the merged counters.
const REPLICAS: usize = 1_000;

/// Benchmarks one operation on a set of the given size.
type SetBench = fn(&mut Bencher<'_>, usize);

pub(crate) fn bench(c: &mut Criterion) {
    for &size in SIZES {
        bench_sets::<u64>(c, size);
        bench_sets::<[u8; 16]>(c, size);
    }
    bench_counters(c);
}

/// Creates a group whose iterations each process `elements` elements.
fn group<'a>(c: &'a mut Criterion, name: &str, elements: usize) -> BenchmarkGroup<'a, WallTime> {
    let mut group = c.benchmark_group(format!("libraries/{name}"));
    // Take few samples, because building the input of an iteration can take tens of milliseconds.
    group
        .throughput(Throughput::Elements(elements as u64))
        .sampling_mode(SamplingMode::Flat)
        .sample_size(10)
        .warm_up_time(Duration::from_millis(200))
        .measurement_time(Duration::from_secs(1));
    group
}

fn bench_sets<E: Element>(c: &mut Criterion, size: usize)
where
    CrdtsSet<E>: Set<E>,
{
    let our_operations = set_operations::<E, Ours<OrSet<E>>>(size);
    let their_operations = set_operations::<E, CrdtsSet<E>>(size);
    for ((name, elements, ours), (.., theirs)) in our_operations.into_iter().zip(their_operations) {
        let mut group = group(c, &format!("set of {size} {}/{name}", E::NAME), elements);
        group.bench_function("crdt-core", |b| ours(b, size));
        group.bench_function("crdts", |b| theirs(b, size));
        group.finish();
    }
}

/// Lists the set benchmarks, each with its name and the number of elements per iteration.
fn set_operations<E: Element, S: Set<E>>(size: usize) -> [(&'static str, usize, SetBench); 10] {
    [
        ("insert", BATCH, insert::<E, S>),
        ("contains", BATCH, contains::<E, S>),
        ("remove", BATCH.min(size / 2), remove::<E, S>),
        ("iterate", size, iterate::<E, S>),
        ("merge overlapping", 2 * size, merge_overlapping::<E, S>),
        ("merge forks", 2 * size, merge_forks::<E, S>),
        ("merge delta", size / 100, merge_delta::<E, S>),
        ("merge identical", 1, merge_identical::<E, S>),
        ("encode", size, encode::<E, S>),
        ("decode", size, decode::<E, S>),
    ]
}

/// Inserts into a set that shares no memory with another.
fn insert<E: Element, S: Set<E>>(b: &mut Bencher<'_>, size: usize) {
    b.iter_batched_ref(
        || set::<E, S>(1, 0..size),
        |set| set.insert_all((size..size + BATCH).map(E::nth)),
        BatchSize::PerIteration,
    );
}

/// Looks up elements, half of which are in the set.
fn contains<E: Element, S: Set<E>>(b: &mut Bencher<'_>, size: usize) {
    let full: S = set(1, 0..size);
    let lookups: Vec<E> = (0..BATCH).map(|n| E::nth(n * 7919 % (2 * size))).collect();
    b.iter(|| lookups.iter().filter(|e| full.contains(e)).count());
}

/// Removes elements, each in its own update, from a set that shares no memory with another.
fn remove<E: Element, S: Set<E>>(b: &mut Bencher<'_>, size: usize) {
    b.iter_batched_ref(
        || set::<E, S>(1, 0..size),
        |set| (0..BATCH.min(size / 2)).for_each(|n| set.remove(&E::nth(n * 2))),
        BatchSize::PerIteration,
    );
}

fn iterate<E: Element, S: Set<E>>(b: &mut Bencher<'_>, size: usize) {
    let full: S = set(1, 0..size);
    b.iter(|| full.count());
}

/// Merges two independently built sets that have half of their elements in common.
fn merge_overlapping<E: Element, S: Set<E>>(b: &mut Bencher<'_>, size: usize) {
    merge::<E, S>(b, &set(1, 0..size), &set(2, size / 2..size / 2 * 3));
}

/// Merges two forks of one set, each of which has since doubled in size.
fn merge_forks<E: Element, S: Set<E>>(b: &mut Bencher<'_>, size: usize) {
    let common: S = set(1, 0..size / 2);
    let mut left = common.fork(2);
    left.insert_all((size / 2..size).map(E::nth));
    let mut right = common.fork(3);
    right.insert_all((size..size / 2 * 3).map(E::nth));
    merge(b, &left, &right);
}

fn merge_identical<E: Element, S: Set<E>>(b: &mut Bencher<'_>, size: usize) {
    let full: S = set(1, 0..size);
    merge(b, &full, &full);
}

/// Merges a fork of `right` into a fork of `left`.
fn merge<E: Element, S: Set<E>>(b: &mut Bencher<'_>, left: &S, right: &S) {
    b.iter_batched(
        || (left.fork(4), right.fork(5)),
        |(mut left, right)| {
            left.merge(right);
            left
        },
        BatchSize::PerIteration,
    );
}

/// Updates a replica that is missing the latest 1 % of the insertions.
fn merge_delta<E: Element, S: Set<E>>(b: &mut Bencher<'_>, size: usize) {
    let mut sender: S = set(1, 0..size);
    // Decode the receiver from bytes, so that it shares no memory with the sender.
    let bytes = sender.encode();
    let delta = sender.insert_with_delta((size..size + size / 100).map(E::nth));
    b.iter_batched(
        || (S::decode(&bytes), delta.clone()),
        |(mut receiver, delta)| {
            receiver.merge_delta(delta);
            receiver
        },
        BatchSize::PerIteration,
    );
}

fn encode<E: Element, S: Set<E>>(b: &mut Bencher<'_>, size: usize) {
    let full: S = set(1, 0..size);
    b.iter_batched(|| &full, S::encode, BatchSize::PerIteration);
}

fn decode<E: Element, S: Set<E>>(b: &mut Bencher<'_>, size: usize) {
    let bytes = set::<E, S>(1, 0..size).encode();
    b.iter_batched(|| bytes.as_slice(), S::decode, BatchSize::PerIteration);
}

fn bench_counters(c: &mut Criterion) {
    let mut increments = group(c, "counter/increment", INCREMENTS);
    increments.bench_function("crdt-core", increment::<Ours<PnCounter>>);
    increments.bench_function("crdts", increment::<CrdtsCounter>);
    increments.finish();

    let mut merges = group(c, "counter/merge", REPLICAS);
    merges.bench_function("crdt-core", merge_counters::<Ours<PnCounter>>);
    merges.bench_function("crdts", merge_counters::<CrdtsCounter>);
    merges.finish();
}

fn increment<C: Counter>(b: &mut Bencher<'_>) {
    let mut counter = C::new(1);
    counter.increment(1);
    b.iter(|| counter.increment(INCREMENTS as u64));
}

fn merge_counters<C: Counter>(b: &mut Bencher<'_>) {
    let (once, twice) = counters::<C>(REPLICAS as u64);
    let forks = || (once.fork(1), twice.fork(2));
    let merge = |(mut left, right): (C, C)| {
        left.merge(right);
        left
    };
    assert_eq!(merge(forks()).value(), 2 * REPLICAS as u64);
    b.iter_batched(forks, merge, BatchSize::PerIteration);
}
