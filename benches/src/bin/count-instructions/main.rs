//! Runs a single benchmark, so that an external tool can count the instructions in [`counted`].
//! `cargo xtask bench instructions` runs this under callgrind.
//!
//! Without arguments, it lists the benchmarks. Otherwise it takes a benchmark name, the library
//! (`ours` or `crdts`), and the number of keys for store benchmarks. It runs that benchmark and
//! prints the number of operations performed.

mod api;
#[cfg(feature = "libraries")]
mod jobs;
mod mesh;
mod replication;
mod sessions;
mod store;
#[cfg(feature = "libraries")]
mod types;

use std::process::ExitCode;

use replication::{Phase, increments, increments_with_sealed_nodes, overwrites};
#[cfg(feature = "libraries")]
use types::TYPES;

/// Sets up and runs a data type benchmark, and returns the number of counted operations.
type Job = fn() -> usize;

/// A store benchmark: its name, and a function that takes the number of keys and returns the number
/// of counted operations.
type Operation = (&'static str, fn(u64) -> usize);

/// Empty, because the data type benchmarks need the libraries that they compare against.
#[cfg(not(feature = "libraries"))]
const TYPES: [(&str, Job, Job); 0] = [];

/// The store benchmarks, which have no counterpart in other libraries.
const STORE: &[Operation] = &[
    ("store API: read a counter", api::read),
    ("store API: read a missing key", api::read_missing),
    ("store API: read through a cached handle", api::read_cached),
    ("store API: read through a shared handle", api::read_shared),
    ("store API: add to a counter", api::update),
    (
        "store API: add to a counter, two peers",
        api::update_with_peers,
    ),
    (
        "store API: add beside a subscriber, with the task",
        api::update_beside_subscriber,
    ),
    (
        "store API: add through a counter handle",
        api::add_through_handle,
    ),
    (
        "store API: diff a map beside a large payload",
        api::diff_beside_large_payload,
    ),
    ("store: add to a new counter", store::add_new),
    ("store: add to a counter", store::add_existing),
    (
        "store: add to a counter, TTLs in use",
        store::add_beside_ttl,
    ),
    (
        "store: overwrite a register with a TTL",
        store::overwrite_with_ttl,
    ),
    ("store: renew a session", sessions::renew),
    ("store: expire a session", sessions::expire),
    ("store: read a counter", store::value),
    ("store: delete a counter", store::delete),
    ("store: overwrite a register", store::overwrite),
    (
        "store: overwrite a register of another node",
        store::overwrite_others,
    ),
    ("store: insert into a set", store::insert_new),
    ("store: remove from a set", store::remove),
    ("store: contains in a set", store::contains),
    ("store: merge a new counter", store::merge_new),
    ("store: merge a changed counter", store::merge_changed),
    ("store: merge a deleted counter", store::merge_deleted),
    ("store: join, per key", replication::join),
    ("store, 1000 increments, then a push: all", |keys| {
        increments(keys, Phase::All)
    }),
    ("store, 1000 increments, then a push: write", |keys| {
        increments(keys, Phase::Write)
    }),
    ("store, 1000 increments, then a push: push", |keys| {
        increments(keys, Phase::Push)
    }),
    ("store, 1000 increments, then a push: disk", |keys| {
        increments(keys, Phase::Disk)
    }),
    ("store, 1000 increments, then a push: merge", |keys| {
        increments(keys, Phase::Merge)
    }),
    (
        "store, 1000 increments, then a push: acknowledgement",
        |keys| increments(keys, Phase::Acknowledge),
    ),
    ("store, 1000 increments, then a push: notice", |keys| {
        increments(keys, Phase::Notice)
    }),
    ("store, an overwrite, then a push: all", |keys| {
        overwrites(keys, Phase::All)
    }),
    ("store, an overwrite, then a push: write", |keys| {
        overwrites(keys, Phase::Write)
    }),
    ("store, an overwrite, then a push: push", |keys| {
        overwrites(keys, Phase::Push)
    }),
    ("store, an overwrite, then a push: disk", |keys| {
        overwrites(keys, Phase::Disk)
    }),
    ("store, an overwrite, then a push: merge", |keys| {
        overwrites(keys, Phase::Merge)
    }),
    (
        "store, an overwrite, then a push: acknowledgement",
        |keys| overwrites(keys, Phase::Acknowledge),
    ),
    ("store, an overwrite, then a push: tombstones", |keys| {
        overwrites(keys, Phase::Tombstones)
    }),
    ("store, an overwrite, then a push: notice", |keys| {
        overwrites(keys, Phase::Notice)
    }),
    ("store, 5000 nodes are gone, an increment: push", |_| {
        increments_with_sealed_nodes(5_000, Phase::Push)
    }),
    ("store, 5000 nodes are gone, an increment: merge", |_| {
        increments_with_sealed_nodes(5_000, Phase::Merge)
    }),
];

/// Runs `operation` while instructions are being counted.
///
/// Callgrind toggles collection by this function's name. It must therefore not be generic or
/// inlined, and its name must not appear in any other symbol.
#[inline(never)]
fn counted(operation: &mut dyn FnMut()) {
    operation();
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name, library, keys] = arguments.as_slice() else {
        let types = TYPES.iter().map(|(name, ..)| name);
        let store = STORE.iter().map(|(name, _)| name);
        types.chain(store).for_each(|name| println!("{name}"));
        return ExitCode::SUCCESS;
    };
    let of_types = TYPES.iter().find(|(known, ..)| known == name);
    let of_store = STORE.iter().find(|(known, _)| known == name);
    let operations = match (library.as_str(), of_types, of_store, keys.parse()) {
        ("ours", Some((_, ours, _)), ..) => ours(),
        ("ours", None, Some((_, ours)), Ok(keys)) => ours(keys),
        ("crdts", Some((_, _, theirs)), ..) => theirs(),
        ("crdts", None, Some(_), _) => 0,
        _ => {
            eprintln!("error: unknown operation {name:?}, or invalid number of keys {keys:?}");
            return ExitCode::FAILURE;
        }
    };
    println!("{operations}");
    ExitCode::SUCCESS
}
