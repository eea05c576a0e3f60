//! Some tens of places in the order of their names, packed: what a tree keeps at its ends.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use crate::encoding::codec::Writer;
use crate::encoding::name::Name;
use crate::kernel::tree::edit::Edit;
use crate::kernel::tree::event::are_live;
use crate::kernel::tree::hint::Hint;
use crate::kernel::tree::names::{self, Names, step};
use crate::kernel::tree::packed::{
    Found, MAX_PACKED, Packed, PackedChildren, add_below, find, repack, write_unit,
};
use crate::kernel::tree::place::Place;
use crate::kernel::tree::sum::Sum;
use crate::kernel::tree::sweep::Sweep;
use crate::kernel::tree::tables::Tables;

/// Most places of a block.
const CAPACITY: usize = 64;
/// Most bytes of packed places, and of names, in a block that has more than one.
const MAX_BYTES: usize = 8 * 1024;
/// Shorter names get no number: that would not save much.
const MIN_WORD: usize = 4;

/// Places in the order of their names.
#[derive(Clone, Debug, Default)]
pub(in crate::kernel) struct Block {
    names: Names,
    /// The packed places, end to end.
    packed: Vec<u8>,
    ends: Vec<End>,
    /// Those that stand apart, each with the number of its name. They have no packed bytes.
    apart: Vec<(u8, Arc<Place>)>,
    /// Where a place was put in last, and how many insertions before it each came right behind the former.
    inserted: u8,
    ascending: u8,
}

/// Where a packed place ends, and a hint at what it has.
#[derive(Clone, Copy, Debug, Default)]
struct End {
    at: u16,
    hint: Hint,
}

/// The place under a name.
#[derive(Clone, Copy, Debug)]
pub(in crate::kernel) enum Cell<'a> {
    Packed(&'a [u8]),
    Apart(&'a Arc<Place>),
}

impl Cell<'_> {
    #[inline]
    pub(in crate::kernel) fn is_live(&self) -> bool {
        match self {
            Self::Packed(place) => Packed::new(place).is_live,
            Self::Apart(place) => place.is_live(),
        }
    }

    fn hint(&self) -> Hint {
        match self {
            Self::Packed(place) => Hint::of(place),
            Self::Apart(_) => Hint::ANY,
        }
    }
}

impl Block {
    pub(in crate::kernel) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(in crate::kernel) fn name(&self, at: usize) -> &[u8] {
        self.names.get(at)
    }

    pub(in crate::kernel) fn search(&self, name: &[u8]) -> Result<usize, usize> {
        self.names.search(name)
    }

    #[inline]
    fn range(&self, at: usize) -> Range<usize> {
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before].at);
        usize::from(start)..usize::from(self.ends[at].at)
    }

    /// Drops removals at and under the places, from a path on, without moving anything; see [`Sweep`].
    pub(in crate::kernel) fn sweep(&mut self, from: &[Name], sweep: &mut Sweep<'_>) {
        for at in self.start_of(from)..self.len() {
            if !self.ends[at].hint.has_tombstones() {
                continue;
            }
            if let Ok(apart) = self.place_apart(at) {
                let is_start = from.first().is_some_and(|name| **name == *self.name(at));
                let from = if is_start { &from[1..] } else { &[] };
                let place = &mut self.apart[apart].1;
                if place.below.sum.dead > 0 || !place.events.is_empty() {
                    Arc::make_mut(place).sweep(from, sweep);
                }
                if let Some(stopped) = &mut sweep.stopped {
                    stopped.push(Name::new(self.name(at)));
                    return;
                }
            } else {
                let range = self.range(at);
                let place = &mut self.packed[range];
                if sweep.place(place) {
                    self.ends[at].hint = Hint::of(place);
                }
            }
        }
    }

    /// The first place at or behind a path.
    pub(in crate::kernel) fn start_of(&self, from: &[Name]) -> usize {
        let first = from.first().map(|name| self.search(name));
        first.map_or(0, |found| found.unwrap_or_else(|at| at))
    }

    /// The first of some places that stands apart, or for which `is` says yes; it is asked where `hints` does. Returns the
    /// end if there is none.
    #[inline]
    pub(in crate::kernel) fn find(
        &self,
        places: Range<usize>,
        hints: impl Fn(Hint) -> bool,
        is: impl Fn(&[u8]) -> bool,
    ) -> usize {
        let Range { start, end } = places;
        let is = |at: usize| match self.cell(at) {
            Cell::Packed(place) => is(place),
            Cell::Apart(_) => true,
        };
        let mut places = (start..end).zip(&self.ends[start..]);
        let found = places.find(|(at, place)| hints(place.hint) && is(*at));
        found.map_or(end, |(at, _)| at)
    }

    #[inline]
    pub(in crate::kernel) fn cell(&self, at: usize) -> Cell<'_> {
        let range = self.range(at);
        if range.is_empty()
            && let Ok(apart) = self.place_apart(at)
        {
            return Cell::Apart(&self.apart[apart].1);
        }
        Cell::Packed(&self.packed[range])
    }

    fn place_apart(&self, at: usize) -> Result<usize, usize> {
        self.apart
            .binary_search_by_key(&at, |(own, _)| usize::from(*own))
    }

    pub(in crate::kernel) fn is_too_full(&self) -> bool {
        let bytes = self.packed.len().max(self.names.bytes());
        self.len() > CAPACITY || (bytes > MAX_BYTES && self.len() > 1)
    }

    /// Whether it has as much as a block that is built: some room is left free.
    pub(in crate::kernel) fn is_full(&self) -> bool {
        let bytes = self.packed.len().max(self.names.bytes());
        self.len() >= CAPACITY * 7 / 8 || bytes > MAX_BYTES / 2
    }

    /// Whether so little is here that it could stand in another block.
    pub(in crate::kernel) fn is_sparse(&self) -> bool {
        self.len() < CAPACITY / 4
    }

    /// Whether it could take `other` in and still have room.
    pub(in crate::kernel) fn has_room_for(&self, other: &Self) -> bool {
        self.len() + other.len() <= CAPACITY * 3 / 4
            && self.packed.len() + other.packed.len() <= MAX_BYTES / 2
            && self.names.bytes() + other.names.bytes() <= MAX_BYTES / 2
    }

    /// The shortest name that separates this block from the one before it.
    pub(in crate::kernel) fn separator_after(&self, before: &Self) -> Name {
        let first = self.name(0);
        let last = before
            .len()
            .checked_sub(1)
            .map_or(&[][..], |at| before.name(at));
        let same = first.iter().zip(last).take_while(|(a, b)| a == b).count();
        Name::new(&first[..first.len().min(same + 1)])
    }

    /// Changes the events at a path under a name. Returns by how many there are more live places in this block.
    pub(in crate::kernel) fn change(
        &mut self,
        name: &Name,
        path: &[Name],
        edit: &mut Edit<'_>,
    ) -> i32 {
        let found = self.search(name);
        let (Ok(at) | Err(at)) = found;
        let former = match found {
            Ok(at) => self.cell(at),
            Err(_) => Cell::Packed(&[]),
        };
        let was_live = former.is_live();
        let Cell::Packed(place) = former else {
            return self.change_apart(at, path, edit);
        };
        let edit_tables = edit.tables();
        let is_alone = &mut edit.rewrite.is_alone;
        let Found {
            events,
            below,
            is_only,
        } = find(edit_tables, place, path, is_alone).unwrap_or(Found {
            is_only: place.is_empty(),
            ..Found::default()
        });
        edit.rewrite.is_only &= is_only;
        let replaced = edit.make(&place[events.clone()], || {
            let mut sum = Sum::default();
            add_below(&mut sum, edit_tables, &place[below.clone()]);
            sum
        });
        let replaced = events.start + replaced.start..events.start + replaced.end;
        let news = edit.events();
        let keeps_form = replaced.len() == news.len() && (below.is_empty() || !edit.clears);
        if keeps_form && are_live(&place[replaced.clone()]) == are_live(news) {
            // Mostly one event takes the place of one like it.
            let start = found.map_or(0, |at| self.range(at).start);
            let replaced = start + replaced.start..start + replaced.end;
            self.packed[replaced].copy_from_slice(news);
            if let Ok(at) = found {
                self.ends[at].hint =
                    if edit.rewrite.is_alone && is_only && events.len() == news.len() {
                        Hint::of_events(news)
                    } else {
                        Hint::of(&self.packed[self.range(at)])
                    };
            }
            return 0;
        }
        let are_many = news.len() > MAX_PACKED;
        let mut room = core::mem::take(&mut edit.rewrite.room.place);
        room.clear();
        if !are_many {
            repack(place, path, edit, &mut room);
        }
        let is_live = if are_many || room.len() > MAX_PACKED {
            let mut place = Place::unpacked(edit.tables(), place);
            place.change(path, edit);
            let is_live = place.is_live();
            self.put(found, name, Cell::Apart(&Arc::new(place)));
            is_live
        } else {
            let place = room.written();
            self.put(found, name, Cell::Packed(place));
            Packed::new(place).is_live
        };
        edit.rewrite.room.place = room;
        i32::from(is_live) - i32::from(was_live)
    }

    fn change_apart(&mut self, at: usize, path: &[Name], edit: &mut Edit<'_>) -> i32 {
        let Ok(apart) = self.place_apart(at) else {
            return 0;
        };
        edit.rewrite.is_only = false;
        let place = Arc::make_mut(&mut self.apart[apart].1);
        let was_live = place.is_live();
        place.change(path, edit);
        let is_live = place.is_live();
        if edit.resizes
            && let Some(packed) = place.to_packed(edit.tables())
        {
            let name = Name::new(self.name(at));
            self.put(Ok(at), &name, Cell::Packed(&packed));
        }
        i32::from(is_live) - i32::from(was_live)
    }

    /// Puts what stands under a name in place of what did; takes the name away if that is nothing.
    fn put(&mut self, found: Result<usize, usize>, name: &[u8], cell: Cell<'_>) {
        let is_nothing = matches!(cell, Cell::Packed([]));
        match found {
            Ok(at) if is_nothing => self.remove(at),
            Ok(at) => {
                if let Ok(apart) = self.place_apart(at) {
                    self.apart.remove(apart);
                }
                self.fill(at, cell);
            }
            Err(_) if is_nothing => {}
            Err(at) => self.insert(at, name, cell),
        }
    }

    fn insert(&mut self, at: usize, name: &[u8], cell: Cell<'_>) {
        let ascends = at == usize::from(self.inserted) + 1;
        self.ascending = if ascends { self.ascending + 1 } else { 0 };
        self.inserted = at as u8;
        self.names.insert(at, name);
        if self.ends.len() == self.ends.capacity() {
            self.ends.reserve_exact(step(self.ends.len()));
        }
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before].at);
        let hint = Hint::default();
        self.ends.insert(at, End { at: start, hint });
        let behind = self.place_apart(at).unwrap_or_else(|apart| apart);
        self.apart[behind..]
            .iter_mut()
            .for_each(|(own, _)| *own += 1);
        self.fill(at, cell);
    }

    /// Appends what stands behind everything here. Afterwards the block has to be [closed](Self::close).
    pub(in crate::kernel) fn push(&mut self, name: &[u8], cell: Cell<'_>) {
        match cell {
            Cell::Packed(place) => self.packed.extend_from_slice(place),
            Cell::Apart(place) => self.apart.push((self.len() as u8, Arc::clone(place))),
        }
        self.end(name, cell.hint());
    }

    /// As [`push`](Self::push), of a place where one event left a dot with nothing.
    pub(in crate::kernel) fn push_unit(&mut self, name: &[u8], origin: u64, seq: u64) {
        let mut packed = Writer::from(core::mem::take(&mut self.packed));
        write_unit(origin, seq, &mut packed);
        self.packed = packed.finish();
        self.end(name, Hint::of_event(seq));
    }

    /// Ends the last place, whose name this is.
    fn end(&mut self, name: &[u8], hint: Hint) {
        self.names.append(name, CAPACITY);
        if self.ends.is_empty() {
            self.ends.reserve_exact(CAPACITY);
            self.packed.reserve(self.packed.len() * CAPACITY);
        }
        let at = self.packed.len() as u16;
        self.ends.push(End { at, hint });
    }

    /// Makes places that were [pushed](Self::push) be found, and gives back what room is left.
    pub(in crate::kernel) fn close(&mut self) {
        self.names.index();
        self.packed.shrink_to_fit();
        self.ends.shrink_to_fit();
        self.apart.shrink_to_fit();
    }

    /// Writes what stands under a name where nothing stands apart.
    fn fill(&mut self, at: usize, cell: Cell<'_>) {
        self.ends[at].hint = cell.hint();
        match cell {
            Cell::Packed(place) => self.splice(at, place),
            Cell::Apart(place) => {
                self.splice(at, &[]);
                let apart = self.place_apart(at).unwrap_or_else(|apart| apart);
                self.apart.reserve_exact(1);
                self.apart.insert(apart, (at as u8, Arc::clone(place)));
            }
        }
    }

    fn splice(&mut self, at: usize, place: &[u8]) {
        let (former, len) = (self.range(at), self.packed.len());
        let more = place.len() as isize - former.len() as isize;
        if more > 0 {
            let more = more as usize;
            if self.packed.capacity() < len + more {
                let room = (place.len() * step(self.len())).min(names::USUAL);
                self.packed.reserve_exact(more.max(room));
            }
            self.packed.resize(len + more, 0);
        }
        let end = former.start + place.len();
        self.packed.copy_within(former.end..len, end);
        self.packed[former.start..end].copy_from_slice(place);
        self.packed.truncate(len.wrapping_add_signed(more));
        let ends = self.ends[at..].iter_mut();
        ends.for_each(|end| end.at = end.at.wrapping_add_signed(more as i16));
    }

    pub(in crate::kernel) fn remove(&mut self, at: usize) {
        self.splice(at, &[]);
        self.ends.remove(at);
        self.names.remove(at);
        let behind = match self.place_apart(at) {
            Ok(apart) => {
                self.apart.remove(apart);
                apart
            }
            Err(behind) => behind,
        };
        self.apart[behind..]
            .iter_mut()
            .for_each(|(own, _)| *own -= 1);
    }

    /// Takes the right part out. Where the last names came in order, the next ones go there, and the left part stays full.
    pub(in crate::kernel) fn split(&mut self, edit: &mut Edit<'_>) -> Self {
        edit.word = self.frequent(edit.tables());
        let ascends = usize::from(self.ascending) > self.len() / 4;
        let (at, room) = if ascends {
            (usize::from(self.inserted).min(self.len() - 1), 0)
        } else {
            (self.len() / 2, step(self.len() / 2))
        };
        let start = self.range(at).start;
        let apart = self.place_apart(at).unwrap_or_else(|apart| apart);
        let mut right = Self {
            names: self.names.split_off(at),
            packed: self.packed.split_off(start),
            ends: self.ends.split_off(at),
            apart: self.apart.split_off(apart),
            ..Self::default()
        };
        let ends = right.ends.iter_mut();
        ends.for_each(|end| end.at -= start as u16);
        right.apart.iter_mut().for_each(|(own, _)| *own -= at as u8);
        self.ascending = 0;
        self.ends.shrink_to(at + room);
        self.packed.shrink_to(start + start / at.max(1) * room);
        right
    }

    /// A name without a number that stands under two of three places here, as the type of a value does.
    pub(in crate::kernel) fn frequent(&self, tables: &Tables) -> Option<Name> {
        let first = |at: usize| {
            let Cell::Packed(place) = self.cell(at) else {
                return None;
            };
            let below = Packed::new(place).below;
            let (name, _) = PackedChildren::new(tables, below).next()?;
            (name.len() >= MIN_WORD && tables.number_of_word(name).is_none()).then_some(name)
        };
        let [a, b, c] = [0, self.len() / 2, self.len() - 1].map(first);
        let name = if a == b || a == c {
            a
        } else {
            b.filter(|_| b == c)
        };
        name.map(Name::new)
    }

    /// Over all places.
    pub(in crate::kernel) fn sum(&self, tables: &Tables) -> Sum {
        let mut sum = Sum::default();
        (0..self.len()).for_each(|at| sum.add_cell(self.cell(at), tables));
        sum
    }
}
