//! Documents on test clusters.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod aged;
mod blocking;
mod calls;
mod compaction;
mod deletes;
mod expansion;
mod format;
mod limits;
mod model;
mod other_documents;
mod raw;
mod rules;
mod size_limit;
mod subscribers;
mod viewers;

use std::time::Duration;

use crdt_core::{Causal, CausalSnapshot, Crdt, LwwMap, ReplicaId, Timestamp};
use dd_documents::{DocumentError, Documents};
use dd_store::{ProblemKind, Store, StoreConfig};
use dd_testkit::TestCluster;

type Cluster = TestCluster<StoreConfig>;
type Notes = LwwMap<u32, String>;

/// The time of the edits of devices.
const NOW: Timestamp = Timestamp::from_millis(1);
const PREFIX: &str = "doc/";
const NAME: &str = "notes";
const CACHE_SIZE: usize = 256 << 20;
/// Longer than a node waits before it tidies a document.
const JANITOR_DELAY: Duration = Duration::from_secs(11);
/// More requests than any sync needs.
const MAX_REQUESTS: usize = 12;

/// Blocks on a call, so that no task of the cluster runs meanwhile.
trait Wait: Future + Sized {
    fn wait(self) -> Self::Output {
        futures::executor::block_on(tokio::task::coop::unconstrained(self))
    }
}

impl<F: Future> Wait for F {}

async fn three_nodes() -> Cluster {
    TestCluster::start(StoreConfig::default()).await
}

async fn one_node(config: StoreConfig) -> Cluster {
    TestCluster::with_nodes(config, &["a"]).await
}

/// Opens the documents with an empty cache.
fn open<T: Crdt>(store: &Store) -> Documents<T> {
    Documents::new(store, PREFIX, CACHE_SIZE)
}

fn open_all<T: Crdt>(cluster: &Cluster) -> [Documents<T>; 3] {
    ["a", "b", "c"].map(|node| open(&cluster.store(node)))
}

fn device<T: Crdt>(number: u64) -> Causal<T> {
    Causal::new(ReplicaId::new(number, 1))
}

/// Sends one request, and returns the bytes of the response.
fn request<T: Crdt>(device: &mut Causal<T>, node: &Documents<T>) -> Result<usize, DocumentError> {
    let name = device.replica().to_string();
    let response = node
        .sync(NAME, &name, &device.sync_message("server"))
        .wait()?;
    device.receive("server", &response).unwrap();
    Ok(response.len())
}

/// Sends requests until `device` has the value of `node`.
fn sync<T: Crdt>(device: &mut Causal<T>, node: &Documents<T>) -> Result<(), DocumentError> {
    for _ in 0..MAX_REQUESTS {
        request(device, node)?;
        if !device.needs_sync("server") {
            return Ok(());
        }
    }
    panic!("the device is still not in sync");
}

fn write(device: &mut Causal<Notes>, key: u32, text: &str) {
    device
        .update_at(NOW, |notes| notes.insert(&key, text))
        .unwrap();
}

fn put(node: &Documents<Notes>, key: u32, text: &str) {
    node.update(NAME, |notes| notes.insert(&key, text)).unwrap();
}

/// Overwrites the entry `key` until the node has compacted the records.
fn compact(node: &Documents<Notes>, store: &Store, key: u32) {
    let before = raw::names(store, raw::WHOLE);
    while raw::names(store, raw::WHOLE) == before {
        put(node, key, &"x".repeat(200));
    }
}

fn keys(node: &Documents<Notes>) -> Vec<u32> {
    node.get(NAME).unwrap().view().keys().collect()
}

fn entries(notes: &CausalSnapshot<Notes>) -> Vec<(u32, String)> {
    let entries = notes.view().iter();
    entries.map(|(key, text)| (key, text.unwrap())).collect()
}

/// Returns the texts of the problems about documents.
fn problems(store: &Store) -> Vec<String> {
    let all = store.problems().unwrap().into_iter();
    let unmerged = all.filter(|problem| problem.kind == ProblemKind::UnmergedRecords);
    unmerged.map(|problem| problem.text).collect()
}
