//! Scenarios with a cache that is full, so that every write causes an eviction.

use std::time::Duration;

use anyhow::{Result, ensure};
use dd_processes::cluster::info;

use super::Run;
use super::load::Load;
use super::nodes::{Nodes, Setup};
use super::probes::unaffected;

/// The options that let nodes evict the keys of a [`writer`].
pub(super) const EVICT: &[&str] = &["--evict", "cache:"];
/// A lower bound on the bytes that a cache key takes in addition to its value.
const MIN_KEY_OVERHEAD: u64 = 100;
/// How many key numbers are reserved for the writers of each node.
const KEYS_PER_NODE: u64 = 10_000_000;
/// Maximum percentage of pipelined writes that a full cache may reject.
const MAX_REJECTED_PERCENT: u64 = 5;

/// Returns a load that writes cache entries of `size` bytes to node `at`. Their names are in random
/// order, and differ from those written to other nodes.
pub(super) fn writer(nodes: &mut Nodes<'_>, at: usize, size: usize) -> Result<Load> {
    let mut load = Load::set(nodes.client(at)?, "cache:", size, "EX 3600").scattered();
    load.next = at as u64 * KEYS_PER_NODE;
    Ok(load)
}

/// Returns a number of entries of `size` bytes that is enough to replace the whole cache.
pub(super) fn capacity(nodes: &Nodes<'_>, size: usize) -> u64 {
    nodes.setup.limit / (size as u64 + MIN_KEY_OVERHEAD)
}

/// Fills the cache through the first node, and returns the [`writer`] that did so.
pub(super) fn fill(nodes: &mut Nodes<'_>, size: usize) -> Result<Load> {
    let mut load = writer(nodes, 0, size)?;
    load.write_new(capacity(nodes, size))?;
    nodes.await_equal()?;
    let mut evicted = 0;
    for at in nodes.cluster.alive() {
        evicted += info(&mut nodes.client(at)?, "stats", "evicted_keys")?;
    }
    ensure!(evicted > 0, "the cache is not full");
    Ok(load)
}

/// Waits until the nodes have settled, and checks that they then reject no write at a modest rate.
pub(super) fn check_writable(run: &Run, nodes: &mut Nodes<'_>, load: &mut Load) -> Result<()> {
    run.note(format!("equal after {:.1?}", nodes.await_equal()?));
    nodes.await_on_disk()?;
    let alive = nodes.cluster.alive();
    let written = unaffected(run, nodes, &alive, |_| {
        load.write_paced(500, Duration::from_secs(5))
    })?;
    let figure = format!("afterwards {written}");
    run.check(written.replies.errors == 0, figure);
    nodes.await_equal().map(drop)
}

/// Writes three times the capacity of the cache as fast as the first node accepts it.
fn flood(run: &Run, nodes: &mut Nodes<'_>, load: &mut Load, size: usize) -> Result<()> {
    nodes.record("the pipelined writes begin");
    let (first, count) = (load.next, 3 * capacity(nodes, size));
    load.next += count;
    let replies = load.send(first..first + count)?;
    let figure = format!(
        "{:.1}% of {count} pipelined writes were rejected{}",
        replies.errors as f64 * 100.0 / count as f64,
        replies.reason(),
    );
    run.check(replies.errors * 100 < count * MAX_REJECTED_PERCENT, figure);
    nodes.record("the pipelined writes end");
    check_writable(run, nodes, load)
}

/// Sends pipelined writes of `size` bytes to a full cache of `limit` bytes, in containers of
/// `container_percent` of that.
pub(super) fn pipelined(run: &Run, limit: u64, container_percent: u64, size: usize) -> Result<()> {
    let setup = Setup {
        limit,
        container_percent,
        options: EVICT,
        ..Setup::default()
    };
    let mut nodes = Nodes::start(run, setup)?;
    let mut load = fill(&mut nodes, size)?;
    flood(run, &mut nodes, &mut load, size)
}

/// Replaces a full cache of ordinary values with values of 2 MB, which can't use the memory that
/// single evictions free.
pub(super) fn large_values(run: &Run) -> Result<()> {
    const SIZE: usize = 2_000_000;
    // Each value evicts thousands of keys on three nodes. At 5 a second, two cores fall behind, and
    // the node rejects some values, as `docs/design/memory-policy.md` says.
    const VALUES_PER_SECOND: u64 = 2;
    let setup = Setup {
        options: EVICT,
        ..Setup::default()
    };
    let mut nodes = Nodes::start(run, setup)?;
    let mut small = fill(&mut nodes, 1000)?;
    nodes.await_on_disk()?;
    let mut large = Load::set(nodes.client(0)?, "cache:large:", SIZE, "EX 3600");
    let time = Duration::from_secs(capacity(&nodes, SIZE) / VALUES_PER_SECOND + 1);
    let written = large.write_paced(VALUES_PER_SECOND, time)?;
    let is_accepted = written.replies.errors * 100 < written.commands * MAX_REJECTED_PERCENT;
    run.check(is_accepted, written.to_string());
    check_writable(run, &mut nodes, &mut small)
}

/// Stops a pair with a full cache, restarts only one node, and sends pipelined writes to it.
pub(super) fn survivor(run: &Run) -> Result<()> {
    const SIZE: usize = 1000;
    let setup = Setup {
        nodes: 2,
        options: EVICT,
        ..Setup::default()
    };
    let mut nodes = Nodes::start(run, setup)?;
    let next = fill(&mut nodes, SIZE)?.next;
    nodes.stop_all()?;
    nodes.spawn(&[0])?;
    let mut load = writer(&mut nodes, 0, SIZE)?;
    load.next = next;
    flood(run, &mut nodes, &mut load, SIZE)?;
    nodes.spawn(&[1])?;
    let took = nodes.await_equal()?;
    run.note(format!("the other node was back after {took:.1?}"));
    Ok(())
}
