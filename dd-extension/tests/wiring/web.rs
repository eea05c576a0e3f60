//! The session store and the rate-limit layer for tower.

use std::convert::Infallible;
use std::future::Ready;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::{Request, Response};
use dd_extension::tower::{RateLimitLayer, Sessions, WithoutMajority};
use dd_extension::types::OrSet;
use dd_extension::{Budgets, Key, Store, StoreConfig};
use dd_testkit::TestCluster;
use tokio::time::sleep;
use tower::{Layer, Service, ServiceExt};
use tower_sessions::SessionStore;
use tower_sessions::session::{Id, Record};

use crate::machine::{HOUR, MILLISECOND, SECOND, simulate, timed};
use crate::node::Node;
use crate::values::{KB, write};

const ALL: [&str; 3] = ["a", "b", "c"];
const TTL: Duration = Duration::from_secs(30);

fn new_record(store: &Store) -> Record {
    Record {
        id: Id(0),
        data: [("user".to_owned(), "ann".into())].into(),
        expiry_date: (store.now() + TTL).into(),
    }
}

async fn log_in(store: &Store) -> Record {
    let mut record = new_record(store);
    Sessions::new(store).create(&mut record).await.unwrap();
    record
}

#[test]
fn saving_an_unchanged_session_extends_it() {
    simulate(async |_| {
        let cluster = TestCluster::start(StoreConfig::default()).await;
        let mut record = log_in(&cluster.store("a")).await;
        for name in ALL {
            sleep(TTL - SECOND).await;
            let store = cluster.store(name);
            let sessions = Sessions::new(&store);
            let mut loaded = sessions.load(&record.id).await.unwrap().unwrap();
            loaded.data.remove("dd.request");
            assert_eq!(loaded, record);
            record.expiry_date = (store.now() + TTL).into();
            sessions.save(&record).await.unwrap();
        }
        sleep(TTL).await;
        assert_eq!(
            Sessions::new(&cluster.store("a"))
                .load(&record.id)
                .await
                .unwrap(),
            None
        );
    });
}

#[test]
fn requests_that_only_extend_a_session_share_one_barrier_per_second() {
    simulate(async |_| {
        let cluster = TestCluster::start(StoreConfig::default()).await;
        let record = log_in(&cluster.store("a")).await;
        let b = cluster.store("b");
        let sessions = Sessions::new(&b);
        for _ in 0..30 {
            let mut loaded = sessions.load(&record.id).await.unwrap().unwrap();
            loaded.expiry_date += SECOND;
            sessions.save(&loaded).await.unwrap();
            sleep(SECOND / 10).await;
        }
        assert_eq!(b.status().unwrap().barriers.reached, 3);
    });
}

#[test]
fn a_cut_off_node_waits_for_the_configured_time() {
    simulate(async |_| {
        for (wait, expected) in [
            (SECOND / 5, SECOND / 5),
            (10 * SECOND, 10 * SECOND),
            (HOUR, 30 * SECOND),
        ] {
            let mut cluster = TestCluster::start(StoreConfig::default()).await;
            let a = cluster.store("a");
            cluster.isolate("a");
            let sessions = Sessions::new(&a).wait(wait);
            // Only the calls that would fail wait more than once.
            for login_time in [expected, Duration::ZERO] {
                let (created, took) = timed(sessions.create(&mut new_record(&a))).await;
                assert_eq!((created.is_ok(), took), (true, login_time));
                let (loaded, took) = timed(sessions.load(&Id(7))).await;
                assert_eq!((loaded.is_ok(), took), (false, expected));
                let strict = sessions.clone().strict();
                let (created, took) = timed(strict.create(&mut new_record(&a))).await;
                assert_eq!((created.is_ok(), took), (false, expected));
            }
        }
    });
}

#[test]
fn a_login_waits_for_a_connected_member_beyond_the_majority() {
    simulate(async |machine| {
        let [a, _b, c] = machine.listed(ALL, StoreConfig::default()).await;
        machine.tap("c").lock().frame_time = 20 * MILLISECOND;
        write(&a.store, 0, 50 * KB);
        log_in(&a.store).await;
        assert_eq!(c.store.all_keys("session/").count(), 1);
    });
}

#[test]
fn a_node_that_has_missed_a_login_can_end_the_session() {
    simulate(async |_| {
        let mut cluster = TestCluster::start(StoreConfig::default()).await;
        cluster.cut("a", "c");
        cluster.converged().await;
        let record = log_in(&cluster.store("a")).await;
        assert_eq!(cluster.store("c").all_keys("session/").count(), 0);
        Sessions::new(&cluster.store("c"))
            .delete(&record.id)
            .await
            .unwrap();
        assert_eq!(
            Sessions::new(&cluster.store("b"))
                .load(&record.id)
                .await
                .unwrap(),
            None
        );
    });
}

#[test]
fn a_session_with_a_deadline_beyond_the_calendar_can_be_loaded() {
    simulate(async |_| {
        let node = Node::alone().await;
        let record = log_in(&node.store).await;
        let key = Key::<OrSet<u64>>::of(format!("session/{}", record.id));
        let far = node.store.now() + 100_000_000 * HOUR;
        assert_eq!(node.store.expire_at(&key, Some(far)), Ok(true));
        let loaded = Sessions::new(&node.store).load(&record.id).await.unwrap();
        assert_eq!(loaded.unwrap().expiry_date.year(), 9999);
    });
}

/// A service that, like a concurrency limit, may only be called on the instance that became ready.
#[derive(Default)]
struct Handler {
    is_ready: bool,
}

impl Clone for Handler {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Service<Request<()>> for Handler {
    type Response = Response<()>;
    type Error = Infallible;
    type Future = Ready<Result<Response<()>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.is_ready = true;
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<()>) -> Self::Future {
        assert!(self.is_ready);
        std::future::ready(Ok(Response::new(())))
    }
}

/// Sends a request through a limit of three per minute.
async fn request(store: &Store) -> Response<()> {
    let calls = Budgets::every(60 * SECOND, 3, "calls/");
    let limit = RateLimitLayer::new(store, calls, WithoutMajority::Refuse, |_| "ann".to_owned());
    limit
        .unwrap()
        .layer(Handler::default())
        .oneshot(Request::new(()))
        .await
        .unwrap()
}

#[test]
fn the_rate_limit_serves_requests_after_a_majority_has_crashed() {
    simulate(async |_| {
        let mut cluster = TestCluster::start(StoreConfig::default()).await;
        assert_eq!(request(&cluster.store("a")).await.status(), 200);
        cluster.converged().await;
        cluster.crash("a");
        cluster.crash("b");
        cluster.restart("a").await;
        cluster.restart("b").await;
        sleep(10 * SECOND).await;
        for (name, status) in [("a", 200), ("b", 200), ("c", 429)] {
            assert_eq!(request(&cluster.store(name)).await.status(), status);
        }
    });
}

#[test]
fn a_client_that_obeys_retry_after_is_served() {
    simulate(async |_| {
        let node = Node::alone().await;
        sleep(20_500 * MILLISECOND).await;
        for _ in 0..3 {
            assert_eq!(request(&node.store).await.status(), 200);
        }
        assert_eq!(request(&node.store).await.headers()["retry-after"], "40");
        sleep(40 * SECOND).await;
        assert_eq!(request(&node.store).await.status(), 200);
    });
}

#[test]
fn only_client_keys_over_128_bytes_are_hashed() {
    simulate(async |_| {
        let node = Node::alone().await;
        let calls = Budgets::every(60 * SECOND, 1, "calls/");
        for (length, is_hashed) in [(128, false), (129, true)] {
            let key = "x".repeat(length);
            let limit =
                RateLimitLayer::new(&node.store, calls, WithoutMajority::Refuse, move |_| {
                    "x".repeat(length)
                });
            let service = limit.unwrap().layer(Handler::default());
            assert_eq!(
                service.oneshot(Request::new(())).await.unwrap().status(),
                200
            );
            let spent = node
                .store
                .budgets(&calls.forgiving())
                .unwrap()
                .spend(&key, 1)
                .await;
            assert_eq!(spent.is_ok(), is_hashed);
        }
    });
}
