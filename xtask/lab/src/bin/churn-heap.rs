//! Measures exact heap usage while keys are created and deleted on three stores connected over
//! QUIC.
//!
//! Run by `cargo xtask experiment churn --heap`. This is a separate binary because the counting
//! allocator slows down every allocation.

use std::alloc::System;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dd_extension::types::OrSet;
use dd_extension::{Cluster, ClusterConfig, DistributedData, Identity, Keys, Store, StoreConfig};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use tokio::task::yield_now;
use tokio::time::sleep;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const NODES: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(300);
const SETS: Keys<OrSet<String>> = Keys::with_prefix("key-");

fn main() -> Result<()> {
    let numbers = std::env::args().skip(1).map(|number| number.parse());
    let numbers: Vec<usize> = numbers.collect::<Result<_, _>>()?;
    let [keys, at_once, rounds] = numbers[..] else {
        bail!("run this through `cargo xtask experiment churn --heap`");
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(churn(keys, at_once.max(1), rounds))
}

async fn churn(keys: usize, at_once: usize, rounds: usize) -> Result<()> {
    let data = [const { DistributedData::new() }; NODES];
    let mut stores: Vec<Store> = Vec::new();
    let mut first = None;
    for (at, data) in data.iter().enumerate() {
        let identity = Identity::dev(&"bench".parse()?, &format!("n{at}").parse()?, "loopback")?;
        let config = ClusterConfig::new(([127, 0, 0, 1], 0).into()).identity(identity);
        let cluster = match &first {
            None => Cluster::bootstrap(config).await?,
            Some(seed) => Cluster::join(config.seed(seed)).await?,
        };
        let address = cluster
            .local_addr()
            .context("the node has no listen address")?;
        first.get_or_insert(address.to_string());
        stores.push(data.start(&cluster, StoreConfig::default()).await?);
    }
    until("connected", &stores, |store| {
        let peers = store.status()?.replica.peers;
        Ok(peers.len() == NODES - 1 && peers.iter().all(|peer| peer.up))
    })
    .await?;
    let writer = &stores[0];
    // Warm up, so that one-time allocations are part of the baseline.
    create_and_delete(writer, "warm", 1000).await?;
    await_tombstone_gc(&stores).await?;
    let empty = live();
    row("empty", empty, empty)?;
    for round in 1..=rounds {
        let (mut left, mut peak) = (keys, 0);
        while left > 0 {
            let count = left.min(at_once);
            peak = peak.max(create_and_delete(writer, &format!("{round}-{left}"), count).await?);
            left -= count;
        }
        row(&format!("peak, round {round}"), peak, empty)?;
        await_tombstone_gc(&stores).await?;
        row(&format!("after GC, round {round}"), live(), empty)?;
    }
    for data in &data {
        data.stop().await?;
    }
    Ok(())
}

/// Creates and then deletes `count` keys. Returns the heap usage while all of them existed.
async fn create_and_delete(store: &Store, name: &str, count: usize) -> Result<usize> {
    for n in 0..count {
        store.update(&SETS.key(format!("{name}-{n}")), |set| {
            set.insert("element")
        })?;
        yield_periodically(n).await;
    }
    let peak = live();
    for n in 0..count {
        store.delete(&SETS.key(format!("{name}-{n}")))?;
        yield_periodically(n).await;
    }
    Ok(peak)
}

/// Yields periodically, so that the stores can send pushes and handle incoming frames.
async fn yield_periodically(n: usize) {
    if n % 64 == 63 {
        yield_now().await;
    }
}

/// Waits until all keys are deleted and their tombstones collected on every store.
async fn await_tombstone_gc(stores: &[Store]) -> Result<()> {
    let seen = stores[0].status()?.replica.context;
    until("empty", stores, |store| {
        let replica = store.status()?.replica;
        Ok(replica.context == seen && replica.keys == 0 && replica.records == 0)
    })
    .await?;
    // Let the last frames arrive and buffers drain.
    sleep(Duration::from_secs(2)).await;
    Ok(())
}

async fn until(what: &str, stores: &[Store], is: impl Fn(&Store) -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    for store in stores {
        while !is(store)? {
            ensure!(
                Instant::now() < deadline,
                "the stores are still not {what} after {TIMEOUT:?}"
            );
            sleep(Duration::from_millis(20)).await;
        }
    }
    Ok(())
}

/// Returns the number of bytes currently allocated.
fn live() -> usize {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated - stats.bytes_deallocated
}

/// Prints a report row as JSON.
fn row(what: &str, live: usize, empty: usize) -> Result<()> {
    let (live, empty) = (live as f64, empty as f64);
    println!(
        "{}",
        serde_json::json!([
            what,
            live / f64::from(1 << 20),
            xtask::resident("self")?,
            live / empty * 100.0
        ])
    );
    Ok(())
}
