//! Reads a data file and recovers the state at its last complete commit.

use std::io;

use crdt_core::codec::{DecodeError, Reader};
use crdt_core::kernel::{DotStore, StoreParts, Unit};
use crdt_core::{Context, Dot, Limits, Name, VersionVector};

use crate::disk::record::{FORMAT, FileMarker, HEAD_LEN, Record, checksum_of, head};
use crate::disk::snapshot::{DiskSnapshot, RewriteEpoch};
use crate::disk::tail::Tail;
use crate::keyspace::fingerprint::Hashes;
use crate::keyspace::key_space::KeySpace;
use crate::{ClusterId, NodeId};

/// Permissive decoding limits. The stored values may have been written or received under higher
/// limits than the current ones.
const LIMITS: Limits = Limits {
    element: usize::MAX,
    payload: usize::MAX,
    depth: 1024,
};
/// Read size in bytes when scanning for valid records after an invalid one.
const SCAN_WINDOW: usize = 1024 * 1024;

/// State recovered from disk, for [`Replica::resume`](crate::Replica::resume).
#[derive(Debug)]
pub struct Restored {
    pub(crate) keys: KeySpace,
    /// Whether the state includes everything that the node ever acknowledged.
    pub(crate) votes: bool,
    /// Whether the node lost its quorum vote because the file's last commit was dropped and may
    /// have been acknowledged.
    pub(crate) is_in_doubt: bool,
}

impl Restored {
    /// Returns the same state for a node that may have acknowledged more than it contains. The
    /// node has to catch up before it votes.
    #[must_use]
    pub fn without_vote(self) -> Self {
        Self {
            votes: false,
            is_in_doubt: false,
            ..self
        }
    }

    /// Returns a copy of the store.
    pub fn state(&self) -> DotStore {
        self.keys.store().clone()
    }

    /// Returns the number of user keys, including expired ones.
    pub fn key_count(&self) -> usize {
        self.keys.key_count()
    }

    /// Returns a snapshot of the state, for writing to other files.
    pub fn snapshot(&self) -> DiskSnapshot {
        DiskSnapshot {
            snapshot: self.keys.snapshot(),
            fingerprint: self.keys.fingerprint(),
            // No process owns this snapshot, so no commit can follow it.
            rewrite_epoch: RewriteEpoch { nonce: 0, count: 0 },
            votes: false,
            replaced: Vec::new(),
        }
    }

    /// Returns the same state for a different `cluster`. Fingerprints depend on the cluster name.
    pub fn for_cluster(&self, cluster: &ClusterId) -> Self {
        Self {
            keys: KeySpace::restore(self.state(), Hashes::new(cluster)),
            votes: false,
            is_in_doubt: false,
        }
    }
}

/// The contents and condition of a data file.
#[derive(Debug)]
#[non_exhaustive]
pub struct DiskFile {
    /// The cluster that the file belongs to.
    pub cluster: ClusterId,
    /// The node that the file belongs to.
    pub node: NodeId,
    /// The file's format version.
    pub format: u64,
    /// The end offset of the last complete commit. Unless the file is damaged, any later bytes are
    /// a commit that is still being written or was interrupted by a crash.
    pub end: u64,
    /// Whether the bytes after the last complete commit are damage rather than a torn write, as
    /// shown by valid records further on.
    pub is_damaged: bool,
    /// The state at the last complete commit.
    pub restored: Restored,
    pub(crate) mark: FileMarker,
    /// The end offset of the base snapshot.
    pub(crate) base: u64,
    /// The offset of the vote record after the last commit, if any.
    pub(crate) vote: Option<u64>,
}

impl DiskFile {
    /// Reads any node's data file without modifying it.
    ///
    /// `read` fills a buffer from an offset, like [`Storage::read`](crate::Files::read). Only the
    /// first `length` bytes are used, so the file may grow in the meantime.
    ///
    /// # Errors
    ///
    /// Returns [`ReadError`] if no part of the file is usable.
    pub fn read(
        mut read: impl FnMut(u64, &mut [u8]) -> io::Result<usize>,
        length: u64,
    ) -> Result<Self, ReadError> {
        self::read(&mut read, length, None)
    }

    /// Calls `visit` with the path and dot of every event in a file, up to the last complete
    /// record. This includes events that were later overwritten or garbage-collected.
    ///
    /// `read` and `length` are as for [`read`](Self::read).
    ///
    /// # Errors
    ///
    /// Returns [`ReadError`] if the rest of the file is unusable.
    pub fn each_event(
        mut read: impl FnMut(u64, &mut [u8]) -> io::Result<usize>,
        length: u64,
        visit: &mut dyn FnMut(&[Name], Dot),
    ) -> Result<(), ReadError> {
        let damaged = |error: DecodeError| ReadError::Damaged(error.to_string());
        let mut records = Records {
            read: &mut read,
            length,
            at: 0,
            mark: None,
        };
        let mut parts = None;
        while let Some(bytes) = records.next()? {
            match Record::read(&bytes).map_err(damaged)? {
                Record::Header { format: found, .. } if found > FORMAT => {
                    return Err(ReadError::Format { found });
                }
                Record::Begin { context, floor } => parts = Some(StoreParts::new(context, floor)),
                Record::Part(part) => {
                    let parts = parts.as_mut().ok_or(DecodeError::NotCanonical);
                    let taken = parts.and_then(|parts| parts.take(part, &LIMITS));
                    taken.map_err(damaged)?;
                }
                Record::Unit(unit) => {
                    let unit = read_unit(unit).map_err(damaged)?;
                    for (path, tombstone) in &unit.tombstones {
                        visit(path, tombstone.dot);
                    }
                    for (path, entries) in &unit.adds {
                        entries.iter().for_each(|entry| visit(path, entry.dot));
                    }
                }
                Record::Commit { .. } => {
                    if let Some(base) = parts.take() {
                        base.finish().map_err(damaged)?.each_event(visit);
                    }
                }
                Record::Header { .. } | Record::Vote => {}
            }
        }
        Ok(())
    }
}

fn read_unit(bytes: &[u8]) -> Result<Unit, DecodeError> {
    let mut r = Reader::new(bytes);
    let unit = Unit::decode(&mut r, &LIMITS)?;
    r.finish()?;
    Ok(unit)
}

/// The reason why a file could not be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The base snapshot is incomplete, or the content is invalid.
    #[error("{0}")]
    Damaged(String),
    /// The file was written by a newer version.
    #[error("the file has format {found}, but this version only supports formats up to {FORMAT}")]
    Format {
        /// The file's format version.
        found: u64,
    },
    /// The file belongs to another node.
    #[error("the file belongs to node {node} of cluster {cluster}")]
    Other {
        /// The cluster named in the file.
        cluster: ClusterId,
        /// The node named in the file.
        node: NodeId,
    },
    /// An I/O error occurred.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Fills a buffer from a file offset and returns the bytes read. Reads are only short at the end of
/// the file.
pub(crate) type ReadAt<'f> = &'f mut dyn FnMut(u64, &mut [u8]) -> io::Result<usize>;

/// Reads a file's records in order, stopping at the first invalid one.
struct Records<'f> {
    read: ReadAt<'f>,
    length: u64,
    at: u64,
    mark: Option<FileMarker>,
}

impl Records<'_> {
    /// Returns the next record's kind and body, or `None` at the end or at an invalid record.
    fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut bytes = [0; HEAD_LEN];
        if (self.read)(self.at, &mut bytes)? < HEAD_LEN {
            return Ok(None);
        }
        let Some((mark, length, checksum)) = head(&bytes, self.mark) else {
            return Ok(None);
        };
        let from = self.at + HEAD_LEN as u64;
        // Check before allocating, in case the length is corrupt.
        if length as u64 > self.length.saturating_sub(from) {
            return Ok(None);
        }
        let mut body = vec![0; length];
        let is_complete = (self.read)(from, &mut body)? == length;
        if !is_complete || checksum_of(mark, self.at, &body) != checksum {
            return Ok(None);
        }
        self.mark = Some(mark);
        self.at = from + length as u64;
        Ok(Some(body))
    }

    /// Returns true if the invalid record is followed by a commit and a further record.
    ///
    /// Each commit is fsynced before the next starts, so this indicates damage. A single commit
    /// proves nothing, because a power loss can leave any part of it on disk.
    fn has_later_commit(&mut self) -> io::Result<bool> {
        let Some(mark) = self.mark else {
            return Ok(false);
        };
        let (invalid_at, mut at) = (self.at, self.at + 1);
        let (mut read_to, mut has_commit) = (at, false);
        let mut window = vec![0; SCAN_WINDOW];
        while at < self.length {
            let read = (self.read)(at, &mut window)?;
            for (offset, found) in window[..read].windows(mark.len()).enumerate() {
                let here = at + offset as u64;
                if found != mark || here < read_to {
                    continue;
                }
                self.at = here;
                while let Some(body) = self.next()? {
                    let record = Record::read(&body);
                    // A vote is written with its commit.
                    if has_commit && !matches!(record, Ok(Record::Vote)) {
                        self.at = invalid_at;
                        return Ok(true);
                    }
                    has_commit |= matches!(record, Ok(Record::Commit { .. }));
                    read_to = self.at;
                }
            }
            // Overlap the windows, because a mark may span two of them.
            at += read.saturating_sub(mark.len() - 1).max(1) as u64;
        }
        self.at = invalid_at;
        Ok(false)
    }
}

/// The last complete commit of a file, with its end offset.
struct LastCommit {
    at: u64,
    context: Context,
    floor: VersionVector,
    fingerprint: u128,
    vote: Option<u64>,
}

/// Reads a file up to its last complete commit. `owner` is the expected cluster and node, if any.
pub(crate) fn read(
    read: ReadAt<'_>,
    length: u64,
    owner: Option<(&ClusterId, &NodeId)>,
) -> Result<DiskFile, ReadError> {
    let damaged = |what: &dyn std::fmt::Display| ReadError::Damaged(what.to_string());
    let mut records = Records {
        read,
        length,
        at: 0,
        mark: None,
    };
    let first = records.next()?;
    let first = first.ok_or_else(|| damaged(&"the header is missing"))?;
    let (format, cluster, node) = match Record::read(&first).map_err(|error| damaged(&error))? {
        Record::Header { format: found, .. } if found > FORMAT => {
            return Err(ReadError::Format { found });
        }
        Record::Header {
            format,
            cluster,
            node,
        } => (format, cluster.parse(), node.parse()),
        _ => return Err(damaged(&"the header is missing")),
    };
    let (Ok(cluster), Ok(node)) = (cluster, node) else {
        return Err(damaged(&"the header has an invalid node or cluster name"));
    };
    if owner.is_some_and(|own| own != (&cluster, &node)) {
        return Err(ReadError::Other { cluster, node });
    }
    let begin = records.at;
    // Find the last commit first, so that replay can skip tombstones that were collected by then.
    let (mut end, mut base): (Option<LastCommit>, _) = (None, 0);
    let mut before = begin;
    while let Some(bytes) = records.next()? {
        let at = records.at;
        match Record::read(&bytes).map_err(|error| damaged(&error))? {
            Record::Commit {
                context,
                floor,
                fingerprint,
            } => {
                base = if base == 0 { at } else { base };
                end = Some(LastCommit {
                    at,
                    context,
                    floor,
                    fingerprint,
                    vote: None,
                });
            }
            Record::Vote => {
                if let Some(end) = end.as_mut().filter(|end| end.at == before) {
                    (end.at, end.vote) = (at, Some(before));
                }
            }
            _ => {}
        }
        before = at;
    }
    let is_damaged = records.has_later_commit()?;
    let mut end = end.ok_or_else(|| damaged(&"the snapshot is incomplete"))?;
    let mut tail = Tail {
        read: &mut *records.read,
        mark: records.mark.unwrap_or_default(),
        start: records.at,
        end: length,
    };
    let is_in_doubt = !is_damaged && end.vote.is_some() && tail.looks_damaged()?;
    if let Some(at) = end.vote.take_if(|_| is_damaged || is_in_doubt) {
        // The node may have acknowledged more since. Truncating the file here removes the vote, so
        // a second restart does not regain it.
        end.at = at;
    }
    records.at = begin;
    let store = replay(&mut records, &end)?;
    let keys = KeySpace::restore(store, Hashes::new(&cluster));
    if keys.fingerprint() != end.fingerprint {
        return Err(damaged(&"the content does not match its fingerprint"));
    }
    let mark = records.mark.unwrap_or_default();
    Ok(DiskFile {
        cluster,
        node,
        format,
        end: end.at,
        is_damaged,
        restored: Restored {
            keys,
            votes: end.vote.is_some(),
            is_in_doubt,
        },
        mark,
        base,
        vote: end.vote,
    })
}

fn replay(records: &mut Records<'_>, end: &LastCommit) -> Result<DotStore, ReadError> {
    let damaged = |what: &dyn std::fmt::Display| ReadError::Damaged(what.to_string());
    let (mut parts, mut store): (Option<StoreParts>, Option<DotStore>) = (None, None);
    let mut commit = Unit::default();
    while records.at < end.at {
        // This record was valid in the first pass.
        let bytes = records
            .next()?
            .ok_or_else(|| damaged(&"the file changed while it was being read"))?;
        match Record::read(&bytes).map_err(|error| damaged(&error))? {
            Record::Begin { context, floor } if parts.is_none() && store.is_none() => {
                parts = Some(StoreParts::new(context, floor));
            }
            Record::Part(part) => {
                let parts = parts.as_mut();
                let parts =
                    parts.ok_or_else(|| damaged(&"found a snapshot part outside the snapshot"))?;
                parts.take(part, &LIMITS).map_err(|error| damaged(&error))?;
            }
            Record::Unit(unit) if store.is_some() => {
                commit.extend(read_unit(unit).map_err(|error| damaged(&error))?);
            }
            Record::Commit { context, floor, .. } => match (&mut store, parts.take()) {
                (None, Some(parts)) => {
                    store = Some(parts.finish().map_err(|error| damaged(&error))?);
                }
                (Some(store), None) => {
                    let mut unit = std::mem::take(&mut commit);
                    unit.normalize();
                    store.replay(&unit, (&end.context, &end.floor));
                    store.end_replay(context, floor);
                }
                _ => return Err(damaged(&"found a commit without a snapshot")),
            },
            Record::Vote if store.is_some() => {}
            _ => return Err(damaged(&"found a record out of order")),
        }
    }
    store.ok_or_else(|| damaged(&"the snapshot is incomplete"))
}
