//! Strict nodes discard the late writes of a former primary. `primary.rs` shows what those do to other
//! nodes.

use std::time::Duration;

use dd_fault_test::{AimedFault, Scenario, Script};
use dd_store::Store;

use crate::primary::{admitted, ask, time_until_served, try_ask, with_primary};

fn strict(size: usize) -> Scenario {
    let scenario = Scenario::new(size).strict();
    scenario.acknowledge_from_disk(Duration::from_millis(2))
}

async fn discards(cluster: &Script, node: usize) -> u64 {
    let count = async |store: &Store| store.discards();
    cluster.with_store(node, count).await
}

/// Cuts the `primary` off, and lets it run `late`.
async fn write_late(cluster: &Script, primary: usize, late: &str) {
    let mut client = admitted(cluster, primary).await;
    cluster.isolate(&[primary]);
    let reply = try_ask(&mut client, late).await;
    reply.expect_err("a late write gets no reply");
}

#[test]
fn a_late_transfer_is_discarded() {
    let transfer = "EVAL if(redis.call('get','x')=='100')then(redis.call)('set','x',0);\
                    redis.call('incrby',KEYS[1],100)end 1";
    let in_memory = Scenario::new(3).strict().without_directories();
    for scenario in [strict(3), Scenario::new(3).strict(), in_memory] {
        with_primary(scenario, async |cluster| {
            ask(cluster, 0, "SET x 100").await;
            write_late(cluster, 0, &format!("{transfer} y")).await;
            time_until_served(cluster, 1).await;
            ask(cluster, 1, &format!("{transfer} z")).await;
            cluster.heal();
            cluster.settle().await;
            let balances = cluster.call(0, "MGET x y z").await;
            let balances = Vec::from_iter(balances.array().iter().map(|it| it.item()));
            assert_eq!(balances, [0, 0, 100]);
            assert_eq!(discards(cluster, 0).await, 1);
        });
    }
}

#[test]
fn several_discards_leave_one_file_and_no_problem() {
    with_primary(strict(3), async |cluster| {
        for _ in 0..3 {
            let (primary, _) = cluster.primary_of(2).expect("there is a primary");
            write_late(cluster, primary, "INCR late").await;
            time_until_served(cluster, (primary + 1) % 3).await;
            cluster.heal();
            cluster.settle().await;
        }
        assert_eq!(discards(cluster, 0).await, 2);
        let files = Vec::from_iter(cluster.disk(0).files().into_keys());
        assert_eq!(files[1..], ["discarded.dd"]);
        assert_eq!(cluster.problems(0), []);
        assert_eq!(ask(cluster, 0, "GET late").await.item(), 0);
    });
}

#[test]
fn a_planned_handover_causes_no_discard() {
    with_primary(strict(3), async |cluster| {
        ask(cluster, 0, "INCR id").await;
        cluster.stop(0).await;
        time_until_served(cluster, 1).await;
        cluster.start(0);
        cluster.settle().await;
        assert_eq!(ask(cluster, 0, "INCR id").await.item(), 2);
        assert_eq!(discards(cluster, 0).await, 0);
    });
}

#[test]
fn a_node_returns_to_its_disk_if_the_only_node_with_the_later_epoch_dies() {
    with_primary(strict(3), async |cluster| {
        let value = "v".repeat(100_000);
        ask(cluster, 0, &format!("SET large {value}\nINCR id")).await;
        cluster.settle().await;
        let copy = cluster.copy_directory(2);
        write_late(cluster, 0, "SET late 1").await;
        time_until_served(cluster, 1).await;
        // Node 2 goes back to the old epoch, as if it had never got the new one.
        cluster.crash(2);
        cluster.put_back(2, &copy);
        cluster.heal();
        cluster.throttle(1, 0, 10_000);
        while cluster.is_ready(0) {
            cluster.wait(1).await;
        }
        cluster.crash(1);
        cluster.start(2);
        cluster.wait(15).await;
        time_until_served(cluster, 0).await;
        assert_eq!(ask(cluster, 2, "INCR id").await.item(), 2);
    });
}

#[test]
fn the_port_is_linearizable_under_faults_that_are_aimed_at_its_writes() {
    strict(3).run(async |cluster| {
        cluster.start_workload("linearizable");
        for fault in AimedFault::ALL {
            cluster.aim(fault).await;
        }
        let (primary, _) = cluster.primary_of(0).expect("there is a primary");
        write_late(cluster, primary, "INCR count:0").await;
        cluster.wait(5).await;
    });
}
