//! A node that has missed a deadline, or its extension, destroys no confirmed data.

use std::time::Duration;

use dd_extension::types::{LwwRegister, OrSet, PnCounter};
use dd_extension::{Consistency, Key, Store, StoreConfig, StoreError};
use dd_testkit::TestCluster;
use tokio::time::sleep;

use crate::node::soon;

const BAN: Key<LwwRegister<String>> = Key::new("ban");
const MUTED: Key<OrSet<String>> = Key::new("muted");
const CALLS: Key<PnCounter> = Key::new("calls");
const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(3);
const HOUR: Duration = Duration::from_secs(3600);
const UNCONFIRMED: Option<StoreError> = Some(StoreError::ExpiryUnconfirmed);

type Nodes = TestCluster<StoreConfig>;

async fn with_latency(latency: Duration) -> (Nodes, Store, Store) {
    let cluster = TestCluster::realistic(StoreConfig::default()).latency(latency);
    let cluster = cluster.start().await;
    cluster.converged().await;
    // Let all nodes get their votes.
    sleep(5 * SECOND).await;
    let [a, c] = ["a", "c"].map(|node| cluster.store(node));
    (cluster, a, c)
}

/// Returns nodes `a` and `c`. The latter is cut off, and has missed that `MUTED` was extended.
async fn with_missed_extension() -> (Nodes, Store, Store) {
    let (mut cluster, a, c) = with_latency(15 * MS).await;
    a.update_with_ttl(&MUTED, TTL, |it| it.insert("ann"))
        .unwrap();
    a.update_with_ttl(&BAN, TTL, |it| it.set("old")).unwrap();
    sleep(SECOND).await;
    cluster.isolate("c");
    assert_eq!(a.expire_at(&MUTED, Some(a.now() + HOUR)), Ok(true));
    a.confirmed(Consistency::majority()).await.unwrap();
    sleep(TTL).await;
    (cluster, a, c)
}

fn muted(store: &Store) -> Vec<String> {
    store.read(&MUTED, |it| it.iter().collect()).unwrap()
}

/// Counts a call in a window of the length `window`, as a rate limit with a fixed key does.
fn count_call(store: &Store, window: Duration) -> Result<(), StoreError> {
    let end = store.now() + window;
    store.update_together(|tx| {
        let is_first = tx.view(&CALLS).value() == 0;
        tx.edit(&CALLS).add(1);
        if is_first {
            tx.expire_at(&CALLS, Some(end));
        }
    })
}

/// Counts calls for 20 s, and returns how many have failed.
async fn refused_calls(store: &Store, window: Duration) -> usize {
    let mut refused = 0;
    for _ in 0..1000 {
        refused += usize::from(count_call(store, window).is_err());
        sleep(20 * MS).await;
    }
    refused
}

async fn frames_per_minute(store: &Store) -> u64 {
    let sent = || store.status().unwrap().transport.frames_sent;
    let before = sent();
    sleep(60 * SECOND).await;
    sent() - before
}

#[tokio::test(start_paused = true)]
async fn a_later_deadline_wins_even_if_it_changes_nothing_locally() {
    // Whether the key had that deadline before, and whether it never ends.
    for (is_repeated, is_endless) in [(false, true), (true, true), (true, false)] {
        let (cluster, a, c) = with_latency(15 * MS).await;
        let deadline = (!is_endless).then(|| a.now() + HOUR);
        let ban_for_good = || {
            a.update_together(|tx| {
                tx.edit(&BAN).set("for good");
                tx.expire_at(&BAN, deadline)
            })
        };
        if is_repeated {
            c.update_with_ttl(&BAN, HOUR / 2, |it| it.set("first"))
                .unwrap();
            cluster.converged().await;
            assert_eq!(ban_for_good(), Ok(true));
            sleep(100 * MS).await;
        }
        c.update_with_ttl(&BAN, TTL, |it| it.set("briefly"))
            .unwrap();
        sleep(10 * MS).await;
        assert_eq!(ban_for_good(), Ok(true));
        sleep(10 * TTL).await;
        for store in [a.clone(), c] {
            assert_eq!(store.value(&BAN).unwrap().as_deref(), Some("for good"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_update_on_a_lagging_node_does_not_erase_an_extended_set() {
    let (mut cluster, a, c) = with_missed_extension().await;
    let errors = [
        c.update(&MUTED, |it| it.insert("bob")).err(),
        c.update(&MUTED, |it| it.remove("ann")).err(),
        c.update_with_ttl(&MUTED, HOUR, |it| it.insert("bob")).err(),
        // A register would also clear the set that shares its key.
        c.update(&Key::<LwwRegister<u8>>::new("muted"), |it| it.set(&1))
            .err(),
    ];
    assert_eq!(errors, [UNCONFIRMED; _]);
    assert_eq!(c.update(&BAN, |it| it.set("new")), Ok(()));
    cluster.heal();
    cluster.converged().await;
    c.update(&MUTED, |it| it.insert("bob")).unwrap();
    cluster.converged().await;
    assert_eq!(muted(&a), ["ann", "bob"]);
}

#[tokio::test(start_paused = true)]
async fn a_caller_can_delete_an_unconfirmed_key_to_start_over() {
    let (_cluster, _, c) = with_missed_extension().await;
    let started_over = c.update_together(|tx| {
        tx.delete(&MUTED);
        tx.edit(&MUTED).insert("bob")
    });
    assert_eq!(
        (started_over, muted(&c)),
        (Ok(true), vec!["bob".to_owned()])
    );
}

#[tokio::test(start_paused = true)]
async fn a_cut_off_node_reuses_the_keys_that_it_has_created_since() {
    let (mut cluster, a, c) = with_latency(15 * MS).await;
    a.update(&MUTED, |it| it.insert("ann")).unwrap();
    cluster.converged().await;
    cluster.isolate("c");
    sleep(20 * SECOND).await;
    assert_eq!(refused_calls(&c, TTL).await, 0);

    // All entries of this set are now the node's own, but the others still have the element.
    c.update_with_ttl(&MUTED, TTL, |it| it.insert("ann"))
        .unwrap();
    sleep(2 * TTL).await;
    assert_eq!(c.update(&MUTED, |it| it.insert("bob")).err(), UNCONFIRMED);
}

#[tokio::test(start_paused = true)]
async fn a_cut_off_node_reuses_a_key_whose_ttl_was_a_second() {
    let (mut cluster, _, c) = with_latency(15 * MS).await;
    c.update(&CALLS, |it| it.add(1)).unwrap();
    cluster.converged().await;
    cluster.isolate("c");
    // At most one of these times is a whole millisecond.
    for _ in 0..2 {
        tokio::time::advance(10 * SECOND + MS / 3).await;
        assert_eq!(c.update_with_ttl(&CALLS, SECOND, |it| it.add(1)), Ok(()));
        sleep(2 * SECOND).await;
        assert_eq!(c.update(&CALLS, |it| it.add(1)), Ok(()));
        cluster.heal();
        cluster.converged().await;
        cluster.isolate("c");
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_a_peer_may_have_received_is_protected_again() {
    let (mut cluster, _, c) = with_latency(15 * MS).await;
    cluster.isolate("c");
    sleep(20 * SECOND).await;
    count_call(&c, 60 * SECOND).unwrap();
    cluster.heal();
    cluster.converged().await;
    cluster.isolate("c");
    sleep(60 * SECOND).await;
    assert_eq!(count_call(&c, TTL).err(), UNCONFIRMED);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_ready_updates_a_key_that_expired_before_it_started() {
    let (mut cluster, a, _) = with_latency(15 * MS).await;
    count_call(&a, TTL).unwrap();
    sleep(SECOND).await;
    // The expired value stays while a member that has it is down.
    cluster.crash("b");
    sleep(2 * TTL).await;
    cluster.join("d").await;
    let d = cluster.store("d");
    soon(d.ready()).await.unwrap();
    assert_eq!(count_call(&d, TTL), Ok(()));
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_healthy_node_refuses_no_update_of_an_expired_key() {
        for (latency, window) in [(1, 100), (1, 1100), (15, 3000), (300, 1100), (300, 3000)] {
            let (_cluster, a, _) = with_latency(latency * MS).await;
            let refused = refused_calls(&a, window * MS).await;
            assert_eq!(refused, 0, "latency {latency} ms, window {window} ms");
        }
        let (mut cluster, a, _) = with_latency(15 * MS).await;
        cluster.crash("c");
        assert_eq!(refused_calls(&a, TTL).await, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_store_makes_no_reads_for_far_or_long_passed_deadlines() {
        let mut frames = Vec::new();
        for has_deadlines in [false, true] {
            let (mut cluster, a, _) = with_latency(15 * MS).await;
            if has_deadlines {
                count_call(&a, TTL).unwrap();
                a.update_with_ttl(&MUTED, HOUR, |it| it.insert("ann"))
                    .unwrap();
            }
            sleep(SECOND).await;
            cluster.crash("c");
            sleep(120 * SECOND).await;
            frames.push(frames_per_minute(&a).await);
        }
        // Anti-entropy picks its peers at random.
        assert!(frames[1] <= frames[0] + 10, "{frames:?}");
    }
}
