//! Rolling restarts that change the durability mode, and add the primary port.

use std::time::Duration;

use dd_fault_test::{Scenario, Script};
use dd_store::{Consistency, Durability, ProblemKind, Store};
use tokio::time::timeout;

const DISK: Durability = Durability::Acknowledged;
const MEMORY: Durability = Durability::Behind {
    interval: Duration::from_secs(1),
};

fn cluster_with(size: usize, mode: Durability) -> Scenario {
    Scenario::new(size).configure(|config| config.durability = mode)
}

async fn restart_with(cluster: &mut Script, node: usize, mode: Durability) {
    cluster.stop(node).await;
    cluster.set_durability(node, mode);
    cluster.start(node);
    cluster.settle().await;
}

/// Writes `key` on `node`, and returns how many other nodes `WAIT` counts within 100 ms.
async fn copies(cluster: &Script, node: usize, key: &str) -> u64 {
    let commands = format!("SET {key} 1\nWAIT 9 100");
    let replies = cluster.connect_client(node).pipeline(&commands).await;
    replies.expect("the node replies")[1].item()
}

async fn problem(cluster: &Script, node: usize, kind: ProblemKind) -> Option<String> {
    let problems = async |store: &Store| store.problems().expect("the store runs");
    let mut problems = cluster.with_store(node, problems).await.into_iter();
    problems.find(|it| it.kind == kind).map(|it| it.text)
}

#[test]
fn every_node_confirms_writes_throughout_a_change_of_the_mode() {
    for (size, from, to) in [(3, MEMORY, DISK), (3, DISK, MEMORY), (5, MEMORY, DISK)] {
        cluster_with(size, from).run(async |cluster| {
            for changed in 0..size {
                restart_with(cluster, changed, to).await;
                for node in 0..size {
                    let others = copies(cluster, node, "key").await;
                    assert_eq!(others, size as u64 - 1, "n{node} after n{changed}");
                    let mixed = problem(cluster, node, ProblemKind::DurabilityDiffers).await;
                    assert_eq!(mixed.is_some(), changed + 1 < size, "{mixed:?}");
                }
            }
        });
    }
}

#[test]
fn a_copy_in_memory_is_not_confirmed_as_on_disk() {
    for (from, changes) in [
        (MEMORY, &[(0, DISK)][..]),
        (DISK, &[(1, MEMORY), (2, MEMORY)]),
    ] {
        cluster_with(3, from).run(async |cluster| {
            for (node, mode) in changes {
                restart_with(cluster, *node, *mode).await;
            }
            cluster.hang_disk(1);
            cluster.hang_disk(2);
            assert_eq!(copies(cluster, 0, "first").await, 0);
            assert_eq!(cluster.call(1, "GET first").await.text(), "1");
            cluster.repair_disk(1).await;
            assert_eq!(copies(cluster, 0, "second").await, 1);

            // The confirmed write survives a power failure, plus the loss of the writer's disk.
            cluster.wipe(0);
            cluster.crash(1);
            cluster.crash(2);
            (0..3).for_each(|node| cluster.start(node));
            cluster.settle().await;
            assert_eq!(cluster.call(0, "GET second").await.text(), "1");
        });
    }
}

#[test]
fn a_node_that_keeps_its_vote_is_not_counted_for_a_copy_in_memory() {
    cluster_with(3, MEMORY).run(async |cluster| {
        restart_with(cluster, 1, DISK).await;
        cluster.cut(0, 2);
        cluster.cut(1, 2);
        cluster.hang_disk(1);
        let is_confirmed = copies(cluster, 0, "key").await > 0;
        assert_eq!(cluster.call(1, "GET key").await.text(), "1");

        // Node 1 loses the write, and then forms a majority with the node that never had it.
        cluster.crash(1);
        cluster.isolate(&[0]);
        cluster.start(1);
        cluster.wait(15).await;
        let read = async |store: &Store| store.refreshed(Consistency::majority()).await;
        assert_eq!(cluster.with_store(2, read).await, Ok(()));
        assert_eq!(cluster.call(2, "EXISTS key").await.item(), 0);
        assert!(!is_confirmed, "a majority read missed a confirmed write");
    });
}

#[test]
fn the_primary_port_serves_from_the_first_step_of_a_rollout_that_adds_it() {
    cluster_with(3, MEMORY).run(async |cluster| {
        (0..3).for_each(|node| cluster.set_primary_port(node, false));
        cluster.open_primary_ports();
        let steps = [Some(("n0", "n1, n2")), Some(("n0, n1", "n2")), None];
        for (node, step) in steps.into_iter().enumerate() {
            cluster.set_primary_port(node, true);
            restart_with(cluster, node, DISK).await;
            assert_eq!(next_id(cluster, node).await, node as u64 + 1);
            let ports =
                step.map(|(new, old)| format!("--redis-primary is set on {new}, but not on {old}"));
            let modes = step.map(|(new, old)| {
                format!("writes are acknowledged from disk on {new}, but from memory on {old}")
            });
            for asked in 0..3 {
                let found = problem(cluster, asked, ProblemKind::PrimaryPortMissing).await;
                assert_eq!(found, ports);
                let found = problem(cluster, asked, ProblemKind::DurabilityDiffers).await;
                assert_eq!(found, modes);
            }
        }
        (0..3).for_each(|node| cluster.crash(node));
        (0..3).for_each(|node| cluster.start(node));
        cluster.settle().await;
        cluster.wait(10).await;
        assert_eq!(next_id(cluster, 0).await, 4);
    });
}

/// Increments a counter through the primary port of `node`.
async fn next_id(cluster: &Script, node: usize) -> u64 {
    let mut client = cluster.connect_to_primary_port(node);
    let replies = timeout(Duration::from_secs(1), client.pipeline("INCR id")).await;
    replies
        .expect("the reply is prompt")
        .expect("the port serves")[0]
        .item()
}
