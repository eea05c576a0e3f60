//! A removed node that returns too late is reset, and its unreplicated writes are set aside in a
//! file. These tests cover that reset and merging the file back in.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use dd_extension::types::{LwwRegister, OrSet, PnCounter};
use dd_extension::{Key, Keys, MemberState, Problem, ProblemKind, StoreConfig, SwimTiming};
use dd_testkit::MemoryNetwork;
use tokio::time::sleep;

use crate::members::swim_with;
use crate::node::{Node, agree, id, until};

const FRUIT: Key<OrSet<String>> = Key::new("fruit");
const COUNTERS: Keys<PnCounter> = Keys::with_prefix("count/");
const TEXTS: Keys<LwwRegister<String>> = Keys::with_prefix("text/");

async fn start(network: &MemoryNetwork, name: &str, generation: u64, data: Option<&Path>) -> Node {
    let timing = SwimTiming {
        remove_after: Duration::from_secs(60),
        ..SwimTiming::default()
    };
    let seed = (name != "a").then_some("a");
    let mut cluster = swim_with(network, name, generation, seed, timing);
    if let Some(data) = data {
        cluster = cluster.data(data).unwrap();
    }
    let node = Node::start(cluster, StoreConfig::default()).await;
    until(|| node.store.is_ready()).await;
    node
}

/// Waits for a commit without letting the paused clock run ahead of the disk thread.
async fn persist(node: &Node) {
    let store = node.store.clone();
    let runtime = tokio::runtime::Handle::current();
    let wait = tokio::task::spawn_blocking(move || runtime.block_on(store.persisted()));
    wait.await.unwrap().unwrap();
}

fn problem(node: &Node) -> Option<Problem> {
    let mut problems = node.store.problems().unwrap().into_iter();
    problems.find(|problem| problem.kind == ProblemKind::SetAside)
}

fn add(node: &Node, key: &str, amount: i64) {
    let key = COUNTERS.key(key);
    node.store.update(&key, |it| it.add(amount)).unwrap();
}

fn set(node: &Node, key: &str, text: &str) {
    let key = TEXTS.key(key);
    node.store.update(&key, |it| it.set(text)).unwrap();
}

/// Partitions node c from the others, and removes it.
async fn cut_off(network: &MemoryNetwork, a: &Node) {
    network.cut(&id("a"), &id("c"));
    network.cut(&id("b"), &id("c"));
    until(|| a.cluster.members()[2].state == MemberState::Down).await;
    a.cluster.remove(&id("c")).unwrap();
}

/// Heals the partition after ten minutes, and waits until node c has been reset.
async fn return_too_late(network: &MemoryNetwork, nodes: [&Node; 3]) {
    let c = nodes[2];
    persist(c).await;
    sleep(Duration::from_secs(600)).await;
    network.heal(&id("a"), &id("c"));
    network.heal(&id("b"), &id("c"));
    until(|| !c.store.status().unwrap().repairs.is_empty()).await;
    until(|| c.store.is_ready() && agree(&nodes)).await;
    persist(c).await;
}

/// Returns nodes a, b and c after both sides of a partition wrote, and c was reset.
async fn after_a_reset(network: &MemoryNetwork, data: &Path) -> [Node; 3] {
    let a = start(network, "a", 1, None).await;
    let b = start(network, "b", 1, None).await;
    let c = start(network, "c", 1, Some(data)).await;
    let insert = |node: &Node, word| node.store.update(&FRUIT, |it| it.insert(word)).unwrap();
    let remove = |node: &Node, word| node.store.update(&FRUIT, |it| it.remove(word)).unwrap();
    for key in ["both", "reset by a", "reset by c"] {
        add(&a, key, 1);
        add(&c, key, 10);
    }
    for key in ["c only", "a later", "c later", "deleted by c"] {
        set(&a, key, "old");
    }
    insert(&a, "apple");
    insert(&c, "pear");
    // This is the last write from c that reaches the cluster. The key must not reappear after node
    // a has deleted it.
    set(&c, "deleted by a", "old");
    sleep(Duration::from_secs(30)).await;
    until(|| agree(&[&a, &b, &c])).await;
    persist(&c).await;

    cut_off(network, &a).await;
    set(&c, "a later", "c");
    set(&a, "c later", "a");
    sleep(Duration::from_secs(1)).await;
    set(&a, "a later", "a");
    set(&c, "c later", "c");
    set(&c, "c only", "c");
    for (key, seconds) in [("expiring", 1_000_000), ("expired", 300)] {
        set(&c, key, "c");
        let at = SystemTime::now() + Duration::from_secs(seconds);
        c.store.expire_at(&TEXTS.key(key), Some(at)).unwrap();
    }
    c.store.delete(&TEXTS.key("deleted by c")).unwrap();
    a.store.delete(&TEXTS.key("deleted by a")).unwrap();
    c.store.delete(&COUNTERS.key("reset by c")).unwrap();
    a.store.delete(&COUNTERS.key("reset by a")).unwrap();
    for key in ["both", "new", "reset by a", "reset by c"] {
        add(&a, key, 100);
        add(&c, key, 1000);
    }
    insert(&b, "banana");
    insert(&c, "cherry");
    remove(&a, "apple");
    remove(&c, "pear");
    return_too_late(network, [&a, &b, &c]).await;
    [a, b, c]
}

fn count(node: &Node, key: &str) -> i128 {
    let value = node.store.read(&COUNTERS.key(key), |it| it.value());
    value.unwrap()
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn set_aside_writes_are_a_problem_across_restarts_until_they_are_merged() {
        let (network, data) = (MemoryNetwork::new(), tempfile::tempdir().unwrap());
        let [a, b, c] = after_a_reset(&network, data.path()).await;
        let command = problem(&c).unwrap().command;
        assert_eq!(command.as_deref(), Some("Store::merge_aside"));

        // Check that the merge still works after c's old incarnations have been compacted. The restart
        // replaces their entry in the causal context, and the increment after the restart makes c take
        // over their counter totals.
        add(&c, "both", 10_000);
        until(|| agree(&[&a, &b, &c])).await;
        c.dd.stop().await.unwrap();
        drop(c);
        let c = start(&network, "c", 2, Some(data.path())).await;
        sleep(Duration::from_secs(300)).await;
        persist(&c).await;
        sleep(Duration::from_secs(300)).await;
        add(&c, "both", 10_000);
        assert!(problem(&c).is_some());

        let planned = c.store.keys_to_merge().await.unwrap();
        assert!(planned.keys.contains(&"fruit".to_owned()));
        assert_eq!(count(&c, "both"), 20_111);
        let merged = c.store.merge_aside().await.unwrap();
        assert_eq!(merged.incomplete, ["count/reset by a"]);
        assert_eq!(problem(&c), None);
        until(|| agree(&[&a, &b, &c])).await;

        let fruit = a.store.read(&FRUIT, |it| it.iter().collect::<Vec<_>>());
        let mut fruit = fruit.unwrap();
        fruit.sort();
        assert_eq!(fruit, ["banana", "cherry"]);
        let counts = ["both", "new", "reset by a", "reset by c"].map(|key| count(&a, key));
        assert_eq!(counts, [21_111, 1100, 100, 1100]);
        for (key, expected) in [
            ("c only", Some("c")),
            ("a later", Some("a")),
            ("c later", Some("c")),
            ("deleted by a", None),
            ("deleted by c", None),
            ("expiring", Some("c")),
            ("expired", None),
        ] {
            let text = a.store.read(&TEXTS.key(key), |it| it.get().unwrap());
            assert_eq!(text.unwrap().as_deref(), expected, "{key}");
        }
        let deadline = a.store.deadline(&TEXTS.key("expiring")).unwrap();
        assert!(deadline.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeated_merge_counts_nothing_twice_and_deleting_the_file_clears_the_problem() {
        let (network, data) = (MemoryNetwork::new(), tempfile::tempdir().unwrap());
        let [_a, _b, c] = after_a_reset(&network, data.path()).await;
        let file = c.store.status().unwrap().disk.unwrap().set_aside.remove(0);
        let bytes = fs::read(&file).unwrap();
        c.store.merge_aside().await.unwrap();

        // Put the file back, as if the node had crashed after the merge but before renaming the file.
        fs::write(&file, &bytes).unwrap();
        assert!(c.store.merge_aside().await.unwrap().keys.is_empty());
        assert_eq!(count(&c, "both"), 1111);

        fs::write(&file, b"garbage").unwrap();
        let error = c.store.merge_aside().await.unwrap_err().to_string();
        assert!(error.contains("give up its writes"), "{error}");
        persist(&c).await;
        assert!(problem(&c).is_some());
        fs::remove_file(&file).unwrap();
        persist(&c).await;
        assert_eq!(problem(&c), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_merge_never_shortens_the_life_of_what_the_cluster_has() {
        const CARTS: Keys<OrSet<String>> = Keys::with_prefix("cart/");
        const PASSED: Option<u64> = Some(300);
        const DAY: Option<u64> = Some(86_400);
        const WEEK: Option<u64> = Some(7 * 86_400);
        // The key, its TTL before the partition, the TTL that c sets, the TTL that a sets later, and
        // the TTL and the items after the merge.
        let cases = [
            ("persisted", DAY, PASSED, Some(None), None, "a c old"),
            ("persisted, live", WEEK, DAY, Some(None), None, "a c old"),
            ("written", None, PASSED, None, None, "a old"),
            ("written, expiring", DAY, PASSED, None, DAY, "a old"),
            ("extended by a", DAY, PASSED, Some(WEEK), WEEK, "a c old"),
            ("extended by c", DAY, WEEK, None, WEEK, "a c old"),
            ("persisted by c", DAY, None, None, None, "a c old"),
        ];
        let (network, data) = (MemoryNetwork::new(), tempfile::tempdir().unwrap());
        let a = start(&network, "a", 1, None).await;
        let b = start(&network, "b", 1, None).await;
        let c = start(&network, "c", 1, Some(data.path())).await;
        let began = a.store.now();
        let at = |ttl: Option<u64>| ttl.map(|seconds| began + Duration::from_secs(seconds));
        let write = |node: &Node, key, item: &str, ttl: Option<Option<u64>>| {
            let key = CARTS.key(key);
            node.store.update(&key, |it| it.insert(item)).unwrap();
            if let Some(ttl) = ttl {
                node.store.expire_at(&key, at(ttl)).unwrap();
            }
        };
        for (key, before, ..) in cases {
            write(&a, key, "old", Some(before));
        }
        for key in ["overwritten", "replaced", "replaced, expired"] {
            set(&c, key, "old");
        }
        sleep(Duration::from_secs(30)).await;
        until(|| agree(&[&a, &b, &c])).await;

        cut_off(&network, &a).await;
        for (key, _, on_c, ..) in cases {
            write(&c, key, "c", Some(on_c));
        }
        for (key, ttl) in [
            ("overwritten", PASSED),
            ("replaced", DAY),
            ("replaced, expired", PASSED),
        ] {
            set(&c, key, "c");
            c.store.expire_at(&TEXTS.key(key), at(ttl)).unwrap();
        }
        sleep(Duration::from_secs(1)).await;
        for (key, _, _, on_a, ..) in cases {
            write(&a, key, "a", on_a);
        }
        set(&a, "overwritten", "a");
        return_too_late(&network, [&a, &b, &c]).await;
        c.store.merge_aside().await.unwrap();
        until(|| agree(&[&a, &b, &c])).await;

        let ttl = |deadline: Option<SystemTime>| {
            deadline.map(|at| at.duration_since(began).unwrap().as_secs_f64().round() as u64)
        };
        for (name, .., expected_ttl, expected_items) in cases {
            let key = CARTS.key(name);
            let items = a.store.read(&key, |it| it.iter().collect::<Vec<_>>());
            let mut items = items.unwrap();
            items.sort();
            assert_eq!(items.join(" "), expected_items, "{name}");
            assert_eq!(ttl(a.store.deadline(&key).unwrap()), expected_ttl, "{name}");
        }
        for (name, expected, expected_ttl) in [
            ("overwritten", Some("a"), None),
            ("replaced", Some("c"), DAY),
            ("replaced, expired", None, None),
        ] {
            let key = TEXTS.key(name);
            let text = a.store.read(&key, |it| it.get().unwrap()).unwrap();
            assert_eq!(text.as_deref(), expected, "{name}");
            assert_eq!(ttl(a.store.deadline(&key).unwrap()), expected_ttl, "{name}");
        }
    }
}
