//! The test cluster of `dd-testkit`. It is tested here because that crate has no stores of its own.

use dd_extension::types::PnCounter;
use dd_extension::{Consistency, Key, StoreConfig, StoreError};
use dd_testkit::TestCluster;

const HITS: Key<PnCounter> = Key::new("hits");

fn add(cluster: &TestCluster<StoreConfig>, node: &str, amount: i64) {
    cluster
        .store(node)
        .update(&HITS, |hits| hits.add(amount))
        .unwrap();
}

fn hits(cluster: &TestCluster<StoreConfig>) -> [i128; 3] {
    ["a", "b", "c"].map(|node| {
        cluster
            .store(node)
            .read(&HITS, |hits| hits.value())
            .unwrap()
    })
}

#[tokio::test(start_paused = true)]
async fn each_side_of_a_partition_converges_and_then_the_whole_cluster() {
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    cluster.isolate("c");
    add(&cluster, "a", 1);
    add(&cluster, "c", 2);
    cluster.converged().await;
    assert_eq!(hits(&cluster), [1, 1, 2]);
    let majority = Consistency::majority();
    assert_eq!(cluster.store("b").refreshed(majority).await, Ok(()));
    assert!(cluster.store("c").confirmed(majority).await.is_err());

    // With only the link between a and c cut, writes still reach every node through b.
    cluster.heal();
    cluster.cut("a", "c");
    cluster.converged().await;
    assert_eq!(hits(&cluster), [3; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_restart_keeps_the_latest_writes_and_a_crash_loses_them() {
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    let previous = cluster.store("a");
    add(&cluster, "a", 1);
    cluster.restart("a").await;
    cluster.converged().await;
    assert_eq!(hits(&cluster), [1; 3]);
    assert_eq!(previous.delete(&HITS), Err(StoreError::Stopped));

    add(&cluster, "b", 10);
    cluster.crash("b");
    add(&cluster, "c", 1);
    cluster.converged().await;
    cluster.isolate("b");
    cluster.restart("b").await;
    cluster.converged().await;
    let read = |node| cluster.store(node).read(&HITS, |hits| hits.value());
    assert_eq!(["a", "b"].map(read), [Ok(2), Err(StoreError::NotReady)]);
    cluster.heal();
    cluster.converged().await;
    assert_eq!(hits(&cluster), [2; 3]);
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "there is no node z")]
async fn an_unknown_node_fails_the_test() {
    let mut cluster = TestCluster::with_nodes(StoreConfig::default(), &["a"]).await;
    cluster.store("a").ready().await.unwrap();
    cluster.crash("z");
}

#[tokio::test(start_paused = true)]
async fn a_node_restarts_while_the_test_holds_its_cluster_handle() {
    // Spawning also checks that the futures are `Send`.
    let test = tokio::spawn(async {
        let folder = tempfile::tempdir().unwrap();
        let mut cluster = TestCluster::with_data(StoreConfig::default(), &["a"], &folder).await;
        let first = cluster.cluster("a");
        cluster.restart("a").await;
        let second = cluster.cluster("a");
        add(&cluster, "a", 1);
        cluster.crash("a");
        cluster.restart("a").await;
        assert_eq!(cluster.store("a").read(&HITS, |hits| hits.value()), Ok(1));
        assert_eq!(first.node(), second.node());
    });
    test.await.unwrap();
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "`join` needs a cluster from `TestCluster::realistic`")]
async fn no_node_can_join_a_static_member_list() {
    let mut cluster = TestCluster::with_nodes(StoreConfig::default(), &["a"]).await;
    cluster.join("b").await;
}
