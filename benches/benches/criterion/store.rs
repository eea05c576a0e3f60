//! Reads and writes through the `Store` handle of a single node.

use criterion::Criterion;
use dd_extension::types::{LwwRegister, PnCounter};
use dd_extension::{
    Cluster, ClusterConfig, DistributedData, Identity, Key, Keys, Store, StoreConfig,
};
use tokio::runtime::Runtime;

/// Number of keys of each type in the store.
const KEYS: usize = 10_000;
const COUNTERS: Keys<PnCounter> = Keys::with_prefix("counter/");
const SESSIONS: Keys<LwwRegister<String>> = Keys::with_prefix("session/");

pub(crate) async fn start(data: &DistributedData) -> Result<Store, Box<dyn std::error::Error>> {
    let identity = Identity::dev(&"bench".parse()?, &"a".parse()?, "secret")?;
    let config = ClusterConfig::new("127.0.0.1:0".parse()?).identity(identity);
    let cluster = Cluster::bootstrap(config).await?;
    Ok(data.start(&cluster, StoreConfig::default()).await?)
}

pub(crate) fn bench(c: &mut Criterion) {
    let runtime = Runtime::new().expect("failed to create a runtime");
    let data = DistributedData::new();
    let store = runtime
        .block_on(start(&data))
        .expect("failed to start the store");

    let names = || (0..KEYS).map(|n| (n * 7919 % KEYS).to_string());
    let counters: Vec<_> = names().map(|name| COUNTERS.key(&name)).collect();
    let sessions: Vec<_> = names().map(|name| SESSIONS.key(&name)).collect();
    let value = "x".repeat(100);
    let increment = |key: &Key<PnCounter>| {
        store
            .update(key, |counter| counter.add(1))
            .expect("the store is running")
    };
    let overwrite = |key: &Key<LwwRegister<String>>| {
        store
            .update(key, |session| session.set(&value))
            .expect("the store is running")
    };
    counters.iter().for_each(increment);
    sessions.iter().for_each(overwrite);

    let mut counters = counters.iter().cycle();
    let mut sessions = sessions.iter().cycle();
    let mut group = c.benchmark_group("store");
    group.bench_function("read a counter", |b| {
        b.iter(|| {
            counters.next().map(|key| {
                store
                    .read(key, |counter| counter.value())
                    .expect("the store is running")
            })
        });
    });
    group.bench_function("read 100 bytes", |b| {
        b.iter(|| {
            sessions
                .next()
                .map(|key| store.value(key).expect("the store is running"))
        });
    });
    group.bench_function("increment", |b| b.iter(|| counters.next().map(increment)));
    group.bench_function("overwrite 100 bytes", |b| {
        b.iter(|| sessions.next().map(overwrite))
    });
    group.finish();
    runtime
        .block_on(data.stop())
        .expect("failed to stop the store");
}
