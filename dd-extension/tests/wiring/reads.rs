//! What all ways of reading have in common.

use dd_extension::by_bytes::WriteOptions;
use dd_extension::types::{LwwRegister, Shape};
use dd_extension::{Keys, MaxMemory, Store, StoreConfig, UpdateError};
use futures::FutureExt;

use crate::machine::{Machine, SECOND, simulate};
use crate::node::Node;
use crate::values::{KB, MB, VALUES, has, key, write};

/// Reads the value with the given number, and returns whether it exists.
type Read = fn(&Store, usize) -> bool;

const VALUE_READS: &[(&str, Read)] = &[
    ("get", has),
    ("value", |store, n| store.value(&key(n)).unwrap().is_some()),
    ("cached", |store, n| {
        let cached = store.cached(&key(n), |value| value.get().unwrap());
        cached.unwrap().get().unwrap().is_some()
    }),
    ("read_all", |store, n| {
        let keys = Keys::<LwwRegister<String>>::of(key(n).as_str());
        store.read_all(&keys).unwrap().count() == 1
    }),
    ("tree", |store, n| {
        let shape = Shape::of::<LwwRegister<String>>();
        store.tree(key(n).as_str(), &shape).unwrap().is_some()
    }),
];

const KEY_READS: &[(&str, Read)] = &[
    ("keys", |store, n| {
        store.keys_of(&VALUES, None, 10).unwrap().contains(&key(n))
    }),
    ("shapes", |store, n| {
        !store.shapes(key(n).as_str()).unwrap().is_empty()
    }),
    ("deadline", |store, n| {
        store.deadline(&key(n)).unwrap().is_some()
    }),
];

fn read_in_transaction(store: &Store, n: usize) -> bool {
    store
        .update_together(|tx| tx.view(&key(n)).get().unwrap().is_some())
        .unwrap()
}

/// Lets a second pass while the driver can't run, and checks that key 0 expires in it.
fn assert_expires(machine: &Machine, store: &Store) {
    for exists in [true, false] {
        for (name, read) in VALUE_READS.iter().chain(KEY_READS) {
            assert_eq!(read(store, 0), exists, "{name}");
        }
        machine.skip(SECOND);
    }
}

#[test]
fn values_expire_between_two_ticks() {
    simulate(async |machine| {
        let node = Node::alone().await;
        node.store
            .update_with_ttl(&key(0), SECOND, |value| value.set("x"))
            .unwrap();
        assert_expires(machine, &node.store);
    });
}

#[test]
fn values_expire_during_a_long_step() {
    simulate(async |machine| {
        let node = Node::alone().await;
        node.store
            .update_with_ttl(&key(0), SECOND, |value| value.set("x"))
            .unwrap();
        let long = WriteOptions {
            long: true,
            together: false,
        };
        let step = node.store.by_bytes().write(
            long,
            |_| {
                // The writer's own thread may not call the store.
                let reads = dd_host::inherit(async { assert_expires(machine, &node.store) });
                std::thread::scope(|threads| drop(threads.spawn(|| reads.now_or_never().unwrap())));
                Ok::<_, UpdateError>(())
            },
            |_| {},
        );
        step.unwrap();
    });
}

#[test]
fn a_cache_keeps_the_values_that_are_read() {
    simulate(async |_| {
        let mut config = StoreConfig::default();
        config.max_memory = Some(MaxMemory::new(MB));
        config.cache = &[(0, "value/")];
        for (name, read) in [VALUE_READS, &[("transaction", read_in_transaction)]].concat() {
            let node = Node::alone_with(config).await;
            for n in 0..500 {
                write(&node.store, n, 10 * KB);
                assert!(read(&node.store, n % 5), "{name}, after {n} writes");
            }
            assert!(node.store.by_bytes().evicted_keys() > 400);
        }
    });
}
