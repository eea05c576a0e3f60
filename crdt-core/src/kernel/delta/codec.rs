//! The canonical bytes of units.
//!
//! ```text
//! unit    = count origin*  heads tombstone* [count atomic group*]  count leaf*
//! heads   = twice the count of tombstones, and 1 more if there are atomic groups
//! origin  = 16 bytes, ascending; below, an origin is its place in this list
//! path    = count of components shared with the path before it, count of more, name*
//! name    = 0 if the path before it has the same at this depth, else length+1 and bytes
//! tombstone  = path dot removal
//! removal = set count cut*          set = count (origin seqs)*
//! cut     = path, relative to the tombstone's; origin start newest total
//! atomic group    = dot of the last event, count of those before it, count path*, the first of them whole
//! leaf    = path count entry*, or path 0 group for siblings that hold one dot with nothing each
//! entry   = dot kind [removal] [payload]
//! kind    = 0 nothing, 1 bytes, 2 run: start total cut_seq cut_total; and 4 if the event also removed there,
//!           with a removal; or 8 if it had seen all before it of its origin, and nothing else
//! dot     = origin, seq as signed difference to the seq before it of this origin
//! ```
//!
//! The tombstone of an event that also stands in a leaf of the same path goes along there, as what a register
//! writes does: path and dot are not said twice.
//! A group takes in every sibling that follows; see [`Group`]. The count of leaves counts a group as
//! one.

use alloc::vec::Vec;

use crate::encoding::codec::{DecodeError, Reader, Writer};
use crate::kernel::delta::atomic_group::AtomicGroup;
use crate::kernel::delta::reader::UnitReader;
use crate::kernel::delta::unit::Unit;
use crate::kernel::delta::writer::{Leaves, Origins, Removals};
use crate::kernel::value::EntryRef;
use crate::limits::Limits;

pub use crate::kernel::delta::reader::MAX_ITEMS;

pub(in crate::kernel) const KIND_UNIT: u8 = 0;
pub(in crate::kernel) const KIND_BYTES: u8 = 1;
pub(in crate::kernel) const KIND_RUN: u8 = 2;
/// A removal goes along.
pub(in crate::kernel) const WITH_REMOVAL: u8 = 4;
/// A removal that saw all earlier events of its origin and nothing else.
pub(in crate::kernel) const WITH_OWN: u8 = 8;

impl Unit {
    /// Writes the canonical bytes. All must be in order, as a
    /// [`UnitBuilder`](crate::kernel::UnitBuilder) leaves them.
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
        let mut leaves = Leaves::begin(w, origins, tombstones, &atomic_groups);
        for (path, entries) in &self.adds {
            leaves.push(path, &mut entries.iter().map(EntryRef::from));
        }
        leaves.finish(w);
    }

    /// Reads what [`encode`](Self::encode) wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] if the bytes are no canonical encoding or go beyond the limits. Memory
    /// stays proportional to the input.
    pub fn decode(r: &mut Reader<'_>, limits: &Limits) -> Result<Self, DecodeError> {
        let mut reader = UnitReader::new(r, limits, MAX_ITEMS)?;
        let atomic_groups = reader.heads()?;
        let mut adds = Vec::new();
        reader.leaves(&mut adds)?;
        Ok(Self {
            tombstones: reader.tombstones()?,
            atomic_groups,
            adds,
        })
    }
}
