//! Public methods whose result the tests of their feature don't depend on.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use dd_extension::by_bytes::{Budget, Supply};
use dd_extension::{Budgets, Presence, PresenceChange, StoreConfig};
use dd_testkit::TestCluster;
use tokio::time::{sleep, timeout};

use crate::machine::{SECOND, simulate, timed};
use crate::node::{Node, id, soon, until};
use crate::values::{KB, VALUES, key, write};

#[test]
fn units_can_be_added_to_a_stock_and_given_back() {
    simulate(async |_| {
        let cluster = TestCluster::start(StoreConfig::default()).await;
        let [a, b] = ["a", "b"].map(|name| {
            cluster
                .store(name)
                .budgets(&Budgets::stock("seats/"))
                .unwrap()
        });
        assert_eq!(a.put("hall", 5), Ok(false));
        a.create("hall", 1000).await.unwrap();
        assert_eq!(a.put("hall", 500), Ok(true));
        for _ in 0..50 {
            a.spend("hall", 1).await.unwrap();
        }
        cluster.converged().await;
        assert_ne!(a.leased("hall"), Ok(0));
        a.give_back().unwrap();
        cluster.converged().await;
        assert_eq!(b.left("hall"), Ok(Some(1450)));
    });
}

#[test]
fn units_that_are_claimed_ahead_are_spent_without_waiting() {
    simulate(async |_| {
        let cluster = TestCluster::start(StoreConfig::default()).await;
        let raw = cluster.store("a").by_bytes();
        let budget = Budget {
            key: b"calls".to_vec(),
            supply: Supply::Every {
                millis: 60_000,
                limit: 10_000,
                forgives: true,
            },
        };
        assert!(raw.claim_ahead(&budget, 1, 20));
        cluster.converged().await;
        assert!(raw.try_spend(&budget, 20));
        assert_eq!(raw.left(&budget).unwrap().0, 9_980);
    });
}

#[test]
fn counts_of_nodes_follow_a_partition() {
    simulate(async |_| {
        let mut cluster = TestCluster::start(StoreConfig::default()).await;
        let a = cluster.store("a");
        let raw = a.by_bytes();
        cluster.isolate("c");
        write(&a, 0, 1);
        assert_eq!(raw.confirmed_now(), 0);
        assert_eq!(a.confirmed_by(2, SECOND).await, Ok(()));
        let (result, took) = timed(a.confirmed_by(3, 20 * SECOND)).await;
        assert!(result.is_err());
        assert_eq!(took.as_secs(), 20);
        assert_eq!(raw.confirmed_now(), 1);
        assert_eq!(raw.followers(), 1);
        assert_eq!(raw.other_nodes(), 2);
        assert!(!raw.is_alone());
        assert!(Node::alone().await.store.by_bytes().is_alone());
    });
}

#[test]
fn the_peak_of_the_data_outlasts_its_expiry() {
    simulate(async |_| {
        let node = Node::alone().await;
        let raw = node.store.by_bytes();
        sleep(SECOND).await;
        write(&node.store, 0, 100 * KB);
        node.store
            .expire_at(&key(0), Some(node.store.now() + SECOND))
            .unwrap();
        assert_eq!(raw.ending_keys(), 1);
        until(|| raw.memory_in_use() < Some(10 * KB)).await;
        assert_eq!(raw.ending_keys(), 0);
        assert!(raw.memory_peak() > Some(100 * KB));
    });
}

#[test]
fn a_leave_is_reported_after_the_configured_delay() {
    simulate(async |_| {
        let node = Node::alone().await;
        let rooms = Presence::of("rooms/").leave_delay(9 * SECOND);
        let guard = rooms.track(&node.store, "lobby", "ann").unwrap();
        let mut changes = rooms.subscribe(&node.store, "lobby").unwrap();
        assert_eq!(
            changes.next().await,
            Some(PresenceChange::Joined("ann".to_owned()))
        );
        drop(guard);
        let (change, took) = timed(changes.next()).await;
        assert_eq!(change, Some(PresenceChange::Left("ann".to_owned())));
        assert_eq!(took.as_secs(), 9);
    });
}

#[test]
fn every_stream_ends_when_it_is_closed() {
    simulate(async |_| {
        let node = Node::alone().await;
        let mut members = node.cluster.member_changes();
        members.closer().close();
        assert!(soon(members.next()).await.is_none());
        let mut one = node.store.subscribe(&key(0)).unwrap();
        one.closer().close();
        assert!(soon(one.next()).await.is_none());
        let mut all = node.store.subscribe_all(&VALUES).unwrap();
        all.closer().close();
        assert!(soon(all.next()).await.is_none());
    });
}

#[expect(deprecated, reason = "released names must keep working")]
#[test]
fn deprecated_methods_do_what_their_replacements_do() {
    simulate(async |machine| {
        let [a, b] = machine.listed(["a", "b"], StoreConfig::default()).await;
        let raw = a.store.by_bytes();
        let exclusive = raw.alone().await;
        assert!(raw.try_turn().is_err());
        drop(exclusive);

        let clients = Arc::new(AtomicUsize::new(7));
        raw.show_clients(&clients);
        assert!(timeout(10 * SECOND, a.store.tell_profile()).await.is_err());
        assert_eq!(
            b.store.status().unwrap().profiles[&id("a")].redis_clients,
            Some(7)
        );
    });
}
