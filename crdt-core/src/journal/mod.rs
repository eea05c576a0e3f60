//! The file of [`Causal::save_changes`](crate::Causal::save_changes): a saved value, followed by
//! records of the changes since.
//!
//! ```text
//! file = frame(a saved value) frame(record)*
//! ```
//!
//! [`frame`] tells a torn append from damage, [`record`] has the contents of a record, and [`cost`]
//! decides when to replace the file. The format is permanent, but that decision is not part of it.

mod cost;
mod frame;
mod record;

use alloc::vec::Vec;

use dd_crdt_encoding::codec::Writer;
use dd_crdt_kernel::DotStore;

use self::cost::Cost;
use self::frame::Frames;
use self::record::{ContextHash, Record, Replay};
use crate::checksummed::Kind;
use crate::collection::Collector;
use crate::context_index::ContextIndex;
use crate::guard::Guard;
use crate::saved_format::LoadError;
use crate::sync::Peers;
use crate::types::shape::Shape;
use crate::untyped::Untyped;
use crate::{Context, VersionVector};

/// The write that brings a value's file up to date. See
/// [`Causal::save_changes`](crate::Causal::save_changes).
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "write this to the file, and then pass it to `mark_saved`"]
pub enum FileWrite {
    /// Add `bytes` to the end of the file.
    Append {
        /// The length that the file must have. If it has another, it is not the file that the value
        /// was loaded from or last saved to, so don't append. Keep a copy of the file or merge it,
        /// because the next write replaces it.
        offset: u64,
        /// One record of changes.
        bytes: Vec<u8>,
    },
    /// Replace the file with these bytes, so that a crash leaves either the old or the new ones.
    Replace(Vec<u8>),
}

impl FileWrite {
    /// Returns the end of the bytes, which has their checksum.
    fn id(&self) -> Option<WriteId> {
        let (Self::Append { bytes, .. } | Self::Replace(bytes)) = self;
        bytes.last_chunk().copied()
    }
}

type WriteId = [u8; frame::TRAILER_LEN];

/// What a value knows about its file.
#[derive(Default)]
pub(crate) struct Journal {
    /// The file after the latest write, or `None` if it is unknown or has to be replaced.
    file: Option<File>,
    /// The latest write, until it is known to have succeeded.
    pending: Option<WriteId>,
}

struct File {
    /// The events in the file.
    context: Context,
    /// `None` if the file has a torn tail or another format, so that we can't append to it.
    end: Option<End>,
}

/// What it takes to append to a file.
struct End {
    offset: u64,
    context_hash: ContextHash,
    cost: Cost,
    floor: VersionVector,
    collector: Collector,
    /// The number of sync messages that had arrived at the latest write.
    received: u64,
    /// `None` if the file says that a peer has all of its events. Without that, the next start
    /// would send them again. Otherwise, the number of messages that are known not to confirm them.
    unconfirmed: Option<u64>,
}

impl Journal {
    fn of(value: &Untyped, end: Option<End>) -> Self {
        let context = value.store.context().clone();
        Self {
            file: Some(File { context, end }),
            pending: None,
        }
    }

    /// Returns the next write, unless the file is up to date. `save` encodes the whole value.
    pub(crate) fn next_write(
        &mut self,
        value: &Untyped,
        peers: &Peers,
        shape: &Shape,
        save: impl FnOnce() -> Vec<u8>,
    ) -> Option<FileWrite> {
        if self.pending.is_some() {
            // Any part of that write may have reached the file.
            self.file = None;
        }
        let ours = value.store.context();
        if let Some(file) = &mut self.file
            && file.context == *ours
            // A confirmation only saves traffic, so it is not worth changing the file's format.
            && !file.end.as_mut().is_some_and(|end| end.poll_confirmation(ours, peers))
        {
            return None;
        }
        let file = self.file.as_ref();
        let appended = file.and_then(|file| file.append(value, peers, shape));
        let (write, end) = appended.unwrap_or_else(|| {
            let bytes = frame::wrap(&save());
            let cost = Cost::of_saved_value(bytes.len(), &value.store);
            let end = End::new(
                bytes.len() as u64,
                ContextHash::of(ours),
                cost,
                value,
                peers,
                0,
            );
            (FileWrite::Replace(bytes), end)
        });
        *self = Self::of(value, Some(end));
        self.pending = write.id();
        Some(write)
    }

    pub(crate) fn mark_saved(&mut self, write: &FileWrite) {
        self.pending.take_if(|id| Some(*id) == write.id());
    }

    /// Checks that a record can store the merge of a whole value, which turned `before` into
    /// `value`.
    ///
    /// A record only has new events. But a whole value can also bring a counter's reset without its
    /// event, if one of the two replicas has collected the tombstone.
    pub(crate) fn check_merge(&mut self, mut before: DotStore, value: &Untyped) {
        let Some(file) = &self.file else { return };
        if before.context() != value.store.context() {
            if file.end.is_none() || !value.has_changes_for(before.context()) {
                self.file = None;
                return;
            }
            before.apply(&value.missing_from(before.context()), &mut ());
        }
        if before.root() != value.store.root() {
            self.file = None;
        }
    }
}

impl File {
    /// Returns the record that brings the file up to date, unless it has to be replaced.
    fn append(&self, value: &Untyped, peers: &Peers, shape: &Shape) -> Option<(FileWrite, End)> {
        let end = self.end.as_ref()?;
        let (base, ours) = (&self.context, value.store.context());
        if base.seals() != ours.seals() || !value.has_changes_for(base) {
            return None;
        }
        let entries = ours.untold(base);
        let unit = value.missing_from(base);
        let mut cost = end.cost.with_changes(&unit, &value.store);
        if cost.is_excessive(&value.store) {
            return None;
        }
        let mut record = Record {
            entries: &entries,
            floor: value.store.floor().beyond(&end.floor),
            collector: Writer::new(),
            peers: Writer::new(),
            unit,
        };
        let index = ContextIndex::new(ours);
        if !value.collector.has_generations_of(&end.collector) {
            value.collector.encode(&index, &mut record.collector);
        }
        peers.encode_since(end.received, &index, &mut record.peers);
        let body = record.encode(base, end.context_hash)?;
        let bytes = frame::wrap(&Kind::Record.wrap(shape, |w| w.raw(&body)));
        cost = cost.with_bytes(bytes.len());
        if cost.is_excessive(&value.store) {
            return None;
        }
        let (offset, hash) = (end.offset, end.context_hash.with(base, &entries));
        let end = End::new(
            offset + bytes.len() as u64,
            hash,
            cost,
            value,
            peers,
            end.received,
        );
        Some((FileWrite::Append { offset, bytes }, end))
    }
}

impl End {
    /// Describes a file of `offset` bytes that holds `value` and `peers`. Only a message after the
    /// first `since` can have confirmed it.
    fn new(
        offset: u64,
        context_hash: ContextHash,
        cost: Cost,
        value: &Untyped,
        peers: &Peers,
        since: u64,
    ) -> Self {
        let received = peers.received();
        let is_confirmed = peers.has_confirmed(value.store.context(), since);
        Self {
            offset,
            context_hash,
            cost,
            floor: value.store.floor().clone(),
            collector: value.collector.clone(),
            received,
            unconfirmed: (!is_confirmed).then_some(received),
        }
    }

    /// Returns `true` if a peer has confirmed the context `ours` since the last call, and the file
    /// has no such confirmation.
    fn poll_confirmation(&mut self, ours: &Context, peers: &Peers) -> bool {
        self.unconfirmed.as_mut().is_some_and(|checked| {
            let since = core::mem::replace(checked, peers.received());
            since < peers.received() && peers.has_confirmed(ours, since)
        })
    }
}

/// Returns `true` if `file` has records after its saved value.
pub(crate) fn has_records(file: &[u8]) -> bool {
    let mut frames = Frames::new(file);
    (0..2).all(|_| matches!(frames.next(), Ok(Some(_))))
}

/// Reads the output of `Causal::save` or `Causal::encode`.
type Decode<'a> = &'a dyn Fn(&[u8], &mut dyn Guard) -> Result<(Untyped, Peers), LoadError>;

/// Loads `file`, without a last record that a crash has torn. It may also be a plain saved value.
pub(crate) fn load(
    file: &[u8],
    shape: &Shape,
    decode: Decode<'_>,
    guard: &mut dyn Guard,
) -> Result<(Untyped, Peers, Journal), LoadError> {
    if !frame::begins(file) {
        let (value, peers) = decode(file, guard)?;
        let journal = Journal::of(&value, None);
        return Ok((value, peers, journal));
    }
    let mut frames = Frames::new(file);
    let saved = frames.next()?.ok_or(LoadError::Checksum)?;
    if saved.first() != Some(&(Kind::Saved as u8)) {
        Kind::Record.open(shape, saved)?;
        return Err(LoadError::ForeignRecord { offset: 0 });
    }
    let (mut value, mut peers) = decode(saved, guard)?;
    let mut cost = Cost::of_saved_value(frames.offset(), &value.store);
    let mut replay = Replay::new(&value.store);
    let end = loop {
        let offset = frames.offset();
        let record = frames
            .next()
            .and_then(|envelope| envelope.map(|it| Kind::Record.open(shape, it)).transpose());
        let count = |unit: &_, store: &_| cost = cost.with_changes(unit, store);
        match record {
            Ok(Some(record)) => replay.add(&mut value, record, offset, guard, count)?,
            Ok(None) => break offset,
            Err(LoadError::Checksum) => {
                let offset = offset as u64;
                return Err(LoadError::DamagedRecord { offset });
            }
            Err(error) => return Err(error),
        }
        cost = cost.with_bytes(frames.offset() - offset);
    };
    let hash = replay.finish(&mut value, &mut peers)?;
    let end = (end == file.len()).then(|| End::new(end as u64, hash, cost, &value, &peers, 0));
    let journal = Journal::of(&value, end);
    Ok((value, peers, journal))
}
