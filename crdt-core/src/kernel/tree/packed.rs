//! Small places, packed: the events at a place and everything under it in one row of bytes.
//!
//! ```text
//! place   = twice the length of its events, and 1 more if anything is live here or below;  event*  child*
//! child   = name, length of the place, place        in the order of their names
//! name    = twice the length, bytes; or twice a number in the tables and 1
//! ```

use core::cmp::Ordering;
use core::ops::Range;

use crate::encoding::codec::Writer;
use crate::encoding::name::Name;
use crate::kernel::tree::edit::Edit;
use crate::kernel::tree::event::{Head, Heads, are_live, bytes, number, write_unit_event};
use crate::kernel::tree::names::compare;
use crate::kernel::tree::sum::Sum;
use crate::kernel::tree::tables::Tables;

/// Most bytes of a packed place. A larger one stands apart, so that to change little of it does not cost all of it.
pub(in crate::kernel) const MAX_PACKED: usize = 512;

/// A packed place. Without bytes there is nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::kernel) struct Packed<'a> {
    pub(in crate::kernel) is_live: bool,
    pub(in crate::kernel) events: &'a [u8],
    pub(in crate::kernel) below: &'a [u8],
}

impl<'a> Packed<'a> {
    #[inline]
    pub(in crate::kernel) fn new(place: &'a [u8]) -> Self {
        let mut rest = place;
        let head = number(&mut rest).unwrap_or_default();
        let (events, below) = rest.split_at((head >> 1) as usize);
        Self {
            is_live: head & 1 == 1,
            events,
            below,
        }
    }
}

/// The packed places under a place, with their names.
#[derive(Clone, Debug)]
pub(in crate::kernel) struct PackedChildren<'a> {
    tables: &'a Tables,
    rest: &'a [u8],
}

impl<'a> PackedChildren<'a> {
    pub(in crate::kernel) fn new(tables: &'a Tables, below: &'a [u8]) -> Self {
        Self {
            tables,
            rest: below,
        }
    }
}

impl<'a> Iterator for PackedChildren<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let head = number(&mut self.rest)?;
        let name = if head & 1 == 1 {
            self.tables.word(head >> 1)
        } else {
            let (name, rest) = self.rest.split_at_checked((head >> 1) as usize)?;
            self.rest = rest;
            name
        };
        Some((name, bytes(&mut self.rest)?))
    }
}

/// Shows all events at and under a packed place. Names are passed over unread.
pub(in crate::kernel) fn each_head(place: &[u8], visit: &mut impl FnMut(Head)) {
    let place = Packed::new(place);
    Heads(place.events).for_each(&mut *visit);
    let mut rest = place.below;
    while let Some(child) = next_child(&mut rest) {
        each_head(child, visit);
    }
}

/// Takes the next child from the front. Its name is passed over unread.
#[inline]
pub(in crate::kernel) fn next_child<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let head = number(rest)?;
    let name = if head & 1 == 1 { 0 } else { head >> 1 };
    *rest = rest.get(name as usize..)?;
    bytes(rest)
}

/// Where the events of a path stand in a packed place, and what is under them.
#[derive(Clone, Debug, Default)]
pub(in crate::kernel) struct Found {
    pub(in crate::kernel) events: Range<usize>,
    pub(in crate::kernel) below: Range<usize>,
    /// Whether there is nothing else in the packed place, but events above the path perhaps.
    pub(in crate::kernel) is_only: bool,
}

/// Finds a path in a packed place. `is_alone` becomes false if there are events above it, or anything under it.
pub(in crate::kernel) fn find(
    tables: &Tables,
    place: &[u8],
    path: &[Name],
    is_alone: &mut bool,
) -> Option<Found> {
    let mut end = place.len();
    let mut packed = Packed::new(place);
    let mut is_only = true;
    for name in path {
        *is_alone &= packed.events.is_empty();
        let mut children = PackedChildren::new(tables, packed.below);
        let child = loop {
            let (other, child) = children.next()?;
            match compare(other, name) {
                Ordering::Less => is_only = false,
                Ordering::Equal => break child,
                Ordering::Greater => return None,
            }
        };
        is_only &= children.rest.is_empty();
        end -= children.rest.len();
        packed = Packed::new(child);
    }
    *is_alone &= packed.below.is_empty();
    let behind = end - packed.below.len();
    Some(Found {
        events: behind - packed.events.len()..behind,
        below: behind..end,
        is_only,
    })
}

/// Packs a place anew, with the outcome of an edit of the events at a path under it. Writes nothing if nothing is left.
pub(in crate::kernel) fn repack(place: &[u8], path: &[Name], edit: &Edit<'_>, w: &mut Writer) {
    let (start, former) = (w.len(), Packed::new(place));
    let Some((name, path)) = path.split_first() else {
        let events = edit.outcome(former.events);
        let below = if edit.clears { &[] } else { former.below };
        let len: usize = events.iter().map(|part| part.len()).sum();
        if len + below.len() > 0 {
            let is_live =
                events.iter().any(|part| are_live(part)) || is_any_live(edit.tables(), below);
            w.varint(2 * len as u64 + u64::from(is_live));
            events.iter().for_each(|part| w.raw(part));
            w.raw(below);
        }
        return;
    };
    w.raw(former.events);
    let events = w.len();
    let mut edited = false;
    for (other, child) in PackedChildren::new(edit.tables(), former.below) {
        let order = if edited {
            Ordering::Less
        } else {
            compare(other, name)
        };
        if order == Ordering::Greater {
            put_child(&[], name, path, edit, w);
        }
        edited |= order.is_ge();
        if order == Ordering::Equal {
            put_child(child, name, path, edit, w);
        } else {
            write_child(edit.tables(), other, child, w);
        }
    }
    if !edited {
        put_child(&[], name, path, edit, w);
    }
    close(start, events, edit.tables(), w);
}

fn put_child(child: &[u8], name: &Name, path: &[Name], edit: &Edit<'_>, w: &mut Writer) {
    let start = w.len();
    write_name(edit.tables(), name, w);
    let place = w.len();
    repack(child, path, edit, w);
    if w.len() == place {
        w.truncate(start);
    } else {
        w.varint_before(place, (w.len() - place) as u64);
    }
}

pub(in crate::kernel) fn write_child(tables: &Tables, name: &[u8], place: &[u8], w: &mut Writer) {
    write_name(tables, name, w);
    w.bytes(place);
}

fn write_name(tables: &Tables, name: &[u8], w: &mut Writer) {
    if let Some(number) = tables.number_of_word(name) {
        w.varint(2 * number + 1);
    } else {
        w.varint(2 * name.len() as u64);
        w.raw(name);
    }
}

/// Ends a place whose events stand between `start` and `events`, and what is under it behind these.
pub(in crate::kernel) fn close(start: usize, events: usize, tables: &Tables, w: &mut Writer) {
    if w.len() == start {
        return;
    }
    let (here, below) = w.written()[start..].split_at(events - start);
    let is_live = are_live(here) || is_any_live(tables, below);
    let head = 2 * (events - start) as u64 + u64::from(is_live);
    w.varint_before(start, head);
}

fn is_any_live(tables: &Tables, below: &[u8]) -> bool {
    let mut children = PackedChildren::new(tables, below);
    children.any(|(_, child)| Packed::new(child).is_live)
}

/// Packs a place where one event left a dot with nothing.
pub(in crate::kernel) fn write_unit(origin: u64, seq: u64, w: &mut Writer) {
    // An event has 21 bytes at most, so its length takes one.
    let head = w.len();
    w.byte(0);
    write_unit_event(origin, seq, w);
    let len = w.len() - head - 1;
    w.set(head, 2 * len as u8 + 1);
}

/// Adds the events at and under a packed place to a sum.
pub(in crate::kernel) fn add_to(sum: &mut Sum, tables: &Tables, place: &[u8]) {
    let place = Packed::new(place);
    sum.add_events(place.events);
    add_below(sum, tables, place.below);
}

/// Adds the events under a packed place to a sum.
pub(in crate::kernel) fn add_below(sum: &mut Sum, tables: &Tables, below: &[u8]) {
    for (_, child) in PackedChildren::new(tables, below) {
        add_to(sum, tables, child);
    }
}
