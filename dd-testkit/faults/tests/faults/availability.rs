//! What nodes still do while others are down or cut off.

use std::time::Duration;

use dd_fault_test::Scenario;
use dd_store::types::LwwRegister;
use dd_store::{Key, Store};
use tokio::time::{Instant, sleep};

use crate::numbered;

#[test]
fn a_restarted_node_is_ready_while_another_is_down() {
    Scenario::new(3).run(async |cluster| {
        cluster.call(0, "SET key 1").await;
        cluster.settle().await;
        cluster.crash(1);
        cluster.crash(2);
        cluster.call(0, "SET key 2").await;
        cluster.start(1);
        cluster.wait(2).await;
        assert_eq!(cluster.call(1, "GET key").await.text(), "2");
    });
}

#[test]
fn a_cut_off_node_answers_writes_at_once() {
    Scenario::new(3).run(async |cluster| {
        cluster.isolate(&[0]);
        // Its connections time out after 10 s.
        for count in 1..=15 {
            let start = Instant::now();
            assert_eq!(cluster.call(0, "INCR count").await.item(), count);
            assert_eq!(start.elapsed(), Duration::ZERO);
            cluster.wait(1).await;
        }
    });
}

#[test]
fn a_crash_right_after_a_login_loses_none_of_its_writes() {
    let scenario = Scenario::new(3).configure(|it| it.timing.flush = Duration::from_millis(100));
    scenario.run(async |cluster| {
        for write in ["SET anonymous 1", "SET session 1", "DEL anonymous"] {
            cluster.call(0, write).await;
            sleep(Duration::from_millis(5)).await;
        }
        cluster.crash(0);
        assert_eq!(cluster.call(1, "EXISTS session").await.item(), 1);
        assert_eq!(cluster.call(1, "EXISTS anonymous").await.item(), 0);
    });
}

/// The workload checks that no request fails next to a majority.
#[test]
fn strict_sessions_work_while_a_member_is_paused_or_down() {
    Scenario::new(3).run(async |cluster| {
        cluster.start_workload("web sessions");
        cluster.pause(2);
        cluster.wait(4).await;
        cluster.resume(2);
        cluster.settle().await;
        cluster.stop(2).await;
        cluster.wait(4).await;
    });
}

#[test]
fn an_empty_node_is_not_ready_until_it_has_loaded() {
    Scenario::new(3).run(async |cluster| {
        let set = format!("SET key:{{}} {}", "x".repeat(1000));
        cluster.call(0, &numbered(200, &set)).await;
        cluster.settle().await;
        cluster.wipe(2);
        cluster.throttle(0, 2, 30_000);
        cluster.throttle(1, 2, 30_000);
        cluster.start(2);
        cluster.wait(3).await;
        assert!(!cluster.is_ready(2));
    });
}

#[test]
fn a_cut_off_majority_of_empty_nodes_waits_for_the_rest_of_the_data() {
    const KEYS: u64 = 1000;
    Scenario::new(3).run(async |cluster| {
        let set = format!("SET key:{{}} {}", "x".repeat(1000));
        cluster.call(0, &numbered(KEYS, &set)).await;
        cluster.settle().await;

        // Two nodes join a partitioned member, which loses its disk while they load.
        cluster.isolate(&[0, 3, 4]);
        for new in [3, 4] {
            cluster.throttle(0, new, 100_000);
            cluster.start(new);
        }
        cluster.wait(4).await;
        cluster.wipe(0);
        cluster.wait(20).await;
        assert!(!cluster.is_ready(3) && !cluster.is_ready(4));

        // With it, they are three of five nodes, and enough for a cluster.
        cluster.start(0);
        cluster.wait(40).await;
        assert_eq!([0, 3, 4].map(|node| cluster.is_ready(node)), [false; 3]);

        cluster.heal();
        cluster.settle().await;
        for node in 0..5 {
            assert_eq!(cluster.call(node, "DBSIZE").await.item(), KEYS);
        }
    });
}

/// The checks have to allow for both on a link that is too fast for frames to queue up.
#[test]
fn a_sync_that_loses_its_sender_delays_read_replicas_and_leaves_syncing_on() {
    Scenario::new(3).run(async |cluster| {
        cluster.start_workload("read replica");
        cluster.wait(4).await;
        let burst = async |store: &Store| {
            (0..dd_gossip::MAX_PUSH_EVENTS + 100).try_for_each(|number| {
                let key = Key::<LwwRegister<String>>::of(format!("key:{number}"));
                store.update(&key, |value| value.set(format!("{number:0100}").as_str()))
            })
        };
        cluster.with_store(2, burst).await.expect("there is room");
        sleep(Duration::from_millis(15)).await;
        cluster.wipe(2);
        cluster.wait(8).await;
        let is_syncing = async |store: &Store| store.by_bytes().syncing().0;
        assert!(cluster.with_store(0, is_syncing).await);
    });
}

#[test]
fn wait_counts_only_the_nodes_that_have_the_write() {
    Scenario::new(3).run(async |cluster| {
        for (isolated, confirmations) in [(2, 1), (0, 0)] {
            cluster.isolate(&[isolated]);
            cluster.call(0, "INCR count").await;
            assert_eq!(cluster.call(0, "WAIT 2 1000").await.item(), confirmations);
        }
    });
}
