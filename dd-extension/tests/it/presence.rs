//! Presence: guards, lists by user, and streams of joins and leaves.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dd_extension::PresenceChange::{Joined, Left};
use dd_extension::types::PnCounter;
use dd_extension::{
    Key, MAX_KEY, MaxMemory, Presence, PresenceChange, PresenceChanges, Store, StoreConfig,
    StoreError,
};
use dd_testkit::TestCluster;
use futures::executor::block_on;
use tokio::time::{sleep, timeout};

use crate::node::{Node, soon, until};

const ONLINE: Presence = Presence::with_prefix("present/");
/// Longer than failure detection and the leave delay together.
const QUIET: Duration = Duration::from_secs(20);

/// Returns the users in the lobby as `name:connections`.
fn lobby(store: &Store) -> Vec<String> {
    let users = ONLINE.list(store, "lobby").unwrap().into_iter();
    users
        .map(|(user, count)| format!("{user}:{count}"))
        .collect()
}

/// Collects changes until there has been none for a while.
async fn drain(changes: &mut PresenceChanges) -> Vec<PresenceChange> {
    let mut all = Vec::new();
    while let Ok(change) = timeout(QUIET, changes.next()).await {
        all.push(change.unwrap());
        assert!(all.len() <= 1000, "the changes never end: {:?}", all.last());
    }
    all
}

async fn three() -> (TestCluster<StoreConfig>, [Store; 3]) {
    let cluster = TestCluster::start(StoreConfig::default()).await;
    let stores = ["a", "b", "c"].map(|node| cluster.store(node));
    (cluster, stores)
}

#[tokio::test(start_paused = true)]
async fn a_user_joins_with_the_first_connection_and_leaves_with_the_last() {
    let (_cluster, [a, b, c]) = three().await;
    let _bob = ONLINE.track(&a, "lobby", "bob").unwrap();
    let _elsewhere = ["lobby/2", "lob", ""].map(|room| ONLINE.track(&b, room, "eve").unwrap());
    let mut changes = ONLINE.subscribe(&a, "lobby").unwrap();
    assert_eq!(drain(&mut changes).await, [Joined("bob".into())]);

    let [first, second, third] = [&b, &b, &c].map(|at| ONLINE.track(at, "lobby", "ann").unwrap());
    assert_eq!(drain(&mut changes).await, [Joined("ann".into())]);
    assert_eq!(lobby(&c), ["ann:3", "bob:1"]);
    drop((first, third));
    assert_eq!(drain(&mut changes).await, []);
    assert_eq!(lobby(&a), ["ann:1", "bob:1"]);
    drop(second);
    assert_eq!(drain(&mut changes).await, [Left("ann".into())]);
    assert!(a.keys("present/c/", None, 1).unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_reconnect_within_the_leave_delay_is_not_reported() {
    let (_cluster, [a, b, c]) = three().await;
    let before = ONLINE.track(&b, "lobby", "ann").unwrap();
    let mut patient = ONLINE.subscribe(&a, "lobby").unwrap();
    let eager = ONLINE.leave_delay(Duration::ZERO);
    let mut eager = eager.subscribe(&a, "lobby").unwrap();
    tokio::join!(drain(&mut patient), drain(&mut eager));
    let reconnect = async {
        drop(before);
        sleep(Duration::from_secs(1)).await;
        ONLINE.track(&c, "lobby", "ann").unwrap()
    };
    let (patient, eager, _after) = tokio::join!(drain(&mut patient), drain(&mut eager), reconnect);
    assert_eq!(patient, []);
    assert_eq!(eager, [Left("ann".into()), Joined("ann".into())]);
}

#[tokio::test(start_paused = true)]
async fn a_partition_affects_only_the_users_on_the_other_side() {
    let (mut cluster, [a, b, c]) = three().await;
    let _bob = ONLINE.track(&b, "lobby", "bob").unwrap();
    let _cid = ONLINE.track(&c, "lobby", "cid").unwrap();
    let cleo = ONLINE.track(&c, "lobby", "cleo").unwrap();
    let mut changes = ONLINE.subscribe(&a, "lobby").unwrap();
    assert_eq!(drain(&mut changes).await.len(), 3);

    cluster.isolate("c");
    assert_eq!(
        drain(&mut changes).await,
        [Left("cid".into()), Left("cleo".into())]
    );
    assert_eq!(lobby(&c), ["cid:1", "cleo:1"]);
    drop(cleo);
    // While partitioned, c removed bob. Delay that news on its way to b, which has to restore bob,
    // so that bob is briefly missing on a. This must not be reported as a leave.
    cluster.heal();
    cluster.cut("b", "c");
    assert_eq!(drain(&mut changes).await, [Joined("cid".into())]);
    for store in [&a, &b, &c] {
        assert_eq!(lobby(store), ["bob:1", "cid:1"]);
    }
}

#[tokio::test(start_paused = true)]
async fn guards_and_streams_end_with_their_store() {
    let (mut cluster, [a, _, c]) = three().await;
    let stale = ONLINE.track(&c, "lobby", "cid").unwrap();
    let _cleo = ONLINE.track(&c, "lobby", "cleo").unwrap();
    let mut on_c = ONLINE.subscribe(&c, "lobby").unwrap();
    cluster.converged().await;
    cluster.crash("c");
    assert_eq!(soon(on_c.next()).await, None);
    assert_eq!(
        ONLINE.track(&c, "lobby", "cid").unwrap_err(),
        StoreError::Stopped
    );

    // After the restart, the new connection gets the same user name and connection number as
    // `stale`. Dropping `stale` must not remove the new connection.
    cluster.restart("c").await;
    cluster.store("c").ready().await.unwrap();
    let _cid = ONLINE.track(&cluster.store("c"), "lobby", "cid").unwrap();
    drop(stale);
    cluster.converged().await;
    assert_eq!(lobby(&a), ["cid:1"]);

    let mut on_a = ONLINE.subscribe(&a, "lobby").unwrap();
    on_a.closer().close();
    assert_eq!(soon(on_a.next()).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_guard_can_be_dropped_inside_an_update() {
    let node = Node::alone().await;
    let guard = ONLINE.track(&node.store, "lobby", "ann").unwrap();
    let hits = Key::<PnCounter>::new("hits");
    node.store.update(&hits, |_| drop(guard)).unwrap();
    until(|| lobby(&node.store).is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn users_can_leave_but_not_join_above_the_memory_limit() {
    const LIMIT: u64 = 1 << 40;
    static USED: AtomicU64 = AtomicU64::new(0);
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(LIMIT).counted_by(|| USED.load(Ordering::Relaxed)));
    let node = Node::alone_with(config).await;
    let guard = ONLINE.track(&node.store, "lobby", "ann").unwrap();
    USED.store(LIMIT + 1, Ordering::Relaxed);
    until(|| ONLINE.track(&node.store, "lobby", "bob").is_err()).await;
    drop(guard);
    assert!(lobby(&node.store).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_large_room_is_reported_completely_and_overlong_names_are_rejected() {
    let node = Node::alone().await;
    let store = &node.store;
    let track = |user: u32| ONLINE.track(store, "lobby", &user.to_string()).unwrap();
    let mut changes = ONLINE.subscribe(store, "lobby").unwrap();
    let guards: Vec<_> = (0..1000).map(track).collect();
    assert_eq!(drain(&mut changes).await.len(), 1000);
    drop(guards);
    assert_eq!(drain(&mut changes).await.len(), 1000);

    assert!(ONLINE.track(store, &"x".repeat(MAX_KEY), "ann").is_err());
    let user = "x".repeat(StoreConfig::default().limits.element);
    assert!(ONLINE.track(store, "lobby", &user).is_err());
    assert!(store.keys("", None, 1).unwrap().is_empty());
}

#[tokio::test]
async fn presence_works_on_any_executor() {
    let node = Node::alone().await;
    let store = node.store.clone();
    let (done, result) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let online = Presence::of("present/").leave_delay(Duration::from_millis(50));
        let mut changes = online.subscribe(&store, "lobby").unwrap();
        let guard = online.track(&store, "lobby", "ann").unwrap();
        let joined = block_on(changes.next());
        drop(guard);
        done.send([joined, block_on(changes.next())])
    });
    let expected = [Some(Joined("ann".into())), Some(Left("ann".into()))];
    assert_eq!(soon(result).await.unwrap(), expected);
}
