//! A to-do list that can be edited in the browser, online or offline, and a server that keeps it in
//! the store.
//!
//! ```text
//! rustup target add wasm32-unknown-unknown
//! cargo run -p dd-extension --example offline_list
//! ```
//!
//! Each tab has its own replica (see `module/src/lib.rs`) and saves it in browser storage.

use std::env;
use std::error::Error;
use std::fs::{read, read_to_string};
use std::process::Command;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Router, serve};
use dd_extension::types::{Causal, Joined, Lattice, LwwMap, ReplicaId};
use dd_extension::{Cluster, ClusterConfig, DistributedData, Identity, Key, Store, StoreConfig};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::net::TcpListener;

/// Maps each task to whether it is done. Must match the type that the page uses.
type Tasks = LwwMap<String, bool>;
const TASKS: Key<Joined<Document>> = Key::new("tasks");

/// The replica ID of all servers. They can share it because they only merge and never write.
const READER: ReplicaId = ReplicaId::new(0, 0);

static DD: DistributedData = DistributedData::new();

/// Wraps the list as a single store value. Each change replicates the whole list, and nodes combine
/// lists with `Causal::merge`.
#[derive(Serialize, Deserialize)]
struct Document(#[serde(serialize_with = "save", deserialize_with = "load")] Causal<Tasks>);

impl Lattice for Document {
    const NAME: &'static str = "tasks";

    fn join(&mut self, other: Self) {
        // The merge fails if two clients wrote under the same replica ID and synced with different
        // nodes. Pick one list deterministically, so that all nodes converge. Clients resend the
        // missing edits on their next sync.
        if self.0.merge(&other.0).is_err() && other.0.encode() > self.0.encode() {
            *self = other;
        }
    }
}

impl Default for Document {
    fn default() -> Self {
        Self(Causal::new(READER))
    }
}

fn save<S: Serializer>(list: &Causal<Tasks>, to: S) -> Result<S::Ok, S::Error> {
    list.encode().serialize(to)
}

fn load<'de, D: Deserializer<'de>>(from: D) -> Result<Causal<Tasks>, D::Error> {
    Causal::load(&Vec::deserialize(from)?, READER).map_err(D::Error::custom)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (script, module) = compile()?;
    // A single in-memory node. See `web_service` for multiple nodes and graceful shutdown.
    let identity = Identity::dev(&"example".parse()?, &"a".parse()?, "a secret")?;
    let config = ClusterConfig::new("127.0.0.1:0".parse()?).identity(identity);
    let cluster = Cluster::bootstrap(config).await?;
    let store = DD.start(&cluster, StoreConfig::default()).await?;
    let javascript = [(header::CONTENT_TYPE, "text/javascript")];
    let wasm = [(header::CONTENT_TYPE, "application/wasm")];
    let router = Router::new()
        .route("/", get(Html(include_str!("page.html"))))
        .route(
            "/page.js",
            get((javascript.clone(), include_str!("page.js"))),
        )
        .route("/list.js", get((javascript, script)))
        .route("/list_bg.wasm", get((wasm, Bytes::from(module))))
        .route("/tasks", post(sync))
        .with_state(store);
    let http = env::var("HTTP").unwrap_or_else(|_| "127.0.0.1:8080".to_owned());
    let listener = TcpListener::bind(http).await?;
    println!("http://{}/", listener.local_addr()?);
    Ok(serve(listener, router).await?)
}

/// Merges a tab's list into the store and responds with the merged list.
async fn sync(State(store): State<Store>, list: Bytes) -> Result<Vec<u8>, Problem> {
    let theirs = Causal::load(&list, READER);
    let theirs = theirs.map_err(|error| Problem(StatusCode::BAD_REQUEST, error.into()))?;
    let mut ours = store.read(&TASKS, |tasks| tasks.get())??;
    let before = ours.0.context().clone();
    // If the merge fails on a duplicate replica ID, the tab detects the same conflict when it
    // merges our response, and shows the error.
    if ours.0.merge(&theirs).is_err() || *ours.0.context() == before {
        return Ok(ours.0.encode());
    }
    let answer = ours.0.encode();
    store.update(&TASKS, |tasks| tasks.update(|tasks| tasks.join(ours)))?;
    Ok(answer)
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

/// The error response to a failed sync.
struct Problem(StatusCode, Box<dyn Error>);

impl<E: Into<Box<dyn Error>>> From<E> for Problem {
    fn from(error: E) -> Self {
        Self(StatusCode::INTERNAL_SERVER_ERROR, error.into())
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        (self.0, self.1.to_string()).into_response()
    }
}

#[cfg(test)]
mod tests {
    use dd_testkit::MemoryNetwork;

    use super::*;

    type TestResult = Result<(), Box<dyn Error>>;

    fn list(replica: u64, tasks: &[&str]) -> Result<Causal<Tasks>, Box<dyn Error>> {
        let mut list = Causal::<Tasks>::new(ReplicaId::new(replica, 1));
        for task in tasks {
            list.update(|all| all.insert(*task, &false))?;
        }
        Ok(list)
    }

    #[tokio::test]
    async fn the_server_merges_the_lists_of_all_tabs() -> TestResult {
        let transport = Box::new(MemoryNetwork::new().transport("a".parse()?));
        let cluster = Cluster::with_transport("example".parse()?, "a".parse()?, vec![], transport)?;
        let dd = DistributedData::new();
        let store = dd.start(&cluster, StoreConfig::local()).await?;
        let sync = async |bytes: Vec<u8>| {
            let answer = sync(State(store.clone()), bytes.into()).await;
            answer.map_err(|Problem(status, error)| format!("{status}: {error}"))
        };
        let (mut ann, bob) = (list(1, &["bread"])?, list(2, &["milk"])?);
        sync(ann.encode()).await?;
        let both = sync(bob.encode()).await?;
        ann.merge(&Causal::load(&both, READER)?)?;
        assert!(ann.view().keys().eq(["bread", "milk"]));

        // Another client uses Ann's replica ID, so none of its edits are merged.
        let twin = list(1, &["salt", "tea"])?;
        assert_eq!(sync(twin.encode()).await?, both);
        let refused = sync(b"no list".to_vec()).await;
        assert!(refused.is_err_and(|error| error.starts_with("400")));
        Ok(())
    }

    #[test]
    fn nodes_converge_despite_a_duplicate_replica_id() -> TestResult {
        let joined = |one: &Causal<Tasks>, other: &Causal<Tasks>| -> Result<_, Box<dyn Error>> {
            let mut joined = Document(Causal::load(&one.encode(), READER)?);
            joined.join(Document(Causal::load(&other.encode(), READER)?));
            Ok(joined.0.encode())
        };
        let (one, other) = (list(1, &["bread"])?, list(1, &["milk"])?);
        assert_eq!(joined(&one, &other)?, joined(&other, &one)?);
        Ok(())
    }
}
