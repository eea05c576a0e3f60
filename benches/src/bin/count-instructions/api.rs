//! Benchmarks for calls through a `Store`, which add locks and clocks to the replica's work.

use std::hint::black_box;
use std::time::Duration;

use benches::spread;
use crdt_core::{LwwMap, PnCounter};
use dd_gossip::NodeId;
use dd_store::{Cluster, DistributedData, Key, Store, StoreConfig};
use tokio::runtime::{Builder, Runtime};

use crate::store::{BATCH, some};
use crate::{counted, mesh};

const RUNNING: &str = "the store is running";
/// Time that a store needs to notice that its runtime runs again. Until then, calls cost more.
const RECOVERY_TIME: Duration = Duration::from_millis(1200);

/// Returns the 16-byte key of counter `n`.
fn key(n: u64) -> Key<PnCounter> {
    Key::of(format!("counter/{:08x}", spread(n) >> 32))
}

fn add(store: &Store, key: &Key<PnCounter>) {
    store.update(key, |counter| counter.add(1)).expect(RUNNING);
}

/// Stores whose tasks only run inside `runtime.block_on`. Enter the runtime for other calls, or
/// they fail once the tasks have not run for a few seconds.
struct Nodes {
    stores: Vec<Store>,
    _running: Vec<(Cluster, DistributedData)>,
    runtime: Runtime,
}

impl Nodes {
    /// Starts `count` connected stores, and writes `size` counters on the first.
    fn filled(count: usize, size: u64) -> Self {
        let runtime = Builder::new_current_thread().enable_time().build();
        let runtime = runtime.expect("a runtime");
        let names = (0..count).map(|n| format!("n{n}").parse().expect("a name"));
        let names: Vec<NodeId> = names.collect();
        let (mut stores, mut running) = (Vec::new(), Vec::new());
        for (node, transport) in names.iter().zip(mesh::connect(&names)) {
            let peers = names.iter().filter(|peer| *peer != node);
            let peers = peers.map(|peer| (peer.clone(), peer.to_string())).collect();
            let id = "bench".parse().expect("a name");
            let _entered = runtime.enter();
            let cluster = Cluster::with_transport(id, node.clone(), peers, Box::new(transport));
            let (cluster, data) = (
                cluster.expect("the peers are valid"),
                DistributedData::new(),
            );
            let store = runtime.block_on(data.start(&cluster, StoreConfig::default()));
            stores.push(store.expect("the settings are valid"));
            running.push((cluster, data));
        }
        let nodes = Self {
            stores,
            _running: running,
            runtime,
        };
        nodes.settle();
        // Fill twice. Otherwise most counted writes would make a sequence number one byte longer,
        // which is rare in a running store.
        for _ in 0..2 {
            let _entered = nodes.runtime.enter();
            (0..size).for_each(|n| add(&nodes.stores[0], &key(n)));
            nodes.settle();
        }
        nodes
            .runtime
            .block_on(async { tokio::time::sleep(RECOVERY_TIME).await });
        nodes
    }

    /// Runs the stores until all are ready, and have the writes of the first.
    fn settle(&self) {
        let _entered = self.runtime.enter();
        let marker = Key::<PnCounter>::new("~settled");
        self.runtime
            .block_on(self.stores[0].ready())
            .expect(RUNNING);
        add(&self.stores[0], &marker);
        let value = |store: &Store| store.read(&marker, |c| c.value()).expect(RUNNING);
        let is_behind = |store: &Store| !store.is_ready() || value(store) != value(&self.stores[0]);
        self.runtime.block_on(async {
            loop {
                tokio::time::sleep(Duration::from_millis(5)).await;
                if !self.stores.iter().any(is_behind) {
                    break;
                }
            }
        });
    }
}

/// Calls `run` with a store of `size` counters and [`BATCH`] of their keys. The store's task does
/// not run meanwhile.
fn with_store(size: u64, run: impl FnOnce(&Store, &[Key<PnCounter>])) -> usize {
    let nodes = Nodes::filled(1, size);
    let _entered = nodes.runtime.enter();
    run(&nodes.stores[0], &some(size).map(key).collect::<Vec<_>>());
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

pub(crate) fn read_missing(size: u64) -> usize {
    with_store(size, |store, _| {
        let keys: Vec<_> = (size..size + BATCH).map(key).collect();
        counted(&mut || {
            for key in &keys {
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

/// Counts updates on the first of three nodes, without the work of their tasks.
pub(crate) fn update_with_peers(size: u64) -> usize {
    let nodes = Nodes::filled(3, size);
    let _entered = nodes.runtime.enter();
    let keys: Vec<_> = some(size).map(key).collect();
    counted(&mut || keys.iter().for_each(|key| add(&nodes.stores[0], key)));
    BATCH as usize
}

/// Counts updates and the work of the store's task, which gets to run after each, while another key
/// has a subscriber.
pub(crate) fn update_beside_subscriber(size: u64) -> usize {
    let nodes = Nodes::filled(1, size);
    let _entered = nodes.runtime.enter();
    let store = &nodes.stores[0];
    let _subscription = store.subscribe(&key(size)).expect(RUNNING);
    let keys: Vec<_> = some(size).map(key).collect();
    counted(&mut || {
        nodes.runtime.block_on(async {
            for key in &keys {
                add(store, key);
                tokio::task::yield_now().await;
            }
        });
    });
    BATCH as usize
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

pub(crate) fn read_shared(size: u64) -> usize {
    with_store(size, |store, keys| {
        let shared = store.cached_shared(&keys[0], |counter| counter.value());
        let shared = shared.expect(RUNNING);
        counted(&mut || {
            for _ in 0..BATCH {
                black_box(black_box(&shared).read(|count| *count).expect(RUNNING));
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

/// Counts finding the one new entry of a map that also has a large payload, as each request for a
/// document does. The payload's size must not matter.
pub(crate) fn diff_beside_large_payload(_size: u64) -> usize {
    let nodes = Nodes::filled(1, 0);
    let _entered = nodes.runtime.enter();
    let store = &nodes.stores[0];
    let key = Key::<LwwMap<u64, String>>::new("map");
    let [before, after] = [(0, 500_000), (1, 10)].map(|(entry, len)| {
        store
            .update(&key, |map| map.insert(&entry, &"x".repeat(len)))
            .expect(RUNNING);
        store.get(&key).expect(RUNNING)
    });
    counted(&mut || {
        for _ in 0..BATCH {
            assert_eq!(
                black_box(&before).view().differences(&after.view()).count(),
                1
            );
        }
    });
    BATCH as usize
}
