//! The steps of the driver around the reset of a damaged replica.

use dd_extension::{Store, StoreConfig};
use futures::FutureExt;
use tokio::time::sleep;

use crate::machine::{HOUR, MILLISECOND, Machine, SECOND, simulate};
use crate::node::{agree, soon, until};
use crate::values::{KB, key, write};

const ALL: [&str; 3] = ["a", "b", "c"];

/// Writes key 0 on `writer`, and corrupts it on its way to `c`.
pub(crate) async fn corrupt(machine: &Machine, writer: &Store) {
    let tap = machine.tap("c");
    tap.lock().corrupts = true;
    writer.update(&key(0), |value| value.set("right")).unwrap();
    until(|| !tap.lock().corrupts).await;
}

pub(crate) fn repairs(store: &Store) -> usize {
    store.status().unwrap().repairs.len()
}

#[test]
fn a_repair_is_hidden_from_subscribers_until_the_node_is_ready_again() {
    simulate(async |machine| {
        let [a, _b, c] = machine.listed(ALL, StoreConfig::default()).await;
        (1..200).for_each(|n| write(&c.store, n, 10 * KB));
        sleep(SECOND).await;
        corrupt(machine, &a.store).await;
        let mut changes = c.store.subscribe(&key(0)).unwrap();
        assert_eq!(
            changes
                .next()
                .await
                .unwrap()
                .after()
                .get()
                .unwrap()
                .unwrap(),
            "wrong"
        );
        machine.tap("c").lock().frame_time = 2 * MILLISECOND;
        until(|| !c.store.is_ready()).await;
        until(|| c.store.is_ready() || changes.next().now_or_never().is_some()).await;
        assert!(c.store.is_ready());
        assert_eq!(
            soon(changes.next())
                .await
                .unwrap()
                .after()
                .get()
                .unwrap()
                .unwrap(),
            "right"
        );
        assert!(c.store.status().unwrap().diverged.is_empty());
    });
}

#[test]
fn writers_are_paced_after_a_repair() {
    simulate(async |machine| {
        let [a, _b, c] = machine.listed(ALL, StoreConfig::default()).await;
        (1..5).for_each(|n| write(&c.store, n, 500 * KB));
        corrupt(machine, &a.store).await;
        sleep(60 * SECOND).await;
        assert_eq!(repairs(&c.store), 1);
        (1..4).for_each(|n| write(&c.store, n, 500 * KB));
        assert!(!c.store.by_bytes().has_room());
    });
}

#[test]
fn a_second_repair_waits_for_an_hour() {
    simulate(async |machine| {
        let [a, b, c] = machine.listed(ALL, StoreConfig::default()).await;
        corrupt(machine, &a.store).await;
        sleep(60 * SECOND).await;
        corrupt(machine, &a.store).await;
        sleep(HOUR - 120 * SECOND).await;
        assert_eq!(repairs(&c.store), 1);
        sleep(180 * SECOND).await;
        assert_eq!(repairs(&c.store), 2);
        assert!(agree(&[&a, &b, &c]));
    });
}
