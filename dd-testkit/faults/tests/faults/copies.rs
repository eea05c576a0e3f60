//! Data directories that are cloned or return late, and clusters that have had many members.

use std::time::Duration;

use dd_fault_test::{Scenario, Script, Value};
use dd_store::{Consistency, Durability, Problem, ProblemKind, Store};

use crate::numbered;

async fn problem(cluster: &Script, node: usize, kind: ProblemKind) -> Option<Problem> {
    let problems = cluster.with_store(node, async |it| it.problems()).await;
    let mut problems = problems.expect("the store runs").into_iter();
    problems.find(|problem| problem.kind == kind)
}

#[test]
fn a_clone_does_not_flush_its_original() {
    Scenario::new(3).run(async |cluster| {
        cluster.call(0, &numbered(100, "SET key{} value")).await;
        cluster.settle().await;
        cluster.flush_a_clone(2).await;
        cluster.settle().await;
        for node in 0..3 {
            assert_eq!(cluster.call(node, "DBSIZE").await, Value::Integer(100));
        }
    });
}

#[test]
fn nodes_that_return_after_a_weekend_follow_the_one_that_remained() {
    for (size, survivor) in [(2, 1), (3, 0), (3, 2)] {
        Scenario::new(size).run(async |cluster| {
            for node in 0..size {
                cluster.call(node, &format!("SET key{node} value")).await;
            }
            cluster.settle().await;
            cluster.shrink_for_a_weekend(survivor).await;
            cluster.call(survivor, "SET monday value").await;
            cluster.settle().await;
            for node in 0..size {
                let found = cluster.call(node, "EXISTS key0 key1 monday").await;
                assert_eq!(found, Value::Integer(3));
            }
        });
    }
}

#[test]
fn three_thousand_old_names_are_reported_and_stop_no_write() {
    let scenario = Scenario::new(3).configure(|it| it.durability = Durability::Acknowledged);
    scenario.run_unstarted(async |cluster| {
        cluster.add_old_names(3000);
        (0..3).for_each(|node| cluster.start(node));
        cluster.settle().await;
        let write = async |cluster: &Script, node| {
            cluster.call(node, "INCR count").await;
            let quorums = async |store: &Store| {
                store.confirmed(Consistency::majority()).await?;
                store.refreshed(Consistency::majority()).await
            };
            cluster.with_store(node, quorums).await.unwrap();
        };
        write(cluster, 0).await;
        cluster.crash(1);
        write(cluster, 0).await;
        cluster.start(1);
        cluster.start(3);
        cluster.settle().await;
        write(cluster, 3).await;
        cluster.leave(3).await;
        // The departed processes are sealed meanwhile, which changes the seals.
        for _ in 0..14 {
            cluster.wait(10).await;
            write(cluster, 1).await;
        }
        let many = problem(cluster, 0, ProblemKind::ManyNames).await.unwrap();
        assert!(many.text.starts_with("3001 node names"), "{many}");
    });
}

#[test]
fn a_short_grace_period_frees_the_counters_and_a_late_member_sets_its_writes_aside() {
    let scenario = Scenario::new(3).grace_period(Duration::from_secs(100));
    scenario.run(async |cluster| {
        cluster.call(2, &numbered(500, "INCR quota{}")).await;
        cluster.settle().await;
        cluster.isolate(&[2]);
        cluster.call(2, "SET unshared value").await;
        cluster.wait(12).await;
        cluster.stop(2).await;
        let copy = cluster.copy_directory(2);
        cluster.wipe(2);
        cluster.remove(0, 2);
        cluster.call(0, "FLUSHALL").await;
        cluster.wait(40).await;

        let tombstones = async |cluster: &Script| {
            let status = cluster.with_store(0, async |store| store.status()).await;
            status.unwrap().replica.records
        };
        assert!(tombstones(cluster).await >= 500);
        let awaited = problem(cluster, 1, ProblemKind::RemovedMemberAwaited).await;
        let text = awaited.unwrap().text;
        assert_eq!(text, "n2 was removed, and is awaited for another 60 s");
        let advice = cluster.with_store(0, async |it| it.explain_kept_values());
        let advice = advice.await.unwrap();
        assert!(advice.contains("60 s, because n2 may return"), "{advice}");

        cluster.wait(200).await;
        assert_eq!(tombstones(cluster).await, 0);
        let awaited = problem(cluster, 1, ProblemKind::RemovedMemberAwaited).await;
        assert_eq!(awaited, None);

        cluster.return_from_old_copy(2, &copy, "PING").await;
        cluster.settle().await;
        assert_eq!(cluster.call(2, "DBSIZE").await, Value::Integer(0));
        let files = cluster.disk(2).files();
        let mut aside = files.iter().filter(|(name, _)| name.starts_with("aside-"));
        assert!(aside.any(|(_, bytes)| String::from_utf8_lossy(bytes).contains("unshared")));
    });
}
