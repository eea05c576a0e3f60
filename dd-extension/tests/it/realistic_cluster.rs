//! `TestCluster::realistic`: joining, failure detection, latency and hard crashes.

use std::time::Duration;

use dd_extension::types::{LwwRegister, PnCounter};
use dd_extension::{
    Budgets, Consistency, Durability, Key, MemberState, Role, StopError, StoreConfig, StoreError,
    SwimTiming,
};
use dd_testkit::{TestCluster, TestClusterBuilder};
use tokio::time::{Instant, sleep, timeout};

type Nodes = TestCluster<StoreConfig>;

const HITS: Key<PnCounter> = Key::new("hits");
const ALL: [&str; 3] = ["a", "b", "c"];
const SECOND: Duration = Duration::from_secs(1);

fn realistic() -> TestClusterBuilder<StoreConfig> {
    TestCluster::realistic(StoreConfig::default())
}

/// Starts the cluster, and waits until it is idle.
async fn settled(builder: TestClusterBuilder<StoreConfig>) -> Nodes {
    let cluster = builder.start().await;
    cluster.converged().await;
    sleep(3 * SECOND).await;
    cluster
}

fn add(cluster: &Nodes, node: &str, amount: i64) {
    cluster
        .store(node)
        .update(&HITS, |hits| hits.add(amount))
        .unwrap();
}

fn hits(cluster: &Nodes, node: &str) -> i128 {
    cluster
        .store(node)
        .read(&HITS, |hits| hits.value())
        .unwrap()
}

/// Returns the state of the member `of`, as `observer` sees it.
fn state(cluster: &Nodes, observer: &str, of: &str) -> MemberState {
    let members = cluster.cluster(observer).members();
    members
        .iter()
        .find(|it| it.node.as_str() == of)
        .unwrap()
        .state
}

#[tokio::test(start_paused = true)]
async fn the_test_begins_before_all_nodes_have_their_votes() {
    let cluster = realistic().start().await;
    let votes = || ALL.map(|node| cluster.store(node).status().unwrap().replica.votes);
    assert!(votes().contains(&false));
    sleep(5 * SECOND).await;
    assert_eq!(votes(), [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_confirmed_write_takes_one_round_trip() {
    const PAGE: Key<LwwRegister<String>> = Key::new("page");
    let pair = realistic().nodes(&["a", "c"]);
    let mut cluster = settled(pair.latency(Duration::from_millis(30))).await;
    let store = cluster.store("a");
    let check = async |millis| {
        let start = Instant::now();
        store
            .update(&PAGE, |page| page.set(&"x".repeat(4000)))
            .unwrap();
        store.confirmed(Consistency::All).await.unwrap();
        let elapsed = start.elapsed().as_millis();
        assert!((millis..millis + 30).contains(&elapsed), "{elapsed} ms");
        sleep(SECOND).await;
    };
    check(60).await;
    cluster.delay("a", "c", Duration::from_millis(100));
    check(200).await;
    cluster.heal();
    sleep(SECOND).await;
    check(60).await;
}

#[tokio::test(start_paused = true)]
async fn crashes_and_partitions_are_detected_after_a_while() {
    for fail in [Nodes::crash, Nodes::isolate] {
        let mut cluster = settled(realistic()).await;
        let store = cluster.store("a");
        let connected = || {
            store
                .status()
                .unwrap()
                .replica
                .peers
                .iter()
                .filter(|it| it.up)
                .count()
        };
        fail(&mut cluster, "c");
        add(&cluster, "a", 1);
        sleep(SECOND / 2).await;
        assert_eq!(connected(), 2);
        assert_ne!(state(&cluster, "a", "c"), MemberState::Down);
        sleep(15 * SECOND).await;
        assert_eq!(connected(), 1);
        assert_eq!(state(&cluster, "a", "c"), MemberState::Down);

        cluster.heal();
        cluster.restart("c").await;
        cluster.converged().await;
        assert_eq!(hits(&cluster, "c"), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn failure_detection_follows_the_given_timing() {
    let timing = SwimTiming {
        probe: SECOND / 4,
        answer: SECOND / 16,
        suspect: SECOND,
        ..SwimTiming::default()
    };
    let mut cluster = settled(realistic().membership(timing)).await;
    cluster.crash("c");
    sleep(4 * SECOND).await;
    assert_eq!(state(&cluster, "a", "c"), MemberState::Down);
}

#[tokio::test(start_paused = true)]
async fn all_initial_nodes_can_be_replaced() {
    let mut cluster = settled(realistic()).await;
    add(&cluster, "a", 1);
    for (old, new) in [("a", "d"), ("b", "e"), ("c", "f"), ("d", "g")] {
        cluster.join(new).await;
        cluster.converged().await;
        cluster.cluster(old).leave().await;
        cluster.stop(old).await;
        assert_eq!(state(&cluster, new, old), MemberState::Left);
    }
    assert_eq!(hits(&cluster, "g"), 1);
}

#[tokio::test(start_paused = true)]
async fn an_isolated_node_reaches_no_new_node_and_can_be_stopped() {
    let mut cluster = settled(realistic()).await;
    cluster.isolate("c");
    add(&cluster, "c", 1);
    cluster.join("d").await;
    sleep(2 * SECOND).await;
    let error = cluster.try_stop("c").await.unwrap_err();
    assert_eq!(error.downcast_ref(), Some(&StopError::TimedOut));
    assert_eq!(hits(&cluster, "d"), 0);
}

#[tokio::test(start_paused = true)]
async fn an_added_node_loads_first_and_leaves_while_an_initial_one_stays() {
    let folder = tempfile::tempdir().unwrap();
    for builder in [realistic(), realistic().data(&folder)] {
        let mut cluster = settled(builder).await;
        add(&cluster, "a", 1);
        cluster.join("d").await;
        let early = cluster.store("d").update(&HITS, |hits| hits.add(1));
        assert_eq!(early, Err(StoreError::NotReady));
        assert_eq!(cluster.cluster("a").members().len(), 3);
        cluster.converged().await;
        add(&cluster, "d", 1);
        sleep(3 * SECOND).await;
        for node in ["d", "c"] {
            cluster.stop(node).await;
        }
        sleep(15 * SECOND).await;
        assert_eq!(state(&cluster, "a", "d"), MemberState::Left);
        assert_eq!(state(&cluster, "a", "c"), MemberState::Down);
        assert_eq!(hits(&cluster, "a"), 2);

        // The node that has left is no seed, so it does not hold up a restart of the others.
        cluster.restart_together(&ALL).await;
        cluster.converged().await;
    }
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "start with at least two")]
async fn no_node_can_join_a_single_one() {
    realistic().nodes(&["a"]).start().await.join("b").await;
}

#[tokio::test(start_paused = true)]
async fn a_crash_keeps_only_what_was_on_disk_and_ends_all_waits() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = settled(realistic().nodes(&["a"]).data(&folder)).await;
    let store = cluster.store("a");
    add(&cluster, "a", 1);
    store.persisted().await.unwrap();
    add(&cluster, "a", 10);
    let mut changes = store.subscribe(&HITS).unwrap();
    let waits = async {
        tokio::join!(biased; store.persisted(), async { cluster.crash("a") })
            .0
            .unwrap_err();
        while changes.next().await.is_some() {}
    };
    timeout(SECOND, waits).await.unwrap();
    assert_eq!(store.delete(&HITS), Err(StoreError::Stopped));
    sleep(5 * SECOND).await;
    cluster.restart("a").await;
    assert_eq!(hits(&cluster, "a"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_crash_ends_the_calls_that_wait_for_other_nodes() {
    const LIMIT: Budgets = Budgets::every(Duration::from_secs(3600), 100, "limit/");
    let mut cluster = settled(realistic()).await;
    let store = cluster.store("a");
    let budgets = store.budgets(&LIMIT).unwrap();
    let handle = cluster.cluster("a");
    cluster.isolate("a");
    let crash = async {
        sleep(SECOND / 2).await;
        cluster.crash("a");
    };
    let all = async {
        tokio::join!(
            store.refreshed(Consistency::All),
            budgets.spend("ann", 1),
            crash
        )
    };
    let (refreshed, spent, ()) = timeout(SECOND, all).await.unwrap();
    assert_eq!(refreshed, Err(StoreError::Stopped.into()));
    assert_eq!(spent, Err(StoreError::Stopped.into()));
    timeout(SECOND, handle.leave()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn acknowledged_writes_survive_the_crash_of_all_nodes() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = StoreConfig::default();
    config.durability = Durability::Acknowledged;
    let mut cluster = settled(TestCluster::realistic(config).data(&folder)).await;
    add(&cluster, "a", 1);
    let majority = Consistency::majority();
    cluster.store("a").confirmed(majority).await.unwrap();
    ALL.iter().for_each(|node| cluster.crash(node));
    cluster.restart("b").await;
    cluster.restart("c").await;
    cluster.converged().await;
    cluster.store("c").refreshed(majority).await.unwrap();
    assert_eq!(hits(&cluster, "c"), 1);
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "start all initial nodes with `restart_together`")]
async fn empty_nodes_do_not_start_without_an_initial_node() {
    let mut cluster = settled(realistic()).await;
    ALL.iter().for_each(|node| cluster.crash(node));
    cluster.restart_together(&["a", "b"]).await;
}

#[tokio::test(start_paused = true)]
async fn keys_expire_by_the_clock_of_the_test() {
    let cluster = settled(realistic()).await;
    let store = cluster.store("a");
    add(&cluster, "a", 1);
    store
        .expire_at(&HITS, Some(store.now() + 10 * SECOND))
        .unwrap();
    sleep(9 * SECOND).await;
    assert_eq!(hits(&cluster, "b"), 1);
    sleep(2 * SECOND).await;
    assert_eq!(hits(&cluster, "b"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_role_fails_over_when_its_leader_is_killed() {
    let role = Role::new("scheduler");
    let folder = tempfile::tempdir().unwrap();
    let mut config = StoreConfig::default();
    config.durability = Durability::Acknowledged;
    let mut cluster = TestCluster::realistic(config).data(&folder).start().await;
    let failover = async {
        let first = role.campaign(&cluster.store("a")).await.unwrap();
        cluster.converged().await;
        sleep(3 * SECOND).await;
        cluster.crash("a");
        first.lost().await;
        let second = role.campaign(&cluster.store("b")).await.unwrap();
        assert!(second.token() > first.token());
    };
    timeout(60 * SECOND, failover).await.unwrap();
}
