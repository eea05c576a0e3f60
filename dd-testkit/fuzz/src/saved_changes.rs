//! The files of `Causal::save_changes`. The header selects the type.
//!
//! An input is a saved value and its records, to which we add the checksums and frames. It is also
//! loaded as it is, for the frames' sake.

use crdt_core::{Causal, FileWrite, ReplicaId};
use dd_testkit::vectors::VectorType;
use siphasher::sip::SipHasher13;

use crate::pieces;
use crate::sync_messages::{TYPE, with_checksum, without_checksum};
use crate::values::{check, edit, edited, for_each_type};

/// The size of a frame before its envelope.
const HEAD: usize = 14;
/// The size of an envelope's checksum, and of the end of its frame.
const TRAILER: usize = 9;
/// Only a value of some size is appended to, and a peer's name is the easiest way to get there.
const LONG_NAME: usize = 100_000;

fn frame(piece: &[u8]) -> Vec<u8> {
    let envelope = with_checksum(piece);
    let head = [b"J\x01", &(envelope.len() as u64).to_le_bytes()[..]].concat();
    let hash = (SipHasher13::new().hash(&head) as u32).to_le_bytes();
    [&head[..], &hash, &envelope, &[0xff]].concat()
}

fn store<T: VectorType>(value: &mut Causal<T>, file: &mut Vec<u8>) -> Option<FileWrite> {
    let write = value.save_changes()?;
    match &write {
        FileWrite::Append { offset, bytes } => {
            assert_eq!(*offset, file.len() as u64);
            file.extend(bytes);
        }
        FileWrite::Replace(bytes) => file.clone_from(bytes),
    }
    value.mark_saved(&write);
    Some(write)
}

fn add_seeds<T: VectorType>(seeds: &mut Vec<Vec<u8>>) {
    let (mut value, _) = edited::<T>(1);
    let (mut peer, _) = edited::<T>(2);
    let mut parts = vec![without_checksum(&value.save())];
    let (mut file, long_name) = (Vec::new(), "x".repeat(LONG_NAME));
    drop(value.sync_message(&long_name));
    store(&mut value, &mut file);
    for _ in 0..2 {
        let result = peer.receive("value", &value.sync_message("peer"));
        result.expect("the message is intact");
        let result = value.receive("peer", &peer.sync_message("value"));
        result.expect("the message is intact");
        let Some(FileWrite::Append { bytes, .. }) = store(&mut value, &mut file) else {
            break;
        };
        parts.push(bytes[HEAD..bytes.len() - TRAILER].to_vec());
        edit(&mut value);
    }
    assert!(parts.len() > 1, "the seed has no record");
    seeds.push(pieces::join(&parts));
    seeds.push(parts.iter().flat_map(|part| frame(part)).collect());
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for_each_type!(add_seeds(&mut seeds));
    seeds
}

/// Checks that a file that loads can be continued.
fn load<T: VectorType>(file: &[u8]) {
    let id = ReplicaId::new(3, 1);
    if file.get(HEAD..).and_then(|it| it.get(TYPE)) != Causal::<T>::new(id).save().get(TYPE) {
        return;
    }
    let Ok(mut value) = Causal::<T>::load(file, id) else {
        return;
    };
    assert_eq!(value.save_changes(), None);
    let mut file = file.to_vec();
    edit(&mut value);
    store(&mut value, &mut file);
    let again = Causal::<T>::resume(&file, id).expect("a continued file loads");
    assert_eq!(again.context(), value.context());
    assert_eq!(T::read(&again.view()).ok(), T::read(&value.view()).ok());
    check(value);
}

pub(crate) fn run(input: &[u8]) {
    let framed: Vec<u8> = pieces::split(input).into_iter().flat_map(frame).collect();
    for file in [&framed, input] {
        for_each_type!(load(file));
    }
}
