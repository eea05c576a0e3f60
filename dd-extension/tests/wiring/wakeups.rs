//! A write only wakes the driver if it has to. Subscribers, pushes and timers must not be late.

use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{Key, Keys, OwnedKeys, Store, StoreConfig};
use tokio::time::sleep;

use crate::machine::{MILLISECOND, SECOND, simulate, timed};
use crate::values::{has, key, write};

const LOADS: OwnedKeys<PnCounter> = Keys::owned("load/");

type Write = fn(&Store, &Key<PnCounter>);

/// The calls that change a counter.
const WRITES: [Write; 4] = [
    |store, key| store.update(key, |it| it.add(1)).unwrap(),
    |store, key| add_after_others(store, key, 3),
    // These are more keys than a write looks up.
    |store, key| add_after_others(store, key, 100),
    |store, key| assert!(store.delete(key).unwrap()),
];

/// Adds to `watched` in a transaction that also changes `others` keys that sort before it.
fn add_after_others(store: &Store, watched: &Key<PnCounter>, others: usize) {
    let added = store.update_together(|tx| {
        for n in 0..others {
            tx.edit(&Key::<PnCounter>::of(format!("a/{n}"))).add(1);
        }
        tx.edit(watched).add(1);
    });
    added.unwrap();
}

/// Checks that `next` returns at once after each kind of write to `watched`.
async fn assert_woken(store: &Store, watched: &Key<PnCounter>, mut next: impl AsyncFnMut()) {
    next().await;
    for change in WRITES {
        // Let the driver go to sleep, and surround the change with some that nobody watches.
        sleep(1234 * MILLISECOND).await;
        write(store, 0, 100);
        change(store, watched);
        write(store, 1, 100);
        assert_eq!(timed(next()).await.1, Duration::ZERO);
    }
}

#[test]
fn each_kind_of_subscriber_is_woken_at_once() {
    simulate(async |machine| {
        let [a] = machine.listed(["a"], StoreConfig::default()).await;
        let store = &a.store;
        let watched = store.own(&LOADS, "cpu").unwrap();

        WRITES[0](store, &watched);
        let mut of_key = store.subscribe(&watched).unwrap();
        assert_woken(store, &watched, async || drop(of_key.next().await.unwrap())).await;
        drop(of_key);

        for keys in [Keys::with_prefix("load/"), LOADS.of_all("cpu")] {
            WRITES[0](store, &watched);
            let mut of_keys = store.subscribe_all(&keys).unwrap();
            let next = async || drop(of_keys.next().await.unwrap());
            assert_woken(store, &watched, next).await;
        }
    });
}

#[test]
fn a_later_subscriber_starts_with_the_writes_that_nobody_watched() {
    simulate(async |machine| {
        let [a] = machine.listed(["a"], StoreConfig::default()).await;
        let _other = a.store.subscribe(&key(9)).unwrap();
        write(&a.store, 0, 100);
        let mut changes = a.store.subscribe(&key(0)).unwrap();
        let change = changes.next().await.unwrap();
        assert_eq!(change.after().get(), Ok(Some("x".repeat(100))));
    });
}

#[test]
fn a_write_that_nobody_watches_is_pushed_at_once() {
    simulate(async |machine| {
        let [a, b] = machine.listed(["a", "b"], StoreConfig::default()).await;
        let _other = a.store.subscribe(&key(9)).unwrap();
        for n in 0..5 {
            sleep(1234 * MILLISECOND).await;
            write(&a.store, n, 100);
            sleep(2 * MILLISECOND).await;
            assert!(has(&b.store, n));
        }
    });
}

#[test]
fn a_ttl_that_nobody_watched_ends_on_time() {
    simulate(async |machine| {
        let [a] = machine.listed(["a"], StoreConfig::default()).await;
        let (session, ttl) = (key(0), 20 * MILLISECOND);
        for _ in 0..5 {
            sleep(SECOND + 234 * MILLISECOND).await;
            let written = a.store.update_with_ttl(&session, ttl, |it| it.set("x"));
            written.unwrap();
            let mut changes = a.store.subscribe(&session).unwrap();
            changes.next().await.unwrap();
            let (change, took) = timed(changes.next()).await;
            assert_eq!(change.unwrap().after().get(), Ok(None));
            assert!(took.abs_diff(ttl) <= 2 * MILLISECOND, "{took:?}");
        }
    });
}
