//! Checks that large transfers do not delay small writes.
//!
//! A large set and a large value are replicated over slow links, first to existing nodes and then
//! to a joining node, while a small key is being written.

use anyhow::{Result, ensure};

use super::{Environment, expect};
use xtask::cluster::{Cluster, NAMES, PollTimeout};

const ELEMENTS: usize = 20_000;
const BYTES: usize = 10_000_000;
/// Bandwidth of a slow link in bytes per second. The large value takes ten seconds to transfer.
const SLOW_LINK_RATE: u32 = 1_000_000;
/// Number of bytes sent after which we assume that the large value is in transit.
const IN_TRANSIT_BYTES: u64 = 1_000_000;
/// Number of writes to the small key in each phase.
const WRITES: usize = 10;

pub(super) fn do_not_delay_small_writes(env: &Environment) -> Result<String> {
    let mut cluster = env.cluster(3)?;
    let blob = "0123456789".repeat(BYTES / 10);
    // Phase 1: replicate from a to the other nodes.
    let before = sent(&mut cluster, &[0])?;
    cluster.set_rate(0, Some(SLOW_LINK_RATE));
    cluster
        .node(0)?
        .ask(&format!("repeat {ELEMENTS} insert ids id-{{i}}"))?;
    cluster.node(0)?.ask(&format!("set blob {blob}"))?;
    await_sent(&mut cluster, &[0], before, IN_TRANSIT_BYTES)?;
    write_small(&mut cluster, 1, 2, 2, 0)?;
    cluster.set_rate(0, None);
    check(&mut cluster, &blob, WRITES)?;
    // Phase 2: c rejoins empty and syncs from the other nodes.
    cluster.kill(2)?;
    cluster.set_rate(2, Some(SLOW_LINK_RATE));
    let before = sent(&mut cluster, &[0, 1])?;
    cluster.spawn(2)?;
    await_sent(&mut cluster, &[0, 1], before, IN_TRANSIT_BYTES)?;
    write_small(&mut cluster, 0, 1, 2, WRITES)?;
    cluster.set_rate(2, None);
    cluster.await_connected()?;
    check(&mut cluster, &blob, 2 * WRITES)?;
    cluster.stop()?;
    Ok(format!(
        "a set of {ELEMENTS} elements and a value of {BYTES} bytes reached all nodes, including \
         one that joined; each of {} small writes overtook them",
        2 * WRITES
    ))
}

/// Increments the small key on `writer`, and checks that `reader` sees each write before node
/// `lacks` has received the large value.
fn write_small(
    cluster: &mut Cluster,
    writer: usize,
    reader: usize,
    lacks: usize,
    before: usize,
) -> Result<()> {
    for count in before + 1..=before + WRITES {
        expect(cluster, writer, "add small 1", &count.to_string())?;
        let seen = format!("pn_counter {count}");
        cluster
            .node(reader)?
            .request_until("get small", |answer| answer == Ok(&seen))?;
        let blob = cluster.node(lacks)?.ask("get blob")?;
        ensure!(
            blob == "nothing",
            "{} received the large value before {} saw write {count} of the small key",
            NAMES[lacks],
            NAMES[reader]
        );
    }
    Ok(())
}

/// Waits for convergence and checks all values on every node.
fn check(cluster: &mut Cluster, blob: &str, small: usize) -> Result<()> {
    let all = cluster.all();
    cluster.await_equal(&all)?;
    for at in all {
        expect(cluster, at, "get blob", &format!("lww_register {blob}"))?;
        expect(cluster, at, "get small", &format!("pn_counter {small}"))?;
        let ids = cluster.node(at)?.ask("get ids")?;
        let ids = ids.trim_start_matches("or_set<str> {");
        let count = ids.trim_end_matches('}').split(", ").count();
        ensure!(
            count == ELEMENTS,
            "{} has {count} of {ELEMENTS} elements",
            NAMES[at]
        );
    }
    Ok(())
}

/// Returns the total number of bytes that `nodes` have sent.
fn sent(cluster: &mut Cluster, nodes: &[usize]) -> Result<u64> {
    let each = nodes.iter().map(|at| cluster.number(*at, "sent"));
    each.sum()
}

/// Waits until the total sent by `nodes` exceeds `before` by at least `bytes`.
fn await_sent(cluster: &mut Cluster, nodes: &[usize], before: u64, bytes: u64) -> Result<()> {
    let timeout = PollTimeout::begin();
    loop {
        let sent = sent(cluster, nodes)?.saturating_sub(before);
        if sent >= bytes {
            return Ok(());
        }
        timeout.wait(format_args!("only {sent} of {bytes} bytes were sent"))?;
    }
}
