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

use dd_crdt_kernel::DotStore;

use self::cost::Cost;
use self::frame::Frames;
use self::record::{ContextHash, Replay};
use crate::Context;
use crate::checksummed::Kind;
use crate::saved_format::LoadError;
use crate::sync::Peers;
use crate::types::shape::Shape;
use crate::untyped::Untyped;

/// The write that brings a value's file up to date. See
/// [`Causal::save_changes`](crate::Causal::save_changes).
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "write this to the file, and then pass it to `mark_saved`"]
pub enum FileWrite {
    /// Add `bytes` to the end of the file.
    Append {
        /// The length that the file must have. If it has another, it is not the file that the value
        /// was loaded from or last saved to, so treat this write as failed.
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
    /// The number of sync messages that had arrived at the latest write.
    received: u64,
    /// Whether the file says that a peer has all of its events. Without that, the next start would
    /// send them again.
    is_confirmed: bool,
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
        let file = self.file.as_ref();
        if file.is_some_and(|file| file.is_current(value.store.context(), peers)) {
            return None;
        }
        let appended = file.and_then(|file| file.append(value, peers, shape));
        let (write, end) = appended.unwrap_or_else(|| {
            let bytes = frame::wrap(&save());
            let end = End::of_saved_value(bytes.len(), &value.store, peers);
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
    fn is_current(&self, ours: &Context, peers: &Peers) -> bool {
        // A confirmation only saves traffic, so it is not worth replacing a file that we loaded.
        let lacks_confirmation =
            |end: &End| !end.is_confirmed && peers.has_confirmed(ours, end.received);
        self.context == *ours && !self.end.as_ref().is_some_and(lacks_confirmation)
    }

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
        let body = record::encode(end.context_hash, base, &entries, unit, |w| {
            peers.encode_since(end.received, ours, w);
        })?;
        let bytes = frame::wrap(&Kind::Record.wrap(shape, |w| w.raw(&body)));
        cost = cost.with_bytes(bytes.len());
        if cost.is_excessive(&value.store) {
            return None;
        }
        let offset = end.offset;
        let end = End {
            offset: offset + bytes.len() as u64,
            context_hash: end.context_hash.with(base, &entries),
            cost,
            received: peers.received(),
            is_confirmed: peers.has_confirmed(ours, end.received),
        };
        Some((FileWrite::Append { offset, bytes }, end))
    }
}

impl End {
    /// Describes a file of `len` bytes that has no records yet.
    fn of_saved_value(len: usize, store: &DotStore, peers: &Peers) -> Self {
        Self {
            offset: len as u64,
            context_hash: ContextHash::of(store.context()),
            cost: Cost::of_saved_value(len, store),
            received: peers.received(),
            is_confirmed: peers.has_confirmed(store.context(), 0),
        }
    }
}

/// Loads `file`, without a last record that a crash has torn. `decode` reads a whole value, which
/// may also be all that the file has.
pub(crate) fn load(
    file: &[u8],
    shape: &Shape,
    decode: &dyn Fn(&[u8]) -> Result<(Untyped, Peers), LoadError>,
) -> Result<(Untyped, Peers, Journal), LoadError> {
    if !frame::begins(file) {
        let (value, peers) = decode(file)?;
        let journal = Journal::of(&value, None);
        return Ok((value, peers, journal));
    }
    let mut frames = Frames::new(file);
    let saved = frames.next()?.ok_or(LoadError::Checksum)?;
    if saved.first() != Some(&(Kind::Saved as u8)) {
        Kind::Record.open(shape, saved)?;
        return Err(LoadError::ForeignRecord { offset: 0 });
    }
    let (mut value, mut peers) = decode(saved)?;
    let mut cost = Cost::of_saved_value(frames.offset(), &value.store);
    let mut replay = Replay::new(&value.store, &peers);
    let mut offset = frames.offset();
    while let Some(envelope) = frames.next()? {
        let unit = replay.apply(&mut value, Kind::Record.open(shape, envelope)?, offset)?;
        cost = cost.with_changes(&unit, &value.store);
        cost = cost.with_bytes(frames.offset() - offset);
        offset = frames.offset();
    }
    let context_hash = replay.finish(&mut peers)?;
    let end = (offset == file.len()).then(|| End {
        offset: offset as u64,
        context_hash,
        cost,
        received: peers.received(),
        is_confirmed: peers.has_confirmed(value.store.context(), 0),
    });
    let journal = Journal::of(&value, end);
    Ok((value, peers, journal))
}
