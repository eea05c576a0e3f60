use dd_redis_types::Blob;

use super::*;
use crate::Version;

fn read(payload: &[u8]) -> Result<Object, PayloadError> {
    read_payload(payload, &mut |_| true)
}

fn with_footer(body: &[u8]) -> Vec<u8> {
    let mut payload = [body, &[Version::Redis70 as u8, 0]].concat();
    payload.extend_from_slice(&checksum(0, &payload).to_le_bytes());
    payload
}

/// Payloads written by Redis 7, all in packed encodings: a hash, a sorted set, a list, an
/// intset and a string.
const WRITTEN: [&[u8]; 5] = [
    b"\x10\x3e\x3e\0\0\0\x0e\0\x81f\x02\x81v\x02\x81n\x02\xdf\xfb\x02\x81m\x02\xcf\xa0\x02\x81o\x02\xf1\x30u\x03\x81p\x02\xf2\0\x12z\x04\x81q\x02\xf3\0\x945w\x05\x81r\x02\xf4\0\0\x84\xe2Pl\xe6|\x09\xff",
    b"\x11\x14\x14\0\0\0\x04\0\x81a\x02\x831.5\x04\x81b\x02\x02\x01\xff",
    b"\x12\x01\x02\x0f\x0f\0\0\0\x03\0\x81a\x02\x81b\x02\x01\x01\xff",
    b"\x0b\x14\x04\0\0\0\x03\0\0\0\x01\0\0\0\x02\0\0\0p\x11\x01\0",
    b"\0\xc3\x0a\x40\x64\x02aba\xe0V\x01\x01ab",
];

#[test]
fn payloads_written_by_redis_are_decoded() {
    let [hash, scores, list, integers, text] =
        WRITTEN.map(|body| read(&with_footer(body)).unwrap());
    let Object::Hash(fields) = hash else { panic!() };
    let values: Vec<_> = fields.iter().map(|(_, value)| &value[..]).collect();
    let expected = "v -5 4000 30000 8000000 2000000000 9000000000000000000";
    assert_eq!(values.join(&b' '), expected.as_bytes());
    let expected = [(b"a".to_vec(), 1.5), (b"b".to_vec(), 2.0)];
    assert!(matches!(scores, Object::Scores(scores) if scores == expected));
    assert!(matches!(list, Object::List(items) if items.len() == 3));
    let expected = [&b"1"[..], b"2", b"70000"];
    assert!(matches!(integers, Object::Set(members) if members == expected));
    assert!(matches!(text, Object::Text(text) if text == b"ab".repeat(50)));
    // A ziplist, as written by Redis 6.
    let previous = b"\x0a\x13\0\0\0\0\0\0\0\0\0\0\0\x01a\x03\xf2\x02\xfe\xfb\xff";
    let Object::List(items) = read(&with_footer(previous)).unwrap() else {
        panic!()
    };
    let items: Vec<_> = items.iter().map(|Blob(item)| &item[..]).collect();
    assert_eq!(items, [&b"a"[..], b"1", b"-5"]);
}

#[test]
fn corrupt_payloads_are_rejected() {
    for body in WRITTEN {
        for len in 0..body.len() {
            assert!(read(&with_footer(&body[..len])).is_err());
            for byte in [0, 0x7f, 0x80, 0xff] {
                let mut other = body.to_vec();
                other[len] = byte;
                // The result may be a different value or an error, but decoding must not panic.
                let _ = read(&with_footer(&other));
            }
        }
        let mut payload = with_footer(body);
        payload[0] ^= 1;
        assert!(read(&payload).is_err());
    }
}

#[test]
fn decoded_size_is_limited() {
    let mut collector = Collector {
        builder: Builder::default(),
        size: 0,
        make_room: &mut |_| true,
    };
    collector.reserve(MAX_DECODED - 100).unwrap();
    let mut decode_string = || {
        let mut input = Input(&WRITTEN[4][1..]);
        decode(&mut input, Dialect::Redis, kind::STRING, &mut collector)
    };
    let result = decode_string();
    assert!(
        matches!(result, Err(PayloadError::Refused(Refusal::TooMany(..)))),
        "{result:?}"
    );
}

#[test]
fn decoding_stops_when_the_caller_has_no_room() {
    // The string is compressed, and expands to 100 bytes.
    let payload = with_footer(WRITTEN[4]);
    let result = read_payload(&payload, &mut |size| size < 100);
    assert!(matches!(result, Err(PayloadError::NoRoom)), "{result:?}");
    assert!(read_payload(&payload, &mut |size| size < 200).is_ok());
}
