//! Benchmarks for calls through a `Store`, which add locks and clocks to the replica's work.

use std::hint::black_box;
use std::task::{Context, Poll};

use benches::spread;
use bytes::Bytes;
use crdt_core::PnCounter;
use dd_gossip::{AddressError, NodeId, SendError, Transport, TransportEvent, TransportStats};
use dd_store::{Cluster, DistributedData, Key, Store, StoreConfig};

use crate::counted;
use crate::store::{BATCH, some};

const RUNNING: &str = "the store is running";

/// The transport of a node without peers.
#[derive(Debug)]
struct NoPeers;

impl Transport for NoPeers {
    fn connect(&mut self, _: &NodeId, _: &str) -> Result<(), AddressError> {
        Ok(())
    }

    fn forget(&mut self, _: &NodeId) {}

    fn send(&mut self, _: &NodeId, _: Bytes) -> Result<(), SendError> {
        Err(SendError::NotConnected)
    }

    fn disconnect(&mut self, _: &NodeId, _: &str) {}

    fn poll_event(&mut self, _: &mut Context<'_>) -> Poll<TransportEvent> {
        Poll::Pending
    }

    fn close(&mut self) {}

    fn poll_closed(&mut self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    fn stats(&self) -> TransportStats {
        TransportStats::default()
    }
}

/// Returns the 16-byte key of counter `n`.
fn key(n: u64) -> Key<PnCounter> {
    Key::of(format!("counter/{:08x}", spread(n) >> 32))
}

fn add(store: &Store, key: &Key<PnCounter>) {
    store.update(key, |counter| counter.add(1)).expect(RUNNING);
}

/// Calls `run` with a store of `size` counters and [`BATCH`] of their keys. The store's task does
/// not run meanwhile.
fn with_store(size: u64, run: impl FnOnce(&Store, &[Key<PnCounter>])) -> usize {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().build().expect("a runtime");
    runtime.block_on(async {
        let (id, node) = (
            "bench".parse().expect("a name"),
            "a".parse().expect("a name"),
        );
        let cluster = Cluster::with_transport(id, node, Vec::new(), Box::new(NoPeers));
        let (cluster, data) = (cluster.expect("there are no peers"), DistributedData::new());
        let store = data.start(&cluster, StoreConfig::default()).await;
        let store = store.expect("the settings are valid");
        (0..size).for_each(|n| add(&store, &key(n)));
        run(&store, &some(size).map(key).collect::<Vec<_>>());
    });
    BATCH as usize
}

pub(crate) fn read(size: u64) -> usize {
    with_store(size, |store, keys| {
        counted(&mut || {
            for key in keys {
                black_box(store.read(key, |counter| counter.value()).expect(RUNNING));
            }
        });
    })
}

pub(crate) fn update(size: u64) -> usize {
    with_store(size, |store, keys| {
        counted(&mut || keys.iter().for_each(|key| add(store, key)));
    })
}

pub(crate) fn read_cached(size: u64) -> usize {
    with_store(size, |store, keys| {
        let cached = store.cached(&keys[0], |counter| counter.value());
        let mut cached = cached.expect(RUNNING);
        counted(&mut || {
            for _ in 0..BATCH {
                black_box(black_box(&mut cached).get().expect(RUNNING));
            }
        });
    })
}

/// Counts a batch of increments through a counter handle, including the final read that makes the
/// handle write them to the replica.
pub(crate) fn add_through_handle(size: u64) -> usize {
    with_store(size, |store, keys| {
        let counter = store.counter(&keys[0]).expect(RUNNING);
        counter.add(1).expect(RUNNING);
        counted(&mut || {
            (0..BATCH).for_each(|_| black_box(&counter).add(1).expect(RUNNING));
            black_box(store.read(&keys[0], |c| c.value()).expect(RUNNING));
        });
    })
}
