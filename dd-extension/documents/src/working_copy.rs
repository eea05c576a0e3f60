//! One node's working copy of a document: it follows the records, and turns a change into a new one.
//!
//! A call edits a draft, which is dropped afterwards. Its changes only reach the copy through the
//! store, like those of other nodes. The copy can therefore never confirm an edit that the store
//! has refused.

use crdt_core::kernel::codec::DecodeError;
use crdt_core::kernel::{EditState, UntypedValue, ValueChange};
use crdt_core::{ReplicaId, Shape, holds};
use dd_store::Snapshot;

use crate::error::{DocumentError, MAX_UNMERGED_RECORDS};
use crate::limits::is_removal;
use crate::marks;
use crate::merged::{Merged, RECORD_OVERHEAD};
use crate::record::{Changes, RecordId, Records, Whole};
use crate::stored::Write;

/// Size in bytes that the changes may reach before a compaction, however small the document is.
const MIN_ROOM: usize = 2 * 1024;
/// Number of records of changes that triggers a compaction, however large the document is. Removing
/// that many holds the store's lock for some tens of milliseconds.
const MAX_CHANGES: usize = 16 * 1024;
/// Number of records between two checkpoints. A device that changes nodes often sends an edit twice,
/// and merging the second record in its turn repeats up to twice this many.
const CHECKPOINT_INTERVAL: usize = 32;
const MAX_CHECKPOINTS: usize = 2;
/// Heap size in bytes of the tree nodes that a record of changes copies from an earlier value.
const COPIED_BYTES: usize = 16 * 1024;

/// The identity under which a node writes to one document. Each one that has written stays in the
/// document for good, so it outlives the cached copy.
pub(crate) struct Author {
    pub(crate) replica: ReplicaId,
    writer: u64,
    /// The latest record that it has stored.
    latest: Option<RecordId>,
}

impl Author {
    fn new() -> Result<Self, DocumentError> {
        let random = || dd_host::random().map_err(|error| DocumentError::Random(error.to_string()));
        Ok(Self {
            replica: ReplicaId::new(random()?, random()?),
            writer: random()?,
            latest: None,
        })
    }

    pub(crate) fn has_written(&self) -> bool {
        self.latest.is_some()
    }

    /// Records that the store has accepted `write`.
    pub(crate) fn mark_stored(&mut self, write: &Write) {
        self.latest = Some(write.name.id);
    }
}

#[derive(Default)]
pub(crate) struct WorkingCopy {
    pub(crate) author: Option<Author>,
    state: EditState,
    current: Option<Merged>,
    /// Earlier states, from the newest to the oldest, from which we can merge a late record in its
    /// turn without loading everything.
    checkpoints: Vec<Merged>,
}

/// A working copy that has merged the latest records.
pub(crate) struct Current<'a> {
    key: &'a str,
    pub(crate) merged: &'a Merged,
    pub(crate) author: &'a mut Author,
    pub(crate) state: &'a mut EditState,
}

impl WorkingCopy {
    /// Creates an empty copy that continues as `author`.
    pub(crate) fn new(author: Option<Author>) -> Self {
        Self {
            author,
            ..Self::default()
        }
    }

    /// Brings the copy up to date with the `records` of the document of the type `shape` at `key`.
    pub(crate) fn catch_up<'a>(
        &'a mut self,
        key: &'a str,
        records: &Snapshot<Records>,
        shape: &Shape,
    ) -> Result<Current<'a>, DocumentError> {
        let earlier = self.current.as_ref().map(|it| it.value.arrival_order());
        let states = self.current.take().into_iter();
        let mut states = states.chain(self.checkpoints.iter().cloned());
        let extended = states.find_map(|state| state.extend(records));
        drop(states);
        let mut merged = match extended {
            Some(merged) => merged,
            None => {
                self.checkpoints.clear();
                Merged::load(records, shape, earlier)?
            }
        };

        // If one of our records is gone, other nodes or devices may still have its events, and we
        // must not use their numbers again.
        let can_continue = |author: &Author| {
            author.latest.is_none_or(|id| merged.has(id)) || !holds!("author-needs-its-records")
        };
        let author = match self.author.take().filter(can_continue) {
            Some(author) => author,
            None => {
                self.state = EditState::default();
                Author::new()?
            }
        };
        marks::mark(&mut merged.value, key);
        merged.value.collect_excess(author.replica);

        let count = merged.sizes.change_count;
        let is_recent = |state: &Merged| count < state.sizes.change_count + CHECKPOINT_INTERVAL;
        if !self.checkpoints.first().is_some_and(is_recent) {
            self.checkpoints.truncate(MAX_CHECKPOINTS - 1);
            self.checkpoints.insert(0, merged.clone());
        }
        Ok(Current {
            key,
            merged: self.current.insert(merged),
            author: self.author.insert(author),
            state: &mut self.state,
        })
    }

    /// Estimates the heap size.
    pub(crate) fn heap_bytes(&self) -> usize {
        let Some(current) = &self.current else {
            return self.state.heap_bytes();
        };
        let mut bytes = self.state.heap_bytes() + current.heap_bytes();
        let mut later = current;
        // A checkpoint shares its tree with the next state, apart from what has changed since.
        for state in &self.checkpoints {
            let (heap, changes) = (state.value.heap_bytes(), state.sizes.change_count);
            let records = later.sizes.change_count.saturating_sub(changes);
            let written = later.sizes.changes.saturating_sub(state.sizes.changes);
            let removed = heap.saturating_sub(later.value.heap_bytes());
            // One record can touch a part of the tree with every few dozen bytes.
            let touched = (records + written / RECORD_OVERHEAD).saturating_mul(COPIED_BYTES);
            bytes += heap.min(touched.saturating_add(removed)) + state.index_bytes();
            later = state;
        }
        bytes
    }
}

impl Current<'_> {
    /// Returns the write that stores what `draft` has beyond the merged value, if anything. No
    /// record may have more than `max` bytes.
    pub(crate) fn write_for(
        &self,
        draft: &mut UntypedValue,
        shape: &Shape,
        max: usize,
    ) -> Result<Option<Write>, DocumentError> {
        let merged = self.merged;
        let delta = match merged.value.change_to(draft) {
            ValueChange::None => return Ok(None),
            ValueChange::Delta(delta) => Some(delta),
            ValueChange::Whole => None,
        };
        // This counts after the change, so that a device can bring the edits that are missing.
        let unmerged = merged.unmerged(draft.context());
        if unmerged.total() > MAX_UNMERGED_RECORDS {
            return Err(DocumentError::TooManyUnmerged(unmerged));
        }
        let id = self.next_id()?;
        let changes = delta.map(|delta| {
            let bases = merged.heads();
            let delta = &delta;
            let (name, bytes) = Changes { bases, delta }.encode(id);
            Write {
                name,
                bytes,
                replaces: Vec::new(),
            }
        });
        let has_room = |write: &Write| !self.must_compact(draft, write.bytes.0.len(), max);
        if changes.as_ref().is_some_and(has_room) {
            return Ok(changes);
        }
        match self.compaction(draft, shape, max) {
            // Concurrent edits can together exceed the limit. Let users remove data then.
            Err(DocumentError::TooLarge { len, .. })
                if changes.is_some() && is_removal(&merged.value, draft, len / 2 < max) =>
            {
                Ok(changes)
            }
            compaction => compaction.map(Some),
        }
    }

    fn next_id(&self) -> Result<RecordId, DocumentError> {
        let error = || DecodeError::Invalid("the number of a record").into();
        let id = self.merged.next_id(self.author.writer);
        id.ok_or_else(|| DocumentError::Unreadable(error()))
    }

    /// Returns `true` if a whole value should replace the records, instead of a record of `len`
    /// bytes being added to them.
    fn must_compact(&self, draft: &UntypedValue, len: usize, max: usize) -> bool {
        let (sizes, writer) = (self.merged.sizes, self.author.writer);
        let stored = sizes.whole + sizes.changes + len + RECORD_OVERHEAD;
        // Only the whole value can tell whether the document still fits.
        if stored + sizes.other_wholes > max || sizes.change_count >= MAX_CHANGES {
            return true;
        }
        let freed = sizes.whole_heap.saturating_sub(draft.heap_bytes());
        let share = freed as u64 * sizes.whole as u64 / sizes.whole_heap.max(1) as u64;
        let live = sizes.whole - freed.min(share as usize);
        // The room is 50 to 88 % of the value. It differs between nodes, so that they rarely compact
        // together.
        let room = MIN_ROOM.max(live / 2);
        stored > live + room + room / 8 * (writer % 7) as usize
    }

    /// Returns the write that replaces the records with `draft`.
    pub(crate) fn compaction(
        &self,
        draft: &UntypedValue,
        shape: &Shape,
        max: usize,
    ) -> Result<Write, DocumentError> {
        let value = marks::unmarked(draft, self.key).encode();
        let whole = Whole {
            shape: shape.name(),
            includes: self.merged.latest(),
            stubs: self.merged.stubs(draft.context()),
            value: &value,
        };
        let (name, bytes) = whole.encode(self.next_id()?);
        let len = bytes.0.len();
        if len > max {
            return Err(DocumentError::TooLarge { len, max });
        }
        // A peer's changes must not be able to replace the document with one that does not load.
        UntypedValue::decode(&value).map_err(|error| DocumentError::Invalid(error.into()))?;
        Ok(Write {
            name,
            bytes,
            replaces: self.merged.replaceable(draft.context()),
        })
    }
}
