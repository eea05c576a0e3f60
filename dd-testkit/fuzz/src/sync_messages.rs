//! The sync messages and saved values of `crdt-core`. The header selects the type.
//!
//! An input is a saved value, or a series of messages that a server gets from a client.

use crdt_core::{Causal, ReplicaId, SyncError};
use dd_testkit::vectors::VectorType;
use siphasher::sip::SipHasher13;

use crate::pieces;
use crate::values::{check, edit, edited, for_each_type};

const PEER: &str = "peer";
/// The bytes that name the type, after the kind and the version.
pub(crate) const TYPE: std::ops::Range<usize> = 2..6;
/// Number of round trips after which two replicas must have fallen silent.
const MAX_ROUNDS: usize = 12;

pub(crate) fn with_checksum(bytes: &[u8]) -> Vec<u8> {
    [bytes, &SipHasher13::new().hash(bytes).to_le_bytes()].concat()
}

pub(crate) fn without_checksum(bytes: &[u8]) -> Vec<u8> {
    bytes[..bytes.len() - 8].to_vec()
}

/// Syncs until both sides are silent, and checks that they agree or have reported a divergence.
/// Returns the client's messages.
fn sync<T: VectorType>(client: &mut Causal<T>, server: &mut Causal<T>) -> Vec<Vec<u8>> {
    let mut requests = Vec::new();
    for _ in 0..MAX_ROUNDS {
        let request = client.sync_message(PEER);
        requests.push(without_checksum(&request));
        let at_server = server.receive(PEER, &request);
        let at_client = client.receive(PEER, &server.sync_message(PEER));
        if client.needs_sync(PEER) || server.needs_sync(PEER) {
            continue;
        }
        if at_server != Err(SyncError::Diverged) || at_client != Err(SyncError::Diverged) {
            assert_eq!(T::read(&client.view()).ok(), T::read(&server.view()).ok());
        }
        return requests;
    }
    panic!("the replicas never fell silent");
}

fn add_seeds<T: VectorType>(seeds: &mut Vec<Vec<u8>>) {
    for forgets in [false, true] {
        let (mut server, _) = edited::<T>(1);
        let (mut client, _) = edited::<T>(2);
        let mut requests = Vec::new();
        for _ in 0..2 {
            if forgets {
                client.forget([]);
            }
            requests.extend(sync(&mut client, &mut server));
            seeds.push(pieces::join(&requests));
            edit(&mut client);
        }
        seeds.push(without_checksum(&client.save()));
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for_each_type!(add_seeds(&mut seeds));
    seeds
}

fn receive<T: VectorType>(input: &[u8]) {
    let id = ReplicaId::new(3, 1);
    if input.get(TYPE) != Causal::<T>::new(id).save().get(TYPE) {
        return;
    }
    let (mut server, _) = edited::<T>(1);
    for message in pieces::split(input) {
        let before = server.encode();
        if server.receive(PEER, &with_checksum(message)).is_err() {
            assert_eq!(server.encode(), before, "a rejected message had effect");
        }
        drop(server.sync_message(PEER));
    }
    let mut client = Causal::load(&with_checksum(input), id).unwrap_or_else(|_| edited(2).0);
    sync(&mut client, &mut server);
    check(client);
    check(server);
}

pub(crate) fn run(input: &[u8]) {
    for_each_type!(receive(input));
}
