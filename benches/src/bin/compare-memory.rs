//! Compares the heap usage, allocations and encoded size of our data types with the `crdts` crate.
//!
//! An instrumented allocator does the counting. Run with `cargo xtask bench types`, which also runs
//! the criterion benchmarks that compare the libraries' speed.

use std::alloc::System;
use std::hint::black_box;

use benches::others::crdts::{CrdtsCounter, CrdtsSet};
use benches::ours::Ours;
use benches::subject::{Counter, Element, Set, counters, set};
use crdt_core::{OrSet, PnCounter};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const SIZES: [usize; 2] = [1_000, 100_000];
/// Additional sizes for measuring heap usage, because a hash table's load factor varies with its
/// size.
const HEAP_SIZES: [usize; 4] = [10_000, 70_000, 114_000, 116_000];
/// Number of insertions or removals to average over.
const BATCH: usize = 1_000;
/// Number of counter increments to average over.
const INCREMENTS: usize = 100_000;
/// Number of replicas that have incremented the merged counters.
const REPLICAS: usize = 1_000;

/// A measurement's name and its value per element.
type Row = (String, f64);

fn main() {
    println!("All figures are per element, increment or replica. Ratio: crdts / crdt-core.\n");
    for size in SIZES {
        compare_sets::<u64>(size);
        compare_sets::<[u8; 16]>(size);
    }
    for size in HEAP_SIZES {
        compare_heaps::<u64>(size);
        compare_heaps::<[u8; 16]>(size);
    }
    print_table(
        "counter",
        &counter_rows::<Ours<PnCounter>>(),
        &counter_rows::<CrdtsCounter>(),
    );
}

fn compare_sets<E: Element>(size: usize)
where
    CrdtsSet<E>: Set<E>,
{
    print_table(
        &format!("set of {size} {}", E::NAME),
        &set_rows::<E, Ours<OrSet<E>>>(size),
        &set_rows::<E, CrdtsSet<E>>(size),
    );
}

fn compare_heaps<E: Element>(size: usize)
where
    CrdtsSet<E>: Set<E>,
{
    print_table(
        &format!("set of {size} {}", E::NAME),
        &[heap_row::<E, Ours<OrSet<E>>>(size)],
        &[heap_row::<E, CrdtsSet<E>>(size)],
    );
}

fn set_rows<E: Element, S: Set<E>>(size: usize) -> Vec<Row> {
    let build = || set::<E, S>(1, 0..size);
    let encoded = build().encode().len() as f64 / size as f64;
    let mut rows = vec![
        heap_row::<E, S>(size),
        ("encoded bytes".to_owned(), encoded),
    ];

    let mut target = build();
    rows.extend(allocation_rows("insert", BATCH, || {
        target.insert_all((size..size + BATCH).map(E::nth));
    }));

    let mut target = build();
    let removals = BATCH.min(size / 2);
    rows.extend(allocation_rows("remove", removals, || {
        (0..removals).for_each(|n| target.remove(&E::nth(n * 2)));
    }));

    let left = build();
    let right: S = set(2, size / 2..size / 2 * 3);
    let mut target = left.fork(3);
    let source = right.fork(4);
    rows.extend(allocation_rows("merge overlapping", 2 * size, || {
        target.merge(source);
    }));
    rows
}

fn counter_rows<C: Counter>() -> Vec<Row> {
    let mut counter = C::new(1);
    counter.increment(1);
    let increment = allocation_rows("increment", INCREMENTS, || {
        counter.increment(INCREMENTS as u64);
    });

    let (once, twice) = counters::<C>(REPLICAS as u64);
    let mut target = once.fork(1);
    let source = twice.fork(2);
    let merge = allocation_rows("merge", REPLICAS, || target.merge(source));
    [increment, merge].concat()
}

/// Measures the heap bytes that a set of `size` elements holds.
fn heap_row<E: Element, S: Set<E>>(size: usize) -> Row {
    let region = Region::new(ALLOCATOR);
    let full = black_box(set::<E, S>(1, 0..size));
    let change = region.change();
    drop(full);
    let bytes = change.bytes_allocated as f64 - change.bytes_deallocated as f64;
    ("heap bytes".to_owned(), bytes / size as f64)
}

/// Counts the allocations and allocated bytes of `operation`, which processes `elements` elements.
fn allocation_rows(name: &str, elements: usize, operation: impl FnOnce()) -> [Row; 2] {
    let region = Region::new(ALLOCATOR);
    black_box(operation)();
    let change = region.change();
    [
        ("allocations", change.allocations + change.reallocations),
        ("bytes", change.bytes_allocated),
    ]
    .map(|(unit, total)| (format!("{name}: {unit}"), total as f64 / elements as f64))
}

fn print_table(title: &str, ours: &[Row], theirs: &[Row]) {
    println!(
        "{title:<34} {:>12} {:>12} {:>8}",
        "crdt-core", "crdts", "ratio"
    );
    for ((name, ours), (_, theirs)) in ours.iter().zip(theirs) {
        let ratio = theirs / ours;
        println!("  {name:<32} {ours:>12.2} {theirs:>12.2} {ratio:>8.2}");
    }
    println!();
}
