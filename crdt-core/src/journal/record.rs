//! The contents of a record, inside its [envelope](crate::checksummed).
//!
//! ```text
//! record  = base entries peers events
//! base    = the hash of the file's context before this record, as 8 little-endian bytes
//! entries = context: the entries that this record changes, without seals
//! peers   = count (name state)*, each with a length: those heard from since the previous frame
//! state   = as in a saved value, relative to the file's context after this record
//! events  = origins unit implied*, as in the changes of a sync message
//! ```
//!
//! `entries` and `events` name replica ids by their [positions](crate::context_index) in the base
//! context, so a record has a wrong meaning after any other. That is why it has the hash.
//!
//! The hash of a context is the wrapping sum of those of its entries, each of which is hashed as
//! `Context::encode` writes it. A record therefore only has to hash the entries that it changes.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use dd_crdt_causality::{ContextEntry, VersionVector};
use dd_crdt_encoding::codec::{DecodeError, Reader, Writer};
use dd_crdt_kernel::{DotStore, Unit};

use crate::checksummed::hash;
use crate::context_index::ContextIndex;
use crate::saved_format::LoadError;
use crate::sync::{MAX_SAVED_PEERS, Peers, decode_events, encode_events};
use crate::untyped::Untyped;
use crate::{Context, ReplicaId};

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

/// Encodes a record for a file with the context `base`. Returns `None` if it would not load.
pub(super) fn encode(
    base_hash: ContextHash,
    base: &Context,
    entries: &Context,
    unit: Unit,
    peers: impl FnOnce(&mut Writer),
) -> Option<Vec<u8>> {
    let index = ContextIndex::new(base);
    let mut w = Writer::new();
    w.raw(&base_hash.0.to_le_bytes());
    index.encode_context(entries, &mut w);
    peers(&mut w);
    let start = w.len();
    encode_events(unit, &index, &mut w)?;
    // A whole value from a faulty peer can have what no delta may, such as one event at two paths.
    decode_unit(Reader::new(&w.written()[start..]), &index, entries).ok()?;
    Some(w.finish())
}

fn decode_unit(
    r: Reader<'_>,
    base: &ContextIndex<'_>,
    entries: &Context,
) -> Result<Unit, DecodeError> {
    let unit = decode_events(r, base)?;
    if !unit.dots().all(|dot| entries.contains(dot)) {
        return Err(DecodeError::Invalid("an event outside of the context"));
    }
    Ok(unit)
}

/// Applies the records of a file to its saved value.
pub(super) struct Replay<'a> {
    context_hash: ContextHash,
    has_peers: bool,
    /// The latest states of the latest peers, oldest first. Decoding one takes time for each
    /// replica id, so we wait until we know that no later record replaces it.
    peers: VecDeque<PeerState<'a>>,
}

struct PeerState<'a> {
    name: &'a [u8],
    bytes: &'a [u8],
    /// The context that `bytes` are relative to.
    ours: Context,
}

impl<'a> Replay<'a> {
    pub(super) fn new(store: &DotStore, peers: &Peers) -> Self {
        Self {
            context_hash: ContextHash::of(store.context()),
            has_peers: !peers.is_empty(),
            peers: VecDeque::new(),
        }
    }

    /// Applies the record in `r`, which is at `offset` in its file, and returns its events.
    pub(super) fn apply(
        &mut self,
        value: &mut Untyped,
        mut r: Reader<'a>,
        offset: usize,
    ) -> Result<Unit, LoadError> {
        if r.array()? != self.context_hash.0.to_le_bytes() {
            let offset = offset as u64;
            return Err(LoadError::ForeignRecord { offset });
        }
        let base = value.store.context();
        let index = ContextIndex::new(base);
        let entries = index.decode_context(&mut r)?;
        let peers = (0..r.count()?).map(|_| Ok((r.bytes()?, r.bytes()?)));
        let peers = peers.collect::<Result<Vec<_>, DecodeError>>()?;
        let unit = decode_unit(r, &index, &entries)?;
        let only_grows = |(id, seqs)| base.get(id).is_none_or(|old| old.is_subset(seqs));
        if !entries.seals().is_empty() || !entries.iter().all(only_grows) {
            return Err(DecodeError::Invalid("context of a record").into());
        }

        self.context_hash = self.context_hash.with(base, &entries);
        value.store.apply(&unit, &mut value.digest);
        value.store.merge_context(&entries, &VersionVector::new());
        for (name, bytes) in peers {
            self.peers.retain(|earlier| earlier.name != name);
            if self.peers.len() == MAX_SAVED_PEERS {
                self.peers.pop_front();
            }
            let ours = value.store.context().clone();
            self.peers.push_back(PeerState { name, bytes, ours });
            self.has_peers = true;
        }
        // Records don't say what the writer collected. If we left all that to the next update, it
        // would look like one large batch, of which even the newest tombstones are collected.
        value.collect_while_loading(self.has_peers);
        Ok(unit)
    }

    /// Adds the states of the records to `peers`, and returns the hash of the file's context.
    pub(super) fn finish(self, peers: &mut Peers) -> Result<ContextHash, DecodeError> {
        for PeerState { name, bytes, ours } in self.peers {
            let mut r = Reader::new(bytes);
            peers.restore(name, &ContextIndex::new(&ours), &mut r)?;
            r.finish()?;
        }
        Ok(self.context_hash)
    }
}
