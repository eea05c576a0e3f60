//! The RDB format, in which Redis writes `DUMP` payloads and snapshot files.
//!
//! Redis 7.0 and later can read our output. We read the output of Redis 5.0 and later, and of
//! Valkey. A value's type byte decides whether we can read it, because most new RDB versions only
//! add types.
//!
//! The decoder reads from a stream and passes one element at a time to a [`Sink`], so that a value
//! can be larger than the memory of the reader. It never allocates for an announced length.

mod decode;
mod encode;
pub(crate) mod file;
mod input;
mod object;
mod packed;
mod payload;
mod stream;

use std::io;

pub(crate) use self::decode::Sink;
pub(crate) use self::encode::{Version, encode};
pub(crate) use self::object::{
    Builder, Consumer, Delivery, Element, Group, Object, Stream, StreamEnd,
};
pub(crate) use self::payload::{PayloadError, read_payload};
use crate::types::limits::MAX_STRING;

/// Size in bytes of the checksum that ends a payload or a file.
const CHECKSUM_LEN: usize = 8;

/// The type bytes that precede a value.
mod kind {
    pub(super) const STRING: u8 = 0;
    pub(super) const LIST: u8 = 1;
    pub(super) const SET: u8 = 2;
    pub(super) const SORTED_SET_OF_TEXT: u8 = 3;
    pub(super) const HASH: u8 = 4;
    pub(super) const SORTED_SET: u8 = 5;
    pub(super) const MODULE: u8 = 7;
    pub(super) const LIST_ZIPLIST: u8 = 10;
    pub(super) const SET_INTEGERS: u8 = 11;
    pub(super) const SORTED_SET_ZIPLIST: u8 = 12;
    pub(super) const HASH_ZIPLIST: u8 = 13;
    pub(super) const LIST_OF_ZIPLISTS: u8 = 14;
    pub(super) const STREAM: u8 = 15;
    pub(super) const HASH_LISTPACK: u8 = 16;
    pub(super) const SORTED_SET_LISTPACK: u8 = 17;
    pub(super) const LIST_OF_LISTPACKS: u8 = 18;
    pub(super) const STREAM_WITH_COUNTS: u8 = 19;
    pub(super) const SET_LISTPACK: u8 = 20;
    pub(super) const STREAM_WITH_ACTIVE_TIMES: u8 = 21;
    /// The highest type byte that has the same meaning in Redis and Valkey.
    pub(super) const LAST_SHARED: u8 = STREAM_WITH_ACTIVE_TIMES;

    pub(super) const VALKEY_HASH_WITH_TTLS: u8 = 22;

    pub(super) const HASH_WITH_TTLS: u8 = 24;
    pub(super) const HASH_LISTPACK_WITH_TTLS: u8 = 25;
    pub(super) const STREAM_WITH_PRODUCERS: u8 = 26;
    pub(super) const STREAM_WITH_RELEASES: u8 = 27;
    pub(super) const ARRAY: u8 = 28;
    /// Marks metadata that Redis modules attached to a key. The key's actual type byte follows the
    /// metadata.
    pub(super) const KEY_METADATA: u8 = 243;
}

/// The server that wrote the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dialect {
    Redis,
    Valkey,
}

/// An error after which the rest of the input can't be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FormatError {
    #[error("the file is truncated: copy or download it again")]
    Truncated,
    #[error("the file is damaged ({0}): copy or download it again")]
    Damaged(&'static str),
    #[error(
        "not an RDB file: it must start with REDIS or VALKEY, so unpack it if it is compressed"
    )]
    NotRdb,
    #[error(
        "unknown RDB type {0}: the data is damaged, or uses a feature of a newer server than Redis \
         8.8 or Valkey 9.1"
    )]
    UnknownType(u8),
    #[error("{0}")]
    Io(io::Error),
}

/// The reason why a well-formed value can't be stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("hashes with field TTLs are not supported: remove the TTLs with HPERSIST")]
    FieldTtls,
    #[error("values of the module type {0} are not supported")]
    Module(String),
    #[error("arrays are not supported")]
    Array,
    #[error("a string of {0} bytes is too long, the maximum is {MAX_STRING}")]
    TooLong(u64),
    #[error("too many {0}, the maximum is {1}")]
    TooMany(&'static str, usize),
}

/// Updates the running CRC-64/Jones checksum `sum` with `bytes`.
fn checksum(sum: u64, bytes: &[u8]) -> u64 {
    static TABLE: [u64; 256] = {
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
    bytes.iter().fold(sum, |sum, byte| {
        TABLE[usize::from(sum as u8 ^ byte)] ^ sum >> 8
    })
}
