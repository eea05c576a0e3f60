//! Deprecated aliases that keep code written against earlier releases compiling.
#![allow(missing_docs, reason = "the deprecation notes name the replacements")]

use core::ops::Bound;

use crate::encoding::name::{Name, Path};
use crate::kernel::{AtomicGroup, DotStore, Tombstone, Transaction};
use crate::{Context, Dot};

// These two are re-exports, because a type alias does not carry the constructor of a unit or tuple
// struct. A re-export can't be deprecated.
pub use crate::causal::MissingEvents as Behind;
pub use crate::saved_format::DuplicateReplicaId as UsedId;

#[deprecated(note = "renamed to `ClockDriftError`")]
pub type Ahead = crate::ClockDriftError;

#[deprecated(note = "renamed to `Tombstone`")]
pub type Record = Tombstone;

#[deprecated(note = "renamed to `AtomicGroup`")]
pub type Link = AtomicGroup;

#[deprecated(note = "renamed to `MAX_TOMBSTONES`")]
pub const MAX_RECORDS: usize = crate::MAX_TOMBSTONES;

// A trait can't have a deprecated alias.
pub use crate::kernel::ChangeObserver as Follow;

#[deprecated(note = "renamed to `MAX_ATOMIC_GROUP_PATHS`")]
pub const MAX_LINK_PATHS: usize = crate::kernel::MAX_ATOMIC_GROUP_PATHS;

#[doc(hidden)]
impl DotStore {
    #[deprecated(note = "renamed to `atomic_groups_missing_from`")]
    pub fn atomic_groups_lacked_by<'a>(
        &'a self,
        peer: &'a Context,
    ) -> impl Iterator<Item = &'a AtomicGroup> {
        self.atomic_groups_missing_from(peer)
    }

    #[deprecated(note = "renamed to `collect_atomic_groups`")]
    pub fn forget_atomic_groups(&mut self, stable: impl FnMut(&AtomicGroup) -> bool) -> usize {
        self.collect_atomic_groups(stable)
    }

    #[deprecated(note = "renamed to `tombstone_count`")]
    pub fn record_count(&self) -> usize {
        self.tombstone_count()
    }

    #[deprecated(note = "renamed to `next_tombstone`")]
    pub fn next_record(&self, from: Bound<&[Name]>) -> Option<Path> {
        self.next_tombstone(from)
    }

    #[deprecated(note = "renamed to `atomic_groups`")]
    pub fn links(&self) -> impl Iterator<Item = &AtomicGroup> {
        self.atomic_groups()
    }

    #[deprecated(note = "renamed to `atomic_group_count`")]
    pub fn link_count(&self) -> usize {
        self.atomic_group_count()
    }

    #[deprecated(note = "renamed to `atomic_groups_missing_from`")]
    pub fn links_lacked_by<'a>(
        &'a self,
        peer: &'a Context,
    ) -> impl Iterator<Item = &'a AtomicGroup> {
        self.atomic_groups_missing_from(peer)
    }

    #[deprecated(note = "renamed to `collect_atomic_groups`")]
    pub fn forget_links(&mut self, stable: impl FnMut(&AtomicGroup) -> bool) -> usize {
        self.collect_atomic_groups(stable)
    }

    #[deprecated(note = "renamed to `collect_some_atomic_groups`")]
    pub fn forget_some_links(
        &mut self,
        from: Option<Dot>,
        max: usize,
        stable: impl FnMut(&AtomicGroup) -> bool,
    ) -> (usize, Option<Dot>) {
        self.collect_some_atomic_groups(from, max, stable)
    }
}

#[doc(hidden)]
impl Transaction<'_> {
    #[deprecated(note = "renamed to `make_atomic`")]
    pub fn link_keys(&mut self) {
        self.make_atomic();
    }
}
