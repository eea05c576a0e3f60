//! The driver takes the readings for the memory policy, and applies its decisions.

use std::time::Duration;

use dd_extension::by_bytes::WriteOptions;
use dd_extension::types::{LwwRegister, OrSet};
use dd_extension::{Key, MaxMemory, Store, StoreConfig, StoreError, UpdateError};
use dd_gossip::MAX_PUSH_EVENTS;
use futures::FutureExt;
use tokio::time::sleep;

use crate::machine::{HOUR, MILLISECOND, Machine, SECOND, simulate, timed};
use crate::node::{Node, agree, id, ready, soon, until};
use crate::values::{KB, MB, VALUES, has, key, write};

const PAIR: [&str; 2] = ["a", "b"];

/// Returns a configuration with a limit of 1 MB.
fn with_ceiling(ceiling: u64) -> StoreConfig {
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(MB).with_ceiling(ceiling));
    config
}

fn in_use(store: &Store) -> u64 {
    store.by_bytes().memory_in_use().unwrap()
}

fn expire_in(store: &Store, n: usize, ttl: Duration) {
    assert_eq!(store.expire_at(&key(n), Some(store.now() + ttl)), Ok(true));
}

#[test]
fn views_are_revoked_at_70_percent_of_the_ceiling() {
    simulate(async |machine| {
        let node = Node::alone_with(with_ceiling(100 * MB)).await;
        let raw = node.store.by_bytes();
        let view = raw.revocable(raw.view());
        for (percent, is_kept) in [(69, true), (70, false)] {
            machine.set_resident(percent * MB);
            sleep(10 * SECOND).await;
            assert_eq!(view.get().is_some(), is_kept);
        }
    });
}

#[test]
fn views_are_revoked_before_a_merge_that_would_pass_the_ceiling() {
    simulate(async |machine| {
        const IDS: Key<OrSet<u64>> = Key::new("ids");
        for (ceiling, is_kept) in [(100 * MB, true), (MB, false)] {
            let mut config = with_ceiling(ceiling);
            config.timing.away = Duration::ZERO;
            let [a, b] = machine.listed(PAIR, config).await;
            write(&b.store, 1, 1);
            write(&b.store, 0, 500 * KB);
            until(|| has(&a.store, 0)).await;
            let raw = a.store.by_bytes();
            let view = raw.revocable(raw.view());
            machine.network.cut(&id("a"), &id("b"));
            let inserted = b
                .store
                .update(&IDS, |ids| (0..=MAX_PUSH_EVENTS).all(|n| ids.insert(&n)));
            assert_eq!(inserted, Ok(true));
            // A collected tombstone forces a reconciliation, which is applied in one step.
            b.store.delete(&key(1)).unwrap();
            sleep(10 * SECOND).await;
            machine.network.heal(&id("a"), &id("b"));
            until(|| agree(&[&a, &b])).await;
            assert_eq!(view.get().is_some(), is_kept);
        }
    });
}

#[test]
fn removals_and_writers_wait_for_a_commit_while_memory_is_short() {
    simulate(async |machine| {
        let a = machine
            .start_on_disk("a", &["a"], with_ceiling(100 * MB))
            .await;
        machine.hang_disks();
        machine.set_resident(80 * MB);
        write(&a.store, 0, 100 * KB);
        expire_in(&a.store, 0, 10 * SECOND);
        sleep(60 * SECOND).await;
        assert!(in_use(&a.store) > 100 * KB);

        let ((), took) = timed(async {
            for _ in 0..800 {
                a.store.wait_for_room().await.unwrap();
                write(&a.store, 1, 1);
            }
        })
        .await;
        assert_eq!(took.as_secs(), 2, "the minimum is 320 writes per second");

        machine.set_resident(0);
        until(|| in_use(&a.store) < 100 * KB).await;
    });
}

#[test]
fn the_writes_of_peers_wait_for_a_hung_disk_while_memory_is_short() {
    simulate(async |machine| {
        let a = machine
            .start_on_disk("a", &PAIR, with_ceiling(100 * MB))
            .await;
        let b = machine.start("b", &PAIR, StoreConfig::default()).await;
        soon(a.store.ready()).await.unwrap();
        machine.hang_disks();
        machine.set_resident(80 * MB);
        write(&a.store, 0, 1);
        sleep(10 * SECOND).await;
        write(&b.store, 1, 1);
        sleep(10 * SECOND).await;
        assert!(!has(&a.store, 1));

        machine.set_resident(0);
        until(|| has(&a.store, 1)).await;
    });
}

#[test]
fn an_idle_cache_keeps_shrinking_while_memory_is_short() {
    simulate(async |machine| {
        let mut config = with_ceiling(100 * MB);
        config.cache = &[(0, "")];
        let node = Node::alone_with(config).await;
        machine.set_resident(80 * MB);
        (0..60).for_each(|n| write(&node.store, n, 10 * KB));
        sleep(5 * SECOND).await;
        assert!(in_use(&node.store) < 520 * KB);
    });
}

#[test]
fn a_cache_does_not_shrink_while_a_peer_is_behind() {
    simulate(async |machine| {
        let mut config = with_ceiling(100 * MB);
        config.cache = &[(0, "")];
        let a = machine.start("a", &PAIR, config).await;
        let _b = machine.start("b", &PAIR, StoreConfig::default()).await;
        sleep(SECOND).await;
        machine.tap("b").lock().frame_time = 50 * MILLISECOND;
        (0..240).for_each(|n| write(&a.store, n % 80, 10 * KB));
        for step in 0..30 {
            machine.set_resident(70 * MB + step * KB);
            sleep(SECOND / 10).await;
        }
        assert_eq!(a.store.by_bytes().evicted_keys(), 0);
        until(|| a.store.by_bytes().evicted_keys() > 0).await;
    });
}

#[test]
fn tombstones_do_not_wait_for_a_hung_disk_under_pressure() {
    simulate(async |machine| {
        let a = machine
            .start_on_disk("a", &["a"], with_ceiling(100 * MB))
            .await;
        (0..85).for_each(|n| write(&a.store, n, 10 * KB));
        a.store.persisted().await.unwrap();
        machine.hang_disks();
        a.store.delete(&key(0)).unwrap();
        let tombstones = || a.store.status().unwrap().replica.records;
        sleep(3 * SECOND).await;
        assert_eq!(tombstones(), 1);
        until(|| tombstones() == 0).await;
    });
}

#[test]
fn a_standby_keeps_expired_values_until_a_client_needs_room() {
    simulate(async |machine| {
        let [a, b] = machine.listed(PAIR, with_ceiling(100 * MB)).await;
        for n in 0..80 {
            write(&b.store, n, 10 * KB);
            expire_in(&b.store, n, 20 * SECOND);
        }
        until(|| agree(&[&a, &b])).await;
        machine.network.cut(&id("a"), &id("b"));
        sleep(120 * SECOND).await;
        assert!(in_use(&a.store) > 800 * KB);
        for _ in 0..60 {
            write(&a.store, 100, 1);
            sleep(SECOND).await;
        }
        assert!(in_use(&a.store) < 800 * KB);
    });
}

#[test]
fn records_that_a_value_never_expires_are_capped_by_the_limit() {
    simulate(async |machine| {
        let [a, _b] = machine.listed(PAIR, with_ceiling(100 * MB)).await;
        write(&a.store, 0, 1);
        expire_in(&a.store, 0, HOUR);
        let raw = a.store.by_bytes();
        let events_of_set = |n| {
            let key = key(n);
            let key = key.as_str().as_bytes();
            raw.write(
                WriteOptions::default(),
                |writing| {
                    let tx = writing.transaction;
                    tx.edit::<LwwRegister<String>>(key).set("x");
                    tx.begin_endless_life(key);
                    Ok::<_, UpdateError>(tx.events())
                },
                |_| {},
            )
        };
        assert_eq!(events_of_set(1), Ok(2));
        assert!((2..3000).any(|n| events_of_set(n) == Ok(1)));
    });
}

#[test]
fn a_transfer_that_makes_the_process_grow_is_abandoned() {
    simulate(async |machine| {
        let a = machine.start_first("a", &PAIR, with_ceiling(2 * MB)).await;
        (0..500).for_each(|n| write(&a.store, n, KB));
        machine.tap("b").lock().frame_time = 100 * MILLISECOND;
        let b = machine.start("b", &PAIR, StoreConfig::default()).await;
        sleep(2 * SECOND).await;
        (0..20).for_each(|n| write(&a.store, n, KB));
        for (percent, abandoned) in [(84, 0), (85, 1)] {
            machine.set_resident(2 * MB / 100 * percent);
            sleep(SECOND).await;
            assert_eq!(
                a.store.status().unwrap().replica.counts.sessions_broken,
                abandoned
            );
        }
        until(|| agree(&[&a, &b])).await;
    });
}

/// Restarts `a` behind a slow link, after `b` has replaced all data and collected the tombstones.
async fn restart_into_a_reconciliation(machine: &Machine) -> [Node; 2] {
    let mut impatient = StoreConfig::default();
    impatient.timing.away = SECOND;
    let a = machine.start_on_disk("a", &PAIR, with_ceiling(MB)).await;
    let b = machine.start("b", &PAIR, impatient).await;
    ready([&a, &b]).await;
    (0..400).for_each(|n| write(&b.store, n, KB));
    until(|| agree(&[&a, &b])).await;
    a.dd.stop().await.unwrap();
    drop(a);
    sleep(2 * SECOND).await;
    b.store.delete_all(&VALUES).unwrap();
    (1..600).for_each(|n| write(&b.store, n, KB));
    sleep(60 * SECOND).await;
    assert_eq!(b.store.status().unwrap().replica.records, 0);
    machine.tap("a").lock().frame_time = 150 * MILLISECOND;
    [machine.start_on_disk("a", &PAIR, with_ceiling(MB)).await, b]
}

#[test]
fn a_node_that_has_dropped_its_data_is_not_ready_without_it() {
    simulate(async |machine| {
        let [a, b] = restart_into_a_reconciliation(machine).await;
        let mut changes = a.store.subscribe(&key(1)).unwrap();
        assert!(!changes.next().await.unwrap().is_gone());
        let before = a.store.replica_id();
        machine.set_resident(MB);
        until(|| a.store.replica_id() != before).await;
        machine.set_resident(0);
        // Subscribers must not see values that lack the dropped data.
        sleep(SECOND).await;
        assert_eq!(a.store.delete(&key(1)), Err(StoreError::NotReady));
        assert!(changes.next().now_or_never().is_none());

        let _empty = machine.start("b", &PAIR, StoreConfig::default()).await;
        drop(b);
        sleep(60 * SECOND).await;
        assert!(!a.store.is_ready());
    });
}

#[test]
fn compaction_waits_while_a_second_copy_is_staged() {
    simulate(async |machine| {
        let [a, _b] = restart_into_a_reconciliation(machine).await;
        until(|| a.store.status().unwrap().transport.bytes_received > 400 * KB).await;
        let files = || Vec::from_iter(machine.disk("a").files().into_keys());
        let before = files();
        // Deleting half of the keys normally starts a compaction.
        for n in 0..220 {
            assert_eq!(a.store.delete(&key(n)), Ok(true));
        }
        a.store.persisted().await.unwrap();
        assert_eq!(files(), before);

        // A compaction on request does not wait.
        a.store.compact().unwrap();
        a.store.persisted().await.unwrap();
        assert_ne!(files(), before);
    });
}

#[test]
fn the_subscriber_counts_of_an_older_member_are_not_relied_on() {
    for is_old in [false, true] {
        simulate(async |machine| {
            machine.tap("a").lock().hides_subscriber_counts = is_old;
            let [a, _b] = machine.listed(["a", "b"], StoreConfig::default()).await;
            sleep(SECOND).await;
            assert_eq!(a.store.by_bytes().knows_all_subscribers(), !is_old);
        });
    }
}
