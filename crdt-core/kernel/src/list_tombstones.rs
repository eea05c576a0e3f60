//! Counts and lists the tombstones of a store.
//!
//! The tombstone of an [overwrite](super::tree::event) takes no space, so it is not *counted*. It
//! is listed like any other until it is [collected](DotStore::collect_overwrites).

use alloc::vec::Vec;
use core::ops::{Bound, ControlFlow};

use dd_crdt_causality::{Dot, ReplicaId};
use dd_crdt_encoding::{Name, Path};

use crate::store::DotStore;
use crate::tombstone::Tombstone;
use crate::tree::block::Block;
use crate::tree::event::{EventHeader, EventHeaders, Events};
use crate::tree::hint::Hint;
use crate::tree::node::NodeRef;
use crate::tree::packed_tombstone::PackedTombstone;
use crate::tree::summary::Summary;
use crate::tree::walk::{LazyPath, WalkFilter};

/// Selects the tombstones that a walk visits.
#[derive(Clone, Copy)]
pub(super) enum Which {
    All,
    /// The counted tombstones at the paths that have more of them than this.
    CountedAbove(usize),
    /// The tombstones of the events that have no live value.
    Standalone,
}

/// A walk filter that skips the parts of a store without the tombstones in question.
struct TombstoneFilter<'a> {
    store: &'a DotStore,
    /// The number of counted tombstones that a path must exceed.
    ignored: usize,
    has_overwrites: bool,
}

impl WalkFilter for TombstoneFilter<'_> {
    fn should_descend(&self, summary: &Summary) -> bool {
        let is_uncollected = |(origin, newest): &(u32, u64)| {
            let (tables, origin) = (&self.store.root.tables, u64::from(*origin));
            *newest > tables.collected(origin) && self.store.overwrites.has(tables.origin(origin))
        };
        summary.tombstones as usize > self.ignored
            || self.has_overwrites
                && summary.overwrites > 0
                && summary.newest().iter().any(is_uncollected)
    }

    fn next_subtree(&self, block: &Block, from: usize) -> usize {
        match self.has_overwrites {
            true => from,
            false => block.find(from..block.len(), Hint::has_tombstones, |_| true),
        }
    }
}

impl DotStore {
    /// Returns the number of tombstones, apart from those of overwrites, in O(1).
    pub fn tombstone_count(&self) -> usize {
        let subtree = &self.root.subtree;
        let here = EventHeaders(&subtree.events).filter(EventHeader::has_counted_tombstone);
        subtree.below.summary.tombstones as usize + here.count()
    }

    /// Returns the number of events that have a removal, including collected overwrites.
    pub(super) fn removal_count(&self) -> usize {
        self.tombstone_count() + self.overwrite_count()
    }

    /// Returns the number of overwrites, including collected ones.
    pub(super) fn overwrite_count(&self) -> usize {
        let subtree = &self.root.subtree;
        let here = EventHeaders(&subtree.events).filter(EventHeader::is_overwrite);
        subtree.below.summary.overwrites as usize + here.count()
    }

    /// Returns `true` if there may be a tombstone to collect, if only that of an overwrite.
    #[inline]
    pub fn has_tombstones(&self) -> bool {
        !self.overwrites.is_empty() || self.tombstone_count() > 0
    }

    /// Returns `false` if no entry or tombstone names `replica`, even by a seal. This decodes no
    /// tombstone.
    pub fn may_name(&self, replica: ReplicaId) -> bool {
        let mut named = self.root.tables.origins();
        named.any(|id| id.node() == replica.node() && id >= replica)
    }

    /// Returns the tombstones at `path`, in dot order.
    pub fn tombstones_at(&self, path: &[Name]) -> Vec<Tombstone> {
        self.matching_tombstones_at(path, |_| true).collect()
    }

    /// Iterates over the tombstones at `path` whose dot satisfies `matches`, in dot order. The
    /// others are not decoded.
    pub fn matching_tombstones_at<'a>(
        &'a self,
        path: &'a [Name],
        matches: impl Fn(Dot) -> bool,
    ) -> impl Iterator<Item = Tombstone> {
        let node = self.get_any(path).into_iter();
        node.flat_map(|node| node.tombstones(path))
            .filter(move |tombstone| matches(tombstone.dot))
            .map(PackedTombstone::decode)
    }

    /// Iterates over all tombstones and their paths, in path order.
    pub fn tombstones(&self) -> impl Iterator<Item = (Path, Tombstone)> {
        let mut all = Vec::new();
        self.for_each_tombstone(|path, tombstone| all.push((path.into(), tombstone)));
        all.into_iter()
    }

    /// Calls `visit` for each tombstone in path order. Unlike [`tombstones`](Self::tombstones),
    /// this decodes only one at a time.
    pub fn for_each_tombstone(&self, mut visit: impl FnMut(&[Name], Tombstone)) {
        self.each_tombstone(&[], None, Which::All, &mut |path, tombstone| {
            visit(path, tombstone);
            ControlFlow::Continue(())
        });
    }

    /// Like [`for_each_tombstone`](Self::for_each_tombstone), but skips those of overwrites.
    pub fn for_each_counted_tombstone(&self, mut visit: impl FnMut(&[Name], Tombstone)) {
        self.each_tombstone(&[], None, Which::CountedAbove(0), &mut |path, tombstone| {
            visit(path, tombstone);
            ControlFlow::Continue(())
        });
    }

    /// Calls `visit` for the tombstones that `which` selects, in path order. Starts at the path
    /// `from`, and ends after the top-level key `last`.
    pub(super) fn each_tombstone(
        &self,
        from: &[Name],
        last: Option<&Name>,
        which: Which,
        visit: &mut dyn FnMut(&[Name], Tombstone) -> ControlFlow<()>,
    ) {
        let (ignored, has_overwrites) = match which {
            Which::All => (0, !self.overwrites.is_empty()),
            Which::CountedAbove(ignored) => (ignored, false),
            Which::Standalone => (0, false),
        };
        let has_live = !matches!(which, Which::Standalone);
        let mut each = |to: &mut LazyPath<'_, '_>, node: NodeRef<'_>| {
            if last.is_some_and(|last| to.first_below() > Some(last.as_bytes())) {
                return ControlFlow::Break(());
            }
            let is_selected = |event: &EventHeader| match event.is_overwrite() {
                true => has_overwrites && event.seq > node.tables.collected(event.origin),
                false => event.removes() && (has_live || !event.is_live()),
            };
            let mut selected = EventHeaders(node.events).filter(is_selected);
            if selected.nth(ignored).is_none() {
                return ControlFlow::Continue(());
            }
            let path = to.names();
            Events(node.events)
                .filter(|event| has_overwrites || !event.is_overwrite())
                .filter(|event| has_live || event.value.is_none())
                .filter_map(|event| event.tombstone(node.tables, path))
                .try_for_each(|tombstone| visit(path, tombstone.decode()))
        };
        let filter = TombstoneFilter {
            store: self,
            ignored,
            has_overwrites,
        };
        let root = self.root.as_ref();
        let _ = root.walk(&mut Vec::new(), Bound::Included(from), &filter, &mut each);
    }
}
