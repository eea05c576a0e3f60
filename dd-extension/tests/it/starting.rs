//! A new node loads the data before `start` returns, and giving up a start leaves nothing behind.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use dd_extension::types::{LwwRegister, PnCounter};
use dd_extension::{
    Cluster, DistributedData, Error, Key, Keys, MemberState, StartError, Store, StoreConfig,
    StoreError,
};
use dd_testkit::{Hub, HubFaults};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::links::{NAMES, attach, over, start_with};
use crate::members::state;
use crate::node::{Node, soon, until};
use crate::warnings::Warnings;

const HITS: Key<PnCounter> = Key::new("hits");
const VALUES: Keys<LwwRegister<String>> = Keys::with_prefix("value/");
const VALUE_COUNT: usize = 40;
const SECOND: Duration = Duration::from_secs(1);
/// The default of `ClusterConfig::join_timeout`.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

async fn join_a(hub: &Hub, name: &str) -> Cluster {
    let config = attach(hub, name).seed("a@host");
    soon(Cluster::join(config)).await.unwrap()
}

/// Starts the member `a`, with data that takes 20 s to load.
async fn slow_source() -> (Hub, Node) {
    let hub = Hub::new(HubFaults {
        bytes_per_sec: Some(20_000),
        ..HubFaults::default()
    });
    let a = Cluster::bootstrap(attach(&hub, "a")).await.unwrap();
    let a = Node::start(a, StoreConfig::default()).await;
    let text = "x".repeat(10_000);
    for key in 0..VALUE_COUNT {
        let key = VALUES.key(key);
        a.store.update(&key, |it| it.set(&text)).unwrap();
    }
    (hub, a)
}

fn loaded(store: &Store) -> usize {
    store.all_keys_of(&VALUES).map(Result::unwrap).count()
}

fn counted(cluster: &Cluster) -> usize {
    let members = cluster.members().into_iter();
    members.filter(|it| it.state.is_member()).count()
}

#[tokio::test(start_paused = true)]
async fn a_program_reads_and_writes_without_calling_ready() {
    let hub = Hub::new(HubFaults::default());
    let mut nodes = Vec::new();
    for (earlier, name) in (0..).zip(NAMES) {
        let cluster = match name {
            "a" => Cluster::bootstrap(attach(&hub, name)).await.unwrap(),
            _ => join_a(&hub, name).await,
        };
        let node = soon(Node::start(cluster, StoreConfig::default())).await;
        assert_eq!(node.store.read(&HITS, |it| it.value()), Ok(earlier));
        node.store.update(&HITS, |it| it.add(1)).unwrap();
        nodes.push(node);
    }
    let first = &nodes[0];
    first.dd.stop().await.unwrap();
    let store = first.dd.start(&first.cluster, StoreConfig::default());
    let store = soon(store).await.unwrap();
    // Only a new node waits in `start`.
    soon(store.ready()).await.unwrap();
    store.update(&HITS, |it| it.add(1)).unwrap();
    until(|| store.read(&HITS, |it| it.value()) == Ok(4)).await;
}

#[tokio::test(start_paused = true)]
async fn a_load_may_outlast_the_join_timeout_and_nobody_counts_the_node_meanwhile() {
    let (hub, a) = slow_source().await;
    let (b, dd) = (join_a(&hub, "b").await, DistributedData::new());
    let (store, ()) = tokio::join!(soon(dd.start(&b, StoreConfig::default())), async {
        sleep(JOIN_TIMEOUT + SECOND).await;
        let store = dd.get().unwrap();
        assert!((1..VALUE_COUNT).contains(&store.status().unwrap().replica.keys));
        let refused = store.update(&HITS, |it| it.add(1));
        assert_eq!(refused, Err(StoreError::NotReady));
        assert_eq!(state(&a, "b"), None);
    });
    assert_eq!(loaded(&store.unwrap()), VALUE_COUNT);
    assert_eq!(state(&a, "b"), Some(MemberState::Up));
}

#[tokio::test(start_paused = true)]
async fn a_long_load_also_succeeds_after_a_delete_was_collected() {
    let (hub, a) = slow_source().await;
    a.store.update(&HITS, |it| it.add(1)).unwrap();
    a.store.delete(&HITS).unwrap();
    until(|| a.store.status().unwrap().replica.records == 0).await;
    let b = Node::start(join_a(&hub, "b").await, StoreConfig::default());
    assert_eq!(loaded(&soon(b).await.store), VALUE_COUNT);
}

#[tokio::test(start_paused = true)]
async fn a_start_fails_if_the_members_vanish_during_the_load() {
    let (hub, a) = slow_source().await;
    let (b, dd) = (join_a(&hub, "b").await, DistributedData::new());
    let (result, cut_at) = tokio::join!(soon(dd.start(&b, StoreConfig::default())), async {
        sleep(8 * SECOND).await;
        hub.set_cut_off("a@host", true);
        Instant::now()
    });
    let error = result.unwrap_err();
    assert!(matches!(error, StartError::NotLoaded { .. }), "{error}");
    assert!(cut_at.elapsed() < JOIN_TIMEOUT + SECOND);
    assert!(!dd.is_started());

    // The same handle can try again.
    hub.set_cut_off("a@host", false);
    assert_eq!(state(&a, "b"), None);
    let store = soon(dd.start(&b, StoreConfig::default())).await.unwrap();
    assert_eq!(loaded(&store), VALUE_COUNT);
}

#[tokio::test(start_paused = true)]
async fn a_start_fails_if_no_member_runs_a_store() {
    let hub = Hub::new(HubFaults::default());
    let a = Cluster::bootstrap(attach(&hub, "a")).await.unwrap();
    let (b, dd) = (join_a(&hub, "b").await, DistributedData::new());
    let error = soon(dd.start(&b, StoreConfig::default())).await;
    let error = error.unwrap_err();
    assert!(
        matches!(error, StartError::NotLoaded { waited, .. } if waited == JOIN_TIMEOUT),
        "{error}"
    );
    assert_eq!(a.members().len(), 1);
}

/// Drops `future` after it has been polled `polls` times. Returns false if it completes before.
async fn cancel_after(polls: usize, future: impl Future) -> bool {
    let (mut future, mut left) = (pin!(future), polls);
    poll_fn(|cx| {
        if future.as_mut().poll(cx).is_ready() {
            return Poll::Ready(false);
        }
        left -= 1;
        match left {
            0 => Poll::Ready(true),
            _ => Poll::Pending,
        }
    })
    .await
}

/// Three members on a link with some latency, so that each step of a join takes time.
async fn distant_members() -> (Hub, Vec<Node>) {
    let (hub, members) = start_with(HubFaults {
        latency: SECOND / 20,
        ..HubFaults::default()
    })
    .await;
    members[0].store.update(&HITS, |it| it.add(1)).unwrap();
    sleep(3 * SECOND).await;
    (hub, members)
}

#[tokio::test(start_paused = true)]
async fn a_start_that_is_cancelled_at_any_step_leaves_no_member() {
    let (hub, members) = distant_members().await;
    for polls in 1.. {
        // Without a minimum size, the node would stay a member after an ordinary stop.
        let cluster = join_a(&hub, &format!("new{polls}")).await;
        let dd = DistributedData::new();
        if !cancel_after(polls, dd.start(&cluster, StoreConfig::default())).await {
            assert!(polls > 2);
            break;
        }
        assert!(!dd.is_started());
        soon(dd.stop()).await.unwrap();
        sleep(SECOND).await;
        for member in &members {
            assert_eq!(counted(&member.cluster), 3, "after {polls} polls");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_loading_node_stops_at_once() {
    let warnings = Warnings::containing("stop timeout");
    let _here = tracing::subscriber::set_default(warnings.clone());
    for is_cut_off in [false, true] {
        let (hub, a) = slow_source().await;
        let (dd, signal, began) = (DistributedData::new(), Notify::new(), Instant::now());
        let service = async |_, store: Store, _| {
            sleep(8 * SECOND).await;
            assert!((1..VALUE_COUNT).contains(&store.status().unwrap().replica.keys));
            hub.set_cut_off("b@host", is_cut_off);
            signal.notify_one();
            pending::<Result<(), Error>>().await
        };
        let cluster = over(&hub, "b", "host");
        let run = dd.run_until(signal.notified(), cluster, StoreConfig::default(), service);
        soon(run).await.unwrap();
        assert!(began.elapsed() < 9 * SECOND, "{:?}", began.elapsed());
        assert_eq!(counted(&a.cluster), 1);
    }
    assert_eq!(*warnings.0.lock().unwrap(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_restarts_in_its_process_loads_before_it_counts() {
    let (hub, members) = start_with(HubFaults::default()).await;
    let added = soon(Cluster::join_or_bootstrap(over(&hub, "d", "host"))).await;
    let added = Node::start(added.unwrap(), StoreConfig::default()).await;
    // The first node stays a member when it stops, and the added one leaves.
    for (node, hits, remaining) in [(&members[0], 1, 4), (&added, 2, 3)] {
        let store = node.dd.get().unwrap();
        store.update(&HITS, |it| it.add(1)).unwrap();
        node.dd.stop().await.unwrap();
        sleep(SECOND).await;
        assert_eq!(counted(&members[1].cluster), remaining);

        let store = soon(node.dd.start(&node.cluster, StoreConfig::default())).await;
        assert_eq!(store.unwrap().read(&HITS, |it| it.value()), Ok(hits));
        until(|| counted(&members[1].cluster) == 4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn all_stores_restart_in_their_processes_and_bootstrap_again() {
    let (_hub, nodes) = start_with(HubFaults::default()).await;
    for node in &nodes {
        node.dd.stop().await.unwrap();
    }
    let restart = async |node: &Node| {
        let store = node.dd.start(&node.cluster, StoreConfig::default()).await;
        store.unwrap().update(&HITS, |it| it.add(1)).unwrap();
    };
    soon(futures::future::join_all(nodes.iter().map(restart))).await;
    let store = nodes[0].dd.get().unwrap();
    until(|| store.read(&HITS, |it| it.value()) == Ok(3)).await;
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn run_until_that_is_dropped_at_any_step_leaves_no_member() {
        let (hub, members) = distant_members().await;
        for polls in 1.. {
            let (cluster, dd) = (over(&hub, "d", "host"), DistributedData::new());
            // It returns to the executor regularly, and so can be dropped during the whole load.
            let service = async |_, store: Store, _| {
                while !store.is_ready() {
                    sleep(SECOND / 10).await;
                }
                Ok::<_, Error>(())
            };
            let run = dd.run_until(pending(), cluster, StoreConfig::default(), service);
            let is_cancelled = cancel_after(polls, run).await;
            assert!(!dd.is_started());
            sleep(5 * SECOND).await;
            for member in &members {
                assert_eq!(counted(&member.cluster), 3, "after {polls} polls");
            }
            if !is_cancelled {
                assert!(polls > 2);
                break;
            }
        }
    }
}
