//! The driver paces writers, reports what it sees, and hands over when the node stops or leaves.

use std::time::Duration;

use dd_extension::types::OrSet;
use dd_extension::{
    BarrierError, Budgets, Cluster, Consistency, Keys, MAX_BARRIERS, MAX_WRITE_WAIT, MaxMemory,
    OwnedKeys, ReaderMembership, StoreConfig,
};
use dd_testkit::{MemoryNetwork, TestCluster};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use crate::machine::{MILLISECOND, Machine, SECOND, simulate, timed};
use crate::node::{Node, agree, cluster_id, cluster_over, id, soon, until};
use crate::tap::Tapped;
use crate::values::{KB, MB, has, write};

const SEATS: Budgets = Budgets::stock("seats/");

/// Starts two nodes, of which `a` has measured the progress of `b`.
async fn paced_pair(machine: &Machine, config: StoreConfig) -> [Node; 2] {
    let [a, b] = machine.listed(["a", "b"], config).await;
    write(&a.store, 0, 1);
    sleep(5 * SECOND).await;
    [a, b]
}

#[test]
fn a_slow_peer_holds_a_writer_for_a_second_and_its_lag_is_reported() {
    simulate(async |machine| {
        let [a, _b] = paced_pair(machine, StoreConfig::default()).await;
        machine.tap("b").lock().frame_time = 50 * MILLISECOND;
        (0..4).for_each(|n| write(&a.store, n, 500 * KB));
        let (result, took) = timed(a.store.wait_for_room()).await;
        result.unwrap();
        assert!(
            (MAX_WRITE_WAIT..MAX_WRITE_WAIT * 5 / 4).contains(&took),
            "{took:?}"
        );
        let status = a.store.status().unwrap();
        assert_eq!(status.write_wait, took);
        assert!(status.replica.peers[0].behind_by > took / 2);
    });
}

#[test]
fn a_peer_that_has_stalled_holds_no_writer() {
    simulate(async |machine| {
        let [a, b] = paced_pair(machine, StoreConfig::default()).await;
        let _stalled = b.store.by_bytes().exclusive_permit().await;
        (0..4).for_each(|n| write(&a.store, n, 500 * KB));
        for has_room in [false, true] {
            sleep(SECOND / 2).await;
            assert_eq!(a.store.by_bytes().has_room(), has_room);
        }
    });
}

#[test]
fn other_tasks_run_while_a_backlog_is_applied() {
    simulate(async |machine| {
        let [a, b] = paced_pair(machine, StoreConfig::default()).await;
        let stalled = b.store.by_bytes().exclusive_permit().await;
        for n in 1..=20 {
            write(&a.store, n, 30 * KB);
            sleep(10 * MILLISECOND).await;
        }
        drop(stalled);
        let mut turns = 0;
        while !has(&b.store, 20) {
            tokio::task::yield_now().await;
            turns += 1;
        }
        // The driver yields after every 64 KiB, rounded up to whole frames.
        assert!(turns >= 5, "{turns}");
    });
}

#[test]
fn a_node_without_peers_holds_no_writer() {
    simulate(async |machine| {
        let [a] = machine.listed(["a"], StoreConfig::default()).await;
        (0..4).for_each(|n| write(&a.store, n, 500 * KB));
        assert!(a.store.by_bytes().has_room());
    });
}

#[test]
fn waiting_writers_and_a_stop_skip_the_push_interval() {
    simulate(async |machine| {
        let mut config = StoreConfig::default();
        config.timing.flush = 2 * SECOND;
        let [a, b] = paced_pair(machine, config).await;
        for n in 0..20 {
            a.store.wait_for_room().await.unwrap();
            write(&a.store, n, 500 * KB);
        }
        assert!(a.store.status().unwrap().write_wait < SECOND / 2);

        a.store.confirmed(Consistency::All).await.unwrap();
        // Use up any burst, so that the last write waits for the interval.
        for n in 20..30 {
            write(&a.store, n, 1);
            sleep(MILLISECOND).await;
        }
        assert!(!has(&b.store, 29));
        assert_eq!(timed(a.dd.stop()).await, (Ok(()), Duration::ZERO));
        until(|| has(&b.store, 29)).await;
    });
}

#[test]
fn a_stop_waits_for_a_peer_that_is_slow_but_not_silent() {
    simulate(async |machine| {
        let [a, b, _c] = machine
            .listed(["a", "b", "c"], StoreConfig::default())
            .await;
        machine.network.cut(&id("b"), &id("c"));
        machine.tap("b").lock().frame_time = 50 * MILLISECOND;
        write(&a.store, 0, 400 * KB);
        a.dd.stop().await.unwrap();
        until(|| has(&b.store, 0)).await;
    });
}

#[test]
fn a_transfer_leaves_time_for_input_unless_memory_is_short() {
    simulate(async |machine| {
        let mut config = StoreConfig::default();
        config.max_memory = Some(MaxMemory::new(50 * MB).with_ceiling(100 * MB));
        for (percent, is_hurried) in [(69, false), (70, true)] {
            machine.set_resident(percent * MB);
            let network = MemoryNetwork::new();
            let transport = Box::new(Tapped::new(network.transport(id("a")), machine.tap("a")));
            let a = cluster_over(transport, "a", &["a", "b"]).begun_here();
            let a = Node::start(a, config).await;
            (0..500).for_each(|n| write(&a.store, n, 10 * KB));
            sleep(SECOND).await;
            let b = Node::in_memory(&network, "b", &["a", "b"]).await;
            let changes = b.store.by_bytes().changes(b"");
            soon(changes.wait()).await;
            (0..100).for_each(|n| write(&a.store, n, 1));
            until(|| agree(&[&a, &b])).await;
            let burst = machine.tap("a").lock().longest_burst;
            assert_eq!(burst > 100, is_hurried, "{burst} frames");
        }
    });
}

#[test]
fn barriers_that_are_cancelled_during_a_long_step_are_released() {
    simulate(async |_| {
        let mut cluster = TestCluster::start(StoreConfig::default()).await;
        let a = cluster.store("a");
        cluster.isolate("a");
        write(&a, 0, 1);
        let mut waiting = join_all((0..MAX_BARRIERS).map(|_| a.confirmed(Consistency::All)));
        assert!(timeout(SECOND, &mut waiting).await.is_err());
        let refused = a.confirmed(Consistency::All).await;
        assert!(matches!(refused, Err(BarrierError::TooMany(_))));

        let long_step = a.by_bytes().exclusive_permit().await;
        drop(waiting);
        drop(long_step);
        cluster.heal();
        cluster.converged().await;
        assert_eq!(a.confirmed(Consistency::All).await, Ok(()));
    });
}

#[test]
fn the_status_follows_traffic_members_and_read_replicas() {
    simulate(async |machine| {
        let [a, _b] = machine.seeded(["a", "b"], StoreConfig::default()).await;
        let mut transport = machine.transport("r");
        transport.seed("a").unwrap();
        let membership = Box::new(ReaderMembership::new(id("r"), "r".to_owned(), 1));
        let cluster = Cluster::with_membership(cluster_id(), id("r"), transport, membership);
        let _reader = Node::start(cluster, StoreConfig::default()).await;
        write(&a.store, 0, 100 * KB);
        sleep(10 * SECOND).await;

        let status = a.store.status().unwrap();
        assert!(status.transport.bytes_sent > 200 * KB);
        assert!(status.state_since(&id("b")).is_some());
        assert_eq!(status.all_readers.len(), 1);
    });
}

#[test]
fn a_node_that_leaves_returns_its_lease_and_is_no_longer_dialled() {
    simulate(async |machine| {
        let [a, _b, c] = machine
            .seeded(["a", "b", "c"], StoreConfig::default())
            .await;
        let seats = c.store.budgets(&SEATS).unwrap();
        seats.create("hall", 1000).await.unwrap();
        for _ in 0..50 {
            seats.spend("hall", 1).await.unwrap();
        }
        assert_ne!(seats.leased("hall"), Ok(0));
        c.cluster.leave().await;
        assert_eq!(a.store.budgets(&SEATS).unwrap().left("hall"), Ok(Some(950)));
        until(|| machine.tap("a").lock().forgotten.contains(&id("c"))).await;
    });
}

#[test]
fn a_node_that_leaves_deletes_its_owned_keys_itself() {
    simulate(async |machine| {
        const HERE: OwnedKeys<OrSet<u64>> = Keys::owned("here/");
        // Peers on a static list never learn that a node has left.
        let [a, b] = machine.listed(["a", "b"], StoreConfig::default()).await;
        let owned = b.store.own(&HERE, "x").unwrap();
        b.store.update(&owned, |ids| ids.insert(&1)).unwrap();
        until(|| a.store.get(&owned).unwrap().exists()).await;
        b.cluster.leave().await;
        assert!(!a.store.get(&owned).unwrap().exists());
    });
}

#[test]
fn no_data_is_handed_over_to_a_node_that_waits_to_leave() {
    simulate(async |machine| {
        let [a, b] = machine.seeded(["a", "b"], StoreConfig::default()).await;
        let seats = a.store.budgets(&SEATS).unwrap();
        seats.create("hall", 10).await.unwrap();
        let _open = seats.reserve("hall", 1).await.unwrap();
        assert!(timeout(SECOND, a.cluster.leave()).await.is_err());
        let refused = b.cluster.try_leave(&b.store).await;
        assert!(matches!(refused, Err(BarrierError::TimedOut { .. })));
    });
}
