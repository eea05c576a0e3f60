//! Checks that large transfers do not delay small writes.
//!
//! A large set and a large value are replicated over slow links, first to existing nodes and then
//! to a joining node, while a small key is being written.

use anyhow::{Result, ensure};
use dd_processes::cluster::{Cluster, NAMES, PollTimeout, Settings, clipped};

use crate::{A, B, C, run};

const ELEMENTS: usize = 20_000;
const BYTES: usize = 10_000_000;
/// Bandwidth of a slow link in bytes per second. The large value would take 100 s, which is longer
/// than any wait in this test may take.
const SLOW_LINK_RATE: u32 = 100_000;
/// Number of bytes sent after which we assume that the large value is in transit.
const IN_TRANSIT_BYTES: u64 = 1_000_000;
/// Number of writes to the small key in each phase.
const WRITES: usize = 3;

#[test]
fn small_writes_overtake_them() -> Result<()> {
    run(|settings| {
        let mut cluster = Cluster::start(Settings {
            relays: true,
            ..settings
        })?;
        let blob = "0123456789".repeat(BYTES / 10);
        // Phase 1: replicate from a to the other nodes.
        let before = sent(&mut cluster, &[A])?;
        cluster.set_rate(A, Some(SLOW_LINK_RATE));
        cluster
            .node(A)?
            .ask(&format!("repeat {ELEMENTS} insert ids id-{{i}}"))?;
        cluster.node(A)?.ask(&format!("set blob {blob}"))?;
        await_sent(&mut cluster, &[A], before, IN_TRANSIT_BYTES)?;
        write_small(&mut cluster, B, C, C, 0)?;
        cluster.set_rate(A, None);
        check(&mut cluster, &blob, WRITES)?;
        // Phase 2: c rejoins empty and syncs from the other nodes.
        cluster.kill(C)?;
        cluster.set_rate(C, Some(SLOW_LINK_RATE));
        let before = sent(&mut cluster, &[A, B])?;
        cluster.spawn(C)?;
        await_sent(&mut cluster, &[A, B], before, IN_TRANSIT_BYTES)?;
        write_small(&mut cluster, A, B, C, WRITES)?;
        cluster.set_rate(C, None);
        cluster.await_connected()?;
        check(&mut cluster, &blob, 2 * WRITES)?;
        cluster.stop()
    })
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

/// Sends `line` to node `at` and checks that the response is `answer`.
fn expect(cluster: &mut Cluster, at: usize, line: &str, answer: &str) -> Result<()> {
    let response = cluster.node(at)?.ask(line)?;
    ensure!(
        response == answer,
        "{}> {line}: expected {}, got {}",
        NAMES[at],
        clipped(answer),
        clipped(&response)
    );
    Ok(())
}
