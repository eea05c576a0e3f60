//! Measures the CPU time of updates with and without a data directory, and that of the disk writer
//! thread.

use std::fs::{read_dir, read_to_string};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use dd_extension::types::PnCounter;
use dd_extension::{Keys, Store};

use super::Row;
use crate::measure::report::median;
use crate::measure::threads::Node;

const COUNTERS: Keys<PnCounter> = Keys::with_prefix("counter/");
/// Number of rounds, alternating between the two stores. The median is reported.
const ROUNDS: usize = 5;
/// The name of the store's disk writer thread.
const DISK: &str = "disk";

pub(super) fn measure(keys: usize, row: Row<'_>) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (plain, kept) = (Node::alone(None)?, Node::alone(Some(folder.path()))?);
    let mut state = 1;
    for node in [&plain, &kept] {
        for at in 0..keys {
            increment(&node.store, at)?;
        }
        // Persist twice, so that the snapshot after the first commit is written too.
        for _ in 0..2 {
            increment(&node.store, 0)?;
            persist(node, &kept)?;
        }
    }
    let mut times = [const { Vec::new() }; 3];
    let count = keys.div_ceil(4);
    for _ in 0..ROUNDS {
        for (node, at) in [(&plain, 0), (&kept, 1)] {
            let (own, disk) = (cpu(Path::new("/proc/thread-self"))?, disk_cpu()?);
            for _ in 0..count {
                increment(&node.store, next(&mut state) % keys)?;
            }
            let each = |since: f64, now: f64| (now - since) / count as f64;
            times[at].push(each(own, cpu(Path::new("/proc/thread-self"))?));
            if at == 1 {
                persist(node, &kept)?;
                times[2].push(each(disk, disk_cpu()?));
            }
        }
    }
    let [without, with, disk] = times.map(median);
    row(
        "update of a random key; in memory only",
        "us CPU",
        with,
        Some(without),
    )?;
    row(
        "disk thread per update; update in memory only",
        "us CPU",
        disk,
        Some(without),
    )?;
    plain.stop()?;
    kept.stop()
}

fn increment(store: &Store, at: usize) -> Result<()> {
    Ok(store.update(&COUNTERS.key(at), |counter| counter.add(1))?)
}

/// Waits for the disk if `node` is the persistent node `kept`.
fn persist(node: &Node, kept: &Node) -> Result<()> {
    match std::ptr::eq(node, kept) {
        true => node.persist(),
        false => Ok(()),
    }
}

/// Returns the next pseudo-random number.
pub(super) fn next(state: &mut u64) -> usize {
    *state = state
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1_442_695_040_888_963_407);
    (*state >> 33) as usize
}

/// Returns the CPU time in microseconds of the thread with the `/proc` directory `thread`.
fn cpu(thread: &Path) -> Result<f64> {
    let text =
        read_to_string(thread.join("schedstat")).context("per-thread CPU time requires Linux")?;
    let nanos = text.split(' ').next().context("schedstat is empty")?;
    Ok(nanos.parse::<f64>()? / 1e3)
}

fn disk_cpu() -> Result<f64> {
    let mut sum = 0.0;
    for thread in read_dir("/proc/self/task").context("listing threads requires Linux")? {
        let thread = thread?.path();
        // Ignore read errors, because other threads may exit while we iterate.
        if read_to_string(thread.join("comm")).is_ok_and(|name| name.trim() == DISK) {
            sum += cpu(&thread)?;
        }
    }
    ensure!(sum > 0.0, "found no running thread named {DISK:?}");
    Ok(sum)
}
