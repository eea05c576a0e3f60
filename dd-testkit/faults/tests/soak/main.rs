//! The soak test: repeats common uses of Redis on three real stores in virtual time, and checks
//! that a round does not get more expensive.
//!
//! Each [pattern](patterns) runs in a cluster of its own, once with all members up and once with
//! one down. Work is counted, not timed. Allocations are counted for the whole process, so this is
//! a separate binary whose tests take turns.
//!
//! `SOAK_ROUNDS` raises the number of rounds, and `SOAK_PATTERN` selects the patterns whose name
//! contains it. `cargo xtask soak` sets both.

mod large_keys;
mod patterns;

use std::alloc::System;
use std::env;
use std::ops::Range;
use std::time::Duration;

use dd_fault_test::{Connection, Scenario, Script, Value};
use parking_lot::{Mutex, MutexGuard};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use tokio::time::{interval, sleep};

use crate::patterns::{PATTERNS, Pattern};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const NODES: usize = 3;
/// The number of rounds in the short version with all members up. The first tenth is long enough
/// for keys to expire.
const SHORT_ROUNDS: u64 = 400;
/// The same with one member down. A measurement then has to span the 256 tombstones that one path
/// may accumulate.
const SHORT_ROUNDS_ONE_DOWN: u64 = 900;
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// The round before which a member goes down. It has written to the pattern's keys by then.
const OUTAGE_ROUND: u64 = 21;
/// The greatest accepted ratio of late to early work. Work that is proportional to the number of
/// earlier rounds has a ratio of 3.4.
const MAX_WORK_GROWTH: f64 = 1.5;
/// The accepted growth in bytes of the heap of all three nodes while they are busy. Their indexes
/// of recent paths fill up slowly, to about this size.
const MAX_BUSY_HEAP_GROWTH: u64 = 2 * 1024 * 1024;
/// The same for idle nodes, which have freed those indexes.
const MAX_IDLE_HEAP_GROWTH: u64 = 64 * 1024;
/// Time for idle nodes to delete all expired keys and collect all tombstones.
const IDLE_TIME: Duration = Duration::from_secs(10);

/// The names of the counts in [`Usage::work`].
const WORK: [&str; 4] = ["allocations", "B allocated", "B sent", "B written"];

/// What a range of rounds used, on average.
struct Usage {
    work: [u64; WORK.len()],
    busy_heap: u64,
    /// The heap of the idle nodes, before the early rounds or after the late ones.
    idle_heap: u64,
}

#[test]
fn common_patterns_do_not_get_more_expensive() {
    let _turn = exclusive();
    let rounds = env::var("SOAK_ROUNDS").map_or(0, |rounds| {
        rounds.parse().expect("SOAK_ROUNDS must be a number")
    });
    let filter = env::var("SOAK_PATTERN").unwrap_or_default();
    let chosen = PATTERNS.iter().filter(|(name, _)| name.contains(&filter));
    let chosen: Vec<_> = chosen.collect();
    assert!(!chosen.is_empty(), "no pattern matches {filter:?}");

    let mut failures = Vec::new();
    for (name, pattern) in chosen {
        for (members, is_one_down, min_rounds) in [
            ("all up", false, SHORT_ROUNDS),
            ("one down", true, SHORT_ROUNDS_ONE_DOWN),
        ] {
            let rounds = min_rounds.max(rounds);
            let case = format!("{name}, {members}");
            Scenario::new(NODES).run(async |cluster| {
                match soak(cluster, *pattern, rounds, is_one_down).await {
                    Ok([early, late]) => {
                        failures.extend(compare(&case, &early, &late, is_one_down))
                    }
                    Err(error) => failures.push(format!("{case}: {error}")),
                }
            });
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

/// Runs `pattern`, and returns the usage of the second to fourth tenth of the rounds, and that of
/// the last three tenths.
async fn soak(
    cluster: &Script,
    pattern: Pattern,
    rounds: u64,
    is_one_down: bool,
) -> Result<[Usage; 2], String> {
    let mut clients = Vec::from_iter((0..NODES).map(|node| Connection::new(cluster.connect(node))));
    let tenth = rounds / 10;
    run(cluster, &mut clients, pattern, 0..OUTAGE_ROUND).await?;
    if is_one_down {
        clients.pop();
        cluster.crash(NODES - 1);
        // Its connections time out after 10 s.
        cluster.wait(10).await;
    }
    let idle_heap = idle(cluster).await;
    run(cluster, &mut clients, pattern, OUTAGE_ROUND..tenth).await?;
    let mut early = run(cluster, &mut clients, pattern, tenth..4 * tenth).await?;
    run(cluster, &mut clients, pattern, 4 * tenth..7 * tenth).await?;
    let mut late = run(cluster, &mut clients, pattern, 7 * tenth..rounds).await?;
    (early.idle_heap, late.idle_heap) = (idle_heap, idle(cluster).await);
    Ok([early, late])
}

/// Lets the nodes clean up, and returns the size of the heap.
async fn idle(cluster: &Script) -> u64 {
    sleep(IDLE_TIME).await;
    heap(cluster)
}

/// Keeps other tests from allocating until the guard is dropped.
fn exclusive() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock()
}

/// Returns the size of the heap, without the simulated disks.
fn heap(cluster: &Script) -> u64 {
    heap_with_disks() - heap_of_disks(cluster)
}

fn heap_of_disks(cluster: &Script) -> u64 {
    let sizes = (0..NODES).map(|node| cluster.disk(node).heap_bytes());
    sizes.sum::<usize>() as u64
}

fn heap_with_disks() -> u64 {
    let stats = ALLOCATOR.stats();
    (stats.bytes_allocated - stats.bytes_deallocated) as u64
}

/// Sends each of `rounds` to the next running node.
async fn run(
    cluster: &Script,
    clients: &mut [Connection],
    pattern: Pattern,
    rounds: Range<u64>,
) -> Result<Usage, String> {
    let count = rounds.end - rounds.start;
    let (before, mut heap_sum) = (work(cluster, clients.len()).await, 0);
    let mut ticks = interval(ROUND_INTERVAL);
    ticks.tick().await;
    for round in rounds {
        let commands = Vec::from_iter(pattern(round).split(';').map(str::trim)).join("\n");
        let client = &mut clients[round as usize % clients.len()];
        let replies = client
            .pipeline(&commands)
            .await
            .expect("the node is running");
        if let Some(error) = first_error(&replies) {
            return Err(format!("round {round} failed: {error}"));
        }
        ticks.tick().await;
        heap_sum += heap(cluster);
    }
    let after = work(cluster, clients.len()).await;
    Ok(Usage {
        work: std::array::from_fn(|at| (after[at] - before[at]) / count),
        busy_heap: heap_sum / count,
        idle_heap: 0,
    })
}

fn first_error(replies: &[Value]) -> Option<&str> {
    replies.iter().find_map(|reply| match reply {
        Value::Error(error) => Some(error.as_str()),
        Value::Array(elements) => first_error(elements),
        _ => None,
    })
}

async fn work(cluster: &Script, running: usize) -> [u64; WORK.len()] {
    let (mut sent, mut written) = (0, 0);
    for node in 0..running {
        let status = cluster.with_store(node, async |store| store.status()).await;
        sent += status.expect("the store is running").transport.bytes_sent;
        written += cluster.disk(node).bytes_written();
    }
    let stats = ALLOCATOR.stats();
    [
        (stats.allocations + stats.reallocations) as u64,
        stats.bytes_allocated as u64 - heap_of_disks(cluster),
        sent,
        written,
    ]
}

/// Prints the usage of `case`, and returns a description of everything that grew.
fn compare(case: &str, early: &Usage, late: &Usage, is_one_down: bool) -> Vec<String> {
    let (mut figures, mut failures) = (Vec::new(), Vec::new());
    let mut check = |is_flat: bool, figure: String| {
        failures.extend((!is_flat).then(|| format!("{case}: {figure}")));
        figures.push(figure);
    };
    for ((unit, early), late) in WORK.iter().zip(early.work).zip(late.work) {
        // Every pattern writes, so a count of zero means that nothing was measured.
        let is_flat = late > 0 && late as f64 <= MAX_WORK_GROWTH * early as f64;
        check(is_flat, format!("{early} -> {late} {unit}"));
    }
    for (state, early, late, max_growth) in [
        (
            "busy",
            early.busy_heap,
            late.busy_heap,
            MAX_BUSY_HEAP_GROWTH,
        ),
        (
            "idle",
            early.idle_heap,
            late.idle_heap,
            MAX_IDLE_HEAP_GROWTH,
        ),
    ] {
        // Tombstones and expired keys are kept for a member that is down.
        let is_flat = is_one_down || late <= early + max_growth;
        let figure = format!("{} -> {} KiB {state}", early / 1024, late / 1024);
        check(is_flat, figure);
    }
    println!("{case}: {}", figures.join(", "));
    failures
}
