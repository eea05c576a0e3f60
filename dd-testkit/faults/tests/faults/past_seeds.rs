//! The faults of seeds that once failed, as scripts, so that a change of the mix does not lose
//! them.

use std::time::Duration;

use dd_fault_test::{Deployment, Scenario};
use tokio::time::{Instant, sleep};

use crate::primary::with_primary;
use crate::primary_outages::with_fsync;

/// Seed 9120064. Node 0 deletes the keys of node 1, and is cut off before it can tell anyone.
#[test]
fn a_live_service_stays_listed_when_a_wiped_node_changes_sides() {
    for seconds in [6, 7, 8] {
        with_fsync(3).run(async |cluster| {
            cluster.start_workload("presence");
            cluster.wait(2).await;
            cluster.isolate(&[1]);
            cluster.wait(seconds).await;
            cluster.wipe(2);
            cluster.isolate(&[0]);
            cluster.start(2);
            cluster.wait(30).await;
        });
    }
}

/// Seed 7100107. The evictions of each node depend on writes that are queued on the slow links.
#[test]
fn an_overloaded_link_carries_writes_beside_a_full_cache_and_old_names() {
    Scenario::new(3)
        .with_cache()
        .run_unstarted(async |cluster| {
            cluster.add_old_names(3000);
            (0..3).for_each(|node| cluster.start(node));
            cluster.settle().await;
            cluster.fill_cache().await;
            cluster.start_workload("overload");
            cluster.start_workload("primary");
            cluster.wait(5).await;
        });
}

/// Seed 8310165. The handover also closes the connections of nodes whose own links work.
#[test]
fn a_handover_for_a_broken_link_may_interrupt_any_client() {
    let interrupts_a_call = |seconds| {
        let mut interrupted = false;
        with_primary(Scenario::new(3), async |cluster| {
            cluster.start_workload("primary");
            // The calls of node 2 are then in flight for much of the time.
            cluster.delay(0, 2, Duration::from_millis(30));
            cluster.wait(seconds).await;
            cluster.cut(0, 1);
            // Unlike `wait`, this keeps the clients busy.
            sleep(Duration::from_secs(16)).await;
            assert_eq!(cluster.primary_of(0), Some((2, 2)));
            interrupted = cluster.has_needed("the primary has handed over for a broken link");
        });
        interrupted
    };
    assert!((1..30).any(interrupts_a_call));
}

/// Seed 6 over QUIC. The application has given the seeds to the transport, not to the cluster.
#[test]
fn a_read_replica_with_its_own_transport_returns_after_losing_all_members() {
    Scenario::new(3).run(async |cluster| {
        cluster.start_workload("read replica");
        cluster.wait(5).await;
        (0..3).for_each(|node| cluster.cut_reader(node));
        cluster.wait(20).await;
    });
}

/// Swarm seed 901042. Node 0 considers node 2 down, but node 1 has passed the key on to it.
#[test]
fn a_member_behind_a_broken_link_can_extend_a_new_key() {
    let scenario = Scenario::new(3).deployment(Deployment::StaticList);
    scenario.run(async |cluster| {
        cluster.cut(0, 2);
        cluster.wait(12).await;
        // Node 0 deletes this one, and so records what node 2 may have.
        cluster.call(0, "SET early value EX 1").await;
        cluster.wait(8).await;
        cluster.call(0, "SET session value EX 20").await;
        cluster.wait(3).await;
        cluster.cut(1, 2);
        assert_eq!(cluster.call(2, "EXPIRE session 9000").await.item(), 1);
        cluster.wait(60).await;
        cluster.heal();
        cluster.settle().await;
        assert_eq!(cluster.call(0, "EXISTS session").await.item(), 1);
    });
}

/// Swarm seed 7002307. Node 1 starts to suspect the primary while nobody can hear it.
#[test]
fn a_node_that_returns_to_all_but_the_primary_may_take_over() {
    let takes_over = |seconds| {
        let mut has_taken_over = false;
        with_primary(Scenario::new(3), async |cluster| {
            cluster.start_workload("primary");
            cluster.wait(seconds).await;
            cluster.isolate(&[1]);
            sleep(Duration::from_millis(3500)).await;
            cluster.heal();
            cluster.cut(0, 1);
            // Keep the cut under 10 s, so that `had_broken_link` does not excuse the failover.
            sleep(Duration::from_secs(6)).await;
            cluster.heal();
            sleep(Duration::from_secs(2)).await;
            has_taken_over = cluster.primary_of(2) == Some((1, 2))
                && cluster.has_needed("a node has returned, but not to the primary");
        });
        has_taken_over
    };
    // The failover is not a promise. If it no longer happens, remove `had_partial_return` too.
    assert!((1..30).any(takes_over));
}

/// Two empty nodes follow a stray, and are wiped with it. Their clients must not have written there.
#[test]
fn clients_leave_a_node_that_becomes_a_stray() {
    let report = dd_fault_test::run(1166).unwrap_or_else(|report| panic!("{report}"));
    let has_follower = report.log.concat().contains("n4 has merged: Some(false)");
    assert!(has_follower, "the seed has changed: {report}");
}

/// Seed 6900147. A few large values fill a peer's window, although they are few events.
#[test]
fn large_values_slow_a_writer_whose_peer_lacks_few_events() {
    Scenario::new(2).run(async |cluster| {
        let value = "x".repeat(3000);
        let write = async |prefix: &str, count| {
            let start = Instant::now();
            for key in 0..count {
                let command = format!("SET {prefix}:{key} {value}");
                cluster.call(0, &command).await;
            }
            start.elapsed()
        };
        // Late acknowledgements shrink the window to its minimum.
        cluster.throttle(0, 1, 100_000);
        for round in ["a", "b", "c", "d"] {
            write(round, 25).await;
            sleep(Duration::from_secs(2)).await;
        }
        cluster.heal();
        cluster.delay(0, 1, Duration::from_millis(10));
        sleep(Duration::from_secs(3)).await;
        assert!(write("e", 20).await >= Duration::from_millis(10));
    });
}

/// The source of the read replica has a part of a sync, which stalls on a slow link.
#[test]
fn a_read_replica_may_wait_for_a_stalled_sync_of_its_source() {
    let outcome = dd_fault_test::run_pair(6_900_036, ["primary history", "read replica"]);
    let report = outcome.unwrap_or_else(|report| panic!("{report}"));
    let is_unchanged = report.log.concat().contains("SlowLinks");
    assert!(is_unchanged, "the seed has changed: {report}");
}
