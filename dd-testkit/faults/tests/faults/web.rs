//! The session store and the rate-limit layer for tower.

use std::convert::Infallible;
use std::time::Duration;

use dd_fault_test::{Scenario, Script};
use dd_store::{Budgets, Store};
use dd_tower::{RateLimitLayer, Sessions, WithoutMajority};
use http::{Request, Response, StatusCode};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tower::{Layer, ServiceExt, service_fn};
use tower_sessions_core::SessionStore;
use tower_sessions_core::session::{Id, Record};

const SECOND: Duration = Duration::from_secs(1);
const ROUND_TRIP: Duration = Duration::from_millis(40);
const MAX_WAIT: Duration = Duration::from_millis(250);
/// A limit of 100 requests, in a window that outlasts the test.
const CALLS: Budgets = Budgets::every(Duration::from_secs(1 << 32), 100, "calls/");

fn delay_all_links(cluster: &Script) {
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        cluster.delay(a, b, ROUND_TRIP / 2);
    }
}

fn round_trips(time: Duration) -> u128 {
    time.as_millis() / ROUND_TRIP.as_millis()
}

async fn limit_on(cluster: &Script, node: usize) -> RateLimitLayer {
    let new = async |store: &Store| {
        RateLimitLayer::new(store, CALLS, WithoutMajority::Allow, |_| "ann".to_owned())
    };
    cluster.with_store(node, new).await.expect("the store runs")
}

/// Sends a request through `limit`. Returns whether it was served, and how long it took.
async fn request(limit: RateLimitLayer) -> (bool, Duration) {
    let start = Instant::now();
    let handler = service_fn(|_| std::future::ready(Ok::<_, Infallible>(Response::new(()))));
    let Ok(response) = limit.layer(handler).oneshot(Request::new(())).await;
    (response.status() == StatusCode::OK, start.elapsed())
}

/// Sends `count` requests at once through the `limit` of `node`.
async fn burst(
    cluster: &Script,
    node: usize,
    limit: &RateLimitLayer,
    count: usize,
) -> Vec<(bool, Duration)> {
    let send = async |_: &Store| {
        let requests = (0..count).map(|_| dd_host::inherit(request(limit.clone())));
        requests.collect::<JoinSet<_>>().join_all().await
    };
    cluster.with_store(node, send).await
}

fn served(responses: &[(bool, Duration)]) -> usize {
    responses.iter().filter(|(is_served, _)| *is_served).count()
}

/// Logs in on node 0 as a handler with `cycle_id` does. Returns how long that took.
async fn log_in(cluster: &Script, sessions: &Sessions) -> Duration {
    let log_in = async |store: &Store| {
        let start = Instant::now();
        let mut record = Record {
            id: Id(0),
            data: [("user".to_owned(), "ann".into())].into(),
            expiry_date: (store.now() + 3600 * SECOND).into(),
        };
        sessions.delete(&record.id).await.expect("a majority is up");
        sessions
            .create(&mut record)
            .await
            .expect("a majority is up");
        start.elapsed()
    };
    cluster.with_store(0, log_in).await
}

#[test]
fn a_slow_client_rarely_waits_for_a_lease() {
    Scenario::new(3).run(async |cluster| {
        delay_all_links(cluster);
        let mut responses = Vec::new();
        for node in (0..3).cycle().take(60) {
            responses.extend(burst(cluster, node, &limit_on(cluster, node).await, 1).await);
            cluster.wait(1).await;
        }
        // Each node's first request waits, and the second on the node that saw the client first.
        let waited = responses.iter().filter(|(_, took)| !took.is_zero());
        assert_eq!(waited.count(), 4);
        // One node can still serve all of the rest, including the spare units of the others.
        let limit = limit_on(cluster, 0).await;
        for _ in 0..50 {
            responses.extend(burst(cluster, 0, &limit, 1).await);
        }
        assert_eq!((served(&responses[..100]), served(&responses)), (100, 100));
    });
}

#[test]
fn a_burst_shares_its_claims() {
    Scenario::new(3).run(async |cluster| {
        delay_all_links(cluster);
        let limit = limit_on(cluster, 0).await;
        let responses = burst(cluster, 0, &limit, 30).await;
        assert_eq!(served(&responses), 30);
        let waits: Vec<_> = responses
            .iter()
            .map(|(_, took)| round_trips(*took))
            .collect();
        // The first request claims for itself, and the next claim covers all others.
        assert_eq!(waits.iter().max(), Some(&4), "{waits:?}");
        let limit = limit_on(cluster, 1).await;
        assert_eq!(served(&burst(cluster, 1, &limit, 200).await), 70);
    });
}

#[test]
fn a_cut_off_node_serves_the_limit_and_does_not_stall() {
    Scenario::new(3).run(async |cluster| {
        let limit = limit_on(cluster, 2).await.count_locally_after(MAX_WAIT);
        cluster.isolate(&[2]);
        let mut responses = Vec::new();
        for _ in 0..20 {
            responses.extend(burst(cluster, 2, &limit, 50).await);
            cluster.wait(1).await;
        }
        let longest = responses.iter().map(|(_, took)| *took).max();
        assert_eq!((served(&responses), longest), (100, Some(MAX_WAIT)));
        let status = cluster.with_store(2, async |store| store.status()).await;
        assert_eq!(status.expect("the store runs").rate_limit_fallbacks, 1000);

        // The node remembers its count, whereas the other nodes have the whole limit left.
        cluster.heal();
        cluster.settle().await;
        assert_eq!(served(&burst(cluster, 2, &limit, 10).await), 0);
        let limit = limit_on(cluster, 0).await.count_locally_after(MAX_WAIT);
        assert_eq!(served(&burst(cluster, 0, &limit, 200).await), 100);
    });
}

/// Sends `limit` requests to each of three nodes that are 60 ms apart, with a `pause` between two
/// requests to a node. Returns how many are served by layers that count locally after `wait`.
async fn served_under_contention(
    cluster: &Script,
    limit: u64,
    pause: Duration,
    wait: Duration,
) -> u64 {
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        cluster.delay(a, b, Duration::from_millis(30));
    }
    let send = async |store: &Store| {
        let calls = Budgets::every(Duration::from_secs(1 << 32), limit, "calls/");
        let client = move |_: &_| format!("{limit} {pause:?} {wait:?}");
        let layer = RateLimitLayer::new(store, calls, WithoutMajority::Refuse, client);
        let layer = layer.expect("the store runs").count_locally_after(wait);
        let mut requests = JoinSet::new();
        for number in 0..limit as u32 {
            let layer = layer.clone();
            requests.spawn(dd_host::inherit(async move {
                tokio::time::sleep(pause * number).await;
                request(layer).await
            }));
        }
        served(&requests.join_all().await) as u64
    };
    let on = |node| cluster.with_store(node, &send);
    let (a, b, c) = tokio::join!(on(0), on(1), on(2));
    a + b + c
}

#[test]
fn the_recommended_wait_serves_exactly_the_limit() {
    Scenario::new(3).run(async |cluster| {
        for limit in [5, 100] {
            for pause in [0, 2, 10, 25].map(Duration::from_millis) {
                let served = served_under_contention(cluster, limit, pause, 2 * SECOND).await;
                assert_eq!(served, limit, "{pause:?}");
            }
        }
    });
}

#[test]
fn a_short_wait_does_not_withhold_contested_units() {
    Scenario::new(3).run(async |cluster| {
        let served = served_under_contention(cluster, 5, Duration::ZERO, MAX_WAIT).await;
        // Each node gets one unit from the cluster, and may count the last two alone.
        assert!((5..=9).contains(&served), "{served}");
    });
}

#[test]
fn logins_wait_once_for_a_silent_member() {
    Scenario::new(3).run(async |cluster| {
        let sessions = cluster.with_store(0, async |it| Sessions::new(it)).await;
        let slow_logins = async |cluster: &Script| {
            let mut seconds = Vec::new();
            for _ in 0..4 {
                seconds.push(log_in(cluster, &sessions).await.as_secs());
            }
            seconds
        };
        cluster.pause(2);
        assert_eq!(slow_logins(cluster).await, [1, 0, 0, 0]);
        // Once the member has answered, a login waits for it again.
        cluster.resume(2);
        cluster.wait(1).await;
        cluster.crash(2);
        assert_eq!(slow_logins(cluster).await, [1, 0, 0, 0]);
    });
}

#[test]
fn deleting_an_unknown_session_waits_only_if_it_may_be_a_retry() {
    Scenario::new(3).run(async |cluster| {
        delay_all_links(cluster);
        let sessions = cluster.with_store(0, async |it| Sessions::new(it)).await;
        let delete = async |store: &Store| {
            let barriers = || store.status().expect("the store runs").barriers.reached;
            let mut record = Record {
                id: Id(0),
                data: [("user".to_owned(), "ann".into())].into(),
                expiry_date: (store.now() + 3600 * SECOND).into(),
            };
            sessions.create(&mut record).await.expect("the store runs");
            // The client disconnects before its logout is confirmed.
            let logout = tokio::time::timeout(Duration::ZERO, sessions.delete(&record.id));
            assert!(logout.await.is_err());
            let mut waits = Vec::new();
            for _ in 0..2 {
                let before = barriers();
                sessions.delete(&record.id).await.expect("the store runs");
                waits.push(barriers() - before);
            }
            waits
        };
        // Both read from a majority. The retry also waits for it, and for all connected members.
        assert_eq!(cluster.with_store(0, delete).await, [3, 1]);
    });
}

#[test]
fn the_workloads_pass_through_a_partition_and_a_crash() {
    Scenario::new(3).run(async |cluster| {
        cluster.start_workload("rate limit layer");
        cluster.start_workload("web sessions");
        cluster.wait(3).await;
        cluster.isolate(&[2]);
        cluster.wait(20).await;
        cluster.heal();
        cluster.wait(5).await;
        cluster.crash(1);
        cluster.wait(12).await;
    });
}

#[test]
fn rate_limits_and_sessions_work_after_a_majority_has_crashed() {
    Scenario::new(3).run(async |cluster| {
        cluster.start_workload("rate limit layer");
        cluster.start_workload("sliding sessions");
        cluster.wait(12).await;
        cluster.crash(0);
        cluster.crash(1);
        cluster.wait(2).await;
        cluster.start(0);
        cluster.start(1);
        cluster.wait(30).await;
    });
}
