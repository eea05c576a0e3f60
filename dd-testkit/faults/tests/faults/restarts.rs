//! What a cluster still knows and holds after all its nodes have restarted.

use std::time::Duration;

use dd_fault_test::{Scenario, Script, Value};
use dd_host::inherit;
use dd_store::types::PnCounter;
use dd_store::{Consistency, Key, Member, MemberState, ProblemKind, Store};

const CART: Key<PnCounter> = Key::new("cart");

async fn restart(cluster: &mut Script, nodes: &[usize]) {
    for &node in nodes {
        cluster.stop(node).await;
        cluster.start(node);
        cluster.settle().await;
    }
}

/// Returns node 0's view of `node`.
async fn member(cluster: &Script, node: usize) -> Member {
    let status = cluster.with_store(0, async |store| store.status()).await;
    status
        .expect("the store is running")
        .members
        .swap_remove(node)
}

/// Writes a cart that expires after 15 s.
async fn fill_cart(cluster: &Script) {
    let ttl = Duration::from_secs(15);
    let write = async |store: &Store| store.update_with_ttl(&CART, ttl, |items| items.add(1));
    let written = cluster.with_store(0, write).await;
    written.expect("the store accepts writes");
}

/// Returns whether node 2 may return, and what node 0 still stores of the expired cart. Node 2 may
/// have extended that.
async fn removal(cluster: &Script) -> (bool, i128) {
    let stored = async |store: &Store| {
        let snapshot = store.by_bytes().view();
        let values = snapshot.values(0);
        values.view::<PnCounter>(CART.as_str().as_bytes()).value()
    };
    let items = cluster.with_store(0, stored).await;
    (member(cluster, 2).await.may_return, items)
}

#[test]
fn a_lost_member_is_replaced_after_a_rolling_restart() {
    Scenario::new(3).run(async |cluster| {
        cluster.wait(5).await;
        cluster.crash(2);
        cluster.wait(15).await;
        restart(cluster, &[0, 1]).await;
        cluster.start(3);
        cluster.wait(65).await;
        assert_eq!(member(cluster, 2).await.state, MemberState::Removed);

        // Two of three members are a majority.
        cluster.crash(1);
        cluster.call(0, "SET key 1").await;
        let majority = Consistency::majority();
        let confirmed = cluster.with_store(0, async |store| store.confirmed(majority).await);
        confirmed.await.unwrap();
    });
}

#[test]
fn a_cut_off_member_of_four_is_removed_and_returns_with_its_writes() {
    Scenario::new(3).run(async |cluster| {
        cluster.start(3);
        cluster.wait(20).await;
        cluster.isolate(&[2]);
        cluster.call(2, "SET unsent 1").await;
        cluster.wait(15).await;
        for node in [0, 1, 3] {
            cluster.stop(node).await;
            cluster.start(node);
            cluster.wait(5).await;
        }
        cluster.wait(70).await;
        let removed = member(cluster, 2).await;
        assert_eq!(removed.state, MemberState::Removed);
        assert!(removed.may_return, "its writes must not be sealed");
        cluster.heal();
        cluster.wait(15).await;
        assert_eq!(member(cluster, 2).await.state, MemberState::Up);
        assert_eq!(cluster.call(0, "GET unsent").await.item(), 1);
    });
}

#[test]
fn a_removal_ends_although_no_process_outlasts_its_grace_period() {
    let scenario = Scenario::new(3).grace_period(Duration::from_secs(150));
    scenario.run(async |cluster| {
        fill_cart(cluster).await;
        cluster.settle().await;
        cluster.crash(2);
        cluster.wait(12).await;
        cluster.remove(0, 2);

        // A crash keeps the first minute, and a graceful stop all of the next 50 s. The time in
        // which no node runs does not count.
        cluster.wait(65).await;
        (0..2).for_each(|node| cluster.crash(node));
        cluster.wait(200).await;
        (0..2).for_each(|node| cluster.start(node));
        cluster.wait(50).await;
        restart(cluster, &[0, 1]).await;
        cluster.wait(20).await;
        assert_eq!(removal(cluster).await, (true, 1));
        cluster.wait(35).await;
        assert_eq!(removal(cluster).await, (false, 0));
    });
}

#[test]
fn a_removal_ends_although_every_node_restarts_empty() {
    let scenario = Scenario::new(3).grace_period(Duration::from_secs(100));
    scenario.run(async |cluster| {
        fill_cart(cluster).await;
        cluster.settle().await;
        cluster.crash(2);
        cluster.start(3);
        cluster.wait(12).await;
        cluster.remove(0, 2);
        cluster.wait(30).await;
        for node in [0, 1, 3] {
            cluster.wipe(node);
            cluster.start(node);
            cluster.wait(15).await;
        }
        for (seconds, expected) in [(20, (true, 1)), (15, (false, 0))] {
            cluster.wait(seconds).await;
            assert_eq!(removal(cluster).await, expected);
        }
    });
}

#[test]
fn full_disks_are_reported_and_a_rolling_restart_keeps_the_writes() {
    Scenario::new(3).run(async |cluster| {
        let is_reported = async |cluster: &Script, node| {
            let problems = cluster
                .with_store(node, async |store| store.problems())
                .await;
            let mut kinds = problems.unwrap().into_iter().map(|problem| problem.kind);
            kinds.any(|kind| kind == ProblemKind::NoMemberPersists)
        };
        for node in 0..3 {
            let publish = cluster.with_store(node, async |store| {
                let store = store.clone();
                tokio::spawn(inherit(async move { store.publish_profile().await }));
            });
            publish.await;
        }
        cluster.wait(6).await;
        for full in 0..3 {
            cluster.fill_disk(full);
            cluster.call(0, "INCR count").await;
            cluster.wait(10).await;
            for node in 0..3 {
                assert_eq!(is_reported(cluster, node).await, full == 2, "n{node}");
            }
            cluster.wait(2).await;
            for node in 0..3 {
                let reply = cluster.try_call(node, "SET spare 1").await;
                let is_refused = matches!(&reply, Value::Error(it) if it.starts_with("MISCONF"));
                assert_eq!(is_refused, full == 2, "n{node}: {reply:?}");
            }
        }
        assert_eq!(cluster.call(0, "DEL spare").await.item(), 1);
        for node in 0..3 {
            cluster.stop(node).await;
            cluster.start(node);
            cluster.fill_disk(node);
            cluster.wait(5).await;
            assert_eq!(cluster.call(node, "GET count").await.text(), "3");
        }
        for node in 0..3 {
            cluster.repair_disk(node).await;
            assert!(!is_reported(cluster, node).await, "n{node}");
            cluster.wait(1).await;
            cluster.call(node, "SET spare 2").await;
        }
    });
}
