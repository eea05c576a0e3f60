//! Measures the exact heap usage of each kind of key and element in a store.
//!
//! Prints a JSON array of rows, each with the kind, the bytes per item, and the length of the
//! item's name. Run by `cargo xtask experiment memory`. This is a separate binary because the
//! counting allocator slows down every allocation.

use std::alloc::System;
use std::time::Duration;

use anyhow::{Context, Result};
use dd_extension::types::{LwwRegister, OrSet, PnCounter};
use dd_extension::{
    Cluster, ClusterConfig, DistributedData, Identity, Key, Keys, Store, StoreConfig,
};
use serde_json::{Value, json};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tokio::time::sleep;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const COUNTERS: Keys<PnCounter> = Keys::with_prefix("counter:");
const REGISTERS: Keys<LwwRegister<String>> = Keys::with_prefix("register");
const TEXTS: Key<OrSet<String>> = Key::new("texts");
const NUMBERS: Key<OrSet<u64>> = Key::new("numbers");
const SETS: Keys<OrSet<u64>> = Keys::with_prefix("small/");
/// Number of elements in a small set.
const SMALL: usize = 10;
/// Average number of further updates per counter.
const CHANGES: usize = 5;

fn main() -> Result<()> {
    let count = std::env::args().nth(1);
    let count = count.context("run this through `cargo xtask experiment memory`")?;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let rows = runtime
        .enable_all()
        .build()?
        .block_on(count_all(count.parse()?))?;
    println!("{}", Value::Array(rows));
    Ok(())
}

async fn count_all(count: usize) -> Result<Vec<Value>> {
    let identity = Identity::dev(&"bench".parse()?, &"n0".parse()?, "loopback")?;
    let config = ClusterConfig::new(([127, 0, 0, 1], 0).into()).identity(identity);
    let cluster = Cluster::bootstrap(config).await?;
    let data = DistributedData::new();
    let store = data.start(&cluster, StoreConfig::default()).await?;
    // Warm up, so that the store's one-time allocations are not counted.
    store.update(&COUNTERS.key("warm"), |counter| counter.add(1))?;
    store.update(&TEXTS, |set| set.insert("warm"))?;
    let mut rows = Vec::new();
    let mut row = async |what: &str, name: usize, items: usize, region: &Region<'_, System>| {
        // Let the store send its events and collect tombstones.
        sleep(Duration::from_secs(2)).await;
        let change = region.change();
        let bytes = change.bytes_allocated as f64 - change.bytes_deallocated as f64;
        rows.push(json!([what, bytes / items as f64, name]));
    };
    let whole = Region::new(ALLOCATOR);
    let region = Region::new(ALLOCATOR);
    (0..count).try_for_each(|at| add(&store, at))?;
    row("a counter", 20, count, &region).await;
    for n in 0..CHANGES * count {
        add(&store, spread(n) as usize % count)?;
        yield_periodically(n).await;
    }
    row(
        "a counter, after updates in random order",
        20,
        count,
        &region,
    )
    .await;
    let region = Region::new(ALLOCATOR);
    for at in 0..count {
        let element = format!("element:{at:012}");
        store.update(&TEXTS, |set| set.insert(element.as_str()))?;
        yield_periodically(at).await;
    }
    row("a text in one set", 20, count, &region).await;
    let region = Region::new(ALLOCATOR);
    for at in 0..count {
        store.update(&NUMBERS, |set| set.insert(&spread(at)))?;
        yield_periodically(at).await;
    }
    row("a number in one set", 8, count, &region).await;
    let region = Region::new(ALLOCATOR);
    for at in 0..count / SMALL {
        for n in 0..SMALL {
            store.update(&small(at), |set| set.insert(&spread(n)))?;
        }
        yield_periodically(at).await;
    }
    row("a number in a set of ten, keys of 16 B", 8, count, &region).await;
    let region = Region::new(ALLOCATOR);
    for at in 0..count {
        let value = format!("{at:016}");
        store.update(&register(at), |register| register.set(&value))?;
        yield_periodically(at).await;
    }
    row("a register with a text of 16 B", 20, count, &region).await;
    for at in 0..count {
        store.delete(&counter(at))?;
        store.delete(&register(at))?;
        if at % SMALL == 0 {
            store.delete(&small(at / SMALL))?;
        }
        yield_periodically(at).await;
    }
    store.delete(&TEXTS)?;
    store.delete(&NUMBERS)?;
    sleep(Duration::from_secs(2)).await;
    row(
        "remainder per item after deleting all",
        0,
        5 * count,
        &whole,
    )
    .await;
    data.stop().await?;
    Ok(rows)
}

/// Sleeps periodically, because the store's background tasks run on this thread too.
async fn yield_periodically(n: usize) {
    if n.is_multiple_of(1024) {
        sleep(Duration::from_millis(2)).await;
    }
}

fn add(store: &Store, at: usize) -> Result<()> {
    Ok(store.update(&counter(at), |counter| counter.add(1))?)
}

fn counter(at: usize) -> Key<PnCounter> {
    COUNTERS.key(format!("{at:012}"))
}

fn register(at: usize) -> Key<LwwRegister<String>> {
    REGISTERS.key(format!("{at:012}"))
}

fn small(at: usize) -> Key<OrSet<u64>> {
    SETS.key(format!("{at:010}"))
}

/// Maps `n` to a pseudo-random number.
fn spread(n: usize) -> u64 {
    (n as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
