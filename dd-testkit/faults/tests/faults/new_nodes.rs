//! Empty nodes wait for the data if it may exist, and start if it can't.

use std::collections::BTreeSet;
use std::time::Duration;

use dd_fault_test::{Deployment, Scenario, Script, Value};
use dd_store::ProblemKind;
use tokio::time::sleep;

const NEW: [usize; 2] = [3, 4];
/// Longer than an empty node waits for a silent member, in seconds.
const MEMBER_WAIT: u64 = 12;

/// Lets two nodes join the `size` members over slow links, and cuts them off together `millis` after
/// they have joined.
async fn join_and_split(cluster: &Script, size: usize, millis: u64) {
    let new_nodes = [size, size + 1];
    for new in new_nodes {
        (0..size).for_each(|old| cluster.delay(old, new, Duration::from_millis(20)));
        cluster.start_joining(new);
    }
    while !new_nodes.iter().all(|new| cluster.has_joined(*new)) {
        sleep(Duration::from_millis(1)).await;
    }
    sleep(Duration::from_millis(millis)).await;
    cluster.isolate(&new_nodes);
    cluster.wait(2 * MEMBER_WAIT).await;
}

#[test]
fn new_nodes_that_are_cut_off_together_do_not_serve_an_empty_store() {
    let mut outcomes = BTreeSet::new();
    for millis in [0, 30, 60, 90, 120, 500] {
        Scenario::new(3).run(async |cluster| {
            cluster.call(0, "SET price 7").await;
            cluster.settle().await;
            join_and_split(cluster, 3, millis).await;
            outcomes.extend(NEW.map(|new| cluster.is_ready(new)));
            for new in NEW.into_iter().filter(|new| cluster.is_ready(*new)) {
                assert_ne!(cluster.call(new, "GET price").await, Value::Null);
            }
        });
    }
    assert_eq!(
        outcomes.len(),
        2,
        "the cuts must come before and after the load"
    );
}

/// The new nodes are as many as the minimum size, but that is no reason to give up on the data.
#[test]
fn new_nodes_that_could_replace_all_members_wait_for_their_data() {
    for deployment in [Deployment::Group, Deployment::Volumes] {
        Scenario::new(2)
            .deployment(deployment)
            .run(async |cluster| {
                cluster.call(0, "SET price 7").await;
                cluster.settle().await;
                join_and_split(cluster, 2, 0).await;
                assert!(!cluster.is_ready(2), "{deployment:?}");
                cluster.heal();
                cluster.settle().await;
                assert_eq!(cluster.call(2, "GET price").await.text(), "7");
            });
    }
}

#[test]
fn new_nodes_name_their_lost_sources() {
    Scenario::new(3).run(async |cluster| {
        join_and_split(cluster, 3, 0).await;
        let problems = cluster.problems(3);
        let problem = problems
            .iter()
            .find(|it| it.kind == ProblemKind::CatchingUp);
        let problem = problem.expect("the node is catching up");
        assert!(problem.text.ends_with("data: n0, n1, n2"), "{problem}");
    });
}

/// The members know a higher generation of the node than the one that it starts with.
#[test]
fn an_empty_node_whose_clock_was_ahead_does_not_flood_the_network_while_it_loads() {
    Scenario::new(3).run(async |cluster| {
        cluster.stop(2).await;
        cluster.start_with_clock(2, 3000);
        cluster.settle().await;
        cluster.wipe(2);
        // It waits for this member before it joins.
        cluster.isolate(&[0]);
        cluster.start(2);
        cluster.wait(MEMBER_WAIT).await;
    });
}

/// Only the candidates know the generation that the member had before.
#[test]
fn a_member_whose_clock_was_set_back_does_not_flood_the_candidates_beside_it() {
    Scenario::new(3).run(async |cluster| {
        cluster.isolate(&[0, 3, 4]);
        NEW.into_iter().for_each(|new| cluster.start_joining(new));
        cluster.wait(2).await;
        cluster.crash(0);
        cluster.start_with_clock(0, -3000);
        cluster.wait(MEMBER_WAIT + 3).await;
    });
}

#[test]
fn an_empty_store_scales_up() {
    Scenario::new(3).run(async |cluster| {
        NEW.into_iter().for_each(|new| cluster.start_joining(new));
        cluster.wait(1).await;
        assert_eq!(NEW.map(|new| cluster.is_ready(new)), [true; 2]);
    });
}

#[test]
fn a_cluster_starts_although_its_founder_crashes_at_once() {
    for millis in [0, 1, 2, 3, 10, 100] {
        Scenario::new(3).run_unstarted(async |cluster| {
            (0..3).for_each(|node| cluster.start(node));
            while !cluster.has_joined(1) {
                sleep(Duration::from_millis(1)).await;
            }
            sleep(Duration::from_millis(millis)).await;
            cluster.crash(0);
            cluster.wait(2 * MEMBER_WAIT).await;
            // Unless it has admitted one of them, both wait for it.
            assert_eq!(cluster.is_ready(1), cluster.is_ready(2), "{millis} ms");
            cluster.start(0);
            cluster.wait(2 * MEMBER_WAIT).await;
            assert!((0..3).all(|node| cluster.is_ready(node)), "{millis} ms");
        });
    }
}

/// The last old process lives long enough to pass on the member list.
#[test]
fn diskless_nodes_restart_together() {
    for millis in [0, 3, 5, 7] {
        Scenario::new(5).without_directories().run(async |cluster| {
            cluster.give_up_data();
            (0..4).for_each(|node| cluster.wipe(node));
            (0..2).for_each(|node| cluster.start(node));
            sleep(Duration::from_millis(millis)).await;
            cluster.wipe(4);
            (2..5).for_each(|node| cluster.start(node));
            cluster.wait(MEMBER_WAIT).await;
            assert!((0..5).all(|node| cluster.is_ready(node)), "{millis} ms");
        });
    }
}

#[test]
fn the_first_start_of_a_static_list_needs_all_nodes() {
    let scenario = Scenario::new(5).deployment(Deployment::StaticList);
    scenario.run_unstarted(async |cluster| {
        (0..4).for_each(|node| cluster.start(node));
        cluster.wait(2 * MEMBER_WAIT).await;
        assert!(!(0..4).any(|node| cluster.is_ready(node)));
        cluster.start(4);
        cluster.wait(2).await;
        assert!((0..5).all(|node| cluster.is_ready(node)));
    });
}
