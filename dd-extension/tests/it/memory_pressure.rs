//! Stores near their memory limit: expiry and deletes with a member down, and eviction.

use std::time::Duration;

use dd_extension::types::LwwRegister;
use dd_extension::{Keys, MaxMemory, ProblemKind, StoreConfig, StoreError};
use dd_testkit::MemoryNetwork;
use tokio::time::sleep;

use crate::node::{Node, agree, cluster_over, id, until};

const CACHE: Keys<LwwRegister<String>> = Keys::with_prefix("cache/");
const LIMIT: u64 = 200_000;
const ALL: [&str; 3] = ["a", "b", "c"];
const HOUR: Duration = Duration::from_secs(3600);

fn limited(evict: &'static [&'static str]) -> StoreConfig {
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(LIMIT).with_ceiling(u64::MAX));
    config.evict = evict;
    config
}

/// Starts three nodes, of which only b has a memory limit.
async fn three(network: &MemoryNetwork) -> [Node; 3] {
    let [a, b, c] = ALL.map(|name| cluster_over(Box::new(network.transport(id(name))), name, &ALL));
    let nodes = [
        Node::start(a, StoreConfig::default()).await,
        Node::start(b, limited(&[])).await,
        Node::start(c, StoreConfig::default()).await,
    ];
    for node in &nodes {
        node.store.ready().await.unwrap();
    }
    nodes
}

fn isolate(network: &MemoryNetwork, name: &str) {
    for other in ALL.into_iter().filter(|other| *other != name) {
        network.cut(&id(name), &id(other));
    }
}

fn set(node: &Node, n: usize, size: usize, ttl: Option<Duration>) -> Result<(), StoreError> {
    let key = CACHE.key(n.to_string());
    node.store
        .update(&key, |text| text.set(&"x".repeat(size)))?;
    let end = ttl.map(|ttl| node.store.now() + ttl);
    node.store.expire_at(&key, end).map(drop)
}

/// Writes until the store refuses, and returns the number of keys.
fn fill(node: &Node, size: usize, ttl: Option<Duration>) -> usize {
    let refused = (0..100_000).find(|n| set(node, *n, size, ttl).is_err());
    refused.expect("the limit is reached")
}

fn has_problem(node: &Node, kind: ProblemKind) -> bool {
    let problems = node.store.problems().unwrap();
    problems.iter().any(|problem| problem.kind == kind)
}

/// The driver has not run yet, because this runtime has one thread.
#[tokio::test(start_paused = true)]
async fn a_full_cache_is_evictable_as_soon_as_it_has_restarted() {
    let folder = tempfile::tempdir().unwrap();
    let start = async |config| {
        let transport = Box::new(MemoryNetwork::new().transport(id("a")));
        let cluster = cluster_over(transport, "a", &["a"]).data(folder.path());
        Node::start(cluster.unwrap(), config).await
    };
    let node = start(StoreConfig::default()).await;
    for n in 0..250 {
        set(&node, n, 1000, Some(HOUR)).unwrap();
    }
    node.dd.stop().await.unwrap();
    drop(node);

    let node = start(limited(&["cache/"])).await;
    assert!(!has_problem(&node, ProblemKind::MemoryLow));
    assert_eq!(set(&node, 0, 1, Some(HOUR)), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn deleting_makes_room_within_two_seconds_with_a_member_down() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    let keys = fill(&b, 1, None);
    until(|| agree(&[&a, &b, &c])).await;
    isolate(&network, "c");
    for n in (0..keys).step_by(2) {
        assert_eq!(a.store.delete(&CACHE.key(n.to_string())), Ok(true));
    }
    sleep(Duration::from_secs(2)).await;
    let in_use = b.store.status().unwrap().memory_in_use.unwrap();
    assert!(in_use < LIMIT * 3 / 4, "{in_use}");
    assert_eq!(set(&a, 0, 1, None), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn writes_resume_within_five_seconds_of_the_last_deadline_with_a_member_down() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    let ttl = Duration::from_secs(20);
    fill(&b, 1_000, Some(ttl));
    until(|| agree(&[&a, &b, &c])).await;
    isolate(&network, "c");
    assert!(set(&b, 0, 1, None).is_err());
    sleep(ttl + Duration::from_secs(5)).await;
    assert_eq!(set(&a, 0, 1, None), Ok(()));
    assert!(!has_problem(&b, ProblemKind::ExpiredValuesKept));
}

#[tokio::test(start_paused = true)]
async fn a_minority_reports_its_expired_values_until_they_are_deleted() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    fill(&b, 1_000, Some(Duration::from_secs(20)));
    until(|| agree(&[&a, &b, &c])).await;
    isolate(&network, "b");
    sleep(Duration::from_secs(40)).await;
    assert!(set(&b, 0, 1, None).is_err());
    assert!(has_problem(&b, ProblemKind::ExpiredValuesKept));

    assert_eq!(b.store.delete_all(&CACHE), Ok(0));
    sleep(Duration::from_secs(2)).await;
    assert_eq!(set(&b, 0, 1, None), Ok(()));
    assert!(!has_problem(&b, ProblemKind::ExpiredValuesKept));
}

#[tokio::test(start_paused = true)]
async fn an_evicting_store_refuses_writes_only_when_nothing_is_left_to_evict() {
    let node = Node::alone_with(limited(&["cache/"])).await;
    node.store.ready().await.unwrap();
    // This loop never yields, so the writes must succeed without help from the store's background
    // task.
    for n in 0..300 {
        assert_eq!(set(&node, n, 2_000, Some(HOUR)), Ok(()));
    }
    let status = node.store.status().unwrap();
    assert!(status.memory_in_use > Some(LIMIT * 8 / 10));
    assert!(status.replica.counts.keys_evicted > 200);
    assert!(!has_problem(&node, ProblemKind::MemoryLow));

    fill(&node, 2_000, None);
    assert!(!node.store.status().unwrap().can_evict);
    until(|| has_problem(&node, ProblemKind::OutOfMemory)).await;
}

#[test]
fn eviction_needs_a_limit_on_the_stored_data() {
    let mut config = limited(&["cache/"]);
    assert!(config.validate().is_ok());
    config.max_memory = Some(MaxMemory::new(LIMIT).counted_by(|| 0));
    assert!(config.validate().is_err());
    config.max_memory = None;
    assert!(config.validate().is_err());
}
