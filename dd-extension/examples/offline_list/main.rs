//! A to-do list that can be edited in the browser, online or offline, and synced through any node.
//!
//! ```text
//! rustup target add wasm32-unknown-unknown
//! LISTEN=127.0.0.1:7400 cargo run -p dd-extension --example offline_list
//! NODE=b HTTP=127.0.0.1:8081 SEED=127.0.0.1:7400 cargo run -p dd-extension --example offline_list
//! ```
//!
//! Each tab has its own replica (see `module/src/lib.rs`) and saves it in browser storage. A tab at
//! `/?view` can only read the list.

mod joined;

use std::env;
use std::error::Error;
use std::fs::{read, read_to_string};
use std::process::Command;

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Router, serve};
use dd_extension::documents::{DocumentError, Documents};
use dd_extension::types::{Causal, LoadError, LwwMap};
use dd_extension::{Cluster, ClusterConfig, DistributedData, ErrorKind, Identity, StoreConfig};
use tokio::net::TcpListener;
use tokio::task::{JoinError, spawn_blocking};

/// Maps each task to whether it is done. Must match the type that the page uses.
type Tasks = LwwMap<String, bool>;
type Lists = Documents<Tasks>;

/// The list that all visitors share. A deleted name can't be used again, so it has a generation.
const SHARED: &str = "tasks-1";
/// The generation that continues the list of the `Joined` value and of `POST /tasks`.
const FIRST: &str = "tasks-1";
const CACHE_SIZE: usize = 64 << 20;
/// The size limit of a list in bytes, unless the variable `MAX_SIZE` has another.
const MAX_SIZE: &str = "4000000";

static DD: DistributedData = DistributedData::new();

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (script, module) = compile()?;
    let setting = |name, default: &str| env::var(name).unwrap_or_else(|_| default.to_owned());
    // In-memory nodes, for development only. See `web_service` for a graceful shutdown.
    let node = setting("NODE", "a").parse()?;
    let identity = Identity::dev(&"example".parse()?, &node, "a secret")?;
    let config = ClusterConfig::new(setting("LISTEN", "127.0.0.1:0").parse()?).identity(identity);
    let cluster = match env::var("SEED") {
        Ok(seed) => Cluster::join(config.seed(seed)).await?,
        Err(_) => Cluster::bootstrap(config).await?,
    };
    let store = DD.start(&cluster, StoreConfig::default()).await?;
    let max_size = setting("MAX_SIZE", MAX_SIZE).parse()?;
    let lists = Lists::new(&store, "list/", CACHE_SIZE).with_max_size(max_size);
    store.ready().await?;

    let javascript = [(header::CONTENT_TYPE, "text/javascript")];
    let wasm = [(header::CONTENT_TYPE, "application/wasm")];
    let router = api(lists.clone())
        .route("/", get(Html(include_str!("page.html"))))
        .route(
            "/page.js",
            get((javascript.clone(), include_str!("page.js"))),
        )
        .route("/list.js", get((javascript, script)))
        .route("/list_bg.wasm", get((wasm, Bytes::from(module))));
    let listener = TcpListener::bind(setting("HTTP", "127.0.0.1:8080")).await?;
    println!("http://{}/", listener.local_addr()?);
    tokio::select! {
        served = serve(listener, router).into_future() => Ok(served?),
        imported = joined::import(&store, &lists, FIRST) => Ok(imported?),
    }
}

fn api(lists: Lists) -> Router {
    Router::new()
        .route("/lists/{name}/{device}", post(sync))
        .route("/lists/{name}/{device}/view", post(view))
        .route("/lists/{name}", delete(delete_list))
        .route("/tasks", post(merge_whole_list))
        // Under the default limit, a device with a large list could never catch up.
        .layer(DefaultBodyLimit::max(lists.max_request_size()))
        .with_state(lists)
}

/// Decides whether the caller may use the list `name`.
///
/// **Whoever may call [`sync`] can change the list.** This example has no users. A service checks the
/// caller's session and rate here, and only lets some users call [`view`]. It puts the user's ID into
/// the device name, so that nobody can disturb the sync of another user's device.
fn check_access(name: &str) -> Result<(), Problem> {
    match name == SHARED {
        true => Ok(()),
        false => Err(Problem(StatusCode::FORBIDDEN, "not your list".into())),
    }
}

/// Answers one sync message of a tab.
async fn sync(
    State(lists): State<Lists>,
    Path((name, device)): Path<(String, String)>,
    request: Bytes,
) -> Result<Response, Problem> {
    check_access(&name)?;
    match lists.sync(&name, &device, &request).await {
        // The tab still gets the edits of others.
        Err(DocumentError::TooLarge { .. }) => read_only(&lists, &name, &device, &request).await,
        response => Ok(response?.into_response()),
    }
}

/// Answers one sync message of a tab that may only read.
async fn view(
    State(lists): State<Lists>,
    Path((name, device)): Path<(String, String)>,
    request: Bytes,
) -> Result<Response, Problem> {
    check_access(&name)?;
    read_only(&lists, &name, &device, &request).await
}

/// Answers `request` without storing its edits. A header tells the tab if it had any.
async fn read_only(
    lists: &Lists,
    name: &str,
    device: &str,
    request: &[u8],
) -> Result<Response, Problem> {
    let response = lists.sync_read_only(name, device, request).await?;
    let header = response.has_ignored_edits.then_some([("edits", "ignored")]);
    Ok((header, response.message).into_response())
}

async fn delete_list(State(lists): State<Lists>, Path(name): Path<String>) -> Result<(), Problem> {
    check_access(&name)?;
    Ok(lists.delete(&name)?)
}

/// Merges a whole list and responds with the merged one, for pages that use no sync messages.
async fn merge_whole_list(State(lists): State<Lists>, list: Bytes) -> Result<Vec<u8>, Problem> {
    check_access(FIRST)?;
    match lists.merge(FIRST, &list).await {
        // The tab finds a duplicate replica ID itself when it merges our response.
        Ok(()) | Err(DocumentError::Invalid(LoadError::UsedId(_))) => {}
        Err(error) => return Err(error.into()),
    }
    // Waiting for the document, and encoding it, would block the runtime's worker.
    let encoded = spawn_blocking(move || {
        let merged = Causal::<Tasks>::load(&lists.save(FIRST)?, joined::READER);
        Ok(merged.map_err(DocumentError::Unreadable)?.encode())
    });
    let failed = |panic: JoinError| Problem(StatusCode::INTERNAL_SERVER_ERROR, panic.to_string());
    encoded.await.map_err(failed)?
}

/// Compiles the `module` crate to WebAssembly. Returns the JavaScript loader and the module's
/// bytes.
fn compile() -> Result<(String, Vec<u8>), Box<dyn Error>> {
    let folder = tempfile::tempdir()?;
    let made = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .current_dir(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/examples/offline_list/module"
        ))
        .args(["run", "--quiet", "--features", "bindgen", "--"])
        .arg(folder.path())
        .status()?;
    if !made.success() {
        return Err("failed to build the WebAssembly module: see the errors above".into());
    }
    let path = |name| folder.path().join(name);
    Ok((
        read_to_string(path("list.js"))?,
        read(path("list_bg.wasm"))?,
    ))
}

/// An error response.
struct Problem(StatusCode, String);

impl From<DocumentError> for Problem {
    fn from(error: DocumentError) -> Self {
        let status = match error {
            DocumentError::Deleted => StatusCode::GONE,
            DocumentError::OtherDocument => StatusCode::CONFLICT,
            DocumentError::RequestTooLarge { .. } | DocumentError::TooLarge { .. } => {
                StatusCode::PAYLOAD_TOO_LARGE
            }
            _ => match error.kind() {
                ErrorKind::Invalid => StatusCode::BAD_REQUEST,
                ErrorKind::Unavailable | ErrorKind::Full | ErrorKind::Stopped => {
                    StatusCode::SERVICE_UNAVAILABLE
                }
                _ => StatusCode::INTERNAL_SERVER_ERROR,
            },
        };
        Self(status, error.to_string())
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
    use dd_extension::types::{Lattice, ReplicaId, Timestamp};
    use dd_testkit::TestCluster;
    use tower::ServiceExt;

    use super::joined::{JOINED_TASKS, READER, WholeList};
    use super::*;

    type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

    fn list(replica: u64, tasks: &[&str]) -> Result<Causal<Tasks>> {
        let mut list = Causal::<Tasks>::new(ReplicaId::new(replica, 1));
        for task in tasks {
            list.update_at(Timestamp::from_millis(1), |all| all.insert(*task, &false))?;
        }
        Ok(list)
    }

    /// Sends `request`, which is a method and a path. Fails with the status unless it is 200.
    async fn send(lists: &Lists, request: &str, body: Vec<u8>) -> Result<Vec<u8>> {
        let (method, path) = request.split_once(' ').ok_or("no method")?;
        let request = Request::builder().method(method).uri(path);
        let request = request.body(Body::from(body))?;
        let response = api(lists.clone()).oneshot(request).await?;
        match response.status() {
            StatusCode::OK => Ok(to_bytes(response.into_body(), usize::MAX).await?.into()),
            status => Err(status.as_str().into()),
        }
    }

    fn status(result: Result<Vec<u8>>) -> String {
        result.map_or_else(|error| error.to_string(), |_| "200".into())
    }

    #[tokio::test(start_paused = true)]
    async fn tabs_sync_until_the_list_is_deleted() -> Result {
        let cluster = TestCluster::start(StoreConfig::default()).await;
        let lists = Lists::new(&cluster.store("a"), "list/", CACHE_SIZE);
        // This is larger than axum's default limit.
        let tasks = Vec::from_iter((0..50).map(|n| format!("{n}{}", "x".repeat(60_000))));
        let mut ann = list(1, &Vec::from_iter(tasks.iter().map(String::as_str)))?;
        let path = "POST /lists/tasks-1/ann";
        while ann.needs_sync("server") {
            let response = send(&lists, path, ann.sync_message("server")).await?;
            ann.receive("server", &response)?;
        }
        assert_eq!(lists.get(SHARED)?.view().len(), 50);

        let message = ann.sync_message("server");
        for (request, expected) in [
            ("POST /lists/other/ann", "403"),
            ("DELETE /lists/other", "403"),
            ("DELETE /lists/tasks-1", "200"),
            (path, "410"),
        ] {
            let response = send(&lists, request, message.clone()).await;
            assert_eq!(status(response), expected);
        }
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn a_viewer_and_a_tab_with_too_many_tasks_receive_but_do_not_write() -> Result {
        let cluster = TestCluster::start(StoreConfig::default()).await;
        let lists = Lists::new(&cluster.store("a"), "list/", CACHE_SIZE).with_max_size(10_000);
        lists.update(SHARED, |tasks| tasks.insert("bread", &false))?;
        for (path, mut tab) in [
            ("/lists/tasks-1/ann/view", list(1, &["milk"])?),
            ("/lists/tasks-1/bob", list(2, &[&"x".repeat(10_000)])?),
        ] {
            let mut edits = None;
            for _ in 0..2 {
                let request = Request::post(path).body(Body::from(tab.sync_message("server")))?;
                let response = api(lists.clone()).oneshot(request).await?;
                edits = response.headers().get("edits").cloned();
                tab.receive("server", &to_bytes(response.into_body(), usize::MAX).await?)?;
            }
            assert!(edits.is_some_and(|it| it == "ignored") && tab.view().contains_key("bread"));
            assert!(lists.get(SHARED)?.view().keys().eq(["bread"]));
        }
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn the_server_merges_the_whole_lists_of_older_pages() -> Result {
        let cluster = TestCluster::start(StoreConfig::default()).await;
        let lists = Lists::new(&cluster.store("a"), "list/", CACHE_SIZE);
        let sync = async |bytes| send(&lists, "POST /tasks", bytes).await;
        let (mut ann, bob) = (list(1, &["bread"])?, list(2, &["milk"])?);
        sync(ann.encode()).await?;
        let both = sync(bob.save()).await?;
        ann.merge(&Causal::load(&both, READER)?)?;
        assert!(ann.view().keys().eq(["bread", "milk"]));

        // Another client uses Ann's replica ID, so none of its edits are merged.
        let twin = list(1, &["salt", "tea"])?;
        assert_eq!(sync(twin.encode()).await?, both);
        assert_eq!(status(sync(b"no list".to_vec()).await), "400");
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn the_joined_list_is_imported_while_an_older_node_writes_it() -> Result {
        let cluster = TestCluster::start(StoreConfig::default()).await;
        let (old, new) = (cluster.store("a"), cluster.store("b"));
        let lists = Lists::new(&new, "list/", CACHE_SIZE);
        let write = |list| old.update(&JOINED_TASKS, |it| it.update(|it| it.join(WholeList(list))));
        write(list(1, &["bread"])?)?;
        cluster.converged().await;

        let rollout = async {
            cluster.converged().await;
            assert!(lists.get(SHARED)?.view().keys().eq(["bread"]));
            lists.update(SHARED, |tasks| tasks.remove("bread"))?;
            write(list(2, &["milk"])?)?;
            cluster.converged().await;
            assert!(lists.get(SHARED)?.view().keys().eq(["milk"]));
            Ok(())
        };
        tokio::select! {
            ended = joined::import(&new, &lists, SHARED) => panic!("{ended:?}"),
            done = rollout => done,
        }
    }

    #[test]
    fn joined_lists_converge_despite_a_duplicate_replica_id() -> Result {
        let joined = |one: &Causal<Tasks>, other: &Causal<Tasks>| -> Result<_> {
            let mut joined = WholeList(Causal::load(&one.encode(), READER)?);
            joined.join(WholeList(Causal::load(&other.encode(), READER)?));
            Ok(joined.0.encode())
        };
        let (one, other) = (list(1, &["bread"])?, list(1, &["milk"])?);
        assert_eq!(joined(&one, &other)?, joined(&other, &one)?);
        Ok(())
    }
}
