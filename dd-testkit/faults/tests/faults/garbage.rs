//! Which expired values and tombstones a node frees without some of the members.

use dd_fault_test::{Scenario, Script};
use dd_store::{Consistency, ExpiredValuesKept, Store};

use crate::memory::{fill, small_store, tombstones, used_percent};
use crate::numbered;

/// Returns the commands that create `count` sessions of 1 kB.
fn sessions(batch: u64, count: u64, ttl_secs: u64) -> String {
    let value = "x".repeat(1000);
    numbered(
        count,
        &format!("SET session:{batch}:{{}} {value} EX {ttl_secs}"),
    )
}

async fn count_keys(cluster: &Script, node: usize, prefix: &str) -> usize {
    cluster
        .call(node, &format!("KEYS {prefix}:*"))
        .await
        .array()
        .len()
}

/// Keeps writing on `node`, because an idle node frees no expired values.
async fn stay_busy(cluster: &Script, node: usize, seconds: u64) {
    for second in 0..seconds {
        cluster.call(node, &format!("SET clock {second}")).await;
        cluster.wait(1).await;
    }
}

fn sessions_beside_cache() -> Scenario {
    small_store().configure(|config| config.cache = &[(0, "page:")])
}

#[test]
fn a_minority_with_new_or_emptied_nodes_keeps_extended_sessions() {
    for has_new_nodes in [true, false] {
        small_store().run(async |cluster| {
            fill(cluster, 0, "data", 75).await;
            cluster.call(0, &sessions(0, 20, 10)).await;
            cluster.settle().await;
            cluster.isolate(&[2, 3, 4]);
            cluster
                .call(0, &numbered(20, "EXPIRE session:0:{} 3600"))
                .await;
            let confirm = async |store: &Store| store.confirmed(Consistency::majority()).await;
            assert_eq!(cluster.with_store(0, confirm).await, Ok(()));
            if has_new_nodes {
                cluster.start(3);
                cluster.start(4);
            } else {
                cluster.wipe(1);
                cluster.isolate(&[0]);
                cluster.start(1);
            }
            stay_busy(cluster, 2, 30).await;
            cluster.heal();
            cluster.settle().await;
            assert_eq!(count_keys(cluster, 2, "session").await, 20);
        });
    }
}

/// `docs/memory.md` describes this cost of counting votes.
#[test]
fn expired_values_stay_while_one_member_is_dead_and_another_has_no_vote() {
    small_store().run(async |cluster| {
        cluster.call(0, &sessions(0, 700, 10)).await;
        cluster.settle().await;
        cluster.crash(2);
        cluster.crash(1);
        cluster.start(1);
        stay_busy(cluster, 0, 30).await;
        assert!(used_percent(cluster, 0).await >= 70);
        let status = cluster.with_store(0, async |store| store.status()).await;
        let reason = status.expect("the store is running").expired_values_kept;
        assert_eq!(reason, Some(ExpiredValuesKept::Minority));

        cluster.remove(0, 2);
        stay_busy(cluster, 0, 3).await;
        assert!(used_percent(cluster, 0).await < 30);
    });
}

#[test]
fn a_cache_keeps_its_size_beside_expiring_sessions_after_a_crash() {
    sessions_beside_cache().run(async |cluster| {
        let mut sizes = Vec::new();
        for second in 0..50 {
            if second == 16 {
                cluster.crash(2);
            }
            cluster.call(0, &sessions(second, 25, 10)).await;
            fill(cluster, 0, &format!("page:{second}"), 6).await;
            cluster.wait(1).await;
            sizes.push(count_keys(cluster, 0, "page").await);
        }
        let is_kept = sizes[25..].iter().all(|size| 10 * size >= 7 * sizes[15]);
        assert!(is_kept, "{sizes:?}");
    });
}

/// `docs/memory.md` describes this cost of keeping the cache.
#[test]
fn a_full_cache_deletes_the_sessions_that_only_a_cut_off_node_has_extended() {
    sessions_beside_cache().run(async |cluster| {
        fill(cluster, 0, "page", 100).await;
        cluster.call(0, &sessions(0, 2, 10)).await;
        cluster.settle().await;
        cluster.isolate(&[2]);
        for (node, session) in [(0, 0), (2, 1)] {
            let extend = format!("EXPIRE session:0:{session} 3600");
            assert_eq!(cluster.call(node, &extend).await.item(), 1);
        }
        stay_busy(cluster, 0, 20).await;
        stay_busy(cluster, 2, 5).await;
        cluster.heal();
        cluster.settle().await;
        assert_eq!(cluster.call(2, "EXISTS session:0:0").await.item(), 1);
        assert_eq!(cluster.call(2, "EXISTS session:0:1").await.item(), 0);
    });
}

#[test]
fn a_member_that_answers_late_does_not_stop_expiry() {
    small_store().run(async |cluster| {
        fill(cluster, 0, "data", 65).await;
        cluster.settle().await;
        cluster.throttle(0, 2, 3000);
        cluster.throttle(1, 2, 3000);
        // `call` fails if a write is refused.
        for second in 0..60 {
            cluster.call(0, &sessions(second, 15, 1)).await;
            cluster.wait(1).await;
        }
    });
}

/// Counts requests on node 1 in short-lived keys, and checks that the tombstones on node 0 stay
/// bounded.
async fn count_requests(cluster: &Script) {
    for second in 0..40 {
        let count = format!("INCR rate:{second}:{{}}\nEXPIRE rate:{second}:{{}} 1");
        cluster.call(1, &numbered(25, &count)).await;
        cluster.wait(1).await;
    }
    let status = cluster.with_store(0, async |store| store.status()).await;
    let waiting = status
        .expect("the store is running")
        .records_awaited
        .of_counters;
    assert!(
        waiting < 250,
        "{waiting} of {} tombstones",
        tombstones(cluster, 0).await
    );
}

#[test]
fn counter_tombstones_are_collected_across_a_broken_link() {
    small_store().run(async |cluster| {
        fill(cluster, 0, "data", 70).await;
        cluster.settle().await;
        cluster.cut(0, 1);
        count_requests(cluster).await;
    });
}

#[test]
fn counter_tombstones_do_not_wait_for_a_loading_member() {
    small_store().run(async |cluster| {
        fill(cluster, 0, "data", 70).await;
        cluster.call(0, "DEL data:0").await;
        cluster.settle().await;
        cluster.wipe(2);
        cluster.throttle(0, 2, 15_000);
        cluster.throttle(1, 2, 15_000);
        cluster.start(2);
        count_requests(cluster).await;
        assert!(!cluster.is_ready(2));
    });
}
