//! The contents of a record, inside its [envelope](crate::checksummed).
//!
//! ```text
//! record    = base entries floor collector peers events
//! base      = the hash of the file's context before this record, as 8 little-endian bytes
//! entries   = context: the entries that this record changes, without seals
//! floor     = context: for each origin whose floor has risen, the events up to the new one
//! collector = length, and its state unless that is unchanged
//! peers     = count (name state)*, each with a length: those heard from since the previous frame
//! state     = as in a saved value, relative to the file's context after this record
//! events    = origins unit implied*, as in the changes of a sync message
//! ```
//!
//! `entries`, `floor` and `events` name replica ids by their [positions](crate::context_index) in
//! the base context, so a record has a wrong meaning after any other. That is why it has the hash.
//!
//! The hash of a context is the wrapping sum of those of its entries, each of which is hashed as
//! `Context::encode` writes it. A record therefore only has to hash the entries that it changes.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use dd_crdt_causality::{ContextEntry, VersionVector};
use dd_crdt_encoding::codec::{DecodeError, Reader, Writer};
use dd_crdt_kernel::{DotStore, Unit, UnitSum};

use crate::checksummed::hash;
use crate::collection::{Collector, collect_below_floor};
use crate::context_index::ContextIndex;
use crate::guard::Guard;
use crate::saved_format::LoadError;
use crate::sync::{MAX_SAVED_PEERS, Peers, decode_events, encode_events};
use crate::untyped::Untyped;
use crate::{Context, Dot, ReplicaId, Seqs};

#[derive(Clone, Copy)]
pub(super) struct ContextHash(u64);

impl ContextHash {
    pub(super) fn of(context: &Context) -> Self {
        let (mut sum, mut w) = (0_u64, Writer::new());
        context.for_each_entry(|id, entry| sum = sum.wrapping_add(hash_entry(id, entry, &mut w)));
        Self(sum)
    }

    /// Returns the hash after `entries` have replaced those of `base`, whose hash this is.
    pub(super) fn with(self, base: &Context, entries: &Context) -> Self {
        let replaced = Self::of(&base.restrict(entries.iter().map(|(id, _)| id)));
        Self(
            self.0
                .wrapping_sub(replaced.0)
                .wrapping_add(Self::of(entries).0),
        )
    }
}

fn hash_entry(id: ReplicaId, entry: ContextEntry, w: &mut Writer) -> u64 {
    w.clear();
    w.raw(&id.to_bytes());
    entry.encode(w);
    u64::from_le_bytes(hash(w.written()))
}

/// What a record adds to a file.
pub(super) struct Record<'a> {
    pub(super) entries: &'a Context,
    pub(super) floor: VersionVector,
    /// The encoded state of the collector, or nothing.
    pub(super) collector: Writer,
    /// The encoded peers.
    pub(super) peers: Writer,
    pub(super) unit: Unit,
}

impl Record<'_> {
    /// Encodes the record for a file with the context `base`. Returns `None` if it would not load.
    pub(super) fn encode(self, base: &Context, base_hash: ContextHash) -> Option<Vec<u8>> {
        let index = ContextIndex::new(base);
        let mut floor = Context::new();
        for (id, seq) in self.floor.iter() {
            floor.set(id, Seqs::up_to(seq));
        }
        let mut w = Writer::new();
        w.raw(&base_hash.0.to_le_bytes());
        index.encode_context(self.entries, &mut w);
        index.encode_context(&floor, &mut w);
        w.bytes(self.collector.written());
        w.raw(self.peers.written());
        let start = w.len();
        encode_events(self.unit, &index, &mut w)?;
        // A whole value from a faulty peer can have what no delta may, such as one event at two
        // paths.
        decode_unit(
            Reader::new(&w.written()[start..]),
            &index,
            self.entries,
            &mut (),
        )
        .ok()?;
        Some(w.finish())
    }
}

fn decode_unit(
    r: Reader<'_>,
    base: &ContextIndex<'_>,
    entries: &Context,
    guard: &mut dyn Guard,
) -> Result<Unit, DecodeError> {
    let mut parts = Vec::new();
    decode_events(r, base, guard, &mut |part| {
        parts.push(part);
        Ok(())
    })?;
    let mut unit = parts.pop().unwrap_or_default();
    if !parts.is_empty() {
        parts.into_iter().for_each(|part| unit.extend(part));
        unit.normalize();
    }
    if !unit.dots().all(|dot| entries.contains(dot)) {
        return Err(DecodeError::Invalid("an event outside of the context"));
    }
    Ok(unit)
}

/// Applies the records of a file to its saved value. Those at crowded paths wait until the end.
pub(super) struct Replay<'a> {
    /// The context of the saved value.
    saved: Context,
    /// The file's context so far. Nothing keeps a clone of it, or each record would copy it.
    context: Context,
    context_hash: ContextHash,
    /// The entries that each record has changed.
    entries: Vec<Context>,
    events: UnitSum,
    floor: VersionVector,
    collector: Option<EncodedState<'a>>,
    /// The names and states of the latest peers, oldest first.
    peers: VecDeque<(&'a [u8], EncodedState<'a>)>,
}

/// An encoded state. Decoding it takes time for each replica id, so we wait until we know that no
/// later record replaces it.
struct EncodedState<'a> {
    bytes: &'a [u8],
    /// The number of records in the context that `bytes` are relative to.
    records: usize,
}

impl EncodedState<'_> {
    /// `ours` is the context after `done` of the `entries`, and advances to that of this state.
    fn decode<R>(
        &self,
        (ours, done): &mut (Context, usize),
        entries: &[Context],
        decode: impl FnOnce(&ContextIndex<'_>, &mut Reader<'_>) -> Result<R, DecodeError>,
    ) -> Result<R, DecodeError> {
        for entries in &entries[core::mem::replace(done, self.records)..self.records] {
            ours.union(entries);
        }
        let mut r = Reader::new(self.bytes);
        let decoded = decode(&ContextIndex::new(ours), &mut r)?;
        r.finish().map(|()| decoded)
    }
}

impl<'a> Replay<'a> {
    pub(super) fn new(store: &DotStore) -> Self {
        Self {
            saved: store.context().clone(),
            context: store.context().clone(),
            context_hash: ContextHash::of(store.context()),
            entries: Vec::new(),
            events: UnitSum::default(),
            floor: VersionVector::new(),
            collector: None,
            peers: VecDeque::new(),
        }
    }

    /// Adds the record in `r`, which is at `offset` in its file, and shows its events to `visit`.
    pub(super) fn add(
        &mut self,
        value: &mut Untyped,
        mut r: Reader<'a>,
        offset: usize,
        guard: &mut dyn Guard,
        visit: impl FnOnce(&Unit, &DotStore),
    ) -> Result<(), LoadError> {
        if r.array()? != self.context_hash.0.to_le_bytes() {
            let offset = offset as u64;
            return Err(LoadError::ForeignRecord { offset });
        }
        let base = &self.context;
        let index = ContextIndex::new(base);
        let entries = index.decode_context(&mut r)?;
        let collected = index.decode_context(&mut r)?;
        let collector = r.bytes()?;
        let peers = (0..r.count()?).map(|_| Ok((r.bytes()?, r.bytes()?)));
        let peers = peers.collect::<Result<Vec<_>, DecodeError>>()?;
        let unit = decode_unit(r, &index, &entries, guard)?;
        let only_grows = |(id, seqs)| base.get(id).is_none_or(|old| old.is_subset(seqs));
        if !entries.seals().is_empty() || !entries.iter().all(only_grows) {
            return Err(DecodeError::Invalid("context of a record").into());
        }
        for (id, seqs) in collected.iter() {
            let dot = Dot::new(id, seqs.max());
            if !base.contains(dot) && !entries.contains(dot) {
                let error = "a collected tombstone outside of the context";
                return Err(DecodeError::Invalid(error).into());
            }
            self.floor.raise(id, dot.seq);
        }

        self.context_hash = self.context_hash.with(base, &entries);
        visit(&unit, &value.store);
        self.events
            .apply_or_add(unit, base, &mut value.store, &mut value.digest);
        self.context.union(&entries);
        self.entries.push(entries);
        let records = self.entries.len();
        let state = |bytes| EncodedState { bytes, records };
        if !collector.is_empty() {
            self.collector = Some(state(collector));
        }
        for (name, bytes) in peers {
            self.peers.retain(|(earlier, _)| *earlier != name);
            if self.peers.len() == MAX_SAVED_PEERS {
                self.peers.pop_front();
            }
            self.peers.push_back((name, state(bytes)));
        }
        Ok(())
    }

    /// Restores the value and its peers, and returns the hash of the file's context.
    pub(super) fn finish(
        self,
        value: &mut Untyped,
        peers: &mut Peers,
    ) -> Result<ContextHash, DecodeError> {
        let mut saved = (self.saved, 0);
        value.store.apply(&self.events.finish(), &mut value.digest);
        value.store.merge_context(&self.context, &self.floor);
        if !self.floor.is_empty() {
            collect_below_floor(&mut value.store);
        }
        if let Some(state) = self.collector {
            value.collector = state.decode(&mut saved.clone(), &self.entries, Collector::decode)?;
        }
        for (name, state) in self.peers {
            state.decode(&mut saved, &self.entries, |ours, r| {
                peers.restore(name, ours, r)
            })?;
        }
        Ok(self.context_hash)
    }
}

#[cfg(test)]
mod tests;
