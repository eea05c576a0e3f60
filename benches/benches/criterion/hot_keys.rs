//! Reads and increments of one hot counter, and of random ones among a million: through the store,
//! through handles, and in a `DashMap`.

use std::hint::black_box;
use std::ops::Range;
use std::time::Instant;

use benches::spread;
use criterion::Criterion;
use dashmap::DashMap;
use dd_extension::types::PnCounter;
use dd_extension::{DistributedData, Keys};
use tokio::runtime::Runtime;

use crate::store::start;

/// Number of counters in the store and in the map.
const KEYS: usize = 10_000;
/// Their number for the random accesses. Tests run each benchmark once, without optimization.
const MANY_KEYS: usize = if cfg!(debug_assertions) {
    KEYS
} else {
    1_000_000
};
const COUNTERS: Keys<PnCounter> = Keys::with_prefix("counter/");
const RUNNING: &str = "the store is running";

pub(crate) fn bench(c: &mut Criterion) {
    let runtime = Runtime::new().expect("failed to create a runtime");
    let data = DistributedData::new();
    let store = runtime
        .block_on(start(&data))
        .expect("failed to start the store");
    let map = DashMap::<String, i64>::new();
    let fill = |numbers: Range<usize>| {
        for key in numbers.map(|n| COUNTERS.key(n)) {
            store.update(&key, |counter| counter.add(1)).expect(RUNNING);
            map.insert(key.to_string(), 1);
        }
    };
    fill(0..KEYS);
    let key = COUNTERS.key(KEYS / 2);

    let mut group = c.benchmark_group("hot key");
    group.bench_function("read/DashMap", |b| {
        b.iter(|| map.get(black_box(key.as_str())).map(|count| *count));
    });
    group.bench_function("read/store", |b| {
        b.iter(|| store.read(black_box(&key), |c| c.value()).expect(RUNNING));
    });
    // The time is per read of both threads together.
    group.bench_function("read/store, two threads", |b| {
        b.iter_custom(|reads| {
            let read_half = || {
                for _ in 0..reads.div_ceil(2) {
                    black_box(store.read(black_box(&key), |c| c.value()).expect(RUNNING));
                }
            };
            let began = Instant::now();
            std::thread::scope(|scope| {
                scope.spawn(read_half);
                read_half();
            });
            began.elapsed()
        });
    });
    group.bench_function("read/handle", |b| {
        let mut cached = store.cached(&key, |c| c.value()).expect(RUNNING);
        b.iter(|| *black_box(&mut cached).get().expect(RUNNING));
    });
    group.bench_function("increment/DashMap", |b| {
        b.iter(|| map.get_mut(black_box(key.as_str())).map(|mut c| *c += 1));
    });
    group.bench_function("increment/store", |b| {
        b.iter(|| store.update(black_box(&key), |c| c.add(1)).expect(RUNNING));
    });
    group.bench_function("increment/handle", |b| {
        let counter = store.counter(&key).expect(RUNNING);
        b.iter(|| black_box(&counter).add(1).expect(RUNNING));
    });
    group.finish();

    fill(KEYS..MANY_KEYS);
    let scattered = (0..MANY_KEYS as u64).map(|n| COUNTERS.key(spread(n) % MANY_KEYS as u64));
    let keys: Vec<_> = scattered.collect();
    let mut keys = keys.iter().cycle();
    let mut next = || keys.next().expect("the cycle has no end");
    let mut group = c.benchmark_group("random key");
    group.bench_function("read/DashMap", |b| {
        b.iter(|| map.get(next().as_str()).map(|count| *count));
    });
    group.bench_function("read/store", |b| {
        b.iter(|| store.read(next(), |c| c.value()).expect(RUNNING));
    });
    group.bench_function("increment/DashMap", |b| {
        b.iter(|| map.get_mut(next().as_str()).map(|mut c| *c += 1));
    });
    group.bench_function("increment/store", |b| {
        b.iter(|| store.update(next(), |c| c.add(1)).expect(RUNNING));
    });
    group.finish();
    runtime
        .block_on(data.stop())
        .expect("failed to stop the store");
}
