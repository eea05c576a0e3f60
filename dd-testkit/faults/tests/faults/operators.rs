//! A node that an operator has run apart from the cluster must not cost the others their data.

use dd_fault_test::{Connection, Launch, Scenario, Script, Value};
use dd_store::{Consistency, Durability, Store};

use crate::numbered;

const KEYS: u64 = 100;
/// Seconds in which nodes with the usual timing seal whatever they are going to seal.
pub(crate) const SEAL_SECS: u64 = 100;

/// Writes [`KEYS`] keys that start with `prefix` on `node`.
async fn fill(cluster: &mut Script, node: usize, prefix: &str) {
    let command = format!("SET {prefix}:{{}} {}", "x".repeat(200));
    cluster.call(node, &numbered(KEYS, &command)).await;
    cluster.settle().await;
}

/// Checks that each of `nodes` has the given number of keys with each prefix.
async fn expect_keys(cluster: &mut Script, nodes: &[usize], expected: &[(&str, u64)]) {
    cluster.settle().await;
    for &node in nodes {
        for (prefix, count) in expected {
            let keys = cluster.call(node, &format!("KEYS {prefix}:*")).await;
            assert_eq!(keys.array().len() as u64, *count, "{prefix} on n{node}");
        }
    }
}

async fn call(stray: &mut Connection, command: &str) -> Value {
    stray
        .pipeline(command)
        .await
        .expect("the stray answers")
        .remove(0)
}

async fn has_read_quorum(cluster: &Script, node: usize) -> bool {
    let refresh = async |store: &Store| store.refreshed(Consistency::majority()).await;
    cluster.with_store(node, refresh).await.is_ok()
}

/// Lets node 0 lose its disk, bootstrap while it is cut off, take a write and restart.
async fn bootstrap_again(cluster: &mut Script, launch: Launch) -> Connection {
    fill(cluster, 0, "old").await;
    cluster.wipe(0);
    cluster.isolate(&[0]);
    let mut stray = cluster.start_stray(0, launch).await;
    assert_eq!(call(&mut stray, "INCR stray:0").await.integer(), 1);
    cluster.stop(0).await;
    let stray = cluster.start_stray(0, launch).await;
    cluster.wait(15).await;
    stray
}

/// Opens a backup alone on node 3, while the cluster replaces its keys. Then restarts that node
/// with the cluster's seeds.
async fn open_backup(cluster: &mut Script, launch: Launch) {
    fill(cluster, 0, "old").await;
    let backup = cluster.copy_directory(0);
    cluster.call(0, &numbered(KEYS, "DEL old:{}")).await;
    fill(cluster, 0, "new").await;
    cluster.restore(3, &backup);
    let mut stray = cluster.start_stray(3, launch).await;
    assert_eq!(call(&mut stray, "DBSIZE").await.item(), KEYS);
    cluster.wait(5).await;
    cluster.stop(3).await;
    cluster.start_stray(3, Launch::Member).await;
}

/// Applies the documented remedy to the refused `node`.
async fn restart_empty(cluster: &mut Script, node: usize) {
    cluster.stop(node).await;
    cluster.wipe(node);
    cluster.start(node);
}

#[test]
fn a_second_bootstrap_merges() {
    Scenario::new(3).run(async |cluster| {
        bootstrap_again(cluster, Launch::Alone).await;
        assert!(cluster.merges(0).await);
        expect_keys(cluster, &[0, 1, 2], &[("old", KEYS), ("stray", 1)]).await;
    });
}

#[test]
fn the_vote_of_a_second_bootstrap_does_not_count_in_the_cluster() {
    for starts in 1..=2 {
        Scenario::new(3).run(async |cluster| {
            cluster.isolate(&[2]);
            cluster.wait(12).await;
            assert_eq!(cluster.call(1, "INCR old:0\nWAIT 1 1000").await.item(), 1);
            cluster.wipe(0);
            cluster.cut(0, 1);
            for _ in 0..starts {
                cluster.stop(0).await;
                let mut stray = cluster.start_stray(0, Launch::Alone).await;
                call(&mut stray, "INCR stray:0").await;
            }
            cluster.isolate(&[1]);
            cluster.wait(12).await;
            assert_eq!(cluster.call(2, "GET stray:0").await.item(), starts);
            assert!(!has_read_quorum(cluster, 2).await);

            assert!(cluster.merges(0).await);
            cluster.settle().await;
            cluster.isolate(&[1]);
            assert!(has_read_quorum(cluster, 2).await);
            assert_eq!(cluster.call(2, "GET old:0").await.item(), 1);
        });
    }
}

#[test]
fn a_second_bootstrap_is_refused_after_days_until_the_node_is_emptied() {
    Scenario::new(3).run(async |cluster| {
        let mut stray = bootstrap_again(cluster, Launch::AloneForDays).await;
        assert!(!cluster.merges(0).await);
        let reply = call(&mut stray, "INCR stray:0").await;
        assert!(matches!(reply, Value::Error(_)), "{reply:?}");
        let expected = [("old", KEYS), ("stray", 0)];
        expect_keys(cluster, &[1, 2], &expected).await;

        // An empty member must load the cluster's data, not the stray's.
        restart_empty(cluster, 1).await;
        expect_keys(cluster, &[1, 2], &expected).await;
        restart_empty(cluster, 0).await;
        expect_keys(cluster, &[0, 1, 2], &expected).await;
    });
}

#[test]
fn new_nodes_that_load_from_a_stray_do_not_stop_the_cluster() {
    Scenario::new(3).run(async |cluster| {
        bootstrap_again(cluster, Launch::AloneForDays).await;
        cluster.stop(0).await;
        cluster.isolate(&[0, 3, 4]);
        for node in [0, 3, 4] {
            cluster.start_stray(node, Launch::Member).await;
        }
        cluster.wait(15).await;
        for node in [0, 3, 4] {
            assert!(!cluster.merges(node).await, "n{node}");
        }
        let expected = [("old", KEYS), ("stray", 0)];
        expect_keys(cluster, &[1, 2], &expected).await;

        for node in [0, 3, 4] {
            cluster.stop(node).await;
            cluster.wipe(node);
        }
        [0, 3, 4].into_iter().for_each(|node| cluster.start(node));
        expect_keys(cluster, &[0, 1, 2, 3, 4], &expected).await;
    });
}

#[test]
fn a_backup_that_ran_alone_does_not_roll_the_cluster_back() {
    Scenario::new(3).run(async |cluster| {
        open_backup(cluster, Launch::Alone).await;
        assert!(cluster.merges(3).await);
        expect_keys(cluster, &[0, 1, 2, 3], &[("old", 0), ("new", KEYS)]).await;
    });
}

#[test]
fn a_backup_that_ran_alone_for_days_is_refused_until_the_node_is_emptied() {
    Scenario::new(3).run(async |cluster| {
        open_backup(cluster, Launch::AloneForDays).await;
        assert!(!cluster.merges(3).await);
        restart_empty(cluster, 3).await;
        expect_keys(cluster, &[0, 1, 2, 3], &[("old", 0), ("new", KEYS)]).await;
    });
}

#[test]
fn a_refused_node_does_not_replace_a_member_that_is_down() {
    Scenario::new(3).run(async |cluster| {
        fill(cluster, 0, "old").await;
        cluster.restore(3, &cluster.copy_directory(0));
        cluster.start_stray(3, Launch::AloneForDays).await;
        cluster.call(0, "INCR new:0").await;
        cluster.wait(5).await;
        cluster.stop(3).await;
        cluster.crash(2);
        cluster.wait(15).await;
        cluster.start_stray(3, Launch::Member).await;
        cluster.wait(120).await;
        let status = cluster.with_store(0, async |it| it.status()).await;
        let status = status.expect("the store runs");
        assert!(status.replica.peers.iter().any(|peer| peer.foreign));
        let lost = status.members.iter().find(|it| it.node.as_str() == "n2");
        assert!(lost.is_some_and(|it| it.state.is_member()), "{lost:?}");
        cluster.start(2);
        restart_empty(cluster, 3).await;
    });
}

#[test]
fn a_majority_that_restarts_empty_does_not_reset_the_only_copy() {
    Scenario::new(3).without_directories().run(async |cluster| {
        fill(cluster, 0, "old").await;
        cluster.isolate(&[2]);
        (0..2).for_each(|node| cluster.crash(node));
        cluster.give_up_data();
        (0..2).for_each(|node| cluster.start_with_majority(node));
        cluster.wait(15).await;
        cluster.call(0, "INCR stray:0").await;
        cluster.stop(0).await;
        cluster.start(0);
        cluster.wait(SEAL_SECS).await;
        cluster.heal();
        expect_keys(cluster, &[0, 1, 2], &[("old", KEYS), ("stray", 1)]).await;
    });
}

#[test]
fn the_last_node_to_leave_keeps_its_writes_if_it_starts_late() {
    Scenario::new(3).run(async |cluster| {
        fill(cluster, 2, "old").await;
        for node in 0..2 {
            cluster.force_leave(node).await;
            cluster.wait(2).await;
        }
        cluster.call(2, "INCR last:0").await;
        let confirm = async |store: &Store| store.confirmed(Consistency::majority()).await;
        let refusal = cluster.with_store(2, confirm).await;
        assert!(
            format!("{refusal:?}").contains("TooFewNodes"),
            "{refusal:?}"
        );
        cluster.force_leave(2).await;
        (0..2).for_each(|node| cluster.start(node));
        cluster.wait(SEAL_SECS).await;
        assert!(!cluster.is_ready(0) && !cluster.is_ready(1));
        cluster.start(2);
        expect_keys(cluster, &[0, 1, 2], &[("old", KEYS), ("last", 1)]).await;
    });
}

#[test]
fn a_backup_that_ran_alone_does_not_delete_extended_sessions() {
    Scenario::new(3).run(async |cluster| {
        cluster
            .call(0, &numbered(KEYS, "SET session:{} value EX 10"))
            .await;
        cluster.settle().await;
        let backup = cluster.copy_directory(0);
        cluster
            .call(0, &numbered(KEYS, "EXPIRE session:{} 86400"))
            .await;
        cluster.restore(3, &backup);
        cluster.start_stray(3, Launch::Alone).await;
        cluster.wait(30).await;
        cluster.stop(3).await;
        cluster.start_stray(3, Launch::Member).await;
        let has_merged = cluster.merges(3).await;
        expect_keys(cluster, &[0, 1, 2], &[("session", KEYS)]).await;
        assert!(!has_merged);
        restart_empty(cluster, 3).await;
        expect_keys(cluster, &[0, 1, 2, 3], &[("session", KEYS)]).await;
    });
}

#[test]
fn an_old_copy_has_no_vote_and_revives_no_deleted_key() {
    let scenario = Scenario::new(3).configure(|it| it.durability = Durability::Acknowledged);
    scenario.run(async |cluster| {
        fill(cluster, 0, "old").await;
        let copy = cluster.copy_directory(0);
        cluster.isolate(&[2]);
        cluster.call(0, &numbered(KEYS, "DEL old:{}")).await;
        cluster.wait(12).await;
        cluster.wipe(0);
        cluster.put_back(0, &copy);
        cluster.isolate(&[1]);
        cluster.start(0);
        cluster.wait(12).await;
        assert!(!has_read_quorum(cluster, 2).await);
        cluster.heal();
        expect_keys(cluster, &[0, 1, 2], &[("old", 0)]).await;
    });
}

#[test]
fn an_old_copy_from_before_a_seal_reloads_and_sets_its_writes_aside() {
    Scenario::new(3).run(async |cluster| {
        fill(cluster, 1, "old").await;
        let copy = cluster.copy_directory(0);
        cluster.call(1, &numbered(KEYS, "DEL old:{}")).await;
        fill(cluster, 1, "new").await;
        cluster.stop(1).await;
        cluster.start(1);
        cluster.wait(SEAL_SECS).await;
        cluster.wipe(0);
        cluster
            .return_from_old_copy(0, &copy, "SET late:0 only-on-the-copy\nSAVE")
            .await;
        let resets = async |store: &Store| store.status().map(|it| it.repairs.len()).ok();
        assert_eq!(cluster.with_store(0, resets).await, Some(1));
        expect_keys(cluster, &[0, 1, 2], &[("old", 0), ("new", KEYS)]).await;

        let files = cluster.disk(0).files();
        let mut aside = files.iter().filter(|(name, _)| name.starts_with("aside-"));
        assert!(
            aside.any(|(_, bytes)| String::from_utf8_lossy(bytes).contains("only-on-the-copy"))
        );
    });
}

#[test]
fn a_majority_that_acknowledges_from_disk_keeps_its_votes_in_a_power_loss() {
    let scenario = Scenario::new(3).configure(|it| it.durability = Durability::Acknowledged);
    scenario.run(async |cluster| {
        fill(cluster, 0, "old").await;
        let confirm = async |store: &Store| store.confirmed(Consistency::majority()).await;
        cluster.call(2, "INCR last:0").await;
        assert_eq!(cluster.with_store(2, confirm).await, Ok(()));
        (0..3).for_each(|node| cluster.crash(node));
        (0..2).for_each(|node| cluster.start(node));
        cluster.wait(2).await;
        for node in 0..2 {
            assert!(has_read_quorum(cluster, node).await);
            assert_eq!(
                cluster.call(node, "INCR last:0").await.item(),
                node as u64 + 2
            );
            assert_eq!(cluster.with_store(node, confirm).await, Ok(()));
        }
    });
}
