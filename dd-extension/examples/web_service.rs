//! An axum web service with shopping carts that every node can read and write. It streams changes
//! as server-sent events, has sessions and rate limits, and shuts down without losing writes.
//!
//! Without `SEEDS`, it is a single node. This starts two, in a terminal each:
//!
//! ```text
//! export SEEDS=127.0.0.1:7400,127.0.0.1:7401
//! cargo run -p dd-extension --example web_service
//! NODE=b HTTP=127.0.0.1:8001 LISTEN=127.0.0.1:7401 cargo run -p dd-extension --example web_service
//! curl -N 127.0.0.1:8001/carts/ann/changes &
//! curl -X PUT 127.0.0.1:8000/carts/ann/apple
//! curl -c jar -X POST 127.0.0.1:8000/login/ann
//! curl -b jar 127.0.0.1:8001/me
//! ```

use std::env;
use std::error::Error;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use axum::extract::{ConnectInfo, Path, Request, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::middleware::map_request;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use axum::{Extension, Json, Router};
use dd_extension::tower::{RateLimitLayer, Sessions, WithoutMajority};
use dd_extension::types::OrSet;
use dd_extension::{Budgets, Change, ClusterConfig, DistributedData, Identity, Keys};
use dd_extension::{ErrorKind, Store, StoreConfig, StoreError, StoreStatus};
use futures::{Stream, StreamExt};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tower_sessions::{Expiry, Session, SessionManagerLayer, cookie, session};

type Cart = OrSet<String>;
const CARTS: Keys<Cart> = Keys::with_prefix("cart/");
const PER_NETWORK: Budgets = Budgets::every(Duration::from_secs(60), 6000, "calls/");
const PER_USER: Budgets = Budgets::every(Duration::from_secs(60), 100, "user-calls/");
/// Time after which a node counts a request alone, instead of waiting for the other nodes.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// Time without a request after which a user is logged out.
const IDLE_TIMEOUT: cookie::time::Duration = cookie::time::Duration::minutes(30);

static DD: DistributedData = DistributedData::new();

/// State shared by all handlers. `Store` is a handle, so all clones refer to the same store.
#[derive(Clone)]
struct App {
    store: Store,
    sessions: Sessions,
    per_network: RateLimitLayer,
    per_user: RateLimitLayer,
    /// Ends the event streams on shutdown. Otherwise the server would wait for them forever.
    stopping: watch::Sender<bool>,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let shutdown = stop_signal()?;
    let setting = |name, default: &str| env::var(name).unwrap_or_else(|_| default.to_owned());
    // For local development only. Use certificates in production.
    let identity = Identity::dev(&"shop".parse()?, &setting("NODE", "a").parse()?, "a secret")?;
    let config =
        ClusterConfig::new(setting("LISTEN", "127.0.0.1:7400").parse()?).identity(identity);
    let seeds = setting("SEEDS", "");
    let seeds = Vec::from_iter(seeds.split_terminator(','));
    let config = config.nodes(seeds.len().max(1));
    let config = seeds.into_iter().fold(config, ClusterConfig::seed);
    let settings = StoreConfig::default();
    // After the last request, this hands unreplicated writes to the peers.
    DD.run_until(shutdown, config, settings, async |_, store, stopping| {
        // Catch up with the other nodes before accepting requests.
        store.ready().await?;
        let listener = TcpListener::bind(setting("HTTP", "127.0.0.1:8000")).await?;
        println!("http://{}/carts/ann", listener.local_addr()?);
        Ok(serve(listener, App::new(store)?, stopping).await?)
    })
    .await
}

/// Serves requests until `stop` completes, then waits for in-flight requests to finish.
async fn serve(
    listener: TcpListener,
    app: App,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let stopping = app.stopping.clone();
    let service = router(app).into_make_service_with_connect_info::<SocketAddr>();
    let server = axum::serve(listener, service);
    let stop = async move {
        stop.await;
        stopping.send_replace(true);
    };
    server.with_graceful_shutdown(stop).await
}

/// Installs handlers for Ctrl-C and for the SIGTERM that stops a container, and returns a future
/// that waits for either.
fn stop_signal() -> io::Result<impl Future<Output = ()>> {
    #[cfg(unix)]
    let (mut interrupt, mut terminate) = {
        use tokio::signal::unix::{SignalKind, signal};
        (
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
        )
    };
    #[cfg(windows)]
    let (mut interrupt, mut terminate) = {
        use tokio::signal::windows::{ctrl_c, ctrl_shutdown};
        (ctrl_c()?, ctrl_shutdown()?)
    };
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

impl App {
    fn new(store: Store) -> Result<Self, StoreError> {
        let limit = |limit, key: fn(&Parts) -> String| {
            RateLimitLayer::new(&store, limit, WithoutMajority::Refuse, key)
                .map(|layer| layer.count_locally_after(MAX_WAIT))
        };
        Ok(Self {
            sessions: Sessions::new(&store),
            per_network: limit(PER_NETWORK, network)?,
            per_user: limit(PER_USER, user)?,
            store,
            stopping: watch::Sender::new(false),
        })
    }
}

/// Returns the client's IPv4 address, or the /64 network of its IPv6 address.
fn network(request: &Parts) -> String {
    let client = request.extensions.get::<ConnectInfo<SocketAddr>>();
    match client.map(|client| client.ip().to_canonical()) {
        Some(IpAddr::V6(ip)) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).to_string(),
        Some(ip) => ip.to_string(),
        None => String::new(),
    }
}

/// The name of the user who is logged in.
#[derive(Clone)]
struct User(String);

fn user(request: &Parts) -> String {
    let user = request.extensions.get::<User>();
    user.map_or_else(String::new, |user| user.0.clone())
}

/// Adds the [`User`] to the request, or rejects it.
async fn authenticate(session: Session, mut request: Request) -> Result<Request, Problem> {
    let user = session.get("user").await?;
    let user = user.ok_or_else(|| Problem(StatusCode::UNAUTHORIZED, "not logged in".to_owned()))?;
    request.extensions_mut().insert(User(user));
    // Mark the session as modified, so that it is extended.
    session.set_expiry(session.expiry());
    Ok(request)
}

fn router(app: App) -> Router {
    let sessions = SessionManagerLayer::new(app.sessions.clone())
        .with_expiry(Expiry::OnInactivity(IDLE_TIMEOUT))
        // Remove this once you serve HTTPS.
        .with_secure(false);
    // Each layer only applies to the routes above it.
    Router::new()
        .route("/me", get(me))
        .route_layer(app.per_user.clone())
        .route_layer(map_request(authenticate))
        .route("/carts/{cart}", get(show))
        .route("/carts/{cart}/changes", get(changes))
        .route("/carts/{cart}/{item}", put(insert).delete(remove))
        .route("/login/{user}", post(login))
        .route("/logout", post(logout))
        .layer(sessions)
        .layer(app.per_network.clone())
        .route("/status", get(status))
        .with_state(app)
}

async fn login(session: Session, Path(user): Path<String>) -> Result<(), Problem> {
    // A real service checks the user's password here.
    session.cycle_id().await?;
    Ok(session.insert("user", user).await?)
}

async fn logout(session: Session) -> Result<(), Problem> {
    if session.id().is_some() {
        session.flush().await?;
    }
    Ok(())
}

async fn me(Extension(User(name)): Extension<User>) -> String {
    name
}

async fn show(
    State(app): State<App>,
    Path(cart): Path<String>,
) -> Result<Json<Vec<String>>, Problem> {
    let items = app
        .store
        .read(&CARTS.key(cart), |cart| cart.iter().collect())?;
    Ok(Json(items))
}

async fn insert(
    State(app): State<App>,
    Path((cart, item)): Path<(String, String)>,
) -> Result<StatusCode, Problem> {
    let is_new = app
        .store
        .update(&CARTS.key(cart), |cart| cart.insert(&item))?;
    Ok(if is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    })
}

async fn remove(
    State(app): State<App>,
    Path((cart, item)): Path<(String, String)>,
) -> Result<StatusCode, Problem> {
    let was_there = app
        .store
        .update(&CARTS.key(cart), |cart| cart.remove(&item))?;
    Ok(if was_there {
        StatusCode::OK
    } else {
        StatusCode::NOT_FOUND
    })
}

/// Streams the cart's current items, followed by every change from any node.
async fn changes(
    State(app): State<App>,
    Path(cart): Path<String>,
) -> Result<Sse<impl Stream<Item = Result<Event, axum::Error>>>, Problem> {
    let changes = app.store.subscribe(&CARTS.key(cart))?;
    let event = |change: Change<Cart>| {
        let added: Vec<String> = change.added().collect();
        let removed: Vec<String> = change.removed().collect();
        Event::default().json_data(json!({ "added": added, "removed": removed }))
    };
    let mut stopping = app.stopping.subscribe();
    let stop = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
    let events = changes.map(event).take_until(Box::pin(stop));
    Ok(Sse::new(events).keep_alive(KeepAlive::default()))
}

async fn status(State(app): State<App>) -> Result<Json<StoreStatus>, Problem> {
    Ok(Json(app.store.status()?))
}

/// An error response.
struct Problem(StatusCode, String);

impl From<StoreError> for Problem {
    fn from(error: StoreError) -> Self {
        let status = match error.kind() {
            ErrorKind::Unavailable | ErrorKind::Stopped => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::Full => StatusCode::INSUFFICIENT_STORAGE,
            // For example, the key or the value is too long.
            ErrorKind::Invalid => StatusCode::BAD_REQUEST,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self(status, error.to_string())
    }
}

impl From<session::Error> for Problem {
    fn from(error: session::Error) -> Self {
        Self(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        (self.0, self.1).into_response()
    }
}

#[cfg(test)]
mod tests {
    use axum::body::{Body, to_bytes};
    use axum::http::Request;
    use dd_extension::Cluster;
    use dd_testkit::MemoryNetwork;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tower::ServiceExt;

    use super::*;

    type TestResult = Result<(), Box<dyn Error>>;

    /// Starts node `a` or `b` of a two-node cluster on an in-memory network.
    async fn node(
        network: &MemoryNetwork,
        name: &str,
    ) -> Result<(DistributedData, App), Box<dyn Error>> {
        let other = if name == "a" { "b" } else { "a" };
        let peers = vec![(other.parse()?, other.to_owned())];
        let transport = Box::new(network.transport(name.parse()?));
        let cluster = Cluster::with_transport("shop".parse()?, name.parse()?, peers, transport)?;
        let dd = DistributedData::new();
        let store = dd.start(&cluster, StoreConfig::local()).await?;
        Ok((dd, App::new(store)?))
    }

    /// Starts both nodes, and waits until they are ready.
    async fn pair() -> Result<[(DistributedData, App); 2], Box<dyn Error>> {
        let network = MemoryNetwork::new();
        let nodes = [node(&network, "a").await?, node(&network, "b").await?];
        for (_, app) in &nodes {
            app.store.ready().await?;
        }
        Ok(nodes)
    }

    /// Sends a request and returns the response's status code and body.
    async fn ask(app: &App, method: &str, path: &str) -> Result<(u16, String), Box<dyn Error>> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .body(Body::empty())?;
        let response = router(app.clone()).oneshot(request).await?;
        let status = response.status().as_u16();
        let body = to_bytes(response.into_body(), 1024 * 1024).await?;
        Ok((status, String::from_utf8(body.to_vec())?))
    }

    // The paused clock skips ahead whenever all tasks are idle, so the test never really waits.
    #[tokio::test(start_paused = true)]
    async fn a_write_on_one_node_is_streamed_by_the_other() -> TestResult {
        let [(_a, here), (_b, there)] = pair().await?;
        let request = Request::get("/carts/ann/changes").body(Body::empty())?;
        let events = router(there.clone()).oneshot(request).await?;
        let mut events = events.into_body().into_data_stream();
        let first = events.next().await.ok_or("expected an event")??;
        assert_eq!(first, "data: {\"added\":[],\"removed\":[]}\n\n");

        assert_eq!(ask(&here, "PUT", "/carts/ann/apple").await?.0, 201);
        assert_eq!(ask(&here, "PUT", "/carts/ann/apple").await?.0, 200);
        let second = events.next().await.ok_or("expected an event")??;
        assert_eq!(second, "data: {\"added\":[\"apple\"],\"removed\":[]}\n\n");
        assert_eq!(
            ask(&there, "GET", "/carts/ann").await?,
            (200, "[\"apple\"]".into())
        );
        assert_eq!(ask(&there, "DELETE", "/carts/ann/pear").await?.0, 404);

        let (status, body) = ask(&here, "GET", "/status").await?;
        let body: serde_json::Value = serde_json::from_str(&body)?;
        assert_eq!((status, &body["node"]), (200, &json!("a")));
        let long = format!("/carts/{}/apple", "x".repeat(2000));
        assert_eq!(ask(&here, "PUT", &long).await?.0, 400);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn a_login_and_a_logout_apply_to_the_other_node() -> TestResult {
        let [(_a, here), (_b, there)] = pair().await?;
        let login = Request::post("/login/ann").body(Body::empty())?;
        let response = router(here.clone()).oneshot(login).await?;
        let cookie = response.headers()["set-cookie"].to_str()?;
        for (app, method, path, status) in [
            (&there, "GET", "/me", 200),
            (&there, "POST", "/logout", 200),
            (&here, "GET", "/me", 401),
        ] {
            let request = Request::builder().method(method).uri(path);
            let request = request.header("cookie", cookie).body(Body::empty())?;
            assert_eq!(router(app.clone()).oneshot(request).await?.status(), status);
        }
        Ok(())
    }

    /// Logs `user` in, and returns the cookie.
    async fn log_in(app: &App, user: &str) -> Result<String, Box<dyn Error>> {
        let login = Request::post(format!("/login/{user}")).body(Body::empty())?;
        let response = router(app.clone()).oneshot(login).await?;
        Ok(response.headers()["set-cookie"].to_str()?.to_owned())
    }

    async fn visit(app: &App, cookie: &str) -> Result<StatusCode, Box<dyn Error>> {
        let request = Request::get("/me").header("cookie", cookie);
        let response = router(app.clone()).oneshot(request.body(Body::empty())?);
        Ok(response.await?.status())
    }

    #[tokio::test(start_paused = true)]
    async fn sessions_slide_and_each_user_has_a_limit() -> TestResult {
        let [(_a, here), (_b, there)] = pair().await?;
        let (ann, bob) = (log_in(&here, "ann").await?, log_in(&here, "bob").await?);
        // The requests may fall into two windows.
        let mut served = 0;
        while served <= 200 && visit(&here, &ann).await? == 200 {
            served += 1;
        }
        assert!((100..=200).contains(&served), "{served}");
        assert_eq!(visit(&here, &bob).await?, 200);

        for _ in 0..2 {
            tokio::time::sleep(Duration::from_secs(20 * 60)).await;
            assert_eq!(visit(&there, &ann).await?, 200);
        }
        assert_eq!(visit(&there, &bob).await?, 401);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn an_unknown_cookie_creates_no_session() -> TestResult {
        let [(_a, app), _b] = pair().await?;
        for (path, status) in [("/carts/ann", 200), ("/me", 401), ("/nothing", 404)] {
            let request = Request::get(path).header("cookie", "id=AQAAAAAAAAAAAAAAAAAAAA");
            let response = router(app.clone()).oneshot(request.body(Body::empty())?);
            assert_eq!(response.await?.status(), status);
        }
        let view = app.store.by_bytes().view();
        assert_eq!(view.values(0).page(b"session/", None, 9).len(), 0);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn a_loading_node_does_not_show_an_empty_cart() -> TestResult {
        let (_a, app) = node(&MemoryNetwork::new(), "a").await?;
        let problem = show(State(app), Path("ann".to_owned())).await.err();
        assert_eq!(
            problem.map(|it| it.0),
            Some(StatusCode::SERVICE_UNAVAILABLE)
        );
        Ok(())
    }

    #[test]
    fn ipv6_clients_are_limited_by_network() -> TestResult {
        for (address, key) in [
            ("[2001:db8:0:1:a:b:c:d]:1", "2001:db8:0:1::"),
            ("[::ffff:192.0.2.1]:1", "192.0.2.1"),
            ("192.0.2.1:1", "192.0.2.1"),
        ] {
            let client = ConnectInfo(address.parse::<SocketAddr>()?);
            let (request, ()) = Request::builder().extension(client).body(())?.into_parts();
            assert_eq!(network(&request), key);
        }
        Ok(())
    }

    #[tokio::test]
    async fn shutdown_closes_the_streams_and_then_the_server() -> TestResult {
        let [(dd, app), _b] = pair().await?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let server = tokio::spawn(serve(listener, app.clone(), async { drop(stopped.await) }));
        let mut client = tokio::net::TcpStream::connect(address).await?;
        let request = b"GET /carts/ann/changes HTTP/1.1\r\nhost: a\r\n\r\n";
        client.write_all(request).await?;
        let mut response = vec![0; 4096];
        let mut len = 0;
        while !String::from_utf8_lossy(&response[..len]).contains("added") {
            len += client.read(&mut response[len..]).await?;
        }
        stop.send(())
            .map_err(|()| "the server has already stopped")?;
        // This reaches EOF because the shutdown closes the event stream.
        client.read_to_end(&mut response).await?;
        server.await??;
        dd.stop().await?;
        assert_eq!(ask(&app, "GET", "/carts/ann").await?.0, 503);
        Ok(())
    }
}
