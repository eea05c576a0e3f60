//! Measures a store with many keys: disk usage, startup time, and `persisted` latency while a
//! snapshot file is written.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dd_extension::Keys;
use dd_extension::types::LwwRegister;

use super::Row;
use super::updates::next;
use crate::measure::threads::{Node, until};
use crate::measure::times::Times;

const VALUES: Keys<LwwRegister<String>> = Keys::with_prefix("value/");
/// Size of a value in bytes.
const VALUE: usize = 100;
/// Each commit that grows the write-ahead log makes `keys / COMMITS` writes.
const COMMITS: usize = 50;
/// Duration of the baseline measurement of `persisted` latency.
const BASELINE_DURATION: Duration = Duration::from_secs(2);

pub(super) fn measure(keys: usize, row: Row<'_>) -> Result<()> {
    let place = tempfile::tempdir()?;
    let folder = place.path();
    let payload = (0..keys).map(|at| VALUES.key(at).as_str().len() + VALUE);
    let payload = payload.sum::<usize>() as f64 / 1e6;
    let node = Node::alone(Some(folder))?;
    for at in 0..keys {
        set(&node, at, 0)?;
    }
    node.persist()?;
    // The first new file may be from a compaction that began during the writes, and so have a log.
    for _ in 0..2 {
        let before = newest(folder)?;
        node.store.compact()?;
        until("the file is compacted", || Ok(newest(folder)? > before))?;
    }
    node.stop()?;
    let base = size(folder)?;
    row("after compaction; payload", "MB", base, Some(payload))?;
    let (node, took) = start(folder, keys)?;
    row("startup after compaction", "s", took, None)?;

    // Grow the write-ahead log to just below the size that triggers a new snapshot.
    let mut state = 1;
    let mut written = 0;
    while size(folder)? < base * 1.45 {
        for _ in 0..keys.div_ceil(COMMITS) {
            written += 1;
            set(&node, next(&mut state) % keys, written)?;
        }
        node.persist()?;
    }
    row(
        "with a log of half the snapshot; payload",
        "MB",
        size(folder)?,
        Some(payload),
    )?;
    node.stop()?;
    let (node, took) = start(folder, keys)?;
    row("startup with a log of half the snapshot", "s", took, None)?;

    let quiet = waits(&node, |began| Ok(began.elapsed() > BASELINE_DURATION))?;
    let (done, peak) = (AtomicBool::new(false), AtomicU64::new(0));
    let measure_during = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                let size = size(folder).unwrap_or_default();
                peak.fetch_max((size * 1e6) as u64, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        let written = (|| {
            for at in 0..keys.div_ceil(10) {
                set(&node, at, at)?;
            }
            // Keep committing until a new snapshot file appears, which takes two more commits.
            let before = newest(folder)?;
            waits(&node, |_| Ok(newest(folder)? > before))
        })();
        done.store(true, Ordering::Relaxed);
        written
    })?;
    let peak = peak.into_inner() as f64 / 1e6;
    row(
        "peak while writing a snapshot; payload",
        "MB",
        peak,
        Some(payload),
    )?;
    let [longest, p99] =
        [(&measure_during, 100.0), (&quiet, 99.0)].map(|(times, at)| times.micros(at) / 1e3);
    row(
        "longest wait during a snapshot; p99 otherwise",
        "ms",
        longest,
        Some(p99),
    )?;
    node.stop()
}

fn set(node: &Node, at: usize, value: usize) -> Result<()> {
    let text = format!("{value:0VALUE$}");
    Ok(node
        .store
        .update(&VALUES.key(at), |value| value.set(&text))?)
}

fn start(folder: &Path, keys: usize) -> Result<(Node, f64)> {
    let began = Instant::now();
    let node = Node::alone(Some(folder))?;
    let took = began.elapsed().as_secs_f64();
    let found = node.store.status()?.replica.keys;
    ensure!(
        found == keys,
        "only {found} of {keys} keys exist after a restart"
    );
    Ok((node, took))
}

/// Repeatedly writes and waits for the disk until `is_enough` returns `true`. Returns the
/// latencies.
fn waits(node: &Node, is_enough: impl Fn(Instant) -> Result<bool>) -> Result<Times> {
    let (began, mut times) = (Instant::now(), Vec::new());
    while !is_enough(began)? {
        let since = Instant::now();
        set(node, 0, times.len())?;
        node.persist()?;
        times.push(since.elapsed());
    }
    Ok(Times::of(times, began.elapsed()))
}

/// Returns the total size of the files in `folder`, in megabytes.
fn size(folder: &Path) -> Result<f64> {
    let mut sum = 0;
    for file in std::fs::read_dir(folder)? {
        // The file may have been deleted in the meantime.
        sum += file?.metadata().map_or(0, |metadata| metadata.len());
    }
    Ok(sum as f64 / 1e6)
}

/// Returns the name of the current data file.
pub(crate) fn newest(folder: &Path) -> Result<Option<std::ffi::OsString>> {
    let mut names = Vec::new();
    for file in std::fs::read_dir(folder)? {
        names.push(file?.file_name());
    }
    names.retain(|name| name.to_string_lossy().ends_with(".dd"));
    Ok(names.into_iter().max())
}
