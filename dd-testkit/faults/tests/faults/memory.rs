//! The steps that `docs/design/memory-policy.md` promises when memory is short.

use std::time::Duration;

use dd_fault_test::{Scenario, Script, Value};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::sleep;

use crate::numbered;

const LIMIT: u64 = 1_000_000;

pub(crate) fn small_store() -> Scenario {
    Scenario::new(3).memory_limit(LIMIT)
}

fn cache() -> Scenario {
    small_store().configure(|config| config.cache = &[(0, "")])
}

/// Writes values under `prefix` that take `percent` of the limit.
pub(crate) async fn fill(cluster: &Script, node: usize, prefix: &str, percent: u64) {
    let value = "x".repeat(LIMIT as usize / 200);
    for set in numbered(2 * percent, &format!("SET {prefix}:{{}} {value}")).lines() {
        cluster.call(node, set).await;
    }
}

pub(crate) async fn used_percent(cluster: &Script, node: usize) -> u64 {
    let used = cluster.with_store(node, async |store| store.by_bytes().memory_in_use());
    used.await.expect("the store has a limit") * 100 / LIMIT
}

pub(crate) async fn tombstones(cluster: &Script, node: usize) -> usize {
    let status = cluster.with_store(node, async |store| store.status());
    status.await.expect("the store is running").replica.records
}

/// Creates and deletes 400 keys under `prefix` on node 0, and leaves time to collect them.
async fn churn(cluster: &Script, prefix: u64) {
    cluster
        .call(0, &numbered(400, &format!("SET {prefix}:{{}} 1")))
        .await;
    cluster
        .call(0, &numbered(400, &format!("DEL {prefix}:{{}}")))
        .await;
    cluster.wait(5).await;
}

fn is_out_of_memory(reply: &Value) -> bool {
    matches!(reply, Value::Error(error) if error.starts_with("OOM"))
}

#[test]
fn tombstones_for_a_crashed_member_stay_within_their_budget() {
    small_store().run(async |cluster| {
        cluster.crash(2);
        churn(cluster, 0).await;
        assert!(tombstones(cluster, 0).await >= 400);
        for round in 1..5 {
            churn(cluster, round).await;
        }
        // The budget is a tenth of the limit, at 100 bytes each.
        for node in [0, 1] {
            let kept = tombstones(cluster, node).await;
            assert!(kept <= 1000, "n{node} keeps {kept} tombstones");
        }
    });
}

#[test]
fn pressure_begins_earlier_from_half_of_the_ceiling() {
    small_store().run(async |cluster| {
        fill(cluster, 0, "data", 45).await;
        cluster.settle().await;
        cluster.crash(2);
        cluster.set_resident_percent(0, 49);
        cluster.set_resident_percent(1, 50);
        churn(cluster, 0).await;
        cluster.wait(10).await;
        assert!(tombstones(cluster, 0).await >= 400);
        assert_eq!(tombstones(cluster, 1).await, 0);
    });
}

#[test]
fn a_cache_shrinks_near_the_ceiling_and_grows_again() {
    cache().run(async |cluster| {
        for (resident, seconds, expected) in
            [(69, 10, 80..=90), (82, 10, 40..=50), (0, 210, 80..=90)]
        {
            cluster.set_resident_percent(0, resident);
            cluster.wait(1).await;
            fill(cluster, 0, "old", 100).await;
            cluster.wait(seconds).await;
            fill(cluster, 0, "new", 100).await;
            cluster.wait(3).await;
            let used = used_percent(cluster, 0).await;
            assert!(expected.contains(&used), "{used} % used at {resident} %");
        }
    });
}

#[test]
fn large_writes_are_refused_before_small_ones() {
    Scenario::new(3).run(async |cluster| {
        let large = "SETRANGE large 300000 x";
        for (resident, expected) in [
            (79, [false, false]),
            (80, [true, false]),
            (89, [true, false]),
            (90, [true, true]),
        ] {
            cluster.set_resident_percent(0, resident);
            cluster.wait(2).await;
            let replies = [
                cluster.try_call(0, large).await,
                cluster.try_call(0, "INCR small").await,
            ];
            assert_eq!(
                replies.each_ref().map(is_out_of_memory),
                expected,
                "at {resident} %"
            );
        }
    });
}

#[test]
fn a_node_with_a_hung_disk_postpones_its_peers_writes_near_the_ceiling() {
    Scenario::new(3).run(async |cluster| {
        cluster.hang_disk(0);
        cluster.call(0, "SET key 0").await;
        for resident in [79, 80] {
            cluster.set_resident_percent(0, resident);
            cluster.wait(8).await;
            cluster.call(1, &format!("SET key {resident}")).await;
            cluster.wait(1).await;
            assert_eq!(cluster.call(0, "GET key").await.item(), 79);
        }
        cluster.repair_disk(0).await;
        cluster.settle().await;
        assert_eq!(cluster.call(0, "GET key").await.item(), 80);
    });
}

#[test]
fn a_merge_of_two_full_caches_keeps_part_of_them() {
    cache().run(async |cluster| {
        cluster.isolate(&[0]);
        cluster.wait(12).await;
        fill(cluster, 0, "minority", 100).await;
        fill(cluster, 1, "majority", 100).await;
        cluster.heal();
        cluster.settle().await;
        // At worst, each of the three nodes evicts its own choice of half the keys.
        for node in 0..3 {
            let used = used_percent(cluster, node).await;
            assert!((20..=90).contains(&used), "n{node} uses {used} %");
        }
    });
}

/// Reads `count` pages under `prefix` on node 0, writes those that are missing, and returns their
/// number. The cache holds about 400 pages.
async fn visit(cluster: &Script, prefix: &str, count: u64) -> u64 {
    let (page, mut misses) = ("x".repeat(2000), 0);
    for n in 0..count {
        if cluster
            .call(0, &format!("STRLEN {prefix}:{n}"))
            .await
            .item()
            == 0
        {
            cluster.call(0, &format!("SET {prefix}:{n} {page}")).await;
            misses += 1;
        }
    }
    cluster.wait(1).await;
    misses
}

#[test]
fn a_cache_adapts_to_a_new_key_prefix_while_a_member_is_down() {
    cache().run(async |cluster| {
        for _ in 0..16 {
            visit(cluster, "v1", 280).await;
        }
        cluster.crash(2);
        let mut misses = 0;
        for _ in 0..6 {
            misses += visit(cluster, "v2", 280).await;
        }
        assert!(misses <= 2 * 280, "{misses} misses");
    });
}

#[test]
fn a_cache_that_restarts_with_a_lower_limit_refuses_no_session() {
    [1, 3].into_iter().for_each(restart_with_a_lower_limit);
}

fn restart_with_a_lower_limit(nodes: usize) {
    let scenario = Scenario::new(nodes).memory_limit(3 * LIMIT);
    let scenario = scenario.configure(|config| config.cache = &[(0, "page:")]);
    scenario.run(async |cluster| {
        for part in 0..20 {
            let pages = numbered(1000, &format!("SET page:{part}:{{}} {:050} EX 9000", 0));
            cluster.call(0, &pages).await;
        }
        cluster.settle().await;
        cluster.stop(0).await;
        cluster.set_memory_limit(0, LIMIT / 2);
        cluster.start(0);
        cluster.until_ready(0).await;
        cluster.call(0, "SET session 1 EX 9000").await;
        assert!(used_percent(cluster, 0).await <= 50);
        cluster.settle().await;
        assert_eq!(cluster.call(nodes - 1, "GET session").await.item(), 1);
    });
}

/// Connects to node 0, and requests `megabytes` more than the connection's buffers hold.
async fn request_large_reply(cluster: &Script, setup: &str, megabytes: usize) -> DuplexStream {
    let mut stream = cluster.connect(0);
    let keys = " large".repeat(168 + 10 * megabytes);
    let commands = format!("{setup}\r\nMGET{keys}\r\n");
    stream
        .write_all(commands.as_bytes())
        .await
        .expect("the node reads its input");
    stream
}

async fn is_connected(cluster: &Script, name: &str) -> bool {
    let clients = cluster.call(0, "CLIENT LIST").await;
    clients.text().contains(&format!(" name={name} "))
}

#[test]
fn a_cache_disconnects_clients_that_do_not_read_instead_of_shrinking() {
    let scenario = small_store().configure(|config| config.cache = &[(0, "page:")]);
    scenario.run(async |cluster| {
        cluster.call(0, "SETRANGE large 99999 x").await;
        fill(cluster, 0, "page", 100).await;
        let _stalled = request_large_reply(cluster, "CLIENT SETNAME stalled", 1).await;
        let exempt = "CLIENT NO-EVICT ON\r\nCLIENT SETNAME exempt";
        let _exempt = request_large_reply(cluster, exempt, 1).await;
        let mut slow = request_large_reply(cluster, "CLIENT SETNAME slow", 5).await;
        cluster.set_resident_percent(0, 69);
        cluster.wait(5).await;
        assert!(is_connected(cluster, "stalled").await);

        for tenth in 0..20 {
            // The process is large for as long as it holds the stalled client's reply.
            let is_held = is_connected(cluster, "stalled").await;
            cluster.set_resident_percent(0, if is_held && tenth > 0 { 85 } else { 70 });
            slow.read_exact(&mut vec![0; 100_000]).await.unwrap();
            sleep(Duration::from_millis(100)).await;
        }
        for (name, stays) in [("stalled", false), ("exempt", true), ("slow", true)] {
            assert_eq!(is_connected(cluster, name).await, stays, "{name}");
        }
        let used = used_percent(cluster, 1).await;
        assert!(used >= 80, "{used} % used");
        cluster.set_resident_percent(0, 0);
    });
}

#[test]
fn a_client_that_does_not_read_stays_unless_it_displaces_a_cache() {
    // The reply is within the quota of a large cache.
    for scenario in [small_store(), cache().memory_limit(200 * LIMIT)] {
        scenario.run(async |cluster| {
            cluster.call(0, "SETRANGE large 99999 x").await;
            let _stalled = request_large_reply(cluster, "CLIENT SETNAME stalled", 1).await;
            cluster.wait(1).await;
            cluster.set_resident_percent(0, 85);
            cluster.wait(5).await;
            assert!(is_connected(cluster, "stalled").await);
            cluster.set_resident_percent(0, 0);
        });
    }
}

#[test]
fn a_cache_near_its_ceiling_only_disconnects_clients_if_that_frees_much() {
    for (limit, stays) in [(LIMIT, false), (200 * LIMIT, true)] {
        cache().memory_limit(limit).run(async |cluster| {
            cluster.call(0, "SETRANGE large 99999 x").await;
            let _client = request_large_reply(cluster, "CLIENT SETNAME large", 1).await;
            cluster.wait(1).await;
            cluster.set_resident_percent(0, 92);
            // This is too short for the client to count as stalled.
            sleep(Duration::from_millis(300)).await;
            assert_eq!(is_connected(cluster, "large").await, stays);
            cluster.set_resident_percent(0, 0);
        });
    }
}
