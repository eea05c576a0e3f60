//! Nodes that were restarted, removed, replaced or cut off must not pass for a majority.

use std::time::Duration;

use dd_fault_test::{Scenario, Script, Value};
use dd_store::{Consistency, Durability, ProblemKind, Store};
use tokio::time::Instant;

use crate::numbered;

async fn confirms(cluster: &Script, node: usize) -> bool {
    let confirm = async |store: &Store| store.confirmed(Consistency::majority()).await;
    cluster.with_store(node, confirm).await.is_ok()
}

async fn refreshes(cluster: &Script, node: usize) -> bool {
    let refresh = async |store: &Store| store.refreshed(Consistency::majority()).await;
    cluster.with_store(node, refresh).await.is_ok()
}

/// Checks that majority writes and reads on each of `nodes` have the outcome `succeeds`.
async fn expect_quorums(cluster: &Script, nodes: &[usize], succeeds: bool) {
    for &node in nodes {
        cluster.call(node, "INCR id").await;
        assert_eq!(confirms(cluster, node).await, succeeds, "write on n{node}");
        assert_eq!(refreshes(cluster, node).await, succeeds, "read on n{node}");
    }
}

/// Returns the problems of `kind` that `node` reports, as text.
async fn reported(cluster: &Script, node: usize, kind: ProblemKind) -> String {
    let problems = cluster
        .with_store(node, async |store| store.problems())
        .await;
    let problems = problems.expect("the store is running").into_iter();
    problems
        .filter(|it| it.kind == kind)
        .map(|it| it.to_string())
        .collect()
}

fn jobs() -> String {
    numbered(300, &format!("SET job:{{}} {}", "x".repeat(1000)))
}

#[test]
fn a_confirmation_covers_the_writes_from_before_a_restart() {
    for uses_wait in [false, true] {
        Scenario::new(3).run(async |cluster| {
            cluster.isolate(&[0]);
            cluster.wait(12).await;
            cluster.call(0, &jobs()).await;
            cluster.stop(0).await;
            cluster.heal();
            cluster.throttle(0, 1, 30_000);
            cluster.throttle(0, 2, 30_000);
            cluster.start(0);
            cluster.wait(3).await;
            let start = Instant::now();
            while !match uses_wait {
                true => cluster.call(0, "WAIT 1 1000").await.item() > 0,
                false => confirms(cluster, 0).await,
            } {
                assert!(start.elapsed() < Duration::from_secs(20));
            }
            cluster.crash(0);
            cluster.wait(6).await;
            assert!(refreshes(cluster, 1).await);
            assert_eq!(cluster.call(1, "DBSIZE").await.item(), 300);
        });
    }
}

#[test]
fn a_node_confirms_what_it_has_seen_of_a_dead_writer() {
    let scenario = Scenario::new(3).configure(|it| it.durability = Durability::Acknowledged);
    scenario.run(async |cluster| {
        let confirm = async |store: &Store| store.confirmed_seen(Consistency::majority()).await;
        cluster.hang_disk(2);
        cluster.call(0, "SET term 1").await;
        cluster.wait(1).await;
        cluster.stop(0).await;
        assert!(
            cluster.with_store(1, confirm).await.is_err(),
            "only one disk has it"
        );
        cluster.repair_disk(2).await;
        assert_eq!(cluster.with_store(1, confirm).await, Ok(()));
    });
}

/// Shrinks five nodes to three, and brings the other two back next to a node that is cut off.
async fn return_next_to_minority(cluster: &mut Script, are_removed: bool) {
    (3..5).for_each(|spare| cluster.start(spare));
    cluster.settle().await;
    cluster.call(0, "INCR id").await;
    cluster.settle().await;
    for node in [4, 3] {
        if are_removed {
            cluster.crash(node);
            cluster.remove(0, node);
        } else {
            cluster.leave(node).await;
        }
        cluster.settle().await;
    }
    cluster.isolate(&[2, 3, 4]);
    cluster.start(3);
    cluster.start(4);
    // They first wait for a majority to admit them.
    cluster.wait(45).await;
}

#[test]
fn nodes_that_left_or_were_removed_return_without_their_votes() {
    for are_removed in [false, true] {
        Scenario::new(3).run(async |cluster| {
            return_next_to_minority(cluster, are_removed).await;
            expect_quorums(cluster, &[0], true).await;
            expect_quorums(cluster, &[2, 3], false).await;
            let problems = reported(cluster, 2, ProblemKind::NoVote).await;
            assert!(
                problems.contains("n4 has no vote, because it had left"),
                "{problems}"
            );

            cluster.heal();
            cluster.wait(3).await;
            cluster.isolate(&[2, 3, 4]);
            expect_quorums(cluster, &[2, 3, 4], true).await;
        });
    }
}

#[test]
fn a_node_that_left_needs_no_peer_to_end_its_vote() {
    Scenario::new(3).run(async |cluster| {
        // Node 1 never learns of the departure.
        cluster.isolate(&[1]);
        cluster.wait(12).await;
        cluster.leave(2).await;
        cluster.isolate(&[0]);
        cluster.start(2);
        cluster.wait(15).await;
        expect_quorums(cluster, &[1, 2], false).await;
    });
}

#[test]
fn an_ended_vote_does_not_return_with_a_restart() {
    let scenario = Scenario::new(3).configure(|it| it.durability = Durability::Acknowledged);
    scenario.run(async |cluster| {
        return_next_to_minority(cluster, true).await;
        for node in 2..5 {
            cluster.crash(node);
        }
        for node in 2..5 {
            cluster.start(node);
        }
        cluster.wait(15).await;
        assert!(!refreshes(cluster, 2).await);
    });
}

#[test]
fn the_old_process_of_a_replaced_node_loses_its_vote() {
    Scenario::new(3).run(async |cluster| {
        let old = cluster.replace(2).await;
        cluster.settle().await;
        cluster.isolate(&[1]);
        cluster.wait(12).await;
        cluster.call(0, "SET balance new").await;
        assert!(confirms(cluster, 0).await);

        cluster.stop(2).await;
        cluster.isolate(&[0]);
        cluster.bring_back(old);
        cluster.wait(5).await;
        expect_quorums(cluster, &[1, 2], false).await;
        let hand_over = async |store: &Store| store.handed_over().await;
        assert!(cluster.with_store(1, hand_over).await.is_err());
        let problems = reported(cluster, 2, ProblemKind::NoVote).await;
        assert!(
            problems.contains("a newer process has used its name"),
            "{problems}"
        );

        cluster.heal();
        cluster.wait(3).await;
        cluster.isolate(&[0]);
        expect_quorums(cluster, &[1, 2], true).await;
        assert_eq!(cluster.call(2, "GET balance").await.text(), "new");
    });
}

#[test]
fn a_replaced_node_that_restarts_from_its_old_directory_loses_its_vote() {
    Scenario::new(3).run(async |cluster| {
        cluster.call(2, "INCR id").await;
        let old = cluster.replace(2).await;
        cluster.settle().await;
        cluster.call(2, "INCR id").await;
        cluster.stop(2).await;
        cluster.isolate(&[2]);
        cluster.bring_back(old);
        cluster.wait(1).await;
        cluster.stop(2).await;
        cluster.isolate(&[0]);
        cluster.start(2);
        cluster.wait(15).await;
        expect_quorums(cluster, &[1, 2], false).await;

        // The vote that it earns next survives a restart.
        cluster.heal();
        cluster.settle().await;
        cluster.isolate(&[0]);
        cluster.stop(2).await;
        cluster.start(2);
        cluster.wait(15).await;
        expect_quorums(cluster, &[1, 2], true).await;
    });
}

#[test]
fn an_answer_does_not_count_ahead_of_the_answering_nodes_roster() {
    Scenario::new(3).run(async |cluster| {
        cluster.isolate(&[2]);
        cluster.wait(12).await;
        for new in [3, 4] {
            cluster.start(new);
            cluster.wait(15).await;
        }
        cluster.isolate(&[1, 2]);
        cluster.cut(1, 2);
        cluster.call(0, "SET balance new").await;
        assert!(confirms(cluster, 0).await);

        // Node 2 still knows of three members, so it and node 1 would be a majority.
        cluster.isolate(&[1, 2]);
        assert!(!refreshes(cluster, 2).await);
        cluster.heal();
        assert!(refreshes(cluster, 2).await);
        assert_eq!(cluster.call(2, "GET balance").await.text(), "new");
    });
}

#[test]
fn limiters_fail_at_once_and_the_status_says_why_if_votes_are_missing() {
    Scenario::new(3).run(async |cluster| {
        let throttle = "CL.THROTTLE user 99 100 3600";
        cluster.call(0, "INCR id").await;
        cluster.settle().await;
        cluster.crash(2);
        cluster.crash(1);
        cluster.start(1);
        cluster.wait(15).await;
        for node in [0, 1] {
            let start = Instant::now();
            let reply = cluster.try_call(node, throttle).await;
            assert!(
                matches!(&reply, Value::Error(it) if it.contains("no majority")),
                "{reply:?}"
            );
            assert_eq!(start.elapsed(), Duration::ZERO);
            let no_vote = reported(cluster, node, ProblemKind::NoVote).await;
            assert!(no_vote.starts_with("n1 has no vote, because it is new or may have lost"));
            assert!(no_vote.contains("reconnect n2"), "{no_vote}");
            let down = reported(cluster, node, ProblemKind::MemberDown).await;
            assert!(
                down.contains("majority reads, rate limits and budgets fail"),
                "{down}"
            );
        }
        cluster.remove(0, 2);
        cluster.wait(1).await;
        for node in [0, 1] {
            cluster.call(node, throttle).await;
            assert_eq!(reported(cluster, node, ProblemKind::NoVote).await, "");
        }
    });
}

#[test]
fn a_node_that_reaches_all_members_notices_that_they_get_no_votes() {
    Scenario::new(3).run(async |cluster| {
        let throttle = "CL.THROTTLE user 99 100 3600";
        cluster.call(0, "INCR id").await;
        cluster.settle().await;
        cluster.cut(1, 2);
        for node in [1, 2] {
            cluster.crash(node);
            cluster.start(node);
        }
        cluster.wait(5).await;
        let start = Instant::now();
        let reply = cluster.try_call(0, throttle).await;
        assert!(
            matches!(&reply, Value::Error(it) if it.contains("no majority")),
            "{reply:?}"
        );
        assert_eq!(start.elapsed(), Duration::ZERO);
        let no_vote = reported(cluster, 0, ProblemKind::NoVote).await;
        assert!(no_vote.starts_with("n1 has no vote"), "{no_vote}");
        assert!(no_vote.contains("can reach each other"), "{no_vote}");

        cluster.heal();
        cluster.wait(2).await;
        cluster.call(0, throttle).await;
        assert_eq!(reported(cluster, 0, ProblemKind::NoVote).await, "");
    });
}
