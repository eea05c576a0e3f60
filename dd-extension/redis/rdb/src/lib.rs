//! The RDB format, in which Redis writes `DUMP` payloads and snapshot files.
//!
//! This crate is internal and has no stable API. Use it through `dd_extension::redis`.
//!
//! Redis 7.0 and later can read our output. We read the output of Redis 5.0 and later, and of
//! Valkey. A value's type byte decides whether we can read it, because most new RDB versions only
//! add types.
//!
//! The decoder reads from a stream and passes one element at a time to a [`Sink`], so that a value
//! can be larger than the memory of the reader. It never allocates for an announced length.

mod decode;
mod encode;
mod file;
mod input;
mod object;
mod output;
mod packed;
mod payload;
mod stream;
mod writer;

use std::io;

use dd_redis_types::limits::MAX_STRING;

pub use self::decode::Sink;
pub use self::encode::{Encoder, encode, payload};
pub use self::file::{Key, Origin, Snapshot};
pub use self::object::{Builder, Consumer, Delivery, Element, Group, Object, Stream, StreamEnd};
pub use self::output::{Output, Version};
pub use self::packed::is_portable_field;
pub use self::payload::{PayloadError, read_payload};
pub use self::writer::SnapshotWriter;

/// Size in bytes of the checksum that ends a payload or a file.
const CHECKSUM_LEN: usize = 8;

/// The advice for someone who has an append-only file.
pub const HOW_TO_GET_A_SNAPSHOT: &str =
    "fetch a snapshot from the running server with `redis-cli --rdb dump.rdb`";

/// The type bytes that precede a value.
mod kind {
    pub(crate) const STRING: u8 = 0;
    pub(crate) const LIST: u8 = 1;
    pub(crate) const SET: u8 = 2;
    pub(crate) const SORTED_SET_OF_TEXT: u8 = 3;
    pub(crate) const HASH: u8 = 4;
    pub(crate) const SORTED_SET: u8 = 5;
    pub(crate) const MODULE: u8 = 7;
    pub(crate) const LIST_ZIPLIST: u8 = 10;
    pub(crate) const SET_INTEGERS: u8 = 11;
    pub(crate) const SORTED_SET_ZIPLIST: u8 = 12;
    pub(crate) const HASH_ZIPLIST: u8 = 13;
    pub(crate) const LIST_OF_ZIPLISTS: u8 = 14;
    pub(crate) const STREAM: u8 = 15;
    pub(crate) const HASH_LISTPACK: u8 = 16;
    pub(crate) const SORTED_SET_LISTPACK: u8 = 17;
    pub(crate) const LIST_OF_LISTPACKS: u8 = 18;
    pub(crate) const STREAM_WITH_COUNTS: u8 = 19;
    pub(crate) const SET_LISTPACK: u8 = 20;
    pub(crate) const STREAM_WITH_ACTIVE_TIMES: u8 = 21;
    /// The highest type byte that has the same meaning in Redis and Valkey.
    pub(crate) const LAST_SHARED: u8 = STREAM_WITH_ACTIVE_TIMES;

    pub(crate) const VALKEY_HASH_WITH_TTLS: u8 = 22;

    pub(crate) const HASH_WITH_TTLS: u8 = 24;
    pub(crate) const HASH_LISTPACK_WITH_TTLS: u8 = 25;
    pub(crate) const STREAM_WITH_PRODUCERS: u8 = 26;
    pub(crate) const STREAM_WITH_RELEASES: u8 = 27;
    pub(crate) const ARRAY: u8 = 28;
    pub(crate) const KEYDB_CRON_JOB: u8 = 64;
    /// Marks metadata that Redis modules attached to a key. The key's actual type byte follows the
    /// metadata.
    pub(crate) const KEY_METADATA: u8 = 243;
}

/// The server that wrote the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dialect {
    Redis,
    Valkey,
}

/// An error after which the rest of the input can't be read.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// The input ends in the middle of a record.
    #[error("the file is truncated: copy or download it again")]
    Truncated,
    /// The input is malformed, in the way described.
    #[error("the file is damaged ({0}): copy or download it again")]
    Damaged(&'static str),
    /// The input does not start with an RDB header.
    #[error(
        "not an RDB file: it must start with REDIS or VALKEY, so unpack it if it is compressed"
    )]
    NotRdb,
    /// The input consists of commands, or continues with them after a snapshot.
    #[error("this is an append-only file, not a snapshot: {HOW_TO_GET_A_SNAPSHOT}")]
    AppendOnly,
    /// A value has a type byte that we can't read or skip.
    #[error("{}", describe_type(*.0))]
    UnknownType(u8),
    /// Reading the input failed.
    #[error("{0}")]
    Io(io::Error),
}

/// Explains the unsupported type or opcode `byte`.
fn describe_type(byte: u8) -> String {
    let what = match byte {
        6 | 22 | 23 | 246 => {
            "an encoding of a Redis release candidate, or of Dragonfly's field TTLs: load the data \
             into a stable Redis or Valkey, and save it again"
        }
        9 => "a zipmap, as Redis 2.4 wrote: load the data into a newer Redis, and save it again",
        30..=37 => {
            "Dragonfly's encoding of JSON, member TTLs or a filter, or a type of a newer server: \
             delete such keys, and save the data again"
        }
        100..=102 => "an extension of Redis Enterprise: copy the keys with RedisShake",
        200..=240 => "part of Dragonfly's own snapshot format: save the data with SAVE RDB",
        _ => {
            return format!(
                "unknown RDB type {byte}: the data is damaged, or uses a feature of a newer server \
                 than Redis 8.8 or Valkey 9.1"
            );
        }
    };
    format!("unsupported RDB type {byte}, which is {what}")
}

/// The reason why a well-formed value can't be stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The value is a hash whose fields have TTLs.
    #[error("hashes with field TTLs are not supported: remove the TTLs with HPERSIST")]
    FieldTtls,
    /// The value belongs to the Redis module with this type name.
    #[error("values of the module type {0} are not supported")]
    Module(String),
    /// The value is an array.
    #[error("arrays are not supported")]
    Array,
    /// The value is a job that `KEYDB.CRON` created.
    #[error("KeyDB's cron jobs are not supported")]
    CronJob,
    /// The value contains a string of this many bytes.
    #[error("a string of {0} bytes is too long, the maximum is {MAX_STRING}")]
    TooLong(u64),
    /// The value has more of the named parts than the given maximum.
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
