//! The store inside a web service: shutdown from several tasks, shared handles and conveniences.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use dd_extension::types::{Json, LwwRegister, PnCounter, PnCounterView, record};
use dd_extension::{
    Cluster, ClusterConfig, Key, Member, MemberState, PresenceChange, SharedSecret, StopError,
    StoreConfig, StoreError,
};
use dd_testkit::TestCluster;
use futures::FutureExt;
use serde_json::json;
use tokio::time::sleep;

use crate::node::{Node, cluster_id, cluster_over, id, soon};
use crate::scripted::scripted;

const HITS: Key<PnCounter> = Key::new("hits");

#[tokio::test(start_paused = true)]
async fn every_caller_of_stop_gets_the_result_of_the_same_shutdown() {
    let (script, transport) = scripted();
    script.never_close();
    let cluster = cluster_over(transport, "a", &["a", "b"]).begun_here();
    let node = Node::start(cluster, StoreConfig::default()).await;
    node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    assert_eq!(node.dd.stop().now_or_never(), None);
    let timed_out = Err(StopError::TimedOut);
    let results = tokio::join!(node.dd.stop(), node.dd.stop());
    assert_eq!(results, (timed_out, timed_out));
    assert_eq!(node.dd.stop().await, Ok(()));
}

#[tokio::test]
async fn start_waits_for_a_cancelled_stop() {
    let folder = tempfile::tempdir().unwrap();
    let secret = |text: &str| SharedSecret::new(&cluster_id(), &[text.repeat(32)]).unwrap();
    let config = ClusterConfig::new(([127, 0, 0, 1], 0).into());
    let config = config.secret(secret("a"), id("a")).data(folder.path());
    let cluster = Cluster::bootstrap(config).await.unwrap();
    cluster.renew_secret(secret("b")).unwrap();
    let node = Node::start(cluster, StoreConfig::default()).await;
    node.store.update(&HITS, |hits| hits.add(10)).unwrap();
    assert_eq!(node.dd.stop().now_or_never(), None);
    let store = soon(node.dd.start(&node.cluster, StoreConfig::default())).await;
    assert_eq!(store.unwrap().read(&HITS, |hits| hits.value()), Ok(10));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_owner_is_named_in_the_error() {
    let Node { dd, store, .. } = Node::alone().await;
    store.update(&HITS, |hits| hits.add(1)).unwrap();
    drop(dd);
    let error = store.read(&HITS, |_| ()).unwrap_err().to_string();
    assert!(error.contains("`DistributedData` was dropped"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn clones_of_a_shared_handle_decode_each_change_once() {
    let (node, decoded) = (Node::alone().await, Arc::new(AtomicU64::new(0)));
    let calls = Arc::clone(&decoded);
    let state = node.store.cached_shared(&HITS, move |hits| {
        calls.fetch_add(1, Ordering::Relaxed);
        hits.value()
    });
    let state = state.unwrap();
    node.store.update(&HITS, |hits| hits.add(7)).unwrap();
    for request in vec![state; 10] {
        assert_eq!(*request.get().unwrap(), 7);
    }
    assert_eq!(decoded.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn a_shared_read_holds_no_lock_and_fails_like_other_calls() {
    let node = Node::alone().await;
    let shared = node.store.cached_shared(&HITS, |it| it.value()).unwrap();
    node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    // The first read decodes the value, and the second finds it current.
    for count in [1, 2] {
        let seen = shared.read(|outer| {
            node.store.update(&HITS, |hits| hits.add(1)).unwrap();
            (shared.read(|inner| *inner).unwrap(), *outer)
        });
        assert_eq!(seen, Ok((count + 1, count)));
    }
    let inside = node.store.update(&HITS, |_| shared.read(|_| ()));
    assert_eq!(inside, Ok(Err(StoreError::InsideClosure)));
    node.dd.stop().await.unwrap();
    assert_eq!(shared.read(|_| ()), Err(StoreError::Stopped));
}

#[tokio::test]
async fn threads_see_their_own_writes_through_a_shared_handle() {
    let node = Node::alone().await;
    let last_decoded = AtomicU64::new(0);
    let decode = move |hits: PnCounterView<'_>| {
        let rank = hits.value() as u64 + 1;
        assert!(
            last_decoded.swap(rank, Ordering::Relaxed) < rank,
            "decoded twice"
        );
        hits.value()
    };
    let shared = node.store.cached_shared(&HITS, decode).unwrap();
    let count = || {
        for _ in 0..500 {
            node.store.update(&HITS, |hits| hits.add(1)).unwrap();
            let stored = node.store.read(&HITS, |hits| hits.value()).unwrap();
            assert_eq!(shared.read(|cached| *cached >= stored), Ok(true));
        }
    };
    thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(count))));
    assert_eq!(*shared.get().unwrap(), 2000);
}

#[tokio::test]
async fn a_thread_that_keeps_refreshing_a_shared_handle_does_not_starve_others() {
    const READS: usize = 20;
    /// Ends the test if a reader starves.
    const MAX_DECODES: u64 = 2_000;
    /// One that began as the reader arrived, the reader's own, and the next.
    const DECODES_PER_READ: u64 = 3;
    let (node, decodes) = (Node::alone().await, Arc::new(AtomicU64::new(0)));
    let counter = Arc::clone(&decodes);
    let decode = move |_: PnCounterView<'_>| {
        counter.fetch_add(1, Ordering::Relaxed);
        thread::sleep(Duration::from_millis(3));
    };
    let shared = node.store.cached_shared(&HITS, decode).unwrap();
    let (count, is_done) = (|| decodes.load(Ordering::Relaxed), AtomicBool::new(false));
    let is_running = || !is_done.load(Ordering::Relaxed) && count() < MAX_DECODES;
    let mut per_read = Vec::new();
    thread::scope(|scope| {
        // The key changes during every decode, so no reader finds a current value.
        scope.spawn(|| {
            while is_running() {
                node.store.update(&HITS, |hits| hits.add(1)).unwrap();
                thread::sleep(Duration::from_micros(500));
            }
        });
        scope.spawn(|| {
            while is_running() {
                shared.get().unwrap();
            }
        });
        while per_read.len() < READS && is_running() {
            thread::sleep(Duration::from_millis(1));
            let before = count();
            shared.get().unwrap();
            per_read.push(count() - before);
        }
        is_done.store(true, Ordering::Relaxed);
    });
    // A busy machine can suspend the reader outside the lock's queue, so allow exceptions.
    let fair = per_read.iter().filter(|count| **count <= DECODES_PER_READ);
    assert!(fair.count() > READS / 2, "{per_read:?}");
}

#[tokio::test(start_paused = true)]
async fn a_renamed_field_keeps_its_stored_name() {
    record! {
        struct Before: "user", BeforeView, BeforeEdit { pub visits: PnCounter }
    }
    record! {
        struct After: "user", AfterView, AfterEdit {
            /// Has a comment.
            pub(crate) logins: PnCounter as "visits",
            orders: PnCounter,
        }
    }
    let node = Node::alone().await;
    let (before, after) = (Key::<Before>::new("ann"), Key::<After>::new("ann"));
    node.store.update(&before, |it| it.visits().add(1)).unwrap();
    node.store.update(&after, |it| it.logins().add(2)).unwrap();
    assert_eq!(node.store.read(&after, |it| it.logins().value()), Ok(3));
    assert_eq!(node.store.read(&before, |it| it.visits().value()), Ok(3));
}

#[tokio::test(start_paused = true)]
async fn a_value_is_written_with_its_ttl() {
    const NAME: Key<LwwRegister<Json<String>>> = Key::new("name");
    let (node, ttl) = (Node::alone().await, Duration::from_secs(10));
    let ann = Json::from("ann".to_owned());
    let written = node.store.update_with_ttl(&NAME, ttl, |it| it.set(&ann));
    written.unwrap();
    sleep(ttl / 2).await;
    assert_eq!(node.store.value(&NAME).unwrap().unwrap().as_str(), "ann");
    sleep(ttl).await;
    assert_eq!(node.store.value(&NAME), Ok(None));
}

#[test]
fn members_and_presence_changes_serialize() {
    let member = Member::new(id("a"), "a:1".to_owned(), 7, MemberState::Up);
    let expected = json!({
        "node": "a", "address": "a:1", "generation": "7", "state": "up",
        "may_return": false, "region": null,
    });
    assert_eq!(json!(member), expected);
    let joined = PresenceChange::Joined("ann".to_owned());
    assert_eq!(json!(joined), json!({ "joined": "ann" }));
}

#[tokio::test(start_paused = true)]
async fn a_test_cluster_keeps_its_data_directories() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = TestCluster::with_data(StoreConfig::default(), &["a"], &folder).await;
    cluster.store("a").update(&HITS, |it| it.add(3)).unwrap();
    cluster.restart("a").await;
    cluster.crash("a");
    cluster.restart("a").await;
    assert_eq!(cluster.store("a").read(&HITS, |it| it.value()), Ok(3));
}
