//! Measures how reads of one hot key scale from one thread to two. It needs two idle cores.
//!
//! `Cached::get` shares no memory between the threads, so its row shows what the machine allows.

#[path = "count-instructions/mesh.rs"]
mod mesh;

use std::error::Error;
use std::hint::black_box;
use std::time::{Duration, Instant};

use crdt_core::PnCounter;
use dd_gossip::NodeId;
use dd_store::{Cluster, DistributedData, Key, StoreConfig, StoreError};
use tokio::runtime::Builder;

const HITS: Key<PnCounter> = Key::new("hits");
/// Number of measurements of which the median is printed.
const ROUNDS: usize = 9;
const ROUND_TIME: Duration = Duration::from_millis(100);
/// Number of reads between two looks at the clock.
const BATCH: u32 = 10_000;

fn main() -> Result<(), Box<dyn Error>> {
    // The store's task must keep running, or calls from the measuring threads would fail.
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_time()
        .build()?;
    let _entered = runtime.enter();
    let node: NodeId = "a".parse()?;
    let transport = mesh::connect(std::slice::from_ref(&node))
        .into_iter()
        .next();
    let transport = Box::new(transport.ok_or("the node has no transport")?);
    let cluster = Cluster::with_transport("bench".parse()?, node, Vec::new(), transport)?;
    let data = DistributedData::new();
    let store = runtime.block_on(data.start(&cluster, StoreConfig::default()))?;
    store.update(&HITS, |hits| hits.add(1))?;
    let mut cached = store.cached(&HITS, |hits| hits.value())?;
    let shared = store.cached_shared(&HITS, |hits| hits.value())?;

    println!("million reads per second   one thread  two threads   ratio");
    compare("Cached::get", move || cached.get().copied());
    compare("SharedCached::read", || shared.read(|hits| *hits));
    compare("SharedCached::get", || shared.get().map(|hits| *hits));
    compare("Store::read", || store.read(&HITS, |hits| hits.value()));
    Ok(runtime.block_on(data.stop())?)
}

/// Prints the rate of `read` on one thread and on two, which are measured in turns.
fn compare(name: &str, read: impl FnMut() -> Result<i128, StoreError> + Clone + Send) {
    let (mut one, mut two) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        one.push(rate(read.clone()));
        two.push(std::thread::scope(|scope| {
            let copy = read.clone();
            let other = scope.spawn(|| rate(copy));
            rate(read.clone()) + other.join().expect("a read has failed")
        }));
    }
    let [one, two] = [one, two].map(|mut rates| {
        rates.sort_by(f64::total_cmp);
        rates[ROUNDS / 2]
    });
    println!("{name:<24} {one:>12.1} {two:>12.1} {:>7.2}", two / one);
}

/// Calls `read` for one round, and returns the millions of calls per second.
fn rate(mut read: impl FnMut() -> Result<i128, StoreError>) -> f64 {
    let began = Instant::now();
    let mut reads = 0.0;
    while began.elapsed() < ROUND_TIME {
        for _ in 0..BATCH {
            black_box(read().expect("the store is running"));
        }
        reads += f64::from(BATCH);
    }
    reads / began.elapsed().as_secs_f64() / 1e6
}
