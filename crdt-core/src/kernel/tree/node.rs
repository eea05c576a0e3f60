//! Reading a place: what is live at it and under it.

use alloc::vec::Vec;
use core::fmt;
use core::ops::{Bound, ControlFlow};

use crate::encoding::name::{Name, Path};
use crate::kernel::follow::Follow;
use crate::kernel::tombstone::Tombstone;
use crate::kernel::tree::block::Cell;
use crate::kernel::tree::children::{Below, ChildrenRef};
use crate::kernel::tree::edit::{Change, Edit, Room};
use crate::kernel::tree::event::{Events, are_live, only_unit, pack};
use crate::kernel::tree::packed::Packed;
use crate::kernel::tree::place::Place;
use crate::kernel::tree::rewrite::Rewrite;
use crate::kernel::tree::sum::Sum;
use crate::kernel::tree::tables::Tables;
use crate::kernel::tree::walk::{PathTo, everything};
use crate::kernel::value::{EntryRef, Run};
use crate::{Context, Dot, ReplicaId};

/// A place of its own, with everything under it. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub struct Node {
    pub(in crate::kernel) tables: Tables,
    pub(in crate::kernel) place: Place,
}

impl Node {
    /// The place, to read.
    #[inline]
    pub fn as_ref(&self) -> NodeRef<'_> {
        NodeRef::of_place(&self.tables, &self.place)
    }

    /// The places under this one.
    #[inline]
    pub fn children(&self) -> ChildrenRef<'_> {
        self.as_ref().children()
    }

    /// Whether nothing is live here or below.
    pub fn is_empty(&self) -> bool {
        !self.place.is_live()
    }

    /// The place at a path below this one.
    pub fn get(&self, path: &[Name]) -> Option<NodeRef<'_>> {
        self.as_ref().get(path)
    }

    /// Calls `visit` with every entry at and below this place, which is at `path`.
    pub fn visit(&self, path: &mut Vec<Name>, visit: &mut impl FnMut(&[Name], EntryRef<'_>)) {
        self.as_ref().visit(path, visit);
    }

    /// Packs what an event removed at a path of so many names.
    pub(in crate::kernel) fn pack(&mut self, removal: &Tombstone, depth: usize) -> Vec<u8> {
        removal.seen.for_each_entry(|origin, _| {
            self.tables.learn(origin);
        });
        for key in removal.cuts.keys() {
            self.tables.learn(key.replica);
        }
        pack(removal, &self.tables, depth)
    }

    /// Changes the events at a path. `clears`: everything under the path goes. Returns by how much the store's sum grows.
    pub(in crate::kernel) fn change(
        &mut self,
        path: &[Name],
        clears: bool,
        (context, follow, room): (&Context, &mut dyn Follow, &mut Room),
        change: &mut Change<'_>,
    ) -> u128 {
        let rewrite = Rewrite::new(&self.tables, path, (context, follow, room));
        let mut edit = Edit::new(rewrite, change, clears);
        self.place.change(path, &mut edit);
        let (word, sum) = (edit.word.take(), edit.rewrite.sum);
        if let Some(word) = word {
            self.tables.learn_word(word);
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

/// A place, to read: what is live at it and under it.
#[derive(Clone, Copy)]
pub struct NodeRef<'a> {
    pub(in crate::kernel) tables: &'a Tables,
    /// The events at the place.
    pub(in crate::kernel) events: &'a [u8],
    pub(in crate::kernel) below: Below<'a>,
}

impl<'a> NodeRef<'a> {
    #[inline]
    pub(in crate::kernel) fn of_place(tables: &'a Tables, place: &'a Place) -> Self {
        Self {
            tables,
            events: &place.events,
            below: Below::Apart(place),
        }
    }

    #[inline]
    pub(in crate::kernel) fn of(tables: &'a Tables, cell: Cell<'a>) -> Self {
        match cell {
            Cell::Apart(place) => Self::of_place(tables, place),
            Cell::Packed(place) => Self::of_packed(tables, place),
        }
    }

    /// The place, and whether anything is live there or below.
    #[inline]
    pub(in crate::kernel) fn with_life(tables: &'a Tables, cell: Cell<'a>) -> (bool, Self) {
        match cell {
            Cell::Apart(place) => (place.is_live(), Self::of_place(tables, place)),
            Cell::Packed(place) => {
                let Packed {
                    is_live,
                    events,
                    below,
                } = Packed::new(place);
                let below = Below::Packed(below);
                let place = Self {
                    tables,
                    events,
                    below,
                };
                (is_live, place)
            }
        }
    }

    #[inline]
    pub(in crate::kernel) fn of_packed(tables: &'a Tables, place: &'a [u8]) -> Self {
        let place = Packed::new(place);
        Self {
            tables,
            events: place.events,
            below: Below::Packed(place.below),
        }
    }

    /// The dots at this place with what they carry, in order.
    #[inline]
    pub fn entries(self) -> EntryIter<'a> {
        EntryIter::new(self.tables, self.events)
    }

    /// Shows the dots at this place with what they carry, in order. Elements of sets take less than by
    /// [`entries`](Self::entries), and are many.
    #[inline]
    pub(in crate::kernel) fn each_entry(self, mut each: impl FnMut(EntryRef<'a>)) {
        match self.only_unit() {
            Some((origin, seq)) => each(EntryRef::unit(self.tables.dot(origin, seq))),
            None => self.entries().for_each(each),
        }
    }

    /// Whether dots are live at this place itself.
    pub fn has_entries(self) -> bool {
        are_live(self.events)
    }

    /// The entry of a dot at this place.
    pub fn entry(self, dot: Dot) -> Option<EntryRef<'a>> {
        self.entries().find(|entry| entry.dot == dot)
    }

    /// The run of a replica at this place.
    pub fn run(self, replica: ReplicaId) -> Option<(Dot, Run)> {
        self.entries().find_map(|entry| entry.run_of(replica))
    }

    /// Origin and number of the only event at and under this place, if that is a dot with nothing.
    #[inline]
    pub(in crate::kernel) fn only_unit(self) -> Option<(u64, u64)> {
        match self.below {
            Below::Packed([]) => only_unit(self.events),
            _ => None,
        }
    }

    /// The only entry here, if nothing else is live here or below.
    pub(in crate::kernel) fn single(self) -> Option<EntryRef<'a>> {
        if let Some((origin, seq)) = self.only_unit() {
            return Some(EntryRef::unit(self.tables.dot(origin, seq)));
        }
        let mut entries = self.entries();
        let only = entries.next()?;
        (entries.next().is_none() && self.children().is_empty()).then_some(only)
    }

    /// The tombstones at this place, which is at `path`.
    pub(in crate::kernel) fn tombstones(self, path: &[Name]) -> impl Iterator<Item = Tombstone> {
        Events(self.events).filter_map(move |event| event.tombstone(self.tables, path))
    }

    /// Whether there is anything under this place, be it tombstones alone.
    pub(in crate::kernel) fn has_below(self) -> bool {
        match self.below {
            Below::Packed(below) => !below.is_empty(),
            Below::Apart(place) => !place.below.is_nothing(),
        }
    }

    /// Whether everything here and below takes some hundred bytes at most.
    pub fn is_small(self) -> bool {
        matches!(self.below, Below::Packed(_))
    }

    /// The places under this one.
    pub fn children(self) -> ChildrenRef<'a> {
        ChildrenRef {
            tables: self.tables,
            below: self.below,
        }
    }

    /// Whether nothing is live here or below.
    pub fn is_empty(self) -> bool {
        !self.has_entries() && self.children().is_empty()
    }

    /// The place at a path below this one.
    pub fn get(self, path: &[Name]) -> Option<Self> {
        let get = |node: Self, name: &Name| node.children().get(name);
        path.iter().try_fold(self, get)
    }

    /// The place at a path below this one, be it live or not.
    pub(in crate::kernel) fn any(self, path: &[Name]) -> Option<Self> {
        let any = |node: Self, name: &Name| node.children().any(name);
        path.iter().try_fold(self, any)
    }

    /// A copy to keep. O(1), but for the bytes of a small place.
    pub fn to_node(self) -> Node {
        let place = match self.below {
            Below::Apart(place) => place.clone(),
            Below::Packed(below) => Place::from_packed(self.tables, self.events, below),
        };
        Node {
            tables: self.tables.clone(),
            place,
        }
    }

    /// Calls `visit` with every entry at and below this place, which is at `path`.
    pub fn visit(self, path: &mut Vec<Name>, visit: &mut impl FnMut(&[Name], EntryRef<'_>)) {
        let mut each = |to: &mut PathTo<'_, '_>, place: Self| {
            if place.has_entries() {
                let path = to.names();
                place.entries().for_each(|entry| visit(path, entry));
            }
            ControlFlow::Continue(())
        };
        let _ = self.walk(path, Bound::Unbounded, &|sum: &Sum| sum.live > 0, &mut each);
    }

    /// How many entries are at and below this place; `most` if there are more. O(`most`).
    pub fn count_up_to(self, most: usize) -> usize {
        let mut count = 0;
        let mut each = |_: &mut PathTo<'_, '_>, place: Self| {
            count += place.entries().take(most - count).count();
            if count < most {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        if most > 0 {
            let _ = self.walk(&mut Vec::new(), Bound::Unbounded, &everything, &mut each);
        }
        count
    }

    /// As [`visit`](Self::visit), in parts: goes on behind the place at `after`, which need not be there any more, and
    /// when `many` entries were visited, ends with those of a place. Returns that, if it came so far: what to go on
    /// behind. `None` at the end of all.
    pub fn visit_some(
        self,
        after: Option<&[Name]>,
        many: usize,
        visit: &mut impl FnMut(&[Name], EntryRef<'_>),
    ) -> Option<Path> {
        let (mut left, mut last) = (many.max(1), None);
        let mut each = |to: &mut PathTo<'_, '_>, place: Self| {
            for entry in place.entries() {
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
        let _ = self.walk(&mut Vec::new(), from, &everything, &mut each);
        last
    }
}

impl PartialEq for NodeRef<'_> {
    fn eq(&self, other: &Self) -> bool {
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

/// The dots at a place with what they carry, in order; see [`NodeRef::entries`].
#[derive(Clone, Debug)]
pub struct EntryIter<'a> {
    tables: &'a Tables,
    events: Events<'a>,
}

impl<'a> EntryIter<'a> {
    pub(in crate::kernel) fn new(tables: &'a Tables, events: &'a [u8]) -> Self {
        let events = Events(events);
        Self { tables, events }
    }
}

impl<'a> Iterator for EntryIter<'a> {
    type Item = EntryRef<'a>;

    fn next(&mut self) -> Option<EntryRef<'a>> {
        self.events.find_map(|event| event.entry(self.tables))
    }
}
