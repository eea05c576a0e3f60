//! The on-disk record format. A file holds a snapshot followed by a write-ahead log of commits.
//!
//! ```text
//! file   = header begin part* commit vote?  (unit* commit vote?)*
//! record = mark length check kind body
//!
//! header = 1 format cluster node        the first record
//! begin  = 2 context floor              starts the snapshot
//! part   = 3 unit                       a key range of the snapshot
//! unit   = 4 unit                       part of a commit: events not yet in the file
//! commit = 5 context floor fingerprint  makes all preceding records valid
//! vote   = 6                            follows a commit: unless another commit follows, the
//!                                       file has everything that the node ever acknowledged
//!
//! commit = 7 context floor fingerprint sum
//! ```
//!
//! The second form of a commit omits the seals from its context. They are those of the preceding
//! commit, and `sum` is their sum as 8 bytes. 0.1.4 reads that form, and 0.1.3 takes it for damage.
//!
//! * `mark`: 4 random bytes, the same in every record of a file.
//! * `length`: the length of `kind` and `body`, as 4 little-endian bytes.
//! * `check`: the XXH3-64 of `kind` and `body`, seeded with the mark and the record's offset, as 8
//!   little-endian bytes.
//!
//! Numbers, strings, contexts, floors and units use the same encoding as in frames.

use crdt_core::Context;
use crdt_core::kernel::VersionVector;
use crdt_core::kernel::codec::{DecodeError, Reader, Writer};
use dd_gossip_types::{ClusterId, NodeId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::error::DiskError;

/// Maximum size in bytes of a record's kind and body, limited by the 4-byte length field.
pub(crate) const MAX_RECORD: usize = u32::MAX as usize;

/// The format that this version writes, and the newest that it can read.
pub(crate) const FORMAT: u64 = 1;
/// Size in bytes of a record's head: mark, length and checksum.
pub(crate) const HEAD_LEN: usize = 16;

const HEADER: u8 = 1;
const BEGIN: u8 = 2;
pub(super) const PART: u8 = 3;
const UNIT: u8 = 4;
const COMMIT: u8 = 5;
const VOTE: u8 = 6;
const SHORT_COMMIT: u8 = 7;

/// Random bytes repeated in every record of a file, to distinguish records from other files.
pub(crate) type FileMarker = [u8; 4];

/// The content of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record<'b> {
    Header {
        format: u64,
        cluster: String,
        node: String,
    },
    Begin {
        context: Context,
        floor: VersionVector,
    },
    /// An encoded part of the snapshot.
    Part(&'b [u8]),
    /// One encoded delta (`Unit`) of a commit.
    Unit(&'b [u8]),
    Commit {
        context: Context,
        floor: VersionVector,
        fingerprint: u128,
        /// The sum of the seals, if `context` omits them. See [`restore_seals`].
        omitted_seals: Option<u64>,
    },
    /// Marks the file as containing every write that the node ever acknowledged. The marker only
    /// applies if no commit follows it.
    Vote,
}

impl Record<'_> {
    pub(crate) fn header(cluster: &ClusterId, node: &NodeId) -> Self {
        Self::Header {
            format: FORMAT,
            cluster: cluster.as_str().to_owned(),
            node: node.as_str().to_owned(),
        }
    }

    /// Encodes the record for file offset `at`.
    ///
    /// Fails if the record is larger than `max`, which is [`MAX_RECORD`] except in tests. Without
    /// this check, an unreadable file could replace an intact one.
    pub(crate) fn to_bytes(
        &self,
        mark: FileMarker,
        at: u64,
        max: usize,
    ) -> Result<Vec<u8>, DiskError> {
        /// Typical size in bytes of a commit record in a small cluster.
        const TYPICAL_SIZE: usize = 256;
        let mut w = Writer::with_room(match self {
            Self::Part(bytes) | Self::Unit(bytes) => HEAD_LEN + 1 + bytes.len(),
            _ => TYPICAL_SIZE,
        });
        w.raw(&[0; HEAD_LEN]);
        match self {
            Self::Header {
                format,
                cluster,
                node,
            } => {
                w.byte(HEADER);
                w.varint(*format);
                w.bytes(cluster.as_bytes());
                w.bytes(node.as_bytes());
            }
            Self::Begin { context, floor } => {
                w.byte(BEGIN);
                context.encode(&mut w);
                floor.encode(&mut w);
            }
            Self::Part(bytes) | Self::Unit(bytes) => {
                let is_part = matches!(self, Self::Part(_));
                w.byte(if is_part { PART } else { UNIT });
                w.raw(bytes);
            }
            Self::Commit {
                context,
                floor,
                fingerprint,
                omitted_seals,
            } => {
                w.byte(omitted_seals.map_or(COMMIT, |_| SHORT_COMMIT));
                context.encode(&mut w);
                floor.encode(&mut w);
                w.raw(&fingerprint.to_be_bytes());
                if let Some(sum) = omitted_seals {
                    w.raw(&sum.to_be_bytes());
                }
            }
            Self::Vote => w.byte(VOTE),
        }
        let mut out = w.finish();
        let (head, body) = out.split_at_mut(HEAD_LEN);
        head.copy_from_slice(&encode_head(
            mark,
            body.len(),
            checksum_of(mark, at, body),
            max,
        )?);
        Ok(out)
    }

    /// Decodes a record from its kind and body.
    pub(crate) fn read(bytes: &[u8]) -> Result<Record<'_>, DecodeError> {
        let (kind, body) = bytes.split_first().ok_or(DecodeError::Truncated)?;
        let mut r = Reader::new(body);
        let record = match *kind {
            HEADER => {
                let format = r.varint()?;
                if format > FORMAT {
                    // The rest of the header is in a newer format, so don't parse it.
                    let (cluster, node) = Default::default();
                    return Ok(Record::Header {
                        format,
                        cluster,
                        node,
                    });
                }
                let mut text = || {
                    let text = core::str::from_utf8(r.bytes()?);
                    text.map(str::to_owned)
                        .map_err(|_| DecodeError::Invalid("name"))
                };
                Record::Header {
                    format,
                    cluster: text()?,
                    node: text()?,
                }
            }
            BEGIN => Record::Begin {
                context: Context::decode(&mut r)?,
                floor: VersionVector::decode(&mut r)?,
            },
            PART => return Ok(Record::Part(body)),
            UNIT => return Ok(Record::Unit(body)),
            COMMIT | SHORT_COMMIT => Record::Commit {
                context: Context::decode(&mut r)?,
                floor: VersionVector::decode(&mut r)?,
                fingerprint: u128::from_be_bytes(r.array()?),
                omitted_seals: match *kind {
                    SHORT_COMMIT => Some(u64::from_be_bytes(r.array()?)),
                    _ => None,
                },
            },
            VOTE => Record::Vote,
            _ => return Err(DecodeError::Invalid("record kind")),
        };
        r.finish()?;
        Ok(record)
    }
}

/// Returns the `context` of a commit with its seals. If it omits them, they are those of the
/// `previous` commit's context, which must have the sum `omitted_seals`.
pub(crate) fn restore_seals(
    context: Context,
    omitted_seals: Option<u64>,
    previous: Option<&Context>,
) -> Result<Context, DecodeError> {
    let Some(sum) = omitted_seals else {
        return Ok(context);
    };
    previous
        .filter(|previous| previous.seals().sum() == sum && context.seals().is_empty())
        .map(|previous| context.with_seals_of(previous))
        .ok_or(DecodeError::Invalid("sum of the seals"))
}

/// Parses a record's head into mark, length and checksum. Returns `None` if the mark differs from
/// `mark` or the length is zero.
pub(crate) fn head(
    bytes: &[u8; HEAD_LEN],
    mark: Option<FileMarker>,
) -> Option<(FileMarker, usize, u64)> {
    let [a, b, c, d, l0, l1, l2, l3, checksum @ ..] = *bytes;
    let found = [a, b, c, d];
    let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
    let fits = mark.is_none_or(|mark| mark == found) && length > 0;
    fits.then_some((found, length, u64::from_le_bytes(checksum)))
}

/// Computes the checksum of the kind and body of the record at offset `at`.
pub(crate) fn checksum_of(mark: FileMarker, at: u64, body: &[u8]) -> u64 {
    xxh3_64_with_seed(body, checksum_seed(mark, at))
}

pub(super) fn checksum_seed(mark: FileMarker, at: u64) -> u64 {
    (u64::from(u32::from_le_bytes(mark)) << 32) ^ at
}

/// Encodes the head of a record whose kind and body take `bytes`. Fails if that exceeds `max`.
pub(super) fn encode_head(
    mark: FileMarker,
    bytes: usize,
    checksum: u64,
    max: usize,
) -> Result<[u8; HEAD_LEN], DiskError> {
    let length = u32::try_from(bytes).ok().filter(|_| bytes <= max);
    let length = length.ok_or(DiskError::TooLarge { bytes, max })?;
    let mut head = [0; HEAD_LEN];
    let (field, rest) = head.split_at_mut(mark.len());
    field.copy_from_slice(&mark);
    let (field, rest) = rest.split_at_mut(size_of_val(&length));
    field.copy_from_slice(&length.to_le_bytes());
    rest.copy_from_slice(&checksum.to_le_bytes());
    Ok(head)
}
