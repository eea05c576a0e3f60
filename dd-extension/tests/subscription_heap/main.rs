//! Checks the memory that a subscription to many keys takes. `-- --nocapture` prints the figures.
//!
//! This is a separate binary with a single test, because the counting allocator is process-wide.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::alloc::System;
use std::time::Duration;

use dd_extension::types::{Crdt, LwwRegister, OrSet, PnCounter, PnCounterMap};
use dd_extension::{Keys, StoreConfig};
use dd_testkit::TestCluster;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const KEYS: usize = 2000;
/// Number of keys that change between two garbage collections.
const KEYS_PER_ROUND: usize = 4;

fn heap() -> usize {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated - stats.bytes_deallocated
}

/// Asserts that a subscription takes at most twice the memory of the values that `write` creates,
/// after it has received them over a long time.
async fn assert_cost<T: Crdt>(name: &str, write: impl Fn(&mut T::Edit<'_>)) {
    let cluster = TestCluster::with_nodes(StoreConfig::default(), &["a"]).await;
    let store = cluster.store("a");
    let keys = Keys::<T>::with_prefix("cart/");
    let mut subscription = store.subscribe_all(&keys).unwrap();
    for round in 0..KEYS / KEYS_PER_ROUND {
        for n in 0..KEYS_PER_ROUND {
            let key = keys.key(format_args!("{:08}", round * KEYS_PER_ROUND + n));
            store.update(&key, &write).unwrap();
            store.update(&key, &write).unwrap();
        }
        let batch = subscription.next_batch().await.unwrap();
        assert_eq!(batch.len(), KEYS_PER_ROUND);
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    let data = store.status().unwrap().memory_in_use.unwrap() as usize;
    let before = heap();
    drop(subscription);
    let cost = before - heap();
    let figures = format!("{name}: {} B for {} B per key", cost / KEYS, data / KEYS);
    println!("{figures}");
    assert!(cost <= 2 * data, "{figures}");
}

#[tokio::test(start_paused = true)]
async fn a_subscription_takes_at_most_twice_the_memory_of_its_data() {
    const PRODUCTS: [&str; 3] = ["apple", "pear", "plum"];
    assert_cost::<OrSet<String>>("set of three", |set| {
        for product in PRODUCTS {
            set.insert(product);
        }
    })
    .await;
    assert_cost::<PnCounterMap<String>>("map of three counters", |map| {
        for product in PRODUCTS {
            map.entry(product).add(1);
        }
    })
    .await;
    assert_cost::<LwwRegister<String>>("register of 16 B", |it| it.set("0123456789abcdef")).await;
    assert_cost::<PnCounter>("counter", |it| it.add(1)).await;
}
