//! RDB files and `DUMP` payloads, both without their checksum. A payload that decodes is also
//! restored on a server.

use dd_redis_rdb::{
    Consumer, Delivery, Element, Encoder, FormatError, Group, Object, Sink, Snapshot,
    SnapshotWriter, Stream, StreamEnd, Version, encode, read_payload,
};
use dd_redis_types::Blob;
use dd_redis_types::stream::{Id, Seen};
use dd_testkit::redis::request;

use crate::commands;

/// Size in bytes of the checksum that ends a payload or a file.
const CHECKSUM_LEN: usize = 8;
/// The size in bytes up to which a value is decoded.
const MAX_VALUE: usize = 1 << 20;
/// The offset of the first listpack in the payload of a stream: after the type, the number of
/// listpacks, and an ID with its length.
const LISTPACK_OFFSET: usize = 19;
/// The highest type byte of Redis.
const LAST_TYPE: u8 = 28;

fn stream() -> Object {
    let (first, last_id) = (Id(1 << 64), Id(2 << 64));
    let fields = |value: &[u8]| vec![Blob(b"f".to_vec()), Blob(value.to_vec())];
    let consumer = Consumer {
        name: b"c".to_vec(),
        seen: Seen { asked: 2, got: 1 },
        pending: vec![Delivery {
            id: first,
            at: 1,
            times: 1,
        }],
    };
    Object::Stream(Stream {
        entries: vec![(first, fields(b"1")), (last_id, fields(b"two"))],
        end: StreamEnd {
            last_id,
            max_deleted_id: Id(0),
            entries_added: 2,
        },
        groups: vec![Group {
            name: b"g".to_vec(),
            last_delivered_id: first,
            entries_read: Some(1),
            consumers: vec![consumer],
        }],
    })
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let (a, b) = (|| b"a".to_vec(), || b"12".to_vec());
    let objects = [
        Object::Text(a()),
        Object::List(vec![Blob(a()), Blob(b())]),
        Object::Set(vec![a(), b()]),
        Object::Hash(vec![(a(), b())]),
        Object::Scores(vec![(a(), 1.5)]),
        stream(),
    ];
    let mut seeds = Vec::new();
    for object in &objects {
        seeds.extend([Version::Redis70, Version::Redis72].map(|it| encode(object, it)));
    }
    let mut file = Vec::new();
    let mut writer = SnapshotWriter::new(&mut file, 1);
    writer.begin_key(1, Some(9));
    Encoder::for_key(&mut writer, b"k").string(b"value");
    writer.finish().expect("a vector can be written");
    seeds.push(file);
    for seed in &mut seeds {
        let whole = seed.clone();
        seed.truncate(whole.len() - CHECKSUM_LEN);
        assert_eq!(with_checksum(seed), whole);
    }
    // We only write a listpack within a stream. Offer that one to the decoders of all types.
    let listpack = &encode(&stream(), Version::Redis72)[LISTPACK_OFFSET..];
    for kind in 0..=LAST_TYPE {
        seeds.push([&[kind], listpack].concat());
        seeds.push([&[kind, 1, 2], listpack].concat());
    }
    seeds
}

/// Appends the CRC-64/Jones of `bytes`.
fn with_checksum(bytes: &[u8]) -> Vec<u8> {
    let mut sum = 0_u64;
    for byte in bytes {
        sum ^= u64::from(*byte);
        for _ in 0..u8::BITS {
            sum = (sum >> 1) ^ ((sum & 1) * 0x95ac_9329_ac4b_c9b5);
        }
    }
    [bytes, &sum.to_le_bytes()].concat()
}

struct Discard;

impl Sink for Discard {
    type Error = FormatError;

    fn push(&mut self, _element: Element) -> Result<(), FormatError> {
        Ok(())
    }
}

fn read_file(file: &[u8]) -> Result<(), FormatError> {
    let mut snapshot = Snapshot::open(file)?;
    while let Some(key) = snapshot.next_key()? {
        snapshot.value(&key, &mut Discard)?;
    }
    Ok(())
}

pub(crate) fn run(input: &[u8]) {
    let input = with_checksum(input);
    // Either result is fine.
    drop(read_file(&input));
    if read_payload(&input, &mut |size| size <= MAX_VALUE).is_ok() {
        let restore = request(&[b"RESTORE", b"k", b"0", &input]);
        let uses = commands::encode(
            b"DUMP k\nPFCOUNT k\nZPOPMIN k\nXINFO STREAM k FULL\nXADD k * f v\n\
              XREADGROUP GROUP g c STREAMS k >\nXAUTOCLAIM k g d 0 0\nXINFO GROUPS k",
        );
        commands::serve(&[restore, uses].concat());
    }
}
