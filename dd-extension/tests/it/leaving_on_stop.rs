//! A node that leaves on stop hands its data to a member that stays, or fails.

use std::time::Duration;

use dd_extension::types::{LwwRegister, PnCounter};
use dd_extension::{
    Budgets, Cluster, ClusterConfig, DistributedData, Key, Keys, MemberState, StopError, Store,
    StoreConfig, StoreError,
};
use dd_testkit::{Hub, HubFaults, TestCluster};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use crate::links::{NAMES, attach, over, start_all};
use crate::node::{Node, soon, start_in_background, until};
use crate::warnings::Warnings;

const HITS: Key<PnCounter> = Key::new("hits");
const SECOND: Duration = Duration::from_secs(1);

type Pods = TestCluster<StoreConfig>;

/// Starts the seeds `a`, `b` and `c`, and adds the pods `d` and `e`.
async fn pods(latency: Duration) -> Pods {
    let builder = TestCluster::realistic(StoreConfig::default());
    let mut pods = builder.latency(latency).start().await;
    pods.join("d").await;
    pods.join("e").await;
    pods.converged().await;
    sleep(5 * SECOND).await;
    pods
}

async fn near_pods() -> Pods {
    pods(SECOND / 1000).await
}

/// Cuts the added pods off from the seeds.
fn split(pods: &mut Pods) {
    for seed in NAMES {
        pods.cut(seed, "d");
        pods.cut(seed, "e");
    }
}

fn add(store: &Store, count: i64) {
    store.update(&HITS, |it| it.add(count)).unwrap();
}

fn hits(store: &Store) -> i128 {
    store.read(&HITS, |it| it.value()).unwrap()
}

fn state(cluster: &Cluster, name: &str) -> MemberState {
    let mut members = cluster.members().into_iter();
    members.find(|it| it.node.as_str() == name).unwrap().state
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_stays_cut_off_fails_to_stop() {
    for outage in [Duration::ZERO, 30 * SECOND] {
        let mut pods = near_pods().await;
        pods.isolate("d");
        sleep(outage).await;
        add(&pods.store("d"), 20);
        let error = pods.try_stop("d").await.unwrap_err();
        assert_eq!(error.downcast_ref(), Some(&StopError::TimedOut));
    }
}

#[tokio::test(start_paused = true)]
async fn two_pods_that_stop_at_once_do_not_rely_on_each_other() {
    let mut pods = near_pods().await;
    split(&mut pods);
    sleep(15 * SECOND).await;
    add(&pods.store("d"), 1);
    add(&pods.store("e"), 2);
    let stops = join_all(["d", "e"].map(|name| pods.try_stop(name)));
    let (results, ()) = tokio::join!(stops, async {
        sleep(2 * SECOND).await;
        pods.heal();
    });
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(hits(&pods.store("c")), 3);
}

#[tokio::test(start_paused = true)]
async fn a_pod_passes_on_the_writes_that_another_has_left_with_it() {
    let mut pods = near_pods().await;
    split(&mut pods);
    sleep(15 * SECOND).await;
    add(&pods.store("d"), 1);
    pods.stop("d").await;
    let (result, ()) = tokio::join!(pods.try_stop("e"), async {
        sleep(2 * SECOND).await;
        pods.heal();
    });
    result.unwrap();
    assert_eq!(hits(&pods.store("c")), 1);
}

#[tokio::test(start_paused = true)]
async fn a_stop_first_waits_for_open_permits() {
    let mut pods = near_pods().await;
    let seats = |name| pods.store(name).budgets(&Budgets::stock("seats/")).unwrap();
    let (on_d, on_e) = (seats("d"), seats("e"));
    soon(on_d.create("hall", 10)).await.unwrap();
    let permit = soon(on_d.reserve("hall", 4)).await.unwrap();
    let (result, ()) = tokio::join!(pods.try_stop("d"), async {
        sleep(4 * SECOND).await;
        assert!(on_d.reserve("hall", 1).await.is_err());
        permit.cancel().unwrap();
    });
    result.unwrap();
    until(|| state(&pods.cluster("e"), "d") == MemberState::Left).await;
    assert_eq!(on_e.left("hall"), Ok(Some(10)));
}

/// Returns the settings of a node whose seeds are the two others, so that it leaves when it stops.
fn unnamed(hub: &Hub, name: &str) -> ClusterConfig {
    let others = NAMES.iter().filter(|other| **other != name);
    let seeds = others.map(|other| format!("{other}@host"));
    seeds.fold(attach(hub, name).nodes(3), ClusterConfig::seed)
}

/// Starts three nodes over QUIC, of which `a` leaves on stop.
async fn linked(adjust: impl Fn(&str, ClusterConfig) -> ClusterConfig) -> (Hub, Vec<Node>) {
    let hub = Hub::new(HubFaults::default());
    let config = |name: &str| match name {
        "a" => adjust(name, unnamed(&hub, name)),
        _ => adjust(name, over(&hub, name, "host")),
    };
    let nodes = start_all(config).await;
    sleep(5 * SECOND).await;
    (hub, nodes)
}

#[tokio::test(start_paused = true)]
async fn a_cut_off_pod_finds_the_network_that_returns_just_in_time() {
    // With this backoff, the regular dials come too late, unless one happens to be under way.
    // A node that its seeds omit would dial them all the time, so this one is a seed itself.
    for outage in [0, 15, 300, 450, 600] {
        let hub = Hub::new(HubFaults::default());
        let nodes = start_all(|name| {
            over(&hub, name, "host").transport(|it| it.backoff_max = 600 * SECOND)
        })
        .await;
        sleep(5 * SECOND).await;
        hub.set_cut_off("a@host", true);
        sleep(outage * SECOND).await;
        add(&nodes[0].store, 20);
        let (result, ()) = tokio::join!(nodes[0].dd.stop(), async {
            sleep(Duration::from_millis(8500)).await;
            hub.set_cut_off("a@host", false);
        });
        assert_eq!(result, Ok(()), "after {outage} s");
        until(|| hits(&nodes[1].store) == 20).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_returns_after_its_grace_period_fails_to_stop() {
    let (hub, nodes) = linked(|_, config| config.removal_grace(SECOND)).await;
    add(&nodes[0].store, 1);
    sleep(SECOND).await;
    hub.set_cut_off("a@host", true);
    add(&nodes[0].store, 20);
    nodes[1].cluster.remove(nodes[0].cluster.node()).unwrap();
    sleep(300 * SECOND).await;
    let (result, ()) = tokio::join!(nodes[0].dd.stop(), async {
        sleep(SECOND).await;
        hub.set_cut_off("a@host", false);
    });
    assert_eq!(
        (result, hits(&nodes[1].store)),
        (Err(StopError::TimedOut), 1)
    );
}

#[tokio::test(start_paused = true)]
async fn a_pod_fails_to_stop_if_the_other_members_have_crashed() {
    let (_hub, mut nodes) = linked(|_, config| config).await;
    nodes.truncate(1);
    sleep(SECOND).await;
    add(&nodes[0].store, 1);
    assert_eq!(nodes[0].dd.stop().await, Err(StopError::TimedOut));
}

#[tokio::test(start_paused = true)]
async fn a_write_after_an_explicit_leave_fails_the_stop() {
    for (late_writes, expected) in [(0, Ok(())), (1, Err(StopError::TimedOut))] {
        let (_hub, nodes) = linked(|_, config| config).await;
        add(&nodes[0].store, 1);
        nodes[0].cluster.leave().await;
        (0..late_writes).for_each(|_| add(&nodes[0].store, 1));
        assert_eq!(nodes[0].dd.stop().await, expected);
        let refused = nodes[0].store.update(&HITS, |it| it.add(1));
        assert_eq!(refused, Err(StoreError::Stopped));
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_hands_its_writes_to_another_region() {
    for regions in [["east", "west", "west"], ["east", "east", "west"]] {
        let (_hub, nodes) = linked(|name, config| {
            let region = regions[usize::from(name.as_bytes()[0] - b'a')];
            config.region(region.parse().unwrap())
        })
        .await;
        add(&nodes[0].store, 20);
        assert_eq!(nodes[0].dd.stop().await, Ok(()));
        until(|| hits(&nodes[2].store) == 20).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_a_loading_node_to_fill_its_gaps() {
    const VALUES: Keys<LwwRegister<String>> = Keys::with_prefix("value/");
    let hub = Hub::new(HubFaults {
        bytes_per_sec: Some(200_000),
        ..HubFaults::default()
    });
    let config = |name| unnamed(&hub, name);
    let c = Cluster::bootstrap(attach(&hub, "c")).await.unwrap();
    let c = Node::start(c, StoreConfig::default()).await;
    let a = soon(Cluster::join(config("a"))).await.unwrap();
    let a = Node::start(a, StoreConfig::default()).await;
    let text = "x".repeat(200);
    for key in 0..5000 {
        c.store
            .update(&VALUES.key(key), |it| it.set(&text))
            .unwrap();
    }
    c.cluster.leave().await;
    c.dd.stop().await.unwrap();
    let b = soon(Cluster::join(config("b"))).await.unwrap();
    let b = start_in_background(b).await;
    sleep(SECOND / 2).await;
    add(&a.store, 1);
    let raw = b.by_bytes();
    until(|| !raw.trees(HITS.as_str().as_bytes()).unwrap().is_empty()).await;
    let loaded = || b.status().unwrap().replica.keys - 1;
    assert!(loaded() < 5000, "the write has overtaken the sync");
    assert_eq!(a.dd.stop().await, Ok(()));
    assert_eq!(loaded(), 5000);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_pod_that_loads_over_a_slow_link_leaves_cleanly() {
    const VALUES: Keys<LwwRegister<String>> = Keys::with_prefix("value/");
    let hub = Hub::new(HubFaults::default());
    let a = Cluster::bootstrap(attach(&hub, "a")).await.unwrap();
    let a = Node::start(a, StoreConfig::default()).await;
    let join = async || soon(Cluster::join(unnamed(&hub, "b"))).await.unwrap();
    let b = Node::start(join().await, StoreConfig::default()).await;
    add(&b.store, 1);
    until(|| hits(&a.store) == 1).await;
    drop(b);
    let text = "x".repeat(10_000);
    for key in 0..200 {
        let key = VALUES.key(key);
        a.store.update(&key, |it| it.set(&text)).unwrap();
    }
    hub.set_faults(HubFaults {
        bytes_per_sec: Some(50_000),
        ..HubFaults::default()
    });
    let (b, dd) = (join().await, DistributedData::new());
    let (_, stopped) = tokio::join!(dd.start(&b, StoreConfig::default()), async {
        sleep(5 * SECOND).await;
        let keys = dd.get().unwrap().status().unwrap().replica.keys;
        assert!((1..200).contains(&keys), "{keys}");
        dd.stop().await
    });
    assert_eq!(stopped, Ok(()));
    until(|| !state(&a.cluster, "b").is_member()).await;
    assert_eq!(state(&a.cluster, "b"), MemberState::Left);
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stop_under_write_load_keeps_every_accepted_write() {
        for latency in [SECOND / 1000, SECOND / 5] {
            let mut pods = pods(latency).await;
            let writers = ["d", "e"].map(|name| {
                let store = pods.store(name);
                tokio::spawn(async move {
                    let mut accepted = 0;
                    while accepted < 1000 && store.update(&HITS, |it| it.add(1)).is_ok() {
                        accepted += 1;
                        sleep(SECOND / 100).await;
                    }
                    accepted
                })
            });
            sleep(SECOND).await;
            let (warnings, start) = (Warnings::containing(""), Instant::now());
            let _here = tracing::subscriber::set_default(warnings.clone());
            pods.stop("d").await;
            assert!(start.elapsed() < 2 * SECOND, "{:?}", start.elapsed());
            let accepted: i128 = join_all(writers).await.into_iter().flatten().sum();
            pods.converged().await;
            assert_eq!(hits(&pods.store("c")), accepted);
            assert_eq!(state(&pods.cluster("c"), "d"), MemberState::Left);
            assert_eq!(*warnings.0.lock().unwrap(), [""; 0]);
        }
    }
}
