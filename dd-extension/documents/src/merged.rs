//! Computes a document's value from its records.
//!
//! The value is defined by [`Merged::load`]: join the whole values from the newest to the oldest,
//! and then apply each record of changes in the order of the IDs, if its bases are merged.
//!
//! The order only matters if two devices have written under one replica ID, where the first record
//! with an event number wins. No check finds all such cases once tombstones have been collected.
//! [`Merged::extend`] therefore only adds records if the result is certain to be that of `load`, so
//! that nodes with the same records have the same value, whatever they had cached.

use std::collections::{BTreeMap, BTreeSet};

use crdt_core::kernel::{ArrivalOrder, OrderedDelta, UntypedValue};
use crdt_core::{Context, Crdt, Shape, holds};
use dd_store::Snapshot;

use crate::error::{DocumentError, Unmerged};
use crate::record::{Changes, RecordId, RecordName, Records, Whole, bytes_of};

/// Bytes that a record takes in the store in addition to its contents.
pub(crate) const RECORD_OVERHEAD: usize = 64;
/// Heap size in bytes of an entry in one of our maps, including the unused slots of their nodes.
const ENTRY_BYTES: usize = 32;
/// Heap size in bytes of a waiting record, which also has a small context.
const WAITING_BYTES: usize = 512;

/// The value of a set of records.
#[derive(Clone)]
pub(crate) struct Merged {
    pub(crate) records: Snapshot<Records>,
    pub(crate) value: UntypedValue,
    /// The number of each writer's latest merged record.
    latest: BTreeMap<u64, u64>,
    /// The merged records that no other one builds on.
    heads: BTreeSet<RecordId>,
    /// The highest ID of a merged record of changes.
    last_applied: RecordId,
    /// The highest number of any record.
    highest_number: u64,
    waiting: BTreeMap<RecordId, Waiting>,
    unreadable: usize,
    pub(crate) sizes: Sizes,
}

/// A record, or the stub of one, whose bases are not all merged.
#[derive(Clone)]
struct Waiting {
    bases: Vec<RecordId>,
    /// The events that it brings. A stub has none.
    events: Context,
}

/// The sizes of the records in bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Sizes {
    /// The newest whole value, and its size on the heap.
    pub(crate) whole: usize,
    pub(crate) whole_heap: usize,
    /// The other whole values, which concurrent compactions have left.
    pub(crate) other_wholes: usize,
    /// The merged records of changes, and their number.
    pub(crate) changes: usize,
    pub(crate) change_count: usize,
    /// All records, whether merged or not.
    all: usize,
}

/// A record of changes that has been decoded, or a stub.
struct Step {
    bases: Vec<RecordId>,
    delta: Option<OrderedDelta>,
    len: usize,
}

impl Merged {
    /// Merges all `records` of a document of the type `shape`. The `earlier` order only helps to
    /// keep the requests of devices small.
    pub(crate) fn load(
        records: &Snapshot<Records>,
        shape: &Shape,
        earlier: Option<ArrivalOrder>,
    ) -> Result<Self, DocumentError> {
        let mut merged = Self {
            records: records.clone(),
            value: UntypedValue::default(),
            latest: BTreeMap::new(),
            heads: BTreeSet::new(),
            last_applied: RecordId::default(),
            highest_number: 0,
            waiting: BTreeMap::new(),
            unreadable: 0,
            sizes: Sizes::default(),
        };
        let all = Records::view(None).differences(&records.view());
        let all = all.filter_map(|(name, _, record)| Some((name, bytes_of(record?))));
        let (wholes, others): (Vec<_>, Vec<_>) =
            all.partition(|(name, _)| name.kind == RecordName::WHOLE);

        let mut stubs = BTreeMap::new();
        for (name, bytes) in wholes.into_iter().rev() {
            stubs.extend(merged.join(name, bytes, shape)?);
        }
        if let Some(earlier) = earlier {
            merged.value.continue_order(&earlier);
        }
        let mut stubs = stubs.into_iter().peekable();
        for (name, bytes) in others {
            while let Some((id, bases)) = stubs.next_if(|(id, _)| *id <= name.id) {
                merged.apply(id, Step::stub(bases));
            }
            if let Some(step) = merged.decode(name, bytes) {
                merged.apply(name.id, step);
            }
        }
        for (id, bases) in stubs {
            merged.apply(id, Step::stub(bases));
        }
        Ok(merged)
    }

    /// Adds the new ones among `records`. Returns `None` if the result could differ from that of
    /// [`load`](Self::load).
    pub(crate) fn extend(mut self, records: &Snapshot<Records>) -> Option<Self> {
        let before = std::mem::replace(&mut self.records, records.clone());
        for (name, old, new) in before.view().differences(&records.view()) {
            // The record may have been deleted or restored with its key. Our next record would then
            // build on one that no other node has.
            if old.is_some() && holds!("document-reloads-without-a-record") {
                return None;
            }
            let Some(bytes) = new.map(bytes_of) else {
                continue;
            };
            if name.kind == RecordName::WHOLE {
                return None;
            }
            if let Some(step) = self.decode(name, bytes) {
                self.can_apply_late(name.id, &step).then_some(())?;
                self.apply(name.id, step);
            }
        }
        Some(self)
    }

    /// Returns `true` if applying the record `id` now has the same result as in its turn.
    fn can_apply_late(&self, id: RecordId, step: &Step) -> bool {
        let overlaps = |delta: &OrderedDelta| {
            let events = delta.events();
            events.difference(self.value.context()) != *events
        };
        let is_overtaken = id < self.last_applied && step.delta.as_ref().is_some_and(overlaps);
        let may_unblock = self.has_all(&step.bases) && self.waiting.range(id..).next().is_some();
        !(may_unblock || is_overtaken && holds!("document-merges-in-order"))
    }

    /// Merges the whole value in `bytes`, and returns its stubs.
    fn join(
        &mut self,
        name: RecordName,
        bytes: &[u8],
        shape: &Shape,
    ) -> Result<Vec<(RecordId, Vec<RecordId>)>, DocumentError> {
        let len = self.count(name, bytes);
        if self.has(name.id) {
            self.sizes.other_wholes += len;
            return Ok(Vec::new());
        }
        let whole = Whole::decode(name, bytes).map_err(DocumentError::Unreadable)?;
        if whole.shape != shape.name().as_bytes() {
            let stored = String::from_utf8_lossy(whole.shape);
            return Err(DocumentError::OtherType {
                stored: format!("a document of the type {stored}"),
                requested: shape.to_string(),
            });
        }
        let value = UntypedValue::decode(whole.value);
        let value = value.map_err(|error| DocumentError::Unreadable(error.into()))?;
        if self.latest.is_empty() {
            self.sizes.whole = len;
            self.sizes.whole_heap = value.heap_bytes();
            self.value = value;
        } else {
            self.sizes.other_wholes += len;
            self.value.join(&value);
        }
        self.mark_merged(name.id, &whole.includes);
        Ok(whole.stubs)
    }

    /// Decodes a new record of changes, unless it is unreadable or part of a merged whole value.
    fn decode(&mut self, name: RecordName, bytes: &[u8]) -> Option<Step> {
        let len = self.count(name, bytes);
        let is_changes = name.kind == RecordName::CHANGES;
        if is_changes && self.has(name.id) {
            return None;
        }
        let changes = Changes::decode(name, bytes).ok().filter(|_| is_changes);
        let step = changes.and_then(|Changes { bases, delta }| {
            let delta = Some(OrderedDelta::decode(delta).ok()?);
            Some(Step { bases, delta, len })
        });
        self.unreadable += usize::from(step.is_none());
        step
    }

    /// Counts a new record, and returns its size in the store.
    fn count(&mut self, name: RecordName, bytes: &[u8]) -> usize {
        let len = bytes.len() + RECORD_OVERHEAD;
        self.highest_number = self.highest_number.max(name.id.number);
        self.sizes.all += len;
        len
    }

    /// Applies the record `id`, or lets it wait. A delta leaves out what its bases had.
    fn apply(&mut self, id: RecordId, Step { bases, delta, len }: Step) {
        if self.has(id) {
            return;
        }
        if !self.has_all(&bases) && holds!("record-waits-for-its-bases") {
            let events = delta.map(|delta| delta.events().clone());
            let events = events.unwrap_or_default();
            self.waiting.insert(id, Waiting { bases, events });
            return;
        }
        if let Some(delta) = delta {
            self.value.apply(&delta);
            self.sizes.changes += len;
            self.sizes.change_count += 1;
        }
        self.last_applied = self.last_applied.max(id);
        self.mark_merged(id, &bases);
    }

    /// Records that the value includes the record `id`, and so the records in `implied`.
    fn mark_merged(&mut self, id: RecordId, implied: &[RecordId]) {
        for included in implied.iter().chain([&id]) {
            let latest = self.latest.entry(included.writer).or_default();
            if included.number >= *latest {
                // Only a writer's latest record can be a head.
                let number = std::mem::replace(latest, included.number);
                self.heads.remove(&RecordId {
                    number,
                    ..*included
                });
            }
        }
        self.heads.insert(id);
    }

    /// Returns `true` if the value includes the record `id`.
    pub(crate) fn has(&self, id: RecordId) -> bool {
        self.latest.get(&id.writer) >= Some(&id.number)
    }

    fn has_all(&self, ids: &[RecordId]) -> bool {
        ids.iter().all(|id| self.has(*id))
    }

    /// Returns the ID for a new record of `writer`, unless a damaged name has used up the numbers.
    pub(crate) fn next_id(&self, writer: u64) -> Option<RecordId> {
        let number = self.highest_number.checked_add(1)?;
        Some(RecordId { number, writer })
    }

    /// Returns the bases of a new record.
    pub(crate) fn heads(&self) -> Vec<RecordId> {
        self.heads.iter().copied().collect()
    }

    /// Returns the latest merged record of each writer.
    pub(crate) fn latest(&self) -> Vec<RecordId> {
        let id = |(&writer, &number)| RecordId { number, writer };
        self.latest.iter().map(id).collect()
    }

    /// Returns the waiting records whose events are all in `context`, each with its bases.
    pub(crate) fn stubs(&self, context: &Context) -> Vec<(RecordId, Vec<RecordId>)> {
        let waiting = self.waiting.iter();
        let redundant = waiting.filter(|(_, record)| record.events.is_subset(context));
        redundant
            .map(|(id, record)| (*id, record.bases.clone()))
            .collect()
    }

    /// Returns the records that a whole value with `context` replaces. The others may have edits
    /// that it is missing.
    pub(crate) fn replaceable(&self, context: &Context) -> Vec<RecordName> {
        let is_redundant = |id| {
            let record = self.waiting.get(&id);
            record.is_some_and(|record| record.events.is_subset(context))
        };
        let is_replaceable = |name: &RecordName| {
            let is_known = [RecordName::WHOLE, RecordName::CHANGES].contains(&name.kind);
            is_known && (self.has(name.id) || is_redundant(name.id))
                || !holds!("compaction-keeps-unmerged-records")
        };
        self.records.view().keys().filter(is_replaceable).collect()
    }

    /// Counts the records that have edits which a value with `context` is missing, or may have.
    pub(crate) fn unmerged(&self, context: &Context) -> Unmerged {
        let waiting = self.waiting.values();
        Unmerged {
            waiting: waiting.filter(|it| !it.events.is_subset(context)).count(),
            unreadable: self.unreadable,
        }
    }

    /// Estimates the heap size. The records count too, because they stay alive here after the store
    /// has replaced them.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.value.heap_bytes() + self.sizes.all + self.index_bytes()
    }

    /// Estimates the heap size of the parts that a clone does not share.
    pub(crate) fn index_bytes(&self) -> usize {
        (self.latest.len() + self.heads.len()) * ENTRY_BYTES + self.waiting.len() * WAITING_BYTES
    }
}

impl Step {
    fn stub(bases: Vec<RecordId>) -> Self {
        Self {
            bases,
            delta: None,
            len: 0,
        }
    }
}
