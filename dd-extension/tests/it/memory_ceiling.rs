//! The limit on stored data and the ceiling on resident memory, on hosts with simulated memory.

use std::sync::Arc;
use std::time::Duration;

use dd_extension::types::LwwRegister;
use dd_extension::{Key, MaxMemory, Problem, ProblemKind, StoreConfig, StoreError};
use dd_host::Host;
use dd_test_host::SimHost;
use dd_testkit::MemoryNetwork;
use tokio::task::yield_now;
use tokio::time::{advance, sleep};

use crate::node::{Node, agree, cluster_over, id, ready, until};

const MB: u64 = 1_000_000;
const VALUE_BYTES: usize = 10_000;
/// A limit that holds almost 100 values, with a ceiling of 100 MB.
const MAX: MaxMemory = MaxMemory::new(MB).with_ceiling(100 * MB);
/// Long enough for the store to take a new reading of the resident memory.
const NEXT_READING: Duration = Duration::from_millis(20);

thread_local! {
    /// The host of all nodes of a test. It is global, because `released_by` takes a plain function.
    static HOST: Arc<SimHost> = SimHost::new(1);
}

fn set_resident(bytes: u64) {
    HOST.with(|host| host.set_resident_memory(bytes));
}

fn resident() -> u64 {
    HOST.with(|host| host.resident_memory())
}

/// Runs `test` on a host that starts with `bytes` of resident memory.
async fn with_resident(bytes: u64, test: impl Future<Output = ()>) {
    set_resident(bytes);
    HOST.with(Arc::clone).run(test).await;
}

/// Starts the node `name` of a cluster of a and b.
async fn start(network: &MemoryNetwork, name: &str, max: Option<MaxMemory>) -> Node {
    let mut config = StoreConfig::default();
    config.max_memory = max;
    let transport = Box::new(network.transport(id(name)));
    Node::start(cluster_over(transport, name, &["a", "b"]), config).await
}

/// Starts a with `max`, and b without a limit.
async fn pair(max: MaxMemory) -> [Node; 2] {
    let network = MemoryNetwork::new();
    let a = start(&network, "a", Some(max)).await;
    let b = start(&network, "b", None).await;
    until(|| a.store.is_ready() && b.store.is_ready() && agree(&[&a, &b])).await;
    [a, b]
}

fn key(n: usize) -> Key<LwwRegister<String>> {
    Key::of(format!("k{n}"))
}

fn write(node: &Node, n: usize) -> Result<(), StoreError> {
    let value = "x".repeat(VALUE_BYTES);
    let written = node.store.update(&key(n), |register| register.set(&value));
    written.map(drop)
}

/// Writes new values until one is rejected, and returns how many were accepted.
fn fill(node: &Node, first: usize) -> usize {
    (first..1000)
        .take_while(|n| write(node, *n).is_ok())
        .count()
}

fn problem(node: &Node, kind: ProblemKind) -> Option<Problem> {
    let problems = node.store.problems().unwrap();
    problems.into_iter().find(|problem| problem.kind == kind)
}

#[tokio::test(start_paused = true)]
async fn stored_data_stops_writes_on_all_nodes_until_some_is_deleted() {
    with_resident(50 * MB, async {
        let [a, b] = pair(MAX).await;
        let accepted = fill(&a, 0);
        assert!((85..=100).contains(&accepted), "{accepted}");
        until(|| agree(&[&a, &b]) && problem(&b, ProblemKind::OutOfMemory).is_some()).await;
        for node in [&a, &b] {
            let full = StoreError::OutOfMemory { node: id("a") };
            until(|| write(node, 0) == Err(full.clone())).await;
        }
        let status = a.store.status().unwrap();
        assert!((MB..MB + MB / 20).contains(&status.memory_in_use.unwrap()));
        assert_eq!(status.memory, Some(50 * MB));
        assert_eq!(status.memory_ceiling, Some(100 * MB));

        for n in (0..accepted).step_by(2) {
            assert_eq!(b.store.delete(&key(n)), Ok(true));
        }
        until(|| write(&a, 0).is_ok() && write(&b, 2).is_ok()).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_near_its_ceiling_rejects_only_its_own_growing_writes() {
    with_resident(90 * MB - 1, async {
        let [a, b] = pair(MAX).await;
        write(&a, 0).unwrap();
        assert_eq!(problem(&a, ProblemKind::MemoryCeiling), None);

        set_resident(90 * MB);
        sleep(NEXT_READING).await;
        assert_eq!(write(&a, 1), Err(StoreError::MemoryCeiling));
        assert_eq!(a.store.delete(&key(0)), Ok(true));
        sleep(Duration::from_secs(2)).await;
        write(&b, 1).unwrap();
        until(|| agree(&[&a, &b])).await;
        assert_eq!(b.store.problems().unwrap(), []);
        let reported = problem(&a, ProblemKind::MemoryCeiling).unwrap();
        assert_eq!(
            reported.text,
            "a uses 90 MB of its 100 MB memory ceiling for 0 MB of data: the rest is client \
             buffers, snapshots or fragmentation"
        );

        set_resident(80 * MB);
        sleep(NEXT_READING).await;
        write(&a, 2).unwrap();
        assert_eq!(problem(&a, ProblemKind::MemoryCeiling), None);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_ceiling_problem_names_its_cause_and_never_advises_deleting() {
    with_resident(95 * MB, async {
        let [a, _b] = pair(MAX).await;
        for (data, caught_up, cause) in [
            (50, true, "fragmentation"),
            (50, false, "catching up"),
            (80, true, "too little headroom"),
        ] {
            let mut status = a.store.status().unwrap();
            status.memory_in_use = Some(data * MB);
            status.replica.caught_up = caught_up;
            let problem = status.problems().remove(0);
            assert_eq!(problem.kind, ProblemKind::MemoryCeiling);
            assert!(problem.text.ends_with(cause), "{problem}");
            assert!(!problem.to_string().to_lowercase().contains("delete"));
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn reservations_end_at_80_percent_of_the_ceiling() {
    with_resident(50 * MB, async {
        let [a, b] = pair(MAX).await;
        let (limited, refused) = (a.store.by_bytes(), Err(StoreError::MemoryCeiling));
        assert_eq!(limited.reserve(30 * MB + 1), refused);
        assert_eq!(limited.reserve(u64::MAX), refused);
        assert_eq!(limited.reserve(20 * MB), Ok(()));
        // The clock is paused, so the store's cached reading of its resident memory does not
        // expire. Only the previous reservation makes the store measure again.
        set_resident(70 * MB);
        assert_eq!(limited.reserve(20 * MB), refused);
        assert_eq!(limited.reserve(10 * MB), Ok(()));
        assert_eq!(b.store.by_bytes().reserve(u64::MAX), Ok(()));
        write(&a, 0).unwrap();
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn freed_memory_is_released_before_anything_is_rejected() {
    with_resident(70 * MB, async {
        let [a, _b] = pair(MAX.released_by(|| set_resident(10 * MB))).await;
        assert_eq!(a.store.by_bytes().reserve(MB), Ok(()));
        assert_eq!(resident(), 70 * MB, "there was no need yet");
        assert_eq!(a.store.by_bytes().reserve(60 * MB), Ok(()));

        set_resident(95 * MB);
        sleep(NEXT_READING).await;
        write(&a, 0).unwrap();
        assert_eq!(resident(), 10 * MB);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_starts_with_too_much_data_uses_its_fallback_limit() {
    with_resident(0, async {
        let network = MemoryNetwork::new();
        let b = cluster_over(Box::new(network.transport(id("b"))), "b", &["a", "b"]);
        let b = Node::start(b.begun_here(), StoreConfig::default()).await;
        (0..120).for_each(|n| write(&b, n).unwrap());
        let a = start(&network, "a", Some(MAX.with_fallback(2 * MB))).await;
        until(|| a.store.is_ready() && agree(&[&a, &b])).await;
        sleep(Duration::from_secs(2)).await;
        write(&b, 0).unwrap();
        assert_eq!(
            problem(&a, ProblemKind::MemoryLimitRaised).unwrap().text,
            "a started with more data than its 1 MB memory limit, and allows 2 MB until it stops"
        );
        let accepted = fill(&a, 120);
        assert!((50..=80).contains(&accepted), "{accepted}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn data_written_after_the_start_does_not_raise_the_limit() {
    with_resident(0, async {
        let [a, b] = pair(MAX.with_fallback(2 * MB)).await;
        (0..120).for_each(|n| write(&b, n).unwrap());
        until(|| problem(&b, ProblemKind::OutOfMemory).is_some()).await;
        assert_eq!(a.store.status().unwrap().memory_limit, Some(MB));
        assert_eq!(problem(&a, ProblemKind::MemoryLimitRaised), None);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_cache_shrinks_and_keeps_accepting_writes_up_to_95_percent_of_its_ceiling() {
    with_resident(10 * MB, async {
        let mut config = StoreConfig::default();
        (config.max_memory, config.evict) = (Some(MAX), &["k"]);
        let node = Node::alone_with(config).await;
        let set = |n| {
            write(&node, n)?;
            let deadline = node.store.now() + Duration::from_secs(3600);
            node.store.expire_at(&key(n), Some(deadline))
        };
        let percent_in_use = || node.store.status().unwrap().memory_in_use.unwrap() / (MB / 100);
        (0..200).for_each(|n| _ = set(n).unwrap());
        assert!(percent_in_use() >= 85);

        set_resident(94 * MB);
        sleep(NEXT_READING).await;
        set(200).unwrap();
        sleep(Duration::from_secs(6)).await;
        assert!(
            (45..=51).contains(&percent_in_use()),
            "{}",
            percent_in_use()
        );
        set_resident(95 * MB);
        sleep(NEXT_READING).await;
        assert_eq!(set(201), Err(StoreError::MemoryCeiling));

        set_resident(10 * MB);
        sleep(Duration::from_secs(250)).await;
        (300..500).for_each(|n| _ = set(n).unwrap());
        assert!(percent_in_use() >= 85);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_running_node_keeps_its_data_when_a_reconciliation_does_not_fit() {
    with_resident(0, async {
        let network = MemoryNetwork::new();
        let a = start(&network, "a", Some(MaxMemory::new(MB).with_ceiling(2 * MB))).await;
        let b = start(&network, "b", Some(MAX)).await;
        ready([&b]).await;
        (0..80).for_each(|n| write(&b, n).unwrap());
        until(|| a.store.is_ready() && agree(&[&a, &b])).await;
        let replica = a.store.status().unwrap().replica.replica;

        network.cut(&id("a"), &id("b"));
        for n in 0..80 {
            write(&b, 100 + n).unwrap();
            assert_eq!(b.store.delete(&key(n)), Ok(true));
        }
        sleep(Duration::from_secs(5)).await;
        set_resident(2 * MB);
        network.heal(&id("a"), &id("b"));
        until(|| problem(&a, ProblemKind::CannotCatchUp).is_some()).await;
        sleep(Duration::from_secs(200)).await;
        assert!(problem(&a, ProblemKind::CannotCatchUp).is_some() && a.store.is_ready());
        assert_eq!(a.store.delete(&key(0)), Ok(true), "it has its old data");
        write(&b, 200).unwrap();

        set_resident(0);
        sleep(Duration::from_secs(61)).await;
        assert!(agree(&[&a, &b]));
        assert_eq!(problem(&a, ProblemKind::CannotCatchUp), None);
        assert_eq!(a.store.status().unwrap().replica.replica, replica);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_dropped_its_old_data_reports_no_disk_failure() {
    with_resident(0, async {
        let (network, folder) = (MemoryNetwork::new(), tempfile::tempdir().unwrap());
        let start_a = async || {
            let mut config = StoreConfig::default();
            config.max_memory = Some(MaxMemory::new(MB).with_ceiling(2 * MB));
            let cluster = cluster_over(Box::new(network.transport(id("a"))), "a", &["a", "b"]);
            Node::start(cluster.data(folder.path()).unwrap(), config).await
        };
        let (a, b) = (start_a().await, start(&network, "b", Some(MAX)).await);
        ready([&b]).await;
        (0..80).for_each(|n| write(&b, n).unwrap());
        until(|| a.store.is_ready() && agree(&[&a, &b])).await;
        a.dd.stop().await.unwrap();
        drop(a);

        network.cut(&id("a"), &id("b"));
        for n in 0..80 {
            write(&b, 100 + n).unwrap();
            assert_eq!(b.store.delete(&key(n)), Ok(true));
        }
        sleep(Duration::from_secs(5)).await;
        set_resident(2 * MB);
        let a = start_a().await;
        let replica = || a.store.status().unwrap().replica.replica;
        let first = replica();
        network.heal(&id("a"), &id("b"));
        // Frames take no time, so check after each step of the nodes.
        for step in (0..).take_while(|_| replica() == first) {
            assert!(step < 100_000, "a has kept its data");
            match step % 100 {
                0 => advance(Duration::from_millis(1)).await,
                _ => yield_now().await,
            }
        }
        network.cut(&id("a"), &id("b"));

        let error = a.store.persisted().await.unwrap_err().to_string();
        assert!(error.contains("has not caught up"), "{error}");
        assert_eq!(problem(&a, ProblemKind::DiskFails), None);
        set_resident(0);
        network.heal(&id("a"), &id("b"));
        until(|| a.store.is_ready() && agree(&[&a, &b])).await;
        a.store.persisted().await.unwrap();
    })
    .await;
}

#[cfg(target_os = "linux")]
mod slow {
    use super::*;

    /// Runs in a real process with the system allocator, whose other allocations exceed the ceiling.
    #[tokio::test(start_paused = true)]
    async fn the_heap_of_the_application_does_not_stop_a_small_store() {
        let max = MaxMemory::new(32 * MB);
        let heap = std::hint::black_box(vec![1_u8; 80 * MB as usize]);
        let value = "x".repeat(MB as usize / 2);
        let set = |node: &Node, n| node.store.update(&key(n), |register| register.set(&value));
        let fill = |node: &Node| (0..100).take_while(|n| set(node, *n).is_ok()).count();

        let [a, b] = pair(max).await;
        let mut accepted = 0;
        while set(&a, accepted).is_ok() {
            accepted += 1;
            sleep(NEXT_READING).await;
        }
        assert!((37..=40).contains(&accepted), "{accepted}");
        let remedy = problem(&a, ProblemKind::MemoryCeiling).unwrap().remedy;
        assert!(remedy.contains("without_ceiling"), "{remedy}");
        set(&b, 99).unwrap();
        until(|| agree(&[&a, &b])).await;
        (0..accepted).for_each(|n| _ = a.store.delete(&key(n)).unwrap());
        until(|| set(&a, 0).is_ok()).await;

        let [a, _b] = pair(max.without_ceiling()).await;
        assert!((62..=64).contains(&fill(&a)));
        assert_eq!(a.store.status().unwrap().memory_ceiling, None);
        drop(heap);
    }
}
