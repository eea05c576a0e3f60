//! The session store and the rate-limit layer for tower.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Request, StatusCode};
use axum::response::Response;
use axum::routing::get;
use dd_extension::tower::{RateLimitLayer, Sessions, WithoutMajority};
use dd_extension::{Budgets, Store, StoreConfig};
use dd_testkit::TestCluster;
use futures::future::join_all;
use serde_json::json;
use tokio::time::{Instant, sleep};
use tower::{Layer, ServiceExt, service_fn};
use tower_sessions::session::{Id, Record};
use tower_sessions::{CachingSessionStore, Expiry, Session, SessionManagerLayer, SessionStore};

const SECOND: Duration = Duration::from_secs(1);

async fn three() -> (TestCluster<StoreConfig>, [Sessions; 3]) {
    let cluster = TestCluster::start(StoreConfig::default()).await;
    let sessions = ["a", "b", "c"].map(|name| Sessions::new(&cluster.store(name)));
    (cluster, sessions)
}

async fn log_in(sessions: &Sessions) -> Record {
    let mut record = Record {
        id: Id(0),
        data: [("user".to_owned(), json!("ann".repeat(100)))].into(),
        expiry_date: (SystemTime::now() + 30 * SECOND).into(),
    };
    sessions.create(&mut record).await.unwrap();
    record
}

async fn keys_in(sessions: &Sessions, record: &Record) -> Option<usize> {
    let loaded = sessions.load(&record.id).await.unwrap();
    loaded.map(|record| record.data.keys().filter(|it| *it != "dd.request").count())
}

#[tokio::test(start_paused = true)]
async fn the_next_request_sees_each_change_of_a_session() {
    let (_cluster, [a, b, c]) = three().await;
    let mut record = log_in(&a).await;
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
    let mut record = log_in(&a).await;
    cluster.isolate("c");
    a.delete(&record.id).await.unwrap();
    record.data.insert("cart".to_owned(), json!([1]));
    c.save(&record).await.unwrap();
    // The partitioned node has waited once, and now serves its copy at once.
    let began = Instant::now();
    assert_eq!(keys_in(&c, &record).await, Some(2));
    assert_eq!(began.elapsed(), Duration::ZERO);
    assert!(c.load(&Id(7)).await.is_err());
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
    let record = log_in(&a).await;
    assert_eq!(keys_in(&c, &record).await, Some(1));
    cluster.isolate("c");
    a.delete(&record.id).await.unwrap();
    sleep(SECOND).await;
    cluster.heal();
    assert_eq!(keys_in(&c, &record).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_login_after_a_logout_in_one_request_gets_a_new_id() {
    let (_cluster, [a, ..]) = three().await;
    let record = log_in(&a).await;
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

/// Returns a service whose sessions expire after a minute without a request.
fn service(sessions: &Sessions) -> Router {
    const FAILED: StatusCode = StatusCode::SERVICE_UNAVAILABLE;
    let login = async |session: Session| {
        if session.id().is_some() {
            session.flush().await.or(Err(FAILED))?;
        }
        session.insert("user", "ann").await.or(Err(FAILED))
    };
    let logout = async |session: Session| session.flush().await.or(Err(FAILED));
    let me = async |session: Session| {
        let user = session.get::<String>("user").await.or(Err(FAILED))?;
        user.ok_or(StatusCode::UNAUTHORIZED)
    };
    let sessions = SessionManagerLayer::new(sessions.clone())
        .with_expiry(Expiry::OnInactivity((60 * SECOND).try_into().unwrap()))
        .with_always_save(true);
    Router::new()
        .route("/login", get(login))
        .route("/logout", get(logout))
        .route("/me", get(me))
        .layer(sessions)
}

/// Requests `path` like a browser, which updates its `cookie`. Returns the status.
async fn browse(sessions: &Sessions, path: &str, cookie: &mut String) -> u16 {
    let request = Request::get(path)
        .header("cookie", &*cookie)
        .body(Body::empty());
    let response = service(sessions).oneshot(request.unwrap()).await.unwrap();
    if let Some(header) = response.headers().get("set-cookie") {
        *cookie = header
            .to_str()
            .unwrap()
            .split(';')
            .next()
            .unwrap()
            .to_owned();
    }
    response.status().as_u16()
}

#[tokio::test(start_paused = true)]
async fn a_cut_off_node_keeps_unknown_cookies_and_accepts_logins() {
    let (mut cluster, [a, _, c]) = three().await;
    cluster.isolate("c");
    let mut cookie = String::new();
    assert_eq!(browse(&a, "/login", &mut cookie).await, 200);
    assert_eq!(browse(&c, "/me", &mut cookie).await, 503);
    assert_eq!(browse(&c, "/login", &mut cookie).await, 503);
    assert_eq!(browse(&a, "/me", &mut cookie).await, 200);

    let mut cookie = String::new();
    assert_eq!(browse(&c, "/login", &mut cookie).await, 200);
    assert_eq!(browse(&c, "/me", &mut cookie).await, 200);
}

#[tokio::test(start_paused = true)]
async fn a_logout_fails_without_a_majority_and_removes_what_it_can() {
    let (mut cluster, [a, _, c]) = three().await;
    let (mut known, mut unknown) = (String::new(), String::new());
    assert_eq!(browse(&a, "/login", &mut known).await, 200);
    cluster.isolate("c");
    assert_eq!(browse(&a, "/login", &mut unknown).await, 200);
    // The last request is a retry, which finds no session any more.
    for cookie in [&unknown, &known, &known] {
        assert_eq!(browse(&c, "/logout", &mut cookie.clone()).await, 503);
    }
    cluster.heal();
    cluster.converged().await;
    assert_eq!(browse(&a, "/me", &mut known).await, 401);
    assert_eq!(browse(&c, "/logout", &mut unknown.clone()).await, 200);
    assert_eq!(browse(&a, "/me", &mut unknown).await, 401);
}

#[tokio::test(start_paused = true)]
async fn a_loading_node_fails_requests_and_keeps_the_cookie() {
    let (mut cluster, [a, ..]) = three().await;
    let mut cookie = String::new();
    assert_eq!(browse(&a, "/login", &mut cookie).await, 200);
    cluster.isolate("c");
    cluster.restart("c").await;
    let (store, c) = (cluster.store("c"), Sessions::new(&cluster.store("c")));
    for path in ["/me", "/logout", "/login"] {
        assert_eq!(browse(&c, path, &mut cookie).await, 503, "{path}");
    }
    assert_eq!(
        request(store.clone(), WithoutMajority::Allow, "bob").await,
        (200, None)
    );
    assert_eq!(
        request(store.clone(), WithoutMajority::Refuse, "bob").await,
        (503, Some(1))
    );
    cluster.heal();
    store.ready().await.unwrap();
    assert_eq!(browse(&c, "/me", &mut cookie).await, 200);
}

/// Returns a session that has expired on the cut-off node c, after the others have extended it.
async fn miss_extension(cluster: &mut TestCluster<StoreConfig>, a: &Sessions) -> Record {
    let mut record = log_in(a).await;
    sleep(27 * SECOND).await;
    cluster.isolate("c");
    record.expiry_date = (SystemTime::now() + 300 * SECOND).into();
    a.save(&record).await.unwrap();
    sleep(4 * SECOND).await;
    record
}

#[tokio::test(start_paused = true)]
async fn a_logout_deletes_a_session_that_has_only_expired_on_its_node() {
    let (mut cluster, [a, _, c]) = three().await;
    let record = miss_extension(&mut cluster, &a).await;
    assert!(c.delete(&record.id).await.is_err());
    assert_eq!(keys_in(&a, &record).await, Some(1));
    cluster.heal();
    cluster.converged().await;
    assert_eq!(keys_in(&a, &record).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_save_does_not_end_a_session_that_has_only_expired_on_its_node() {
    let (mut cluster, [a, _, c]) = three().await;
    let mut record = miss_extension(&mut cluster, &a).await;
    record.data.insert("cart".to_owned(), json!([1]));
    assert!(c.save(&record).await.is_err());
    cluster.heal();
    c.save(&record).await.unwrap();
    assert_eq!(keys_in(&a, &record).await, Some(2));
}

fn begin_request(sessions: &Sessions, record: &Record) -> Session {
    Session::new(Some(record.id), Arc::new(sessions.clone()), None)
}

async fn set(session: &Session, name: &str, value: &str) {
    session.insert(name, value).await.unwrap();
    session.save().await.unwrap();
}

async fn entry(sessions: &Sessions, record: &Record, name: &str) -> Option<String> {
    begin_request(sessions, record).get(name).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_slow_request_does_not_undo_a_change() {
    let (_cluster, [a, b, c]) = three().await;
    for changes_another_entry in [false, true] {
        let record = log_in(&a).await;
        set(&begin_request(&a, &record), "role", "moderator").await;
        let slow = begin_request(&b, &record);
        slow.load().await.unwrap();
        let change = begin_request(&a, &record);
        change.remove_value("user").await.unwrap();
        set(&change, "role", "member").await;
        if changes_another_entry {
            set(&slow, "seen", "today").await;
        }
        // The middleware saves once more after a handler has.
        slow.save().await.unwrap();
        assert_eq!(entry(&c, &record, "role").await.unwrap(), "member");
        assert_eq!(entry(&c, &record, "user").await, None);
        assert_eq!(
            entry(&c, &record, "seen").await.is_some(),
            changes_another_entry
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_can_undo_what_it_has_saved() {
    let (_cluster, [a, b, _]) = three().await;
    let record = log_in(&a).await;
    let session = begin_request(&a, &record);
    set(&session, "paying", "now").await;
    assert!(entry(&b, &record, "paying").await.is_some());
    session.remove_value("paying").await.unwrap();
    session.save().await.unwrap();
    assert_eq!(entry(&b, &record, "paying").await, None);

    session.clear().await;
    session.save().await.unwrap();
    assert_eq!(keys_in(&b, &record).await, Some(0));
}

#[tokio::test(start_paused = true)]
async fn a_new_id_does_not_copy_the_reserved_entry() {
    let (_cluster, [a, ..]) = three().await;
    let mut record = a.load(&log_in(&a).await.id).await.unwrap().unwrap();
    a.create(&mut record).await.unwrap();
    assert_eq!(Vec::from_iter(record.data.keys()), ["user"]);
}

#[tokio::test(start_paused = true)]
async fn one_missed_wait_does_not_fail_the_calls_after_it() {
    let (mut cluster, [_, _, c]) = three().await;
    let c = &c;
    cluster.isolate("c");
    let outage = async {
        sleep(SECOND * 3 / 2).await;
        cluster.heal();
    };
    // All but the first two calls have a majority within their second.
    let calls = [0, 3, 8, 10, 12, 14].map(async |tenths| {
        sleep(SECOND * tenths / 10).await;
        c.load(&Id(tenths.into())).await.is_ok()
    });
    let ((), served) = tokio::join!(outage, join_all(calls));
    assert_eq!(served, [false, false, true, true, true, true]);
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_the_process_does_not_fail_a_call() {
    let cluster = TestCluster::realistic(StoreConfig::default()).latency(SECOND / 50);
    let cluster = cluster.start().await;
    cluster.converged().await;
    let a = Sessions::new(&cluster.store("a"));
    let record = log_in(&a).await;
    let pause = async {
        sleep(SECOND / 200).await;
        tokio::time::advance(SECOND * 3 / 2).await;
    };
    let (deleted, ()) = tokio::join!(a.delete(&record.id), pause);
    deleted.unwrap();
}

#[tokio::test(start_paused = true)]
async fn no_session_call_fails_while_the_cluster_grows_and_shrinks() {
    let cluster = TestCluster::realistic(StoreConfig::default()).latency(SECOND / 100);
    let mut cluster = cluster.start().await;
    cluster.converged().await;
    let [a, b] = ["a", "b"].map(|name| Sessions::new(&cluster.store(name)).strict());
    let scale = async {
        let mut stops = Vec::new();
        for (round, pause) in [0, 300, 2000]
            .map(Duration::from_millis)
            .into_iter()
            .enumerate()
        {
            let names = Vec::from_iter((0..5).map(|pod| format!("p{round}-{pod}")));
            for name in &names {
                cluster.join(name).await;
                sleep(pause).await;
            }
            // The pods of the previous round leave while these load.
            join_all(stops).await;
            sleep(pause).await;
            stops = Vec::from_iter(names.iter().map(|name| cluster.try_stop(name)));
        }
        join_all(stops).await;
        sleep(5 * SECOND).await;
    };
    let users = async {
        loop {
            let record = log_in(&a).await;
            assert_eq!(keys_in(&b, &record).await, Some(1));
            b.delete(&record.id).await.unwrap();
            assert_eq!(keys_in(&a, &record).await, None);
        }
    };
    tokio::select! {
        () = scale => {}
        () = users => {}
    }
}

#[tokio::test(start_paused = true)]
async fn an_active_user_stays_logged_in_on_a_paused_clock() {
    let (_cluster, nodes) = three().await;
    let mut cookie = String::new();
    assert_eq!(browse(&nodes[0], "/login", &mut cookie).await, 200);
    for node in nodes.iter().cycle().take(6) {
        sleep(50 * SECOND).await;
        assert_eq!(browse(node, "/me", &mut cookie).await, 200);
    }
    // A loaded record has its date on the system clock again.
    let id = cookie["id=".len()..].parse().unwrap();
    let record = nodes[2].load(&id).await.unwrap().unwrap();
    assert!(record.expiry_date <= SystemTime::now() + 61 * SECOND);
    sleep(61 * SECOND).await;
    assert_eq!(browse(&nodes[0], "/me", &mut cookie).await, 401);
}

/// `docs/sessions.md` warns of this.
#[tokio::test(start_paused = true)]
async fn a_login_with_clear_and_an_expired_cookie_is_not_stored() {
    let (_cluster, [a, ..]) = three().await;
    let session = Session::new(Some(Id(7)), Arc::new(a.clone()), None);
    session.clear().await;
    session.insert("user", "ann").await.unwrap();
    session.save().await.unwrap();
    assert_eq!(a.load(&session.id().unwrap()).await.unwrap(), None);
}

/// `docs/sessions.md` warns of this.
#[tokio::test(start_paused = true)]
async fn as_a_cache_it_leaves_a_session_in_the_store_behind_it() {
    let (_cluster, [cache, ..]) = three().await;
    let (database_cluster, [database, ..]) = three().await;
    let session = Session::new(
        None,
        Arc::new(CachingSessionStore::new(cache, database)),
        None,
    );
    session.insert("user", "ann").await.unwrap();
    session.save().await.unwrap();
    session.flush().await.unwrap();
    assert_eq!(database_cluster.store("a").all_keys("session/").count(), 1);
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

/// Returns a layer that allows each URI `limit` requests, in a window that lasts for years.
fn limit(store: &Store, limit: u64, prefix: &'static str) -> RateLimitLayer {
    let calls = Budgets::every(Duration::from_secs(1 << 32), limit, prefix);
    RateLimitLayer::new(store, calls, WithoutMajority::Allow, |it| {
        it.uri.to_string()
    })
    .unwrap()
}

async fn get_root(app: &Router) -> Response {
    app.clone()
        .oneshot(Request::new(Body::empty()))
        .await
        .unwrap()
}

/// Returns the status, the limit and the remaining requests.
fn quota(response: &Response) -> String {
    let header = |name| response.headers()[name].to_str().unwrap();
    assert!(header("x-ratelimit-reset").parse::<u64>().unwrap() > 1_000_000);
    let (limit, left) = (header("x-ratelimit-limit"), header("x-ratelimit-remaining"));
    format!("{} {left}/{limit}", response.status().as_u16())
}

#[tokio::test(start_paused = true)]
async fn responses_report_the_tightest_of_several_limits() {
    let cluster = TestCluster::start(StoreConfig::default()).await;
    let store = cluster.store("a");
    for (inner, outer) in [((2, "a/"), (40, "b/")), ((40, "c/"), (2, "d/"))] {
        let app = Router::new()
            .route("/", get(async || ()))
            .layer(limit(&store, inner.0, inner.1))
            .layer(limit(&store, outer.0, outer.1));
        for expected in ["200 1/2", "200 0/2", "429 0/2"] {
            assert_eq!(quota(&get_root(&app).await), expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_local_count_continues_from_the_count_of_the_cluster() {
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    let layer = limit(&cluster.store("c"), 4, "calls/").count_locally_after(SECOND / 4);
    let app = Router::new().route("/", get(async || ())).layer(layer);
    assert_eq!(quota(&get_root(&app).await), "200 3/4");
    cluster.isolate("c");
    assert_eq!(quota(&get_root(&app).await), "200 2/4");
    cluster.heal();
    cluster.converged().await;
    for expected in ["200 1/4", "200 0/4", "429 0/4"] {
        assert_eq!(quota(&get_root(&app).await), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_starts_without_its_peers_counts_locally() {
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    cluster.isolate("c");
    cluster.restart("c").await;
    let layer = limit(&cluster.store("c"), 2, "calls/").count_locally_after(SECOND / 4);
    let app = Router::new().route("/", get(async || ())).layer(layer);
    for expected in ["200 1/2", "200 0/2", "429 0/2"] {
        assert_eq!(quota(&get_root(&app).await), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_restarts_without_its_peers_continues_from_the_saved_count() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = TestCluster::realistic(StoreConfig::default()).data(directory.path());
    let mut cluster = cluster.start().await;
    cluster.converged().await;
    let app = |store| {
        let layer = limit(&store, 2, "calls/").count_locally_after(SECOND / 4);
        Router::new().route("/", get(async || ())).layer(layer)
    };
    assert_eq!(quota(&get_root(&app(cluster.store("c"))).await), "200 1/2");
    cluster.isolate("c");
    cluster.restart("c").await;
    let app = app(cluster.store("c"));
    for expected in ["200 0/2", "429 0/2"] {
        assert_eq!(quota(&get_root(&app).await), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_counts_a_bounded_number_of_clients() {
    const MAX_CLIENTS: u32 = 100_000;
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    let calls = Budgets::every(Duration::from_secs(1 << 32), 2, "calls/");
    let key = |request: &Parts| request.extensions.get::<u32>().unwrap().to_string();
    let layer = RateLimitLayer::new(&cluster.store("c"), calls, WithoutMajority::Refuse, key);
    let layer = layer.unwrap().count_locally_after(SECOND);
    cluster.stop("c").await;
    let status = async |client: u32| {
        let handler = service_fn(|_| ready(Ok::<_, Infallible>(Response::new(()))));
        let request = Request::builder().extension(client).body(()).unwrap();
        layer
            .layer(handler)
            .oneshot(request)
            .await
            .unwrap()
            .status()
    };
    for client in 0..MAX_CLIENTS {
        assert_eq!(status(client).await, 200);
    }
    for (client, expected) in [(MAX_CLIENTS, 503), (0, 200), (0, 429)] {
        assert_eq!(status(client).await, expected);
    }
}

/// A stock has no windows, so the node cannot count it. Too many clients have the same effect.
#[tokio::test(start_paused = true)]
async fn a_timeout_never_serves_a_request_uncounted() {
    const STOCK: Budgets = Budgets::stock("stock/");
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    let store = cluster.store("c");
    store
        .budgets(&STOCK)
        .unwrap()
        .create("ann", 9)
        .await
        .unwrap();
    cluster.isolate("c");
    let layer = RateLimitLayer::new(&store, STOCK, WithoutMajority::Allow, |_| "ann".to_owned());
    let layer = layer.unwrap().count_locally_after(SECOND / 4);
    let app = Router::new().route("/", get(async || ())).layer(layer);
    assert_eq!(get_root(&app).await.status(), 503);
    sleep(10 * SECOND).await;
    assert_eq!(get_root(&app).await.status(), 200);
}
