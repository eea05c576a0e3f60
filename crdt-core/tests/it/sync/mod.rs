//! Tests of sync messages and of the saved format that goes with them.

mod balancer;
mod divergence;
mod formats;
mod journal;
mod large_tombstones;
mod model;
mod peers;
mod traffic;

use crdt_core::{Causal, Crdt, LwwMap, ReplicaId, SyncError};
use siphasher::sip::SipHasher13;

use crate::support::{empty, kernel_state, update};

type Titles = LwwMap<u32, String>;

/// The client's name for the server.
const SERVER: &str = "server";
/// The server's name for the client.
const CLIENT: &str = "client";
/// Number of round trips after which two replicas must have fallen silent.
const MAX_ROUNDS: usize = 10;

#[derive(Debug, Default)]
struct Exchange {
    /// The size of each message.
    sizes: Vec<usize>,
    client_errors: Vec<SyncError>,
    server_errors: Vec<SyncError>,
}

/// Delivers messages until both sides are silent. The server knows the client as `name`.
#[track_caller]
fn exchange<T: Crdt>(name: &str, client: &mut Causal<T>, server: &mut Causal<T>) -> Exchange {
    let mut log = Exchange::default();
    for _ in 0..MAX_ROUNDS {
        if client.needs_sync(SERVER) {
            let message = client.sync_message(SERVER);
            log.sizes.push(message.len());
            log.server_errors
                .extend(server.receive(name, &message).err());
        }
        if server.needs_sync(name) {
            let message = server.sync_message(name);
            log.sizes.push(message.len());
            log.client_errors
                .extend(client.receive(SERVER, &message).err());
        }
    }
    assert!(
        !client.needs_sync(SERVER) && !server.needs_sync(name),
        "{log:?}"
    );
    log
}

/// Syncs without errors, and returns the size of the largest message.
#[track_caller]
fn sync_as<T: Crdt>(name: &str, client: &mut Causal<T>, server: &mut Causal<T>) -> usize {
    let log = exchange(name, client, server);
    assert!(
        log.client_errors.is_empty() && log.server_errors.is_empty(),
        "{log:?}"
    );
    assert!(kernel_state(client) == kernel_state(server), "{log:?}");
    log.sizes.into_iter().max().unwrap_or(0)
}

#[track_caller]
pub(crate) fn sync<T: Crdt>(client: &mut Causal<T>, server: &mut Causal<T>) -> usize {
    sync_as(CLIENT, client, server)
}

/// Returns a client and a server that have synced what the server wrote with `fill`.
fn synced<T: Crdt>(fill: impl FnOnce(&mut T::Edit<'_>)) -> (Causal<T>, Causal<T>) {
    let mut client = empty(1);
    let mut server = empty(2);
    update(&mut server, fill);
    sync(&mut client, &mut server);
    (client, server)
}

fn synced_titles(count: u32) -> (Causal<Titles>, Causal<Titles>) {
    synced::<Titles>(|map| (0..count).for_each(|key| map.insert(&key, "title")))
}

fn write(value: &mut Causal<Titles>, key: u32) {
    update(value, |map| map.insert(&key, "new"));
}

fn restart<T: Crdt>(value: &mut Causal<T>, id: ReplicaId) {
    *value = Causal::load(&value.save(), id).expect("the id is new");
}

/// Changes a message or a saved value, and gives it a valid checksum again.
fn altered(bytes: &[u8], change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = bytes[..bytes.len() - 8].to_vec();
    change(&mut bytes);
    bytes.extend(SipHasher13::new().hash(&bytes).to_le_bytes());
    bytes
}
