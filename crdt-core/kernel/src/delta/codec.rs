//! The canonical wire encoding of units, the deltas that replicas exchange.
//!
//! ```text
//! unit         = count origin*  heads tombstone* [count atomic_group*]  count leaf*
//! heads        = 2 * number of tombstones, + 1 if there are atomic groups
//! origin       = 16 bytes, in ascending order; later origins are indices into this list
//! path         = number of names shared with the previous path, number of further names, name*
//! name         = 0 if the previous path has the same name at this depth, else length + 1, bytes
//! tombstone    = path dot removal
//! removal      = set count cut*
//! set          = count (origin seqs)*
//! cut          = path relative to the tombstone, origin start newest total
//! atomic_group = dot of the last event, number of earlier events, count path*
//!                (the first path shares nothing with the previous one)
//! leaf         = path count entry*, or path 0 group for siblings with one unit value each
//! entry        = dot kind [removal] [payload]
//! kind         = 0 unit, 1 bytes, 2 run (start total cut_seq cut_total)
//!                + 4 if the event also removed something here; a removal follows
//!                + 8 instead if it saw all earlier events of its origin and nothing else
//! dot          = origin, signed difference between seq and the previous seq of this origin
//! ```
//!
//! If an event has both a tombstone and an entry at the same path, as a register write does, the
//! tombstone is encoded inside the entry. This avoids repeating the path and the dot.
//!
//! A sibling group includes all eligible siblings that follow it, and counts as a single leaf.

use alloc::vec::Vec;

use dd_crdt_encoding::codec::{DecodeError, Reader, Writer};

use crate::delta::atomic_group::AtomicGroup;
use crate::delta::reader::UnitReader;
use crate::delta::unit::Unit;
use crate::delta::writer::{HeadEncoder, Origins, Removals};
use crate::size_limits::Limits;
use crate::value::EntryRef;

pub use crate::delta::reader::{MAX_DECODED_TOMBSTONES, MAX_ITEMS, SkippedTombstones};

pub(crate) const KIND_UNIT: u8 = 0;
pub(crate) const KIND_BYTES: u8 = 1;
pub(crate) const KIND_RUN: u8 = 2;
/// Flag for an entry that includes an explicit removal.
pub(crate) const WITH_REMOVAL: u8 = 4;
/// Flag for an entry whose event also removed what it had seen, which was all earlier events from
/// its own origin and nothing else.
pub(crate) const WITH_OWN: u8 = 8;

impl Unit {
    /// Writes the canonical encoding to `w`. The unit must be in canonical order, as returned by a
    /// [`UnitBuilder`](crate::UnitBuilder).
    pub fn encode(&self, w: &mut Writer) {
        let mut origins = Origins::default();
        origins.extend(self.dots().map(|dot| dot.replica));
        self.tombstones
            .iter()
            .for_each(|(_, tombstone)| origins.add_tombstone(tombstone));
        let atomic_groups: Vec<&AtomicGroup> = self.atomic_groups.iter().collect();
        origins.extend(atomic_groups.iter().map(|group| group.replica));
        let tombstones = self.tombstones_with_entries();
        let tombstones =
            tombstones.map(|(path, tombstone, entry)| (path, tombstone, entry.is_some()));
        let tombstones = Removals::split(tombstones);
        let mut head = HeadEncoder::begin(w, origins, tombstones.standalone.len(), &atomic_groups);
        for (path, tombstone) in &tombstones.standalone {
            head.push(w, path, tombstone);
        }
        let mut leaves = head.finish(w);
        for (path, entries) in &self.adds {
            let entries = entries
                .iter()
                .map(|entry| (EntryRef::from(entry), tombstones.of(entry.dot)));
            leaves.push(path, entries);
        }
        leaves.finish(w);
    }

    /// Decodes a unit written by [`encode`](Self::encode). Memory use is proportional to the size
    /// of the input.
    ///
    /// # Errors
    ///
    /// Returns a [`DecodeError`] if the input is not a canonical encoding or exceeds `limits`.
    pub fn decode(r: &mut Reader<'_>, limits: &Limits) -> Result<Self, DecodeError> {
        let mut reader = UnitReader::new(r, limits, MAX_ITEMS)?;
        let atomic_groups = reader.heads()?;
        Self::decode_leaves(reader, atomic_groups)
    }

    /// Like [`decode`](Self::decode), but leaves the standalone tombstones encoded if there are more
    /// than [`MAX_DECODED_TOMBSTONES`]. The caller has to check that their events have no entries.
    ///
    /// # Errors
    ///
    /// The same as for `decode`.
    pub fn decode_or_skip<'a>(
        r: &mut Reader<'a>,
        limits: &Limits,
    ) -> Result<(Self, SkippedTombstones<'a>), DecodeError> {
        let start = r.clone();
        let mut reader = UnitReader::new(r, limits, MAX_ITEMS)?;
        let (atomic_groups, skipped) = reader.heads_or_skip(start)?;
        Ok((Self::decode_leaves(reader, atomic_groups)?, skipped))
    }

    fn decode_leaves(
        mut reader: UnitReader<'_, '_>,
        atomic_groups: Vec<AtomicGroup>,
    ) -> Result<Self, DecodeError> {
        let mut adds = Vec::new();
        reader.leaves(&mut adds)?;
        Ok(Self {
            tombstones: reader.tombstones()?,
            atomic_groups,
            adds,
        })
    }
}
