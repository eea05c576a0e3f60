//! Direct access to the stored records, written from the description of the format.

use crdt_core::{Element, LwwMap};
use dd_store::{Key, Store};
use xxhash_rust::xxh3::xxh3_64;

use crate::{NAME, PREFIX};

pub(crate) const MARKER: u8 = 0;
pub(crate) const WHOLE: u8 = 1;
pub(crate) const CHANGES: u8 = 2;

/// The kind, number and writer of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name(pub(crate) (u8, u64, u64));

impl Element for Name {
    fn shape(out: &mut String) {
        out.push_str("document_record");
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let (kind, number, writer) = self.0;
        out.push(kind);
        out.extend(number.to_be_bytes());
        out.extend(writer.to_be_bytes());
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (kind, rest) = bytes.split_first()?;
        let (number, writer) = rest.split_first_chunk()?;
        let writer = u64::from_be_bytes(writer.try_into().ok()?);
        Some(Self((*kind, u64::from_be_bytes(*number), writer)))
    }

    fn encode_part(&self, out: &mut Vec<u8>) {
        self.encode(out);
    }

    fn decode_part(bytes: &mut &[u8]) -> Option<Self> {
        Self::decode(bytes.split_off(..17)?)
    }
}

pub(crate) fn key() -> Key<LwwMap<Name, Vec<u8>>> {
    Key::of(format!("{PREFIX}{NAME}"))
}

pub(crate) fn all(store: &Store) -> Vec<(Name, Vec<u8>)> {
    let records = store.get(&key()).unwrap();
    let records = records.view().iter();
    records.map(|(name, it)| (name, it.unwrap())).collect()
}

pub(crate) fn names(store: &Store, kind: u8) -> Vec<Name> {
    let records = store.get(&key()).unwrap();
    let names = records.view().keys();
    names.filter(|name| name.0.0 == kind).collect()
}

pub(crate) fn len(store: &Store) -> usize {
    store.read(&key(), |records| records.len()).unwrap()
}

pub(crate) fn insert(store: &Store, name: Name, bytes: &[u8]) {
    store.update(&key(), |it| it.insert(&name, bytes)).unwrap();
}

/// Removes the record `name`, and returns its bytes.
pub(crate) fn take(store: &Store, name: Name) -> Vec<u8> {
    let bytes = store.read(&key(), |records| records.get(&name));
    store.update(&key(), |it| it.remove(&name)).unwrap();
    bytes.unwrap().unwrap().unwrap()
}

/// Flips a bit in the middle of the record `name`.
pub(crate) fn damage(store: &Store, name: Name) {
    let mut bytes = take(store, name);
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    insert(store, name, &bytes);
}

/// Appends the checksum of the record `name` to its version and body.
pub(crate) fn seal(name: Name, contents: &[u8]) -> Vec<u8> {
    let mut hashed = Vec::new();
    name.encode(&mut hashed);
    hashed.extend(contents);
    [contents, &xxh3_64(&hashed).to_le_bytes()].concat()
}
