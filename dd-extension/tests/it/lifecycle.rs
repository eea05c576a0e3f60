//! The store lifecycle (start, get, stop): one shared handle, and actionable errors.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use std::time::Duration;

use dd_extension::by_bytes::{WriteOptions, Writing};
use dd_extension::types::PnCounter;
use dd_extension::{
    BarrierError, Cluster, ClusterConfig, Consistency, DistributedData, Identity, JoinError, Key,
    Keys, MemberState, NotStarted, StartError, StopError, StoreConfig, StoreError, SwimTiming,
    UpdateError,
};
use dd_testkit::MemoryNetwork;

use crate::node::{Node, cluster_id, cluster_over, id, soon};
use crate::scripted::scripted;

const HITS: Key<PnCounter> = Key::new("hits");

fn cluster(name: &str) -> Cluster {
    let transport = MemoryNetwork::new().transport(id(name));
    cluster_over(Box::new(transport), name, &[name])
}

#[tokio::test]
async fn get_before_start_is_an_error() {
    let dd = DistributedData::new();
    assert!(!dd.is_started());
    let error = dd.get().unwrap_err();
    assert_eq!(error, NotStarted);
    assert!(error.to_string().contains("call `start` first"), "{error}");
    // Stopping before starting is a no-op.
    assert_eq!(dd.stop().await, Ok(()));
    assert!(!DistributedData::default().is_started());
}

#[tokio::test(start_paused = true)]
async fn start_again_and_get_give_the_same_handle() {
    let dd = DistributedData::new();
    let cluster = cluster("a");
    let store = dd.start(&cluster, StoreConfig::default()).await.unwrap();
    assert!(dd.is_started());
    store.update(&HITS, |hits| hits.add(1)).unwrap();

    // Starting again with a clone of the cluster returns the running store and ignores the new
    // settings.
    let again = dd
        .start(&cluster.clone(), StoreConfig::wan())
        .await
        .unwrap();
    let got = dd.get().unwrap();
    for handle in [&again, &got] {
        assert_eq!(handle.replica_id(), store.replica_id());
        assert_eq!(handle.node(), &id("a"));
        handle.update(&HITS, |hits| hits.add(1)).unwrap();
    }
    assert_eq!(store.read(&HITS, |hits| hits.value()), Ok(3));
    dd.stop().await.unwrap();
    assert_eq!(
        again.read(&HITS, |hits| hits.value()),
        Err(StoreError::Stopped)
    );
}

#[tokio::test(start_paused = true)]
async fn start_with_another_cluster_is_an_error() {
    let node = Node::alone().await;
    let other = cluster("z");
    let error = node.dd.start(&other, StoreConfig::default()).await;
    let error = error.unwrap_err();
    assert!(
        matches!(&error, StartError::OtherCluster { node } if *node == id("a")),
        "{error}"
    );
    assert!(error.to_string().contains("stop it first"), "{error}");
    // The running store is unaffected, and the other cluster can still be used later.
    node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    node.dd.stop().await.unwrap();
    let store = node.dd.start(&other, StoreConfig::default()).await.unwrap();
    assert_eq!(store.node(), &id("z"));
}

#[tokio::test(start_paused = true)]
async fn every_call_fails_after_stop() {
    let node = Node::alone().await;
    let Node { dd, store, .. } = &node;
    store.update(&HITS, |hits| hits.add(1)).unwrap();
    let (id_before, snapshot) = (store.replica_id(), store.get(&HITS).unwrap());
    let mut subscription = store.subscribe(&HITS).unwrap();
    dd.stop().await.unwrap();

    assert!(!dd.is_started());
    assert_eq!(dd.get().unwrap_err(), NotStarted);
    let stopped = Err(StoreError::Stopped);
    assert_eq!(store.update(&HITS, |hits| hits.add(1)), stopped);
    assert_eq!(store.read(&HITS, |_| ()), stopped);
    assert_eq!(store.get(&HITS).map(drop), stopped);
    assert_eq!(store.delete(&HITS).map(drop), stopped);
    assert_eq!(store.subscribe(&HITS).map(drop), stopped);
    let all = Keys::<PnCounter>::with_prefix("");
    assert_eq!(store.subscribe_all(&all).map(drop), stopped);
    assert_eq!(store.keys("", None, 1).map(drop), stopped);
    assert_eq!(store.shapes("hits").map(drop), stopped);
    assert_eq!(store.status().map(drop), stopped);
    assert_eq!(store.ready().await, stopped);
    let said = StoreError::Stopped.to_string();
    assert!(said.contains("use the new handle"), "{said}");

    // Calls that don't need the replica still work, and snapshots outlive the store.
    assert_eq!(store.replica_id(), id_before);
    assert_eq!(snapshot.view().value(), 1);
    assert!(soon(subscription.next()).await.is_none());
    // Stopping again is a no-op.
    assert_eq!(dd.stop().await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn start_after_stop_is_a_new_incarnation() {
    let node = Node::alone().await;
    node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let before = node.store.replica_id();
    node.dd.stop().await.unwrap();

    // The first start consumed the custom transport, which the library can't recreate.
    let error = node.dd.start(&node.cluster, StoreConfig::default()).await;
    let error = error.unwrap_err();
    assert!(matches!(error, StartError::TransportUsed), "{error}");
    assert!(error.to_string().contains("new `Cluster`"), "{error}");

    let again = cluster("a");
    let store = node.dd.start(&again, StoreConfig::default()).await.unwrap();
    assert_eq!(store.replica_id().node(), before.node());
    assert_ne!(store.replica_id(), before);
    // The restarted store is empty, because no other node had a copy of the data.
    assert_eq!(store.read(&HITS, |hits| hits.value()), Ok(0));
    // The old handle stays stopped.
    assert_eq!(node.store.read(&HITS, |_| ()), Err(StoreError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn stopping_store_is_not_started_and_cannot_be_started() {
    let node = Node::alone().await;
    let mut stop = pin!(node.dd.stop());
    let cx = &mut Context::from_waker(Waker::noop());
    assert!(stop.as_mut().poll(cx).is_pending());

    assert!(!node.dd.is_started());
    let other = cluster("a");
    let error = node.dd.start(&other, StoreConfig::default()).await;
    assert!(matches!(error, Err(StartError::Stopping)), "{error:?}");
    stop.await.unwrap();
    node.dd.start(&other, StoreConfig::default()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn cancelled_stop_still_stops_the_store() {
    let node = Node::alone().await;
    {
        let stop = pin!(node.dd.stop());
        assert!(
            stop.poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
    }
    assert_eq!(node.store.ready().await, Err(StoreError::Stopped));
    let again = cluster("a");
    node.dd.start(&again, StoreConfig::default()).await.unwrap();
    assert!(node.dd.is_started());
}

#[tokio::test(start_paused = true)]
async fn dropping_the_lifecycle_stops_the_store() {
    let Node { dd, store, .. } = Node::alone().await;
    let mut hits = store.subscribe(&HITS).unwrap();
    soon(hits.next()).await.unwrap();
    drop(dd);
    assert!(soon(hits.next()).await.is_none());
    assert_eq!(store.read(&HITS, |_| ()), Err(StoreError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn store_started_from_a_temporary_lives_as_long_as_its_handles() {
    let cluster = cluster("a");
    let start = async || {
        DistributedData::new()
            .start(&cluster, StoreConfig::default())
            .await
    };
    let store = start().await.unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    store.update(&HITS, |hits| hits.add(1)).unwrap();
    let mut hits = store.clone().subscribe(&HITS).unwrap();
    assert_eq!(soon(hits.next()).await.unwrap().after().value(), 1);
    drop(store);
    assert!(soon(hits.next()).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn stopped_node_does_not_list_itself_as_a_member() {
    let node = Node::alone().await;
    let own = || node.cluster.members()[0].state;
    let mut changes = node.cluster.member_changes();
    soon(changes.next()).await.unwrap();
    assert_eq!(own(), MemberState::Up);
    node.dd.stop().await.unwrap();
    assert_eq!(own(), MemberState::Left);
    let change = soon(changes.next()).await.unwrap();
    assert_eq!(change.after.unwrap().state, MemberState::Left);
}

#[tokio::test(start_paused = true)]
async fn stop_blocked_by_peers_times_out() {
    let (script, transport) = scripted();
    script.never_close();
    let node = Node::start(
        cluster_over(transport, "a", &["a", "b"]).begun_here(),
        StoreConfig::default(),
    )
    .await;
    node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let error = soon(node.dd.stop()).await.unwrap_err();
    assert_eq!(error, StopError::TimedOut);
    assert!(!node.dd.is_started());
    assert_eq!(node.store.read(&HITS, |_| ()), Err(StoreError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn barriers_time_out_while_a_leaving_node_waits_for_its_peers() {
    let (script, transport) = scripted();
    let cluster = cluster_over(transport, "a", &["a", "b"]).begun_here();
    let node = Node::start(cluster, StoreConfig::default()).await;
    script.set_full(true);
    script.connect();
    node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let second = Duration::from_secs(1);
    tokio::time::sleep(second).await;
    let confirm = async {
        tokio::time::sleep(second).await;
        tokio::time::timeout(2 * second, node.store.confirmed_by(2, second)).await
    };
    let ((), confirmed) = tokio::join!(node.cluster.leave(), confirm);
    let error = confirmed.expect("the barrier outlived its deadline");
    assert!(matches!(error, Err(BarrierError::TimedOut { .. })));
}

#[tokio::test(start_paused = true)]
async fn stop_blocked_by_peers_succeeds_when_everything_is_on_disk() {
    let folder = tempfile::tempdir().unwrap();
    let (script, transport) = scripted();
    script.never_close();
    let cluster = cluster_over(transport, "a", &["a", "b"]).data(folder.path());
    let node = Node::start(cluster.unwrap().begun_here(), StoreConfig::default()).await;
    node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    assert_eq!(node.dd.stop().await, Ok(()));
    assert_eq!(dd_extension::verify(folder.path()).unwrap().keys, 1);
}

#[test]
fn without_a_runtime_there_is_an_error_and_no_panic() {
    let (dd, cluster) = (DistributedData::new(), cluster("a"));
    let cx = &mut Context::from_waker(Waker::noop());
    let start = pin!(dd.start(&cluster, StoreConfig::default()));
    let Poll::Ready(result) = start.poll(cx) else {
        panic!("there is nothing to wait for");
    };
    assert!(matches!(result, Err(StartError::NoRuntime)), "{result:?}");

    // The failed start did not consume the cluster.
    let runtime = runtime();
    let store = runtime.block_on(dd.start(&cluster, StoreConfig::default()));
    store.unwrap().update(&HITS, |hits| hits.add(1)).unwrap();
}

#[test]
fn runtime_shutdown_wakes_all_waiters() {
    let (dd, first) = (DistributedData::new(), runtime());
    let store = first.block_on(dd.start(&cluster("a"), StoreConfig::default()));
    let store = store.unwrap();
    let mut subscription = store.subscribe(&HITS).unwrap();
    first.block_on(subscription.next()).unwrap();
    drop(first);

    assert!(!dd.is_started());
    assert_eq!(store.read(&HITS, |_| ()), Err(StoreError::Stopped));
    let second = runtime();
    second.block_on(async {
        assert!(soon(subscription.next()).await.is_none());
        assert_eq!(soon(store.ready()).await, Err(StoreError::Stopped));
        let store = dd.start(&cluster("a"), StoreConfig::default()).await;
        store.unwrap().update(&HITS, |hits| hits.add(1)).unwrap();
        dd.stop().await.unwrap();
    });
}

#[tokio::test]
async fn join_errors_name_their_cause() {
    let (_, transport) = scripted();
    let peers = vec![(id("b"), String::new())];
    let error = Cluster::with_transport(cluster_id(), id("a"), peers, transport).unwrap_err();
    assert!(
        matches!(&error, JoinError::Peer { node, .. } if *node == id("b")),
        "{error}"
    );
    let cluster = cluster("a");
    assert_eq!((cluster.id(), cluster.node()), (&cluster_id(), &id("a")));
    assert_eq!(cluster.local_addr(), None);
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
}

#[tokio::test]
async fn invalid_settings_are_named_in_the_error() {
    type Change = fn(&mut StoreConfig);
    let wrong: [(Change, &str); 4] = [
        (
            |config| config.timing.exchange = Duration::MAX,
            "timing.exchange",
        ),
        (
            |config| config.timing.scrub = Duration::ZERO,
            "timing.scrub",
        ),
        (|config| config.stop_timeout = Duration::MAX, "stop_timeout"),
        (
            |config| config.deadline = Duration::from_secs(31),
            "deadline",
        ),
    ];
    let (dd, cluster) = (DistributedData::new(), cluster("a"));
    for (change, name) in wrong {
        let mut config = StoreConfig::default();
        change(&mut config);
        match dd.start(&cluster, config).await {
            Err(StartError::Config(error)) => assert_eq!(error.setting, name),
            other => panic!("{other:?}"),
        }
    }
    for config in [StoreConfig::lan(), StoreConfig::wan(), StoreConfig::local()] {
        assert_eq!(config.validate(), Ok(()));
    }
    // The failed starts did not consume the cluster.
    dd.start(&cluster, StoreConfig::default()).await.unwrap();
    dd.stop().await.unwrap();

    let identity = Identity::dev(&cluster_id(), &id("a"), "a secret").unwrap();
    let timing = SwimTiming {
        answer: Duration::from_secs(1),
        ..SwimTiming::default()
    };
    let config = ClusterConfig::new(([127, 0, 0, 1], 0).into()).identity(identity);
    match Cluster::bootstrap(config.membership(timing)).await {
        Err(JoinError::Config(error)) => assert_eq!(error.setting, "membership.answer"),
        other => panic!("{other:?}"),
    }
}

/// Applications start their store in a spawned task, so these futures must be `Send`.
#[tokio::test]
async fn all_futures_can_be_spawned() {
    fn spawns<T>(future: impl Future<Output = T> + Send) -> impl Future<Output = T> + Send {
        future
    }
    let config = || ClusterConfig::new(([127, 0, 0, 1], 0).into());
    let joined = tokio::spawn(Cluster::join(config())).await.unwrap();
    assert!(joined.is_err());
    let begun = tokio::spawn(Cluster::bootstrap(config())).await.unwrap();
    assert!(begun.is_err());

    let (dd, cluster) = (DistributedData::new(), cluster("a"));
    let store = spawns(dd.start(&cluster, StoreConfig::default()))
        .await
        .unwrap();
    assert_eq!(spawns(store.ready()).await, Ok(()));
    let all = Consistency::All;
    assert_eq!(spawns(store.confirmed(all)).await, Ok(()));
    assert_eq!(spawns(store.refreshed(all)).await, Ok(()));
    let token = store.token().unwrap();
    assert_eq!(spawns(store.caught_up_to(&token)).await, Ok(()));
    let mut hits = store.subscribe(&HITS).unwrap();
    assert!(spawns(hits.next()).await.is_some());
    spawns(cluster.leave()).await;
    assert_eq!(spawns(dd.stop()).await, Ok(()));
    let mut changes = cluster.member_changes();
    drop(spawns(changes.next()));
}

#[tokio::test]
async fn an_update_that_waits_for_the_lock_during_a_stop_fails() {
    let node = Node::alone().await;
    let (store, mut stop) = (node.store.clone(), pin!(node.dd.stop()));
    let waiting = store.clone();
    let (is_locked, locked) = std::sync::mpsc::channel();
    let (unlock, unlocked) = std::sync::mpsc::channel::<()>();
    let slow = std::thread::spawn(move || {
        store.update(&HITS, |hits| {
            is_locked.send(()).unwrap();
            unlocked.recv().unwrap_err();
            hits.add(1);
        })
    });
    locked.recv().unwrap();
    let waiting = std::thread::spawn(move || waiting.update(&HITS, |hits| hits.add(1)));
    // Give the second thread time to block on the lock. If it is slower than that, its update fails
    // anyway.
    std::thread::sleep(Duration::from_millis(50));
    let mut context = Context::from_waker(Waker::noop());
    assert!(stop.as_mut().poll(&mut context).is_pending());
    drop(unlock);

    assert_eq!(slow.join().unwrap(), Ok(()));
    assert_eq!(waiting.join().unwrap(), Err(StoreError::Stopped));
    stop.await.unwrap();
}

/// The Redis server checks for a stop before it waits for the lock, so the write has to check again.
#[tokio::test]
async fn a_raw_write_after_a_stop_fails() {
    let node = Node::alone().await;
    let store = node.store.by_bytes();
    let write = |writing: Writing<'_, '_>| {
        writing.transaction.edit::<PnCounter>(b"hits").add(1);
        Ok::<_, UpdateError>(())
    };
    assert_eq!(store.write(WriteOptions::default(), write, |_| {}), Ok(()));
    node.dd.stop().await.unwrap();
    let written = store.write(WriteOptions::default(), write, |_| {});
    assert_eq!(written, Err(UpdateError::Stopped));
}
