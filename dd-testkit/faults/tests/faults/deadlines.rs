//! Pauses and partitions across the deadline of a key. The workload makes most of the checks.

use std::time::Duration;

use dd_fault_test::{Connection, Scenario, Script, Value};
use tokio::time::Instant;

use crate::numbered;

#[test]
fn a_node_that_is_paused_across_a_deadline_keeps_extended_keys() {
    Scenario::new(3).run(async |cluster| {
        cluster.start_workload("extensions");
        // The longer pause outlasts the connections.
        for (node, seconds) in [(2, 4), (0, 13)] {
            cluster.wait(6).await;
            cluster.pause(node);
            cluster.wait(seconds).await;
            cluster.resume(node);
        }
        cluster.wait(3).await;
    });
}

#[test]
fn the_first_write_on_a_machine_that_was_frozen_keeps_an_extended_key() {
    Scenario::new(3).run(async |cluster| {
        cluster.call(0, "HSET cart user ann\nEXPIRE cart 3").await;
        cluster.wait(1).await;
        cluster.pause(2);
        cluster.isolate(&[2]);
        cluster.call(0, "EXPIRE cart 1000").await;
        cluster.wait(4).await;
        cluster.heal();
        cluster.resume(2);
        cluster.call(2, "HSET cart pear 1").await;
        cluster.settle().await;
        assert_eq!(cluster.call(0, "HLEN cart").await.item(), 2);
    });
}

#[test]
fn an_emptied_member_does_not_make_a_stale_node_believe_a_deadline() {
    Scenario::new(3).run(async |cluster| {
        cluster.call(0, "HSET cart user ann\nEXPIRE cart 5").await;
        cluster.settle().await;
        cluster.isolate(&[2]);
        cluster.call(0, "EXPIRE cart 1000").await;
        assert_eq!(cluster.call(0, "WAIT 1 1000").await.item(), 1);
        cluster.wipe(1);
        cluster.isolate(&[0]);
        cluster.start(1);
        cluster.wait(4).await;
        // Only node 0 has the extension, and it answers last.
        cluster.heal();
        cluster.call(2, "HSET cart pear 1").await;
        cluster.settle().await;
        assert_eq!(cluster.call(0, "HLEN cart").await.item(), 2);
    });
}

#[test]
fn a_node_that_is_cut_off_across_a_deadline_announces_only_expired_keys() {
    Scenario::new(3).run(async |cluster| {
        cluster.start_workload("extensions");
        cluster.wait(4).await;
        cluster.isolate(&[2]);
        cluster.wait(12).await;
        // With a member down, expired values are not deleted, which would announce them too.
        cluster.crash(1);
        cluster.heal();
        cluster.wait(8).await;
    });
}

#[test]
fn only_the_first_write_to_an_expired_key_waits_on_a_cut_off_node() {
    Scenario::new(3).run(async |cluster| {
        cluster.call(0, &numbered(15, "SET count:{} 5 EX 3")).await;
        cluster.isolate(&[0]);
        cluster.wait(3).await;
        let mut waited = Duration::ZERO;
        for key in 0..15 {
            cluster.wait(1).await;
            let start = Instant::now();
            let count = cluster.call(0, &format!("INCR count:{key}")).await;
            assert_eq!(count.item(), 1);
            waited += start.elapsed();
        }
        assert_eq!(waited, Duration::from_secs(2));
    });
}

#[test]
fn a_key_that_is_written_right_after_a_clock_is_set_back_keeps_its_ttl() {
    Scenario::new(3).run(async |cluster| {
        cluster.set_clock(2, 3000);
        cluster.wait(30).await;
        cluster.set_clock(2, 0);
        cluster.call(2, "SET session ann EX 100").await;
        cluster.wait(15).await;
        for node in 0..3 {
            let ttl = cluster.call(node, "TTL session").await.integer();
            assert!((80..=90).contains(&ttl), "n{node}: {ttl}");
        }
    });
}

/// Writes `token` with a TTL of `seconds`, and restarts `side` behind a partition.
async fn restart_apart(cluster: &Script, side: &[usize], seconds: u64) {
    cluster.call(1, &format!("SET token a EX {seconds}")).await;
    cluster.wait(1).await;
    for node in side {
        cluster.stop(*node).await;
    }
    cluster.isolate(side);
    side.iter().for_each(|node| cluster.start(*node));
}

/// Reads `token` on node 0, as a client that caches it.
async fn cache_token(cluster: &Script) -> (Connection, Value) {
    let mut client = cluster.connect_client(0);
    let mut reply = Value::Null;
    for command in ["HELLO 3", "CLIENT TRACKING ON", "GET token"] {
        client.send(command).await.expect("the node runs");
        reply = client.read().await.expect("the node runs");
    }
    (client, reply)
}

/// Waits until node 0 no longer returns `cached`, and checks that it has told the `client`.
async fn assert_invalidated(cluster: &Script, mut client: Connection, cached: &Value) {
    let start = Instant::now();
    while cluster.call(0, "GET token").await == *cached {
        assert!(start.elapsed() < Duration::from_secs(10));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let message = tokio::time::timeout(Duration::from_millis(100), client.read()).await;
    assert!(matches!(message, Ok(Ok(Value::Push(_)))), "{message:?}");
}

#[test]
fn a_node_that_has_compared_no_clocks_reports_the_keys_that_it_hides() {
    Scenario::new(5).run(async |cluster| {
        restart_apart(cluster, &[0, 1], 9).await;
        cluster.until_ready(0).await;
        let (client, cached) = cache_token(cluster).await;
        assert_eq!(cached.text(), "a");
        assert_invalidated(cluster, client, &cached).await;
    });
}

#[test]
fn a_clock_correction_reports_the_keys_that_disappear_or_return() {
    for (seconds, offset) in [(8, -600), (300, 600)] {
        Scenario::new(3).run(async |cluster| {
            restart_apart(cluster, &[0], seconds).await;
            cluster.set_clock(0, offset);
            cluster.until_ready(0).await;
            cluster.wait(15).await;
            let (client, cached) = cache_token(cluster).await;
            assert_eq!(cached == Value::Null, offset > 0);
            cluster.heal();
            assert_invalidated(cluster, client, &cached).await;
        });
    }
}

/// Runs `workload` while node 2 is cut off for longer than a short TTL. Returns the run's `count`.
fn cut_off_during(workload: &'static str, count: &str) -> u64 {
    let mut counted = 0;
    Scenario::new(3).run(async |cluster| {
        cluster.start_workload(workload);
        cluster.wait(8).await;
        cluster.isolate(&[2]);
        cluster.wait(12).await;
        cluster.heal();
        cluster.wait(5).await;
        counted = cluster.count(count);
    });
    counted
}

#[test]
fn a_later_deadline_overrides_the_ttl_of_a_cut_off_node() {
    assert!(cut_off_during("bans", "unseen TTLs overridden") > 0);
}

#[test]
fn updates_on_a_cut_off_node_spare_extended_sets() {
    assert!(cut_off_during("carts", "updates of expired keys refused") > 0);
}

#[test]
fn commands_on_a_cut_off_node_spare_extended_hashes() {
    assert!(cut_off_during("extensions", "updates of expired keys refused") > 0);
}

#[test]
fn a_restarted_node_updates_expired_keys_as_soon_as_it_is_ready() {
    Scenario::new(3).run(async |cluster| {
        cluster.start_workload("carts");
        for node in 0..3 {
            cluster.wait(6).await;
            cluster.stop(node).await;
            cluster.wait(4).await;
            // A node that has its data can read from a majority while it catches up.
            if node > 0 {
                cluster.wipe(node);
            }
            cluster.start(node);
        }
        cluster.wait(2).await;
    });
}

#[test]
fn new_nodes_do_not_let_a_cut_off_member_erase_an_extended_hash() {
    Scenario::new(3).run(async |cluster| {
        cluster.call(0, "HSET cart user ann\nEXPIRE cart 8").await;
        cluster.settle().await;
        cluster.isolate(&[2, 3, 4]);
        cluster.call(0, "EXPIRE cart 1000").await;
        cluster.wait(8).await;
        cluster.start(3);
        cluster.start(4);
        cluster.wait(25).await;
        let reply = format!("{:?}", cluster.try_call(2, "HSET cart pear 1").await);
        assert!(reply.contains("TRYAGAIN"), "{reply}");
        cluster.heal();
        cluster.settle().await;
        assert_eq!(cluster.call(0, "HLEN cart").await, Value::Integer(1));
    });
}
