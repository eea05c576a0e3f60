//! A node that has only a part of the data, or none, never takes it for all.

use std::fs;
use std::path::Path;
use std::time::Duration;

use dd_extension::types::LwwRegister;
use dd_extension::{Keys, StoreConfig};
use dd_testkit::TestCluster;
use tokio::time::{sleep, timeout};

use crate::node::{soon, until};

type Nodes = TestCluster<StoreConfig>;

const VALUES: Keys<LwwRegister<String>> = Keys::with_prefix("value/");
const VALUE_COUNT: usize = 150;
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

async fn fill(cluster: &Nodes) {
    cluster.converged().await;
    let (store, text) = (cluster.store("a"), "x".repeat(10_000));
    for key in 0..VALUE_COUNT {
        store.update(&VALUES.key(key), |it| it.set(&text)).unwrap();
    }
    cluster.converged().await;
}

fn loaded(cluster: &Nodes, node: &str) -> usize {
    cluster.store(node).all_keys_of(&VALUES).count()
}

/// Starts two nodes with disks, from which a load takes several commit intervals.
async fn distant_pair(folder: &Path) -> Nodes {
    let builder = TestCluster::realistic(StoreConfig::default()).nodes(&["a", "b"]);
    let cluster = builder.data(folder).latency(SECOND / 5).start().await;
    fill(&cluster).await;
    cluster
}

/// Kills and isolates the loading `node` once its disk has a part of the data.
async fn crash_during_load(cluster: &mut Nodes, node: &str) {
    until(|| loaded(cluster, node) > 0).await;
    sleep(SECOND * 3 / 2).await;
    assert!(loaded(cluster, node) < VALUE_COUNT);
    cluster.crash(node);
    cluster.isolate(node);
}

#[tokio::test(start_paused = true)]
async fn a_new_node_that_crashed_while_loading_does_not_resume() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = distant_pair(folder.path()).await;
    cluster.join("c").await;
    crash_during_load(&mut cluster, "c").await;
    let restarted = timeout(MINUTE, cluster.restart("c")).await;
    assert!(restarted.is_err(), "it has to look for its cluster");

    cluster.heal();
    cluster.restart("c").await;
    assert!((1..VALUE_COUNT).contains(&loaded(&cluster, "c")));
    soon(cluster.store("c").ready()).await.unwrap();
    assert_eq!(loaded(&cluster, "c"), VALUE_COUNT);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_crashed_while_replacing_its_lost_file_is_not_ready_alone() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = distant_pair(folder.path()).await;
    cluster.stop("b").await;
    for entry in fs::read_dir(folder.path().join("b")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|it| it == "dd") {
            fs::remove_file(path).unwrap();
        }
    }
    cluster.restart("b").await;
    crash_during_load(&mut cluster, "b").await;
    cluster.restart("b").await;
    assert!((1..VALUE_COUNT).contains(&loaded(&cluster, "b")));
    assert!(timeout(MINUTE, cluster.store("b").ready()).await.is_err());

    cluster.heal();
    soon(cluster.store("b").ready()).await.unwrap();
    assert_eq!(loaded(&cluster, "b"), VALUE_COUNT);

    // Now its disk is complete again.
    cluster.isolate("b");
    cluster.restart("b").await;
    soon(cluster.store("b").ready()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn empty_static_peers_wait_for_the_one_that_has_the_data() {
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    fill(&cluster).await;
    cluster.isolate("a");
    cluster.restart_together(&["b", "c"]).await;
    sleep(5 * MINUTE).await;
    assert!(!cluster.store("b").is_ready() && !cluster.store("c").is_ready());

    cluster.heal();
    for node in ["b", "c"] {
        soon(cluster.store(node).ready()).await.unwrap();
        assert_eq!(loaded(&cluster, node), VALUE_COUNT);
    }
}

#[tokio::test(start_paused = true)]
async fn empty_static_peers_start_once_all_are_running() {
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    cluster.stop("c").await;
    cluster.restart_together(&["a", "b"]).await;
    assert!(timeout(MINUTE, cluster.store("a").ready()).await.is_err());
    cluster.restart("c").await;
    cluster.converged().await;
}
