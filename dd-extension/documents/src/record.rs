//! The stored format. A document is a map of immutable records under one key.
//!
//! ```text
//! name     = kind (1 byte), number (8 bytes), writer (8 bytes), all big-endian
//! record   = version body checksum
//! body     = nothing                      for kind 0, the marker of a delete
//!          | type ids stubs whole-value   for kind 1
//!          | ids delta                    for kind 2
//! ids      = count (distance writer)*, where the distance is the record's number less the ID's
//! stubs    = count (distance writer ids)*
//! checksum = XXH3-64 of the name, version and body, as 8 little-endian bytes
//! ```
//!
//! Counts and distances are varints, and `type` is a shape with its length. `crdt_core::kernel`
//! encodes the whole value and the delta. Later versions must keep the three kinds, and the places
//! of the version and checksum.

use crdt_core::kernel::codec::{DecodeError, Reader, Writer};
use crdt_core::{Element, LoadError, LwwMap, LwwRegisterView, Payload};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::Xxh3Default;

const VERSION: u8 = 1;

/// The type of a document's key. Expiry and eviction recognise its shape, and skip the key.
pub(crate) type Records = LwwMap<RecordName, RecordBytes>;

/// Identifies a record. The order is the one in which all nodes merge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RecordId {
    /// A Lamport timestamp: higher than that of each record that the writer had.
    pub(crate) number: u64,
    /// A random number. Each record of a writer builds on all its earlier ones.
    pub(crate) writer: u64,
}

/// A record's key in the map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RecordName {
    pub(crate) kind: u8,
    pub(crate) id: RecordId,
}

impl RecordName {
    pub(crate) const WHOLE: u8 = 1;
    pub(crate) const CHANGES: u8 = 2;
    /// The record that a delete leaves.
    pub(crate) const MARKER: Self = Self::of((0, 0, 0));

    const fn of((kind, number, writer): Parts) -> Self {
        let id = RecordId { number, writer };
        Self { kind, id }
    }

    fn parts(self) -> Parts {
        (self.kind, self.id.number, self.id.writer)
    }
}

type Parts = (u8, u64, u64);

impl Element for RecordName {
    fn shape(out: &mut String) {
        out.push_str("document_record");
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.parts().encode(out);
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        Parts::decode(bytes).map(Self::of)
    }

    fn encode_part(&self, out: &mut Vec<u8>) {
        self.parts().encode_part(out);
    }

    fn decode_part(bytes: &mut &[u8]) -> Option<Self> {
        Parts::decode_part(bytes).map(Self::of)
    }
}

/// An encoded record. Serde would copy a plain `Vec<u8>` byte by byte, under the store's lock.
pub(crate) struct RecordBytes(pub(crate) Vec<u8>);

impl Payload for RecordBytes {}

impl Serialize for RecordBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for RecordBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&[u8]>::deserialize(deserializer).map(|bytes| Self(bytes.to_vec()))
    }
}

/// Borrows the record in `register`. A malformed payload gives an empty, invalid record.
pub(crate) fn bytes_of(register: LwwRegisterView<'_, RecordBytes>) -> &[u8] {
    let payload = register.encoded().unwrap_or_default();
    Reader::new(payload).bytes().unwrap_or_default()
}

pub(crate) fn encode_marker() -> RecordBytes {
    seal(RecordName::MARKER, |_| {})
}

/// A record with the changes of one call.
pub(crate) struct Changes<'a> {
    /// The records that must be merged first.
    pub(crate) bases: Vec<RecordId>,
    pub(crate) delta: &'a [u8],
}

impl<'a> Changes<'a> {
    pub(crate) fn encode(&self, id: RecordId) -> (RecordName, RecordBytes) {
        let kind = RecordName::CHANGES;
        let name = RecordName { kind, id };
        let bytes = seal(name, |w| {
            encode_ids(id, &self.bases, w);
            w.raw(self.delta);
        });
        (name, bytes)
    }

    pub(crate) fn decode(name: RecordName, bytes: &'a [u8]) -> Result<Self, LoadError> {
        let mut r = open(name, bytes)?;
        Ok(Self {
            bases: decode_ids(name.id, &mut r)?,
            delta: r.rest(),
        })
    }
}

/// A record with a whole value, which replaces the records that its writer had merged.
pub(crate) struct Whole<'a> {
    /// The shape of the document's type.
    pub(crate) shape: &'a [u8],
    /// The latest record of each writer that the value includes.
    pub(crate) includes: Vec<RecordId>,
    /// The records that were removed while they waited, because the value has all their events, each
    /// with its bases. If those arrive after all, the records that build on these can be merged.
    pub(crate) stubs: Vec<(RecordId, Vec<RecordId>)>,
    pub(crate) value: &'a [u8],
}

impl<'a> Whole<'a> {
    pub(crate) fn encode(&self, id: RecordId) -> (RecordName, RecordBytes) {
        let kind = RecordName::WHOLE;
        let name = RecordName { kind, id };
        let bytes = seal(name, |w| {
            w.bytes(self.shape);
            encode_ids(id, &self.includes, w);
            w.count(self.stubs.len());
            for (stub, bases) in &self.stubs {
                encode_id(id, *stub, w);
                encode_ids(*stub, bases, w);
            }
            w.raw(self.value);
        });
        (name, bytes)
    }

    pub(crate) fn decode(name: RecordName, bytes: &'a [u8]) -> Result<Self, LoadError> {
        let mut r = open(name, bytes)?;
        let shape = r.bytes()?;
        let includes = decode_ids(name.id, &mut r)?;
        let mut stubs = Vec::new();
        for _ in 0..r.count()? {
            let stub = decode_id(name.id, &mut r)?;
            stubs.push((stub, decode_ids(stub, &mut r)?));
        }
        Ok(Self {
            shape,
            includes,
            stubs,
            value: r.rest(),
        })
    }
}

/// Writes `id`, whose number is lower than that of `record`.
fn encode_id(record: RecordId, id: RecordId, w: &mut Writer) {
    w.varint(record.number - id.number);
    w.raw(&id.writer.to_be_bytes());
}

fn decode_id(record: RecordId, r: &mut Reader<'_>) -> Result<RecordId, DecodeError> {
    let number = record.number.checked_sub(r.varint()?);
    let number = number.filter(|number| *number < record.number);
    Ok(RecordId {
        number: number.ok_or(DecodeError::Invalid("a reference to a later record"))?,
        writer: u64::from_be_bytes(r.array()?),
    })
}

fn encode_ids(record: RecordId, ids: &[RecordId], w: &mut Writer) {
    w.count(ids.len());
    for id in ids {
        encode_id(record, *id, w);
    }
}

fn decode_ids(record: RecordId, r: &mut Reader<'_>) -> Result<Vec<RecordId>, DecodeError> {
    (0..r.count()?).map(|_| decode_id(record, r)).collect()
}

/// Adds the version and checksum to what `body` writes.
fn seal(name: RecordName, body: impl FnOnce(&mut Writer)) -> RecordBytes {
    let mut w = Writer::new();
    w.byte(VERSION);
    body(&mut w);
    w.raw(&checksum(name, w.written()));
    RecordBytes(w.finish())
}

/// Checks the version and checksum of `record`, and returns a reader for its body.
fn open(name: RecordName, record: &[u8]) -> Result<Reader<'_>, LoadError> {
    let mut r = match record.split_last_chunk() {
        Some((rest, stored)) if checksum(name, rest) == *stored => Reader::new(rest),
        _ => return Err(LoadError::Checksum),
    };
    match r.byte()? {
        VERSION => Ok(r),
        version => Err(LoadError::Format(version)),
    }
}

fn checksum(name: RecordName, bytes: &[u8]) -> [u8; 8] {
    let mut encoded_name = Vec::new();
    name.encode(&mut encoded_name);
    let mut hasher = Xxh3Default::new();
    hasher.update(&encoded_name);
    hasher.update(bytes);
    hasher.digest().to_le_bytes()
}
