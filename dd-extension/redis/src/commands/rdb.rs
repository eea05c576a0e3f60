//! Serializes values in the Redis RDB format, for `DUMP` and `RESTORE`.
//!
//! Redis 7.0 and later can read our output. We can read the output of Redis 5.0 and later if its
//! RDB version is at most 12 and its type tag is listed in `kind`. Streams and HyperLogLogs are not
//! supported.

use super::value::Value;
use crate::MAX_STRING;
use crate::memory::{ELEMENT_OVERHEAD, Memory, Meter, NoRoom};
use crate::number::{float, integer};
use crate::protocol::error_reply::ErrorReply;
use crate::types::Blob;

/// The RDB version that we write, and the newest version that we accept.
const VERSION: u16 = 10;
const LAST_VERSION: u16 = 12;
/// Size in bytes of the payload footer, which holds the version and a checksum.
const FOOTER: usize = 10;

const BAD_FORMAT: ErrorReply = ErrorReply::from_static("ERR Bad data format");
const STREAM: ErrorReply = ErrorReply::from_static(
    "ERR DUMP and RESTORE do not support streams: copy the entries with XRANGE and XADD",
);
const HYPER_LOG_LOG: ErrorReply = ErrorReply::from_static(
    "ERR DUMP and RESTORE do not support HyperLogLogs: add the elements again with PFADD",
);

/// The type tags that appear in the first byte of a payload.
mod kind {
    pub(super) const STRING: u8 = 0;
    pub(super) const LIST: u8 = 1;
    pub(super) const SET: u8 = 2;
    pub(super) const SORTED_SET_OF_TEXT: u8 = 3;
    pub(super) const HASH: u8 = 4;
    pub(super) const SORTED_SET: u8 = 5;
    pub(super) const LIST_ZIPLIST: u8 = 10;
    pub(super) const SET_INTEGERS: u8 = 11;
    pub(super) const SORTED_SET_ZIPLIST: u8 = 12;
    pub(super) const HASH_ZIPLIST: u8 = 13;
    pub(super) const LIST_OF_ZIPLISTS: u8 = 14;
    pub(super) const HASH_LISTPACK: u8 = 16;
    pub(super) const SORTED_SET_LISTPACK: u8 = 17;
    pub(super) const LIST_OF_LISTPACKS: u8 = 18;
    pub(super) const SET_LISTPACK: u8 = 20;
    pub(super) const STREAMS: [u8; 3] = [15, 19, 21];
}

/// Computes the CRC-64/Jones checksum that ends every payload.
fn checksum(bytes: &[u8]) -> u64 {
    const TABLE: [u64; 256] = {
        let (mut table, mut at) = ([0; 256], 0);
        while at < table.len() {
            let (mut rest, mut bit) = (at as u64, 0);
            while bit < 8 {
                let is_odd = rest & 1 == 1;
                rest = rest >> 1 ^ if is_odd { 0x95ac_9329_ac4b_c9b5 } else { 0 };
                bit += 1;
            }
            table[at] = rest;
            at += 1;
        }
        table
    };
    bytes.iter().fold(0, |sum, byte| {
        TABLE[usize::from(sum as u8 ^ byte)] ^ sum >> 8
    })
}

pub(super) fn write(value: &Value) -> Result<Vec<u8>, ErrorReply> {
    let mut out = Vec::new();
    let mut begin = |kind, len| {
        out.push(kind);
        write_len(len, &mut out);
    };
    match value {
        Value::Text(text) => {
            out.push(kind::STRING);
            write_text(text, &mut out);
        }
        Value::List(items) => {
            begin(kind::LIST, items.len());
            items
                .iter()
                .for_each(|Blob(item)| write_text(item, &mut out));
        }
        Value::Set(members) => {
            begin(kind::SET, members.len());
            members
                .iter()
                .for_each(|member| write_text(member, &mut out));
        }
        Value::Hash(fields) => {
            begin(kind::HASH, fields.len());
            for (field, value) in fields {
                write_text(field, &mut out);
                write_text(value, &mut out);
            }
        }
        Value::Scores(scores) => {
            begin(kind::SORTED_SET, scores.len());
            for (member, score) in scores {
                write_text(member, &mut out);
                out.extend_from_slice(&score.to_le_bytes());
            }
        }
        Value::Stream(_) => return Err(STREAM),
        Value::Registers(_) => return Err(HYPER_LOG_LOG),
    }
    out.extend_from_slice(&VERSION.to_le_bytes());
    let sum = checksum(&out);
    out.extend_from_slice(&sum.to_le_bytes());
    Ok(out)
}

fn write_len(len: usize, out: &mut Vec<u8>) {
    match len {
        0..0x40 => out.push(len as u8),
        0x40..0x4000 => out.extend_from_slice(&(len as u16 | 0x4000).to_be_bytes()),
        _ => match u32::try_from(len) {
            Ok(len) => {
                out.push(0x80);
                out.extend_from_slice(&len.to_be_bytes());
            }
            Err(_) => {
                out.push(0x81);
                out.extend_from_slice(&(len as u64).to_be_bytes());
            }
        },
    }
}

/// Writes a string, using the integer encoding if it is a 32-bit integer in canonical form.
fn write_text(text: &[u8], out: &mut Vec<u8>) {
    let number = integer(text).and_then(|number| i32::try_from(number).ok());
    let Some(number) = number else {
        write_len(text.len(), out);
        out.extend_from_slice(text);
        return;
    };
    if let Ok(number) = i8::try_from(number) {
        out.push(0xc0);
        out.extend_from_slice(&number.to_le_bytes());
    } else if let Ok(number) = i16::try_from(number) {
        out.push(0xc1);
        out.extend_from_slice(&number.to_le_bytes());
    } else {
        out.push(0xc2);
        out.extend_from_slice(&number.to_le_bytes());
    }
}

/// Decodes `payload`, and returns the value and its size. A small payload can expand to a huge
/// value, so this stops as soon as `memory` has no room for writing what was decoded.
pub(super) fn read(payload: &[u8], memory: &Memory) -> Result<(Value, usize), ErrorReply> {
    let wrong = ErrorReply::from_static("ERR DUMP payload version or checksum are wrong");
    let body = payload.len().checked_sub(FOOTER).ok_or(wrong.clone())?;
    let (body, mut footer) = payload.split_at(body);
    let version = take_u16(&mut footer);
    let sum = checksum(&payload[..payload.len() - 8]).to_le_bytes();
    if version.is_none_or(|version| version > LAST_VERSION) || footer != sum {
        return Err(wrong);
    }
    if body
        .first()
        .is_some_and(|kind| kind::STREAMS.contains(kind))
    {
        return Err(STREAM);
    }
    let mut decoder = Decoder::new(body, memory);
    let value = decoder.value();
    decoder.room?;
    let value = value.ok_or(BAD_FORMAT)?;
    match decoder.rest {
        [] if matches!(&value, Value::Text(text) if text.starts_with(b"HYLL\0") || text.starts_with(b"HYLL\x01")) => {
            Err(HYPER_LOG_LOG)
        }
        [] => Ok((value, decoder.decoded.size())),
        _ => Err(BAD_FORMAT),
    }
}

fn take<'a>(from: &mut &'a [u8], len: usize) -> Option<&'a [u8]> {
    let (taken, rest) = from.split_at_checked(len)?;
    *from = rest;
    Some(taken)
}

fn take_byte(from: &mut &[u8]) -> Option<u8> {
    take(from, 1).map(|taken| taken[0])
}

fn take_u16(from: &mut &[u8]) -> Option<u16> {
    take(from, 2)?.try_into().ok().map(u16::from_le_bytes)
}

/// Reads a signed little-endian integer of `len` bytes.
fn take_integer(from: &mut &[u8], len: usize) -> Option<i64> {
    let taken = take(from, len)?;
    let number = taken
        .iter()
        .rev()
        .fold(0, |number, byte| number << 8 | i64::from(*byte));
    let unused = 64 - 8 * len as u32;
    Some(number << unused >> unused)
}

fn text_of(number: i64) -> Vec<u8> {
    number.to_string().into_bytes()
}

/// Receives the elements of a packed encoding. Returns `None` to stop decoding.
type Push<'p> = &'p mut dyn FnMut(Vec<u8>) -> Option<()>;
/// Decodes a packed encoding.
type Unpack = fn(&[u8], Push<'_>) -> Option<()>;

/// A decoder for one serialized value.
struct Decoder<'a> {
    rest: &'a [u8],
    /// Remaining budget for decompressed bytes, since a small input can expand to a huge output.
    budget: usize,
    memory: &'a Memory,
    decoded: Meter,
    /// The outcome of the last reservation.
    room: Result<(), NoRoom>,
}

impl<'a> Decoder<'a> {
    fn new(body: &'a [u8], memory: &'a Memory) -> Self {
        Self {
            rest: body,
            budget: MAX_STRING,
            memory,
            decoded: Meter::for_write(),
            room: Ok(()),
        }
    }

    /// Reserves memory for `bytes` more of the value.
    fn reserve(&mut self, bytes: usize) -> Option<()> {
        self.room = self.decoded.add(self.memory, bytes);
        self.room.ok()
    }

    /// Reads a string, and splits it into elements with `unpack`.
    fn packed(&mut self, unpack: Unpack) -> Option<Vec<Vec<u8>>> {
        let mut elements = Vec::new();
        unpack(&self.text()?, &mut |element| {
            self.reserve(ELEMENT_OVERHEAD)?;
            elements.push(element);
            Some(())
        })?;
        Some(elements)
    }

    fn value(&mut self) -> Option<Value> {
        Some(match take_byte(&mut self.rest)? {
            kind::STRING => Value::Text(self.text()?),
            kind::LIST => list(self.texts(1)?)?,
            kind::SET => set(self.texts(1)?)?,
            kind::HASH => hash(self.texts(2)?)?,
            kind::SORTED_SET_OF_TEXT => {
                let len = self.len()?;
                let mut scores = Vec::new();
                for _ in 0..len {
                    scores.push((self.text()?, self.score_as_text()?));
                }
                sorted_set(scores)?
            }
            kind::SORTED_SET => {
                let len = self.len()?;
                let mut scores = Vec::new();
                for _ in 0..len {
                    let member = self.text()?;
                    let score = take(&mut self.rest, 8)?.try_into().ok()?;
                    scores.push((member, f64::from_le_bytes(score)));
                }
                sorted_set(scores)?
            }
            kind::SET_INTEGERS => {
                let packed = self.text()?;
                let mut rest = &packed[..];
                let size = usize::try_from(take_integer(&mut rest, 4)?).ok()?;
                take(&mut rest, 4)?;
                if ![2, 4, 8].contains(&size) {
                    return None;
                }
                let mut members = Vec::new();
                while !rest.is_empty() {
                    self.reserve(ELEMENT_OVERHEAD)?;
                    members.push(text_of(take_integer(&mut rest, size)?));
                }
                set(members)?
            }
            kind::LIST_ZIPLIST => list(self.packed(ziplist)?)?,
            kind::HASH_ZIPLIST => hash(self.packed(ziplist)?)?,
            kind::SORTED_SET_ZIPLIST => sorted_set(scored(self.packed(ziplist)?)?)?,
            kind::SET_LISTPACK => set(self.packed(listpack)?)?,
            kind::HASH_LISTPACK => hash(self.packed(listpack)?)?,
            kind::SORTED_SET_LISTPACK => sorted_set(scored(self.packed(listpack)?)?)?,
            kind::LIST_OF_ZIPLISTS => {
                let len = self.len()?;
                let mut items = Vec::new();
                for _ in 0..len {
                    items.extend(self.packed(ziplist)?);
                }
                list(items)?
            }
            kind::LIST_OF_LISTPACKS => {
                let len = self.len()?;
                let mut items = Vec::new();
                for _ in 0..len {
                    // A large element is stored as a plain node instead of in a listpack.
                    match self.len()? {
                        1 => items.push(self.text()?),
                        2 => items.extend(self.packed(listpack)?),
                        _ => return None,
                    }
                }
                list(items)?
            }
            _ => return None,
        })
    }

    fn len(&mut self) -> Option<usize> {
        self.len_or_form()?.ok()
    }

    /// Reads a length prefix. Returns `Ok` with a length, or `Err` with the ID of a special string
    /// encoding.
    fn len_or_form(&mut self) -> Option<Result<usize, u8>> {
        let first = take_byte(&mut self.rest)?;
        let low = usize::from(first & 0x3f);
        let len = |bytes: &[u8]| {
            let bytes = bytes.iter();
            bytes.fold(0, |len, byte| len << 8 | usize::from(*byte))
        };
        Some(Ok(match (first >> 6, first) {
            (0, _) => low,
            (1, _) => low << 8 | usize::from(take_byte(&mut self.rest)?),
            (_, 0x80) => len(take(&mut self.rest, 4)?),
            (_, 0x81) => len(take(&mut self.rest, 8)?),
            (3, _) => return Some(Err(first & 0x3f)),
            _ => return None,
        }))
    }

    fn text(&mut self) -> Option<Vec<u8>> {
        self.reserve(ELEMENT_OVERHEAD)?;
        match self.len_or_form()? {
            Ok(len) => {
                let text = take(&mut self.rest, len)?;
                self.reserve(len)?;
                Some(text.to_vec())
            }
            Err(form @ 0..=2) => take_integer(&mut self.rest, 1 << form).map(text_of),
            Err(3) => {
                let (packed, len) = (self.len()?, self.len()?);
                self.budget = self.budget.checked_sub(len)?;
                self.reserve(len)?;
                decompress_lzf(take(&mut self.rest, packed)?, len)
            }
            Err(_) => None,
        }
    }

    /// Reads an element count, followed by `each` strings per element.
    fn texts(&mut self, each: usize) -> Option<Vec<Vec<u8>>> {
        let len = self.len()?.checked_mul(each)?;
        let mut texts = Vec::new();
        for _ in 0..len {
            texts.push(self.text()?);
        }
        Some(texts)
    }

    fn score_as_text(&mut self) -> Option<f64> {
        Some(match take_byte(&mut self.rest)? {
            253 => f64::NAN,
            254 => f64::INFINITY,
            255 => f64::NEG_INFINITY,
            len => float(take(&mut self.rest, len.into())?)?,
        })
    }
}

/// Decompresses LZF data, which must expand to exactly `len` bytes.
fn decompress_lzf(mut packed: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while let Some(first) = take_byte(&mut packed) {
        if first < 0x20 {
            out.extend_from_slice(take(&mut packed, usize::from(first) + 1)?);
        } else {
            let mut count = usize::from(first >> 5) + 2;
            if count == 9 {
                count += usize::from(take_byte(&mut packed)?);
            }
            let back = usize::from(first & 0x1f) << 8 | usize::from(take_byte(&mut packed)?);
            let start = out.len().checked_sub(back + 1)?;
            // Copy byte by byte, because a back reference may overlap its own output.
            for at in start..start + count {
                out.push(out[at]);
            }
        }
        if out.len() > len {
            return None;
        }
    }
    (out.len() == len).then_some(out)
}

/// Decodes a listpack, the packed encoding of Redis 7.
fn listpack(packed: &[u8], push: Push<'_>) -> Option<()> {
    const HEADER_LEN: usize = 6;
    let mut rest = packed.get(HEADER_LEN..)?;
    loop {
        let before = rest.len();
        let first = take_byte(&mut rest)?;
        let mut long = |bits: u8| {
            let low = usize::from(first & ((1 << bits) - 1));
            Some(low << 8 | usize::from(take_byte(&mut rest)?))
        };
        let element = match first {
            0xff => return rest.is_empty().then_some(()),
            0..0x80 => text_of(first.into()),
            0x80..0xc0 => take(&mut rest, usize::from(first & 0x3f))?.to_vec(),
            0xc0..0xe0 => {
                let number = long(5)? as i64;
                text_of(number - if number >= 0x1000 { 0x2000 } else { 0 })
            }
            0xe0..0xf0 => {
                let len = long(4)?;
                take(&mut rest, len)?.to_vec()
            }
            0xf0 => {
                let len = take(&mut rest, 4)?.try_into().ok()?;
                take(&mut rest, u32::from_le_bytes(len) as usize)?.to_vec()
            }
            0xf1..0xf4 => text_of(take_integer(&mut rest, usize::from(first - 0xef))?),
            0xf4 => text_of(take_integer(&mut rest, 8)?),
            _ => return None,
        };
        push(element)?;
        // Skip the trailing length field, which exists for backward traversal.
        let len = before - rest.len();
        let limits = [0x7f, 0x3ffe, 0x1f_fffe, 0x0fff_fffe];
        take(
            &mut rest,
            1 + limits.iter().filter(|limit| len > **limit).count(),
        )?;
    }
}

/// Decodes a ziplist, the packed encoding used before Redis 7.
fn ziplist(packed: &[u8], push: Push<'_>) -> Option<()> {
    const HEADER_LEN: usize = 10;
    let mut rest = packed.get(HEADER_LEN..)?;
    loop {
        // Skip the length of the previous entry.
        match take_byte(&mut rest)? {
            0xff => return rest.is_empty().then_some(()),
            0xfe => _ = take(&mut rest, 4)?,
            _ => {}
        }
        let first = take_byte(&mut rest)?;
        push(match first {
            0..0x40 => take(&mut rest, first.into())?.to_vec(),
            0x40..0x80 => {
                let len = usize::from(first & 0x3f) << 8 | usize::from(take_byte(&mut rest)?);
                take(&mut rest, len)?.to_vec()
            }
            0x80 => {
                let len = take(&mut rest, 4)?.try_into().ok()?;
                take(&mut rest, u32::from_be_bytes(len) as usize)?.to_vec()
            }
            0xc0 => text_of(take_integer(&mut rest, 2)?),
            0xd0 => text_of(take_integer(&mut rest, 4)?),
            0xe0 => text_of(take_integer(&mut rest, 8)?),
            0xf0 => text_of(take_integer(&mut rest, 3)?),
            0xfe => text_of(take_integer(&mut rest, 1)?),
            0xf1..=0xfd => text_of(i64::from(first & 0x0f) - 1),
            _ => return None,
        })?;
    }
}

fn list(items: Vec<Vec<u8>>) -> Option<Value> {
    let items: Vec<Blob> = items.into_iter().map(Blob).collect();
    (!items.is_empty()).then_some(Value::List(items))
}

fn set(members: Vec<Vec<u8>>) -> Option<Value> {
    (!members.is_empty()).then_some(Value::Set(members))
}

fn hash(texts: Vec<Vec<u8>>) -> Option<Value> {
    let fields = pairs(texts)?;
    (!fields.is_empty()).then_some(Value::Hash(fields))
}

fn scored(texts: Vec<Vec<u8>>) -> Option<Vec<(Vec<u8>, f64)>> {
    let scores = pairs(texts)?.into_iter();
    scores
        .map(|(member, score)| Some((member, float(&score)?)))
        .collect()
}

fn sorted_set(scores: Vec<(Vec<u8>, f64)>) -> Option<Value> {
    let is_valid = !scores.is_empty() && scores.iter().all(|(_, score)| !score.is_nan());
    is_valid.then_some(Value::Scores(scores))
}

fn pairs(texts: Vec<Vec<u8>>) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut texts = texts.into_iter();
    let mut pairs = Vec::new();
    while let Some(first) = texts.next() {
        pairs.push((first, texts.next()?));
    }
    Some(pairs)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(payload: &[u8]) -> Result<Value, ErrorReply> {
        super::read(payload, &Memory::default()).map(|(value, _)| value)
    }

    fn with_footer(body: &[u8]) -> Vec<u8> {
        let mut payload = [body, &VERSION.to_le_bytes()].concat();
        payload.extend_from_slice(&checksum(&payload).to_le_bytes());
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
        let Value::Hash(fields) = hash else { panic!() };
        let values: Vec<_> = fields.iter().map(|(_, value)| &value[..]).collect();
        let expected = "v -5 4000 30000 8000000 2000000000 9000000000000000000";
        assert_eq!(values.join(&b' '), expected.as_bytes());
        let expected = [(b"a".to_vec(), 1.5), (b"b".to_vec(), 2.0)];
        assert!(matches!(scores, Value::Scores(scores) if scores == expected));
        assert!(matches!(list, Value::List(items) if items.len() == 3));
        let expected = [&b"1"[..], b"2", b"70000"];
        assert!(matches!(integers, Value::Set(members) if members == expected));
        assert!(matches!(text, Value::Text(text) if text == b"ab".repeat(50)));
        // A ziplist, as written by Redis 6.
        let previous = b"\x0a\x13\0\0\0\0\0\0\0\0\0\0\0\x01a\x03\xf2\x02\xfe\xfb\xff";
        let Value::List(items) = read(&with_footer(previous)).unwrap() else {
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
    fn decompressed_size_is_limited() {
        let memory = Memory::default();
        let mut decoder = Decoder::new(b"\xc3\x04\x04\x02abc\xc3\x04\x04\x02abc", &memory);
        decoder.budget = 0;
        assert_eq!(decoder.text(), None);
        let packed = b"\xc3\x04\x03\x02abc\xc3\x04\x03\x02abc";
        (decoder.rest, decoder.budget) = (packed, 5);
        assert_eq!(decoder.text().as_deref(), Some(&b"abc"[..]));
        assert_eq!(decoder.text(), None);
    }
}
