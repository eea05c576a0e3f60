//! The session store and the rate-limit layer for tower.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::Request;
use axum::routing::get;
use dd_extension::tower::{RateLimitLayer, Sessions, WithoutMajority};
use dd_extension::{Budgets, Store, StoreConfig};
use dd_testkit::TestCluster;
use futures::future::join_all;
use serde_json::json;
use tokio::time::{Instant, sleep};
use tower::ServiceExt;
use tower_sessions::session::{Id, Record};
use tower_sessions::{Session, SessionStore};

const SECOND: Duration = Duration::from_secs(1);

async fn three() -> (TestCluster<StoreConfig>, [Sessions; 3]) {
    let cluster = TestCluster::start(StoreConfig::default()).await;
    let sessions = ["a", "b", "c"].map(|name| Sessions::new(&cluster.store(name)));
    (cluster, sessions)
}

async fn log_in(sessions: &Sessions, store: &Store) -> Record {
    let mut record = Record {
        id: Id(0),
        data: [("user".to_owned(), json!("ann".repeat(100)))].into(),
        expiry_date: (store.now() + 30 * SECOND).into(),
    };
    sessions.create(&mut record).await.unwrap();
    record
}

async fn keys_in(sessions: &Sessions, record: &Record) -> Option<usize> {
    let loaded = sessions.load(&record.id).await.unwrap();
    loaded.map(|record| record.data.len())
}

#[tokio::test(start_paused = true)]
async fn the_next_request_sees_each_change_of_a_session() {
    let (cluster, [a, b, c]) = three().await;
    let mut record = log_in(&a, &cluster.store("a")).await;
    assert_eq!(keys_in(&b, &record).await, Some(1));
    assert_eq!(keys_in(&c, &record).await, Some(1));
    record.data.insert("cart".to_owned(), json!([1]));
    b.save(&record).await.unwrap();
    assert_eq!(keys_in(&c, &record).await, Some(2));
    c.delete(&record.id).await.unwrap();
    assert_eq!(keys_in(&b, &record).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_concurrent_save_does_not_undo_a_logout_and_expires() {
    let (mut cluster, [a, b, c]) = three().await;
    let mut record = log_in(&a, &cluster.store("a")).await;
    cluster.isolate("c");
    a.delete(&record.id).await.unwrap();
    record.data.insert("cart".to_owned(), json!([1]));
    c.save(&record).await.unwrap();
    // The partitioned node has waited once, and now serves its copy at once.
    let began = Instant::now();
    assert_eq!(keys_in(&c, &record).await, Some(2));
    assert_eq!(c.load(&Id(7)).await.unwrap(), None);
    assert_eq!(began.elapsed(), Duration::ZERO);
    assert!(c.clone().strict().load(&Id(7)).await.is_err());
    assert!(
        c.clone()
            .strict()
            .create(&mut record.clone())
            .await
            .is_err()
    );

    cluster.heal();
    cluster.converged().await;
    for node in [&a, &b, &c] {
        assert_eq!(keys_in(node, &record).await, None);
    }
    sleep(60 * SECOND).await;
    assert!(c.strict().load(&Id(7)).await.is_ok());
    assert_eq!(cluster.store("a").status().unwrap().replica.keys, 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_missed_a_logout_asks_before_it_serves_the_session() {
    let (mut cluster, [a, _, c]) = three().await;
    let record = log_in(&a, &cluster.store("a")).await;
    assert_eq!(keys_in(&c, &record).await, Some(1));
    cluster.isolate("c");
    a.delete(&record.id).await.unwrap();
    sleep(SECOND).await;
    cluster.heal();
    assert_eq!(keys_in(&c, &record).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_login_after_a_logout_in_one_request_gets_a_new_id() {
    let (cluster, [a, ..]) = three().await;
    let record = log_in(&a, &cluster.store("a")).await;
    let session = Session::new(Some(record.id), Arc::new(a.clone()), None);
    session.flush().await.unwrap();
    session.insert("user", "bob").await.unwrap();
    session.save().await.unwrap();
    assert_eq!(keys_in(&a, &record).await, None);
    assert!(a.load(&session.id().unwrap()).await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn unknown_cookies_share_their_majority_reads() {
    let (cluster, [a, ..]) = three().await;
    let (store, a) = (cluster.store("a"), &a);
    let before = store.token().unwrap();
    let request = async |n: u32| {
        sleep(SECOND * n / 500).await;
        assert_eq!(a.load(&Id(n.into())).await.unwrap(), None);
    };
    join_all((0..500).map(request)).await;
    let reads = store.status().unwrap().barriers.reached;
    assert!((1..=55).contains(&reads), "{reads}");
    assert_eq!(store.token().unwrap(), before);
}

/// Sends a request as `client` to a service on `store`. Returns the status and `Retry-After`.
async fn request(store: Store, policy: WithoutMajority, client: &str) -> (u16, Option<u64>) {
    const CALLS: Budgets = Budgets::every(Duration::from_secs(1 << 32), 3, "calls/");
    let limit = RateLimitLayer::new(&store, CALLS, policy, |request| request.uri.to_string());
    let app = Router::new().route("/", get(async || ()));
    let request = Request::get(format!("/?{client}")).body(Body::empty());
    let response = app.layer(limit.unwrap()).oneshot(request.unwrap()).await;
    let response = response.unwrap();
    let retry = response.headers().get("retry-after");
    let retry = retry.map(|value| value.to_str().unwrap().parse().unwrap());
    (response.status().as_u16(), retry)
}

#[tokio::test(start_paused = true)]
async fn the_rate_limit_spans_all_nodes_and_fails_as_chosen() {
    use WithoutMajority::{Allow, Refuse};
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    for client in ["ann".to_owned(), "x".repeat(4000)] {
        for node in ["a", "b", "c"] {
            let response = request(cluster.store(node), Allow, &client).await;
            assert_eq!(response, (200, None));
        }
        let (status, retry) = request(cluster.store("a"), Allow, &client).await;
        assert!(status == 429 && retry > Some(1), "{status} {retry:?}");
    }
    cluster.isolate("c");
    let on_c = async |policy| request(cluster.store("c"), policy, "bob").await;
    assert_eq!(on_c(Allow).await, (200, None));
    assert_eq!(on_c(Refuse).await, (503, Some(1)));
}
