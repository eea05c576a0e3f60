//! Scenarios in which a partition heals, and the data of its two sides does not fit into one node.
//!
//! The first two nodes form the majority, and the third is cut off.

use std::time::Duration;

use anyhow::{Result, ensure};
use dd_processes::cluster::NAMES;

use super::cache::{self, EVICT};
use super::load::{Load, alongside, missing};
use super::nodes::{Nodes, Setup, wait_until};
use super::probes::{PROBE, await_writable, check_none_lost};
use super::{MB, Run};

const CUT_OFF: usize = 2;
/// Number of keys in each group of sessions.
const SESSIONS: u64 = 500;
/// Link speed in bytes per second while a transfer is to be interrupted.
const INTERRUPTIBLE_RATE: u32 = 10_000_000;

/// The sides of the partition that replace the cache.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sides {
    /// Only the node that is cut off.
    One,
    Both,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Storage {
    Disk,
    Memory,
}

/// The node to kill while the cache of the node that was cut off is being transferred.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kill {
    Nobody,
    Sender,
    Receiver,
}

/// Writes a group of sessions to node `at`.
fn log_in(nodes: &mut Nodes<'_>, at: usize, prefix: &str) -> Result<()> {
    Load::set(nodes.client(at)?, prefix, 200, "EX 3600").write_new(SESSIONS)
}

/// Replaces a full cache of 8 kB values during a partition. The sessions and the counter that share
/// the store with it must survive the merge, and deleted sessions must stay deleted.
pub(super) fn large_values(run: &Run, sides: Sides, storage: Storage, kill: Kill) -> Result<()> {
    const SIZE: usize = 8000;
    let setup = Setup {
        limit: 60 * MB,
        options: EVICT,
        has_disks: storage == Storage::Disk,
        has_relays: true,
        ..Setup::default()
    };
    let mut nodes = Nodes::start(run, setup)?;
    log_in(&mut nodes, 0, "session:old:")?;
    log_in(&mut nodes, 0, "session:ended:")?;
    nodes.client(0)?.ask("INCRBY balance 100")?;
    let mut majority = cache::fill(&mut nodes, SIZE)?;

    nodes.cut_off(CUT_OFF)?;
    let capacity = cache::capacity(&nodes, SIZE);
    cache::writer(&mut nodes, CUT_OFF, SIZE)?.write_new(capacity)?;
    if sides == Sides::Both {
        majority.write_new(capacity)?;
    }
    Load::new(nodes.client(CUT_OFF)?, "DEL session:ended:#").send_all(0..SESSIONS)?;
    log_in(&mut nodes, CUT_OFF, "session:minority:")?;
    log_in(&mut nodes, 0, "session:majority:")?;
    nodes.await_equal_among(&[0, 1])?;
    nodes.await_on_disk()?;

    match kill {
        Kill::Nobody => nodes.set_isolated(CUT_OFF, false),
        Kill::Sender | Kill::Receiver => heal_and_kill(run, &mut nodes, kill)?,
    }
    // The first node may have been restarted.
    majority.client = nodes.client(0)?;
    cache::check_writable(run, &mut nodes, &mut majority)?;
    check_none_lost(run, &mut nodes, "session:old:", SESSIONS)?;
    check_none_lost(run, &mut nodes, "session:majority:", SESSIONS)?;
    // Without a disk, the sender had the only copy of the changes that it made.
    if (storage, kill) != (Storage::Memory, Kill::Sender) {
        check_none_lost(run, &mut nodes, "session:minority:", SESSIONS)?;
        let back = SESSIONS - missing(nodes.client(0)?, "session:ended:", SESSIONS)?;
        ensure!(back == 0, "{back} deleted sessions are back");
    }
    let balance = nodes.client(0)?.ask("GET balance")?;
    ensure!(balance == "\"100\"", "a counter of 100 is now {balance}");
    Ok(())
}

/// Heals the partition, and restarts a node once half of the minority's data has been transferred.
fn heal_and_kill(run: &Run, nodes: &mut Nodes<'_>, kill: Kill) -> Result<()> {
    let half = nodes.status(CUT_OFF)?.number("/memory_in_use_bytes")? / 2;
    let before = [nodes.received(0)?, nodes.received(1)?];
    nodes.cluster.set_rate(CUT_OFF, Some(INTERRUPTIBLE_RATE));
    nodes.set_isolated(CUT_OFF, false);
    let mut receiver = 0;
    wait_until("half of the cache is transferred", || {
        receiver = 1 - receiver;
        Ok(nodes.received(receiver)? - before[receiver] >= half)
    })?;
    let victim = match kill {
        Kill::Receiver => receiver,
        _ => CUT_OFF,
    };
    nodes.kill(victim);
    run.note(format!("killed {} after {} MB", NAMES[victim], half / MB));
    nodes.cluster.set_rate(CUT_OFF, None);
    nodes.spawn(&[victim])
}

/// Replaces a full cache of 100 B values on both sides, which keep writing while they merge.
pub(super) fn small_values(run: &Run) -> Result<()> {
    const SIZE: usize = 100;
    const KEYS_PER_SECOND: u64 = 2500;
    let setup = Setup {
        limit: 50 * MB,
        container_percent: 250,
        options: EVICT,
        has_relays: true,
        ..Setup::default()
    };
    let mut nodes = Nodes::start(run, setup)?;
    let mut loads = [
        cache::fill(&mut nodes, SIZE)?,
        cache::writer(&mut nodes, CUT_OFF, SIZE)?,
    ];
    nodes.cut_off(CUT_OFF)?;
    for load in &mut loads {
        load.write_new(cache::capacity(&nodes, SIZE))?;
    }
    log_in(&mut nodes, 0, "session:majority:")?;
    log_in(&mut nodes, CUT_OFF, "session:minority:")?;

    let (rejected, took) = alongside(
        |is_done| {
            let mut rejected = 0;
            while !is_done() {
                for load in &mut loads {
                    let turn = load.write_paced(2 * KEYS_PER_SECOND, Duration::from_millis(100))?;
                    rejected += turn.replies.errors;
                }
            }
            Ok(rejected)
        },
        || {
            nodes.set_isolated(CUT_OFF, false);
            wait_until("each side has the sessions of the other", || {
                let majority = missing(nodes.client(CUT_OFF)?, "session:majority:", 1)?;
                Ok(majority + missing(nodes.client(0)?, "session:minority:", 1)? == 0)
            })
        },
    )?;
    run.note(format!("merged in {took:.1?}, rejecting {rejected} writes"));
    cache::check_writable(run, &mut nodes, &mut loads[0])?;
    check_none_lost(run, &mut nodes, "session:majority:", SESSIONS)?;
    check_none_lost(run, &mut nodes, "session:minority:", SESSIONS)
}

/// Adds 15 MB to 75 MB on each side. The merged store is over its limit until data is deleted.
pub(super) fn over_the_limit(run: &Run) -> Result<()> {
    const SIZE: usize = 2000;
    let setup = Setup {
        has_relays: true,
        ..Setup::default()
    };
    let mut nodes = Nodes::start(run, setup)?;
    let mut shared = Load::set(nodes.client(0)?, "user:", SIZE, "");
    shared.fill_to(75 * MB)?;
    nodes.await_equal()?;
    nodes.cut_off(CUT_OFF)?;
    let mut added = Vec::new();
    for (at, prefix) in [(0, "order:"), (CUT_OFF, "invoice:")] {
        let mut load = Load::set(nodes.client(at)?, prefix, SIZE, "");
        load.fill_to(90 * MB)?;
        added.push((prefix, load.next));
    }
    nodes.set_isolated(CUT_OFF, false);
    let took = nodes.await_equal()?;
    run.note(format!(
        "merged to {} MB in {took:.1?}",
        shared.data()? / MB
    ));
    for at in nodes.cluster.alive() {
        let reply = nodes.client(at)?.ask(PROBE)?;
        ensure!(reply.starts_with("-OOM"), "a full store replied {reply}");
    }
    let deleted = shared.next / 5;
    let absent = Load::new(nodes.client(0)?, "DEL user:#").send_all(0..deleted)?;
    ensure!(absent == 0, "{absent} keys were lost in the merge");
    let took = await_writable(&mut nodes)?;
    run.note(format!("writes resumed {took:.1?} after the deletes"));
    nodes.await_equal()?;
    added
        .into_iter()
        .try_for_each(|(prefix, count)| check_none_lost(run, &mut nodes, prefix, count))
}
