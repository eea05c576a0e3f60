//! Measurement helpers and result tables.

use std::hint::black_box;
use std::time::Instant;

use stats_alloc::{INSTRUMENTED_SYSTEM, Region};

/// The quantity to measure. All except `Time` require the instrumented global allocator.
#[derive(Clone, Copy, Debug)]
pub enum Quantity {
    /// Elapsed time, in nanoseconds.
    Time,
    /// Number of allocations and reallocations.
    Allocations,
    /// Number of bytes allocated.
    AllocatedBytes,
}

/// Measures `quantity` for `op` on a fresh input from `set_up`. Times are the median of `repeats`
/// runs.
pub fn measure<T, R>(
    quantity: Quantity,
    repeats: usize,
    mut set_up: impl FnMut() -> T,
    mut op: impl FnMut(T) -> R,
) -> f64 {
    match quantity {
        Quantity::Time => time(repeats, set_up, op),
        Quantity::Allocations | Quantity::AllocatedBytes => {
            let input = set_up();
            let region = Region::new(&INSTRUMENTED_SYSTEM);
            let output = op(black_box(input));
            let change = region.change();
            drop(black_box(output));
            match quantity {
                Quantity::Allocations => (change.allocations + change.reallocations) as f64,
                _ => change.bytes_allocated as f64,
            }
        }
    }
}

/// Returns the median time of `op` in nanoseconds, over `repeats` fresh inputs from `set_up`.
pub fn time<T, R>(
    repeats: usize,
    mut set_up: impl FnMut() -> T,
    mut op: impl FnMut(T) -> R,
) -> f64 {
    let mut times: Vec<f64> = (0..repeats)
        .map(|_| {
            let input = set_up();
            let began = Instant::now();
            let output = op(black_box(input));
            let time = began.elapsed().as_secs_f64() * 1e9;
            drop(black_box(output));
            time
        })
        .collect();
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

/// Returns the number of heap bytes held by the result of `make`.
pub fn heap<T>(make: impl FnOnce() -> T) -> f64 {
    let region = Region::new(&INSTRUMENTED_SYSTEM);
    let made = make();
    let change = region.change();
    drop(made);
    change.bytes_allocated as f64 - change.bytes_deallocated as f64
}

/// A table that compares our results with another library's.
#[derive(Debug)]
pub struct Table {
    rows: Vec<(String, f64, f64)>,
    title: String,
    other: &'static str,
}

impl Table {
    /// Creates an empty table for a comparison with the library `other`.
    pub fn new(title: &str, other: &'static str) -> Self {
        Self {
            rows: Vec::new(),
            title: title.to_owned(),
            other,
        }
    }

    /// Adds a row with both results.
    pub fn row(&mut self, name: &str, ours: f64, theirs: f64) {
        self.rows.push((name.to_owned(), ours, theirs));
    }

    /// Measures an operation and adds three rows: time, allocations and allocated bytes.
    pub fn rows(
        &mut self,
        name: &str,
        ours: impl Fn(Quantity) -> f64,
        theirs: impl Fn(Quantity) -> f64,
    ) {
        for (name, of) in [
            (name.to_owned(), Quantity::Time),
            (format!("{name}: allocations"), Quantity::Allocations),
            (format!("{name}: bytes"), Quantity::AllocatedBytes),
        ] {
            self.row(&name, ours(of), theirs(of));
        }
    }

    /// Prints the table to stdout.
    pub fn print(&self) {
        println!(
            "{:<34} {:>12} {:>12} {:>8}",
            self.title, "crdt-core", self.other, "ratio"
        );
        for (name, ours, theirs) in &self.rows {
            println!(
                "  {name:<32} {ours:>12.2} {theirs:>12.2} {:>8.2}",
                theirs / ours
            );
        }
        println!();
    }
}
