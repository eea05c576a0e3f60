//! Owned and borrowed handles to a subtree, for reading its live entries.

use alloc::vec::Vec;
use core::fmt;
use core::ops::{Bound, ControlFlow};

use dd_crdt_causality::{Context, Dot, ReplicaId};
use dd_crdt_encoding::{Name, Path};

use crate::observer::ChangeObserver;
use crate::tombstone::Tombstone;
use crate::tree::block::Cell;
use crate::tree::children::{ChildStorage, ChildrenRef};
use crate::tree::edit::{Change, Edit, Scratch};
use crate::tree::event::{Event, Events, any_live, only_unit, read_plain_total};
use crate::tree::finger::Finger;
use crate::tree::packed::Packed;
use crate::tree::packed_tombstone::{PackedTombstone, pack};
use crate::tree::rewrite::Rewrite;
use crate::tree::subtree::Subtree;
use crate::tree::summary::Summary;
use crate::tree::tables::Tables;
use crate::tree::walk::{LazyPath, visit_all};
use crate::value::{EntryRef, Run};

/// An owned node of the dot tree, including all its descendants. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub struct Node {
    pub(crate) tables: Tables,
    pub(crate) subtree: Subtree,
}

impl Node {
    /// Borrows the node for reading.
    #[inline]
    pub fn as_ref(&self) -> NodeRef<'_> {
        NodeRef::from_subtree(&self.tables, &self.subtree)
    }

    /// Returns the node's live children.
    #[inline]
    pub fn children(&self) -> ChildrenRef<'_> {
        self.as_ref().children()
    }

    /// Returns `true` if neither this node nor any descendant has a live entry.
    #[inline]
    pub fn is_empty(&self) -> bool {
        !self.subtree.is_live()
    }

    /// Returns the descendant at the relative `path`, if it contains anything live.
    pub fn get(&self, path: &[Name]) -> Option<NodeRef<'_>> {
        self.as_ref().get(path)
    }

    /// Calls `visit` for every live entry in this subtree. `path` must be the path of this node.
    pub fn visit(&self, path: &mut Vec<Name>, visit: &mut impl FnMut(&[Name], EntryRef<'_>)) {
        self.as_ref().visit(path, visit);
    }

    /// Packs the tombstone `removal`, whose path has `depth` names, and interns its origins.
    pub(crate) fn pack(&mut self, removal: &Tombstone, depth: usize) -> Vec<u8> {
        removal.seen.for_each_entry(|origin, _| {
            self.tables.intern_origin(origin);
        });
        for key in removal.cuts.keys() {
            self.tables.intern_origin(key.replica);
        }
        pack(removal, &self.tables, depth)
    }

    /// Applies `change` to the events at `path`. If `clears` is set, also drops all descendants of
    /// `path`. Returns the amount to add to the store's checksum.
    pub(crate) fn change(
        &mut self,
        path: &[Name],
        clears: bool,
        finger: &Finger,
        (context, observer, scratch): (&Context, &mut dyn ChangeObserver, &mut Scratch),
        change: &mut Change<'_>,
    ) -> u128 {
        let rewrite = Rewrite::new(&self.tables, path, (context, observer, scratch));
        let mut edit = Edit::new(rewrite, change, clears);
        let located = path
            .first()
            .and_then(|key| finger.locate(&self.subtree.below, key));
        edit.route = located.map(|(_, route)| route);
        self.subtree.change(path, &mut edit);
        let (name_to_intern, sum) = (edit.name_to_intern.take(), edit.rewrite.sum);
        if let Some(name_to_intern) = name_to_intern {
            self.tables.intern_name(name_to_intern);
        }
        sum
    }
}

impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        self.as_ref() == other.as_ref()
    }
}

impl Eq for Node {}

/// A borrowed node of the dot tree, for reading its live entries and children.
#[derive(Clone, Copy)]
pub struct NodeRef<'a> {
    pub(crate) tables: &'a Tables,
    /// The packed events at this node.
    pub(crate) events: &'a [u8],
    pub(crate) below: ChildStorage<'a>,
}

impl<'a> NodeRef<'a> {
    #[inline]
    pub(crate) fn from_subtree(tables: &'a Tables, subtree: &'a Subtree) -> Self {
        Self {
            tables,
            events: &subtree.events,
            below: ChildStorage::OutOfLine(subtree),
        }
    }

    #[inline]
    pub(crate) fn from_cell(tables: &'a Tables, cell: Cell<'a>) -> Self {
        match cell {
            Cell::OutOfLine(subtree) => Self::from_subtree(tables, subtree),
            Cell::Packed(subtree) => Self::from_packed(tables, subtree),
        }
    }

    /// Like `from_cell`, but also returns whether the subtree contains anything live.
    #[inline]
    pub(crate) fn with_liveness(tables: &'a Tables, cell: Cell<'a>) -> (bool, Self) {
        match cell {
            Cell::OutOfLine(subtree) => (subtree.is_live(), Self::from_subtree(tables, subtree)),
            Cell::Packed(subtree) => {
                let Packed {
                    is_live,
                    events,
                    below,
                } = Packed::new(subtree);
                let below = ChildStorage::Packed(below);
                let subtree = Self {
                    tables,
                    events,
                    below,
                };
                (is_live, subtree)
            }
        }
    }

    #[inline]
    pub(crate) fn from_packed(tables: &'a Tables, subtree: &'a [u8]) -> Self {
        let subtree = Packed::new(subtree);
        Self {
            tables,
            events: subtree.events,
            below: ChildStorage::Packed(subtree.below),
        }
    }

    /// Iterates over the live entries at this node, in dot order.
    #[inline]
    pub fn entries(self) -> EntryIter<'a> {
        EntryIter::new(self.tables, self.events)
    }

    /// Calls `each` for every live entry at this node, in dot order. Faster than
    /// [`entries`](Self::entries) for set elements, which are numerous.
    #[inline]
    pub(crate) fn each_entry(self, mut each: impl FnMut(EntryRef<'a>)) {
        match self.only_unit() {
            Some((origin, seq)) => each(EntryRef::unit(self.tables.dot(origin, seq))),
            None => self.entries().for_each(each),
        }
    }

    /// Returns `true` if this node itself has live entries.
    #[inline]
    pub fn has_entries(self) -> bool {
        any_live(self.events)
    }

    /// Returns the live entry for `dot` at this node.
    pub fn entry(self, dot: Dot) -> Option<EntryRef<'a>> {
        self.entries().find(|entry| entry.dot == dot)
    }

    /// Returns the counter run (total of increments) of `replica` at this node, with its newest
    /// dot.
    pub fn run(self, replica: ReplicaId) -> Option<(Dot, Run)> {
        self.entries().find_map(|entry| entry.run_of(replica))
    }

    /// Returns the sum of the counter runs, if this subtree has nothing else and none has a cut.
    #[inline]
    pub fn plain_sum(self) -> Option<i128> {
        if !matches!(self.below, ChildStorage::Packed([])) {
            return None;
        }
        let mut rest = self.events;
        let mut sum = 0_i128;
        while !rest.is_empty() {
            sum = sum.saturating_add(read_plain_total(&mut rest)?);
        }
        Some(sum)
    }

    /// Returns `(origin, seq)` if this subtree consists of a single live event with no payload.
    #[inline]
    pub(crate) fn only_unit(self) -> Option<(u64, u64)> {
        match self.below {
            ChildStorage::Packed([]) => only_unit(self.events),
            _ => None,
        }
    }

    /// Returns this node's entry if it is the only live entry in the whole subtree.
    pub(crate) fn single(self) -> Option<EntryRef<'a>> {
        if let Some((origin, seq)) = self.only_unit() {
            return Some(EntryRef::unit(self.tables.dot(origin, seq)));
        }
        let mut entries = self.entries();
        let only = entries.next()?;
        (entries.next().is_none() && self.children().is_empty()).then_some(only)
    }

    /// Iterates over the tombstones at this node. `path` must be the path of this node.
    pub(crate) fn tombstones<'p>(
        self,
        path: &'p [Name],
    ) -> impl Iterator<Item = PackedTombstone<'p>>
    where
        'a: 'p,
    {
        Events(self.events).filter_map(move |event: Event<'p>| event.tombstone(self.tables, path))
    }

    /// Returns `true` if this node has any children, even ones that hold only tombstones.
    pub(crate) fn has_any_children(self) -> bool {
        match self.below {
            ChildStorage::Packed(below) => !below.is_empty(),
            ChildStorage::OutOfLine(subtree) => !subtree.below.is_empty(),
        }
    }

    /// Returns `true` if the subtree is packed, and so has few events and takes at most 8 KiB.
    pub fn is_small(self) -> bool {
        matches!(self.below, ChildStorage::Packed(_))
    }

    /// Estimates the heap size of the subtree, including its tombstones, in O(1).
    pub fn heap_bytes(self) -> usize {
        match self.below {
            ChildStorage::Packed(below) => self.events.len() + below.len(),
            ChildStorage::OutOfLine(subtree) => subtree.heap_bytes(),
        }
    }

    /// Returns the node's live children.
    #[inline]
    pub fn children(self) -> ChildrenRef<'a> {
        ChildrenRef {
            tables: self.tables,
            below: self.below,
        }
    }

    /// Returns `true` if neither this node nor any descendant has a live entry.
    #[inline]
    pub fn is_empty(self) -> bool {
        !self.has_entries() && self.children().is_empty()
    }

    /// Returns the descendant at the relative `path`, if it contains anything live.
    pub fn get(self, path: &[Name]) -> Option<Self> {
        let get = |node: Self, name: &Name| node.children().get(name);
        path.iter().try_fold(self, get)
    }

    /// Returns the descendant at the relative `path`, even if it holds only tombstones.
    pub(crate) fn get_any(self, path: &[Name]) -> Option<Self> {
        let any = |node: Self, name: &Name| node.children().get_any(name);
        path.iter().try_fold(self, any)
    }

    /// Returns an owned copy. This is O(1), except that the bytes of a small subtree are copied.
    pub fn to_node(self) -> Node {
        let subtree = match self.below {
            ChildStorage::OutOfLine(subtree) => subtree.clone(),
            ChildStorage::Packed(below) => Subtree::from_packed(self.tables, self.events, below),
        };
        Node {
            tables: self.tables.clone(),
            subtree,
        }
    }

    /// Calls `visit` for every live entry in this subtree. `path` must be the path of this node.
    pub fn visit(self, path: &mut Vec<Name>, visit: &mut impl FnMut(&[Name], EntryRef<'_>)) {
        let mut each = |to: &mut LazyPath<'_, '_>, subtree: Self| {
            if subtree.has_entries() {
                let path = to.names();
                subtree.entries().for_each(|entry| visit(path, entry));
            }
            ControlFlow::Continue(())
        };
        let _ = self.walk(
            path,
            Bound::Unbounded,
            &|summary: &Summary| summary.live > 0,
            &mut each,
        );
    }

    /// Counts the live entries in this subtree, stopping at `max`. Takes O(`max`).
    pub fn count_up_to(self, max: usize) -> usize {
        let mut count = 0;
        let mut each = |_: &mut LazyPath<'_, '_>, subtree: Self| {
            count += subtree.entries().take(max - count).count();
            if count < max {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        if max > 0 {
            let is_live = |summary: &Summary| summary.live > 0;
            let _ = self.walk(&mut Vec::new(), Bound::Unbounded, &is_live, &mut each);
        }
        count
    }

    /// An incremental version of [`visit`](Self::visit).
    ///
    /// Resumes after the path `after`, which need not exist any longer. Once `many` entries have
    /// been visited, finishes the current node and returns its path, to be passed as `after` next
    /// time. Returns `None` at the end of the subtree.
    pub fn visit_some(
        self,
        after: Option<&[Name]>,
        many: usize,
        visit: &mut impl FnMut(&[Name], EntryRef<'_>),
    ) -> Option<Path> {
        let (mut left, mut last) = (many.max(1), None);
        let mut each = |to: &mut LazyPath<'_, '_>, subtree: Self| {
            for entry in subtree.entries() {
                visit(to.names(), entry);
                left = left.saturating_sub(1);
            }
            if left > 0 {
                return ControlFlow::Continue(());
            }
            last = Some(to.names().into());
            ControlFlow::Break(())
        };
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let _ = self.walk(&mut Vec::new(), from, &visit_all, &mut each);
        last
    }
}

impl PartialEq for NodeRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        if let (ChildStorage::Packed(here), ChildStorage::Packed(there)) = (self.below, other.below)
            && self.tables.is_same(other.tables)
            && (self.events, here) == (other.events, there)
        {
            return true;
        }
        self.entries().eq(other.entries()) && self.children() == other.children()
    }
}

impl Eq for NodeRef<'_> {}

impl fmt::Debug for NodeRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut map = f.debug_map();
        self.visit(&mut Vec::new(), &mut |path, entry| {
            map.entry(&path, &entry);
        });
        map.finish()
    }
}

/// An iterator over the live entries at a node, in dot order. See [`NodeRef::entries`].
#[derive(Clone, Debug)]
pub struct EntryIter<'a> {
    tables: &'a Tables,
    events: Events<'a>,
}

impl<'a> EntryIter<'a> {
    #[inline]
    pub(crate) fn new(tables: &'a Tables, events: &'a [u8]) -> Self {
        let events = Events(events);
        Self { tables, events }
    }
}

impl<'a> Iterator for EntryIter<'a> {
    type Item = EntryRef<'a>;

    #[inline]
    fn next(&mut self) -> Option<EntryRef<'a>> {
        self.events.find_map(|event| event.entry(self.tables))
    }
}
