//! Reads a file back.

use std::io;

use crdt_core::codec::{DecodeError, Reader};
use crdt_core::kernel::{DotStore, StoreParts, Unit};
use crdt_core::{Context, Dot, Limits, Name, VersionVector};

use crate::disk::record::{FORMAT, HEAD, Mark, Record, check, head};
use crate::disk::snapshot::{DiskSnapshot, Leaps};
use crate::disk::tail::Tail;
use crate::keyspace::fingerprint::Hashes;
use crate::keyspace::key_space::KeySpace;
use crate::{ClusterId, NodeId};

/// The node wrote these values, and took them from others, under limits that may have been greater then.
const LIMITS: Limits = Limits {
    element: usize::MAX,
    payload: usize::MAX,
    depth: 1024,
};
/// Bytes that are read at one time to look for records behind a wrong one.
const WINDOW: usize = 1024 * 1024;

/// A state that was read back, for [`Replica::resume`](crate::Replica::resume).
#[derive(Debug)]
pub struct Restored {
    pub(crate) keys: KeySpace,
    /// It has everything that the node ever acknowledged.
    pub(crate) votes: bool,
    /// It would have a vote, but the file's last commit was dropped and may have been acknowledged.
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

    /// The store.
    pub fn state(&self) -> DotStore {
        self.keys.store().clone()
    }

    /// Number of keys of users, also of those whose deadline has passed.
    pub fn key_count(&self) -> usize {
        self.keys.key_count()
    }

    /// The state, to be written to other files.
    pub fn snapshot(&self) -> DiskSnapshot {
        DiskSnapshot {
            snapshot: self.keys.freeze(),
            fingerprint: self.keys.fingerprint(),
            // No process has it, so no commit follows on it.
            leaps: Leaps { nonce: 0, count: 0 },
            votes: false,
            replaced: Vec::new(),
        }
    }

    /// The same state, for a cluster of another name: the sums over it depend on that.
    pub fn for_cluster(&self, cluster: &ClusterId) -> Self {
        Self {
            keys: KeySpace::restore(self.state(), Hashes::new(cluster)),
            votes: false,
            is_in_doubt: false,
        }
    }
}

/// A file of a store as it was found.
#[derive(Debug)]
#[non_exhaustive]
pub struct DiskFile {
    /// The cluster that it is of.
    pub cluster: ClusterId,
    /// The node that it is of.
    pub node: NodeId,
    /// Its format.
    pub format: u64,
    /// Where the last whole commit ends. Bytes behind it are a commit that is being written or was cut off by a crash,
    /// unless the file is damaged.
    pub end: u64,
    /// The bytes behind the last whole commit are no torn tail: whole records of the file follow.
    pub is_damaged: bool,
    /// The state at the last whole commit.
    pub restored: Restored,
    pub(crate) mark: Mark,
    /// Where the base ends.
    pub(crate) base: u64,
    /// Where a vote behind the last commit begins.
    pub(crate) vote: Option<u64>,
}

impl DiskFile {
    /// Reads a file of any node, and changes nothing. `read` fills a buffer from an offset on, as
    /// [`Files::read`](crate::Files::read) does; `length` are the bytes that count, of a file that may grow meanwhile.
    ///
    /// # Errors
    ///
    /// [`Unread`]: nothing of it can be used.
    pub fn read(
        mut read: impl FnMut(u64, &mut [u8]) -> io::Result<usize>,
        length: u64,
    ) -> Result<Self, Unread> {
        self::read(&mut read, length, None)
    }

    /// Shows each event that was written to a file, also those that were overwritten or collected since, with the path
    /// at which it was: as [`read`](Self::read), up to the last whole record.
    ///
    /// # Errors
    ///
    /// [`Unread`]: it can't be used from there on.
    pub fn each_event(
        mut read: impl FnMut(u64, &mut [u8]) -> io::Result<usize>,
        length: u64,
        visit: &mut dyn FnMut(&[Name], Dot),
    ) -> Result<(), Unread> {
        let damaged = |error: DecodeError| Unread::Damaged(error.to_string());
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
                    return Err(Unread::Format { found });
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

/// Why a file was not read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Unread {
    /// It has no whole base, or its content can't be right.
    #[error("{0}")]
    Damaged(String),
    /// A later version wrote it.
    #[error("it has format {found}, and this version reads {FORMAT} at most")]
    Format {
        /// Its format.
        found: u64,
    },
    /// It is another node's.
    #[error("it is of node {node} of cluster {cluster}")]
    Other {
        /// Its cluster.
        cluster: ClusterId,
        /// Its node.
        node: NodeId,
    },
    /// The system failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Fills a buffer from an offset of a file on. Returns the number of bytes, less than asked for only at the end.
pub(crate) type ReadAt<'f> = &'f mut dyn FnMut(u64, &mut [u8]) -> io::Result<usize>;

/// The records of a file, in order, until one is wrong.
struct Records<'f> {
    read: ReadAt<'f>,
    length: u64,
    at: u64,
    mark: Option<Mark>,
}

impl Records<'_> {
    /// Kind and body of the next record. `None` at the end, or where a record is wrong.
    fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut bytes = [0; HEAD];
        if (self.read)(self.at, &mut bytes)? < HEAD {
            return Ok(None);
        }
        let Some((mark, length, sum)) = head(&bytes, self.mark) else {
            return Ok(None);
        };
        let from = self.at + HEAD as u64;
        // So that a wrong length asks for no memory.
        if length as u64 > self.length.saturating_sub(from) {
            return Ok(None);
        }
        let mut body = vec![0; length];
        let whole = (self.read)(from, &mut body)? == length;
        if !whole || check(mark, self.at, &body) != sum {
            return Ok(None);
        }
        self.mark = Some(mark);
        self.at = from + length as u64;
        Ok(Some(body))
    }

    /// Returns true if a commit and another record follow a wrong one. Each commit is synced before the next begins, so
    /// that is damage; of a single commit a loss of power may leave any part.
    fn has_more_behind(&mut self) -> io::Result<bool> {
        let Some(mark) = self.mark else {
            return Ok(false);
        };
        let (wrong, mut at) = (self.at, self.at + 1);
        let (mut read_to, mut has_commit) = (at, false);
        let mut window = vec![0; WINDOW];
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
                        self.at = wrong;
                        return Ok(true);
                    }
                    has_commit |= matches!(record, Ok(Record::Commit { .. }));
                    read_to = self.at;
                }
            }
            // A mark may stand across two windows.
            at += read.saturating_sub(mark.len() - 1).max(1) as u64;
        }
        self.at = wrong;
        Ok(false)
    }
}

/// The end of a file's content.
struct End {
    at: u64,
    context: Context,
    floor: VersionVector,
    fingerprint: u128,
    vote: Option<u64>,
}

/// Reads a file up to its last whole commit. `whose` are the cluster and the node that it must be of.
pub(crate) fn read(
    read: ReadAt<'_>,
    length: u64,
    whose: Option<(&ClusterId, &NodeId)>,
) -> Result<DiskFile, Unread> {
    let damaged = |what: &dyn std::fmt::Display| Unread::Damaged(what.to_string());
    let mut records = Records {
        read,
        length,
        at: 0,
        mark: None,
    };
    let first = records.next()?;
    let first = first.ok_or_else(|| damaged(&"it has no header"))?;
    let (format, cluster, node) = match Record::read(&first).map_err(|error| damaged(&error))? {
        Record::Header { format: found, .. } if found > FORMAT => {
            return Err(Unread::Format { found });
        }
        Record::Header {
            format,
            cluster,
            node,
        } => (format, cluster.parse(), node.parse()),
        _ => return Err(damaged(&"it has no header")),
    };
    let (Ok(cluster), Ok(node)) = (cluster, node) else {
        return Err(damaged(&"its header names no node"));
    };
    if whose.is_some_and(|own| own != (&cluster, &node)) {
        return Err(Unread::Other { cluster, node });
    }
    let begin = records.at;
    // First how far it is whole: tombstones that were collected by the end need not be kept.
    let (mut end, mut base): (Option<End>, _) = (None, 0);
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
                end = Some(End {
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
    let is_damaged = records.has_more_behind()?;
    let mut end = end.ok_or_else(|| damaged(&"its base is not whole"))?;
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
        return Err(damaged(&"its content has another sum than it had"));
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

fn replay(records: &mut Records<'_>, end: &End) -> Result<DotStore, Unread> {
    let damaged = |what: &dyn std::fmt::Display| Unread::Damaged(what.to_string());
    let (mut parts, mut store): (Option<StoreParts>, Option<DotStore>) = (None, None);
    let mut commit = Unit::default();
    while records.at < end.at {
        // It was whole a moment ago.
        let bytes = records.next()?.ok_or_else(|| damaged(&"it changes"))?;
        match Record::read(&bytes).map_err(|error| damaged(&error))? {
            Record::Begin { context, floor } if parts.is_none() && store.is_none() => {
                parts = Some(StoreParts::new(context, floor));
            }
            Record::Part(part) => {
                let parts = parts.as_mut();
                let parts = parts.ok_or_else(|| damaged(&"a part of no base"))?;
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
                _ => return Err(damaged(&"a commit without a base")),
            },
            Record::Vote if store.is_some() => {}
            _ => return Err(damaged(&"a record in a wrong place")),
        }
    }
    store.ok_or_else(|| damaged(&"its base is not whole"))
}
