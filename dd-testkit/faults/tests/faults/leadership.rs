//! Roles under the faults that need disks, pauses or a failure detector.

use std::time::Duration;

use dd_fault_test::{Scenario, Script};
use dd_host::inherit;
use dd_primary::{LeaderGuard, Role};
use dd_store::Durability;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::numbered;

/// The nodes take their turns for this role in the order of their numbers.
const ROLE: Role = Role::new("planner-117");

pub(crate) fn durable(size: usize) -> Scenario {
    Scenario::new(size).configure(|it| it.durability = Durability::Acknowledged)
}

pub(crate) struct Campaign(JoinHandle<LeaderGuard>);

impl Campaign {
    pub(crate) async fn begin(cluster: &Script, node: usize) -> Self {
        Self::of(ROLE, cluster, node).await
    }

    async fn of(role: Role, cluster: &Script, node: usize) -> Self {
        cluster
            .with_store(node, async |store| {
                let store = store.clone();
                let win =
                    async move { role.campaign(&store).await.expect("the node may campaign") };
                Self(tokio::spawn(inherit(win)))
            })
            .await
    }

    pub(crate) async fn wins_within(self, seconds: u64) -> LeaderGuard {
        let outcome = timeout(Duration::from_secs(seconds), self.0).await;
        outcome
            .expect("the node is elected in time")
            .expect("the campaign does not panic")
    }
}

#[test]
fn a_failed_leader_is_replaced_within_ten_seconds_and_confirms_nothing() {
    let faults: [fn(&Script); 2] = [|it| it.pause(0), |it| it.isolate(&[0])];
    for fault in faults {
        durable(3).run(async |cluster| {
            let old = Campaign::begin(cluster, 0).await.wins_within(1).await;
            let next = Campaign::begin(cluster, 1).await;
            cluster.wait(7).await;
            fault(cluster);
            let new = next.wins_within(10).await;
            assert!(new.token() > old.token());
            cluster.resume(0);
            assert!(old.confirm().await.is_err());
        });
    }
}

#[test]
fn a_leader_needs_the_disks_of_a_majority_but_not_its_own() {
    durable(3).run(async |cluster| {
        let guard = Campaign::begin(cluster, 0).await.wins_within(1).await;
        for node in [0, 1] {
            cluster.hang_disk(node);
            cluster.call(0, &format!("SET key {node:0100}")).await;
            assert_eq!(guard.confirm().await.is_ok(), node == 0);
        }
        cluster.repair_disk(0).await;
        cluster.repair_disk(1).await;
    });
}

/// Few random faults last long enough for the workload to insist on a new leader.
#[test]
fn the_majority_has_a_leader_during_long_faults() {
    durable(3).run(async |cluster| {
        cluster.start_workload("leadership");
        cluster.wait(2).await;
        for node in [0, 1, 2] {
            cluster.isolate(&[node]);
            cluster.wait(20).await;
            cluster.heal();
            cluster.settle().await;
        }
    });
}

#[test]
fn tokens_grow_across_a_power_loss() {
    durable(3).run(async |cluster| {
        let mut last = None;
        for leader in [0, 1, 2, 0] {
            let guard = Campaign::begin(cluster, leader).await.wins_within(10).await;
            assert!(Some(guard.token()) > last.replace(guard.token()));
            (0..3).for_each(|node| cluster.crash(node));
            (0..3).for_each(|node| cluster.start(node));
            cluster.settle().await;
        }
    });
}

#[test]
fn distant_nodes_hand_over_within_a_second_while_a_member_is_down() {
    durable(5).run(async |cluster| {
        for a in 0..5 {
            (0..a).for_each(|b| cluster.delay(a, b, Duration::from_millis(30)));
        }
        cluster.crash(4);
        let first = Campaign::begin(cluster, 0).await.wins_within(1).await;
        let next = Campaign::begin(cluster, 1).await;
        drop(first);
        let _second = next.wins_within(1).await;
        let next = Campaign::begin(cluster, 2).await;
        let ((), third) = tokio::join!(cluster.stop(1), next.wins_within(1));
        assert_eq!(third.confirm().await, Ok(()));
    });
}

#[test]
fn a_role_is_apart_from_the_primary_and_survives_eviction_and_a_flush() {
    let scenario = durable(3)
        .memory_limit(200_000)
        .configure(|it| it.cache = &[(0, "")]);
    scenario.run(async |cluster| {
        cluster.open_primary_ports();
        let campaign = |node| Campaign::of(Role::new("primary"), cluster, node);
        let guard = campaign(2).await.wins_within(2).await;
        for round in 0..20 {
            let set = format!("SET {round}:{{}} {}", "x".repeat(4000));
            cluster.call(0, &numbered(4, &set)).await;
            cluster.wait(1).await;
        }
        assert!(cluster.call(0, "DBSIZE").await.item() < 80);
        cluster.call(2, "FLUSHALL").await;
        assert_eq!(guard.confirm().await, Ok(()));
        let token = guard.token();
        drop(guard);
        assert!(campaign(1).await.wins_within(1).await.token() > token);
        assert_eq!(cluster.primary_of(1), Some((0, 1)));
    });
}
