//! Packed subtrees: the events at a path and all of its descendants, in one byte string.
//!
//! ```text
//! place   = header event* child*
//! header  = 2 * byte length of the events, + 1 if anything in the subtree is live
//! child   = name, length of the place, place        sorted by name
//! name    = 2 * length, bytes; or 2 * index into the name table + 1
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

/// Maximum size of a packed subtree, in bytes. A larger one is stored out of line, so that a small
/// change does not rewrite all of it.
pub(in crate::kernel) const MAX_PACKED: usize = 512;

/// A packed subtree, split into its parts. An empty byte string is an empty subtree.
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

/// An iterator over the children of a packed subtree, as `(name, packed child)`.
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

/// Calls `visit` with the header of every event in the packed subtree, without decoding names.
pub(in crate::kernel) fn each_head(place: &[u8], visit: &mut impl FnMut(Head)) {
    let place = Packed::new(place);
    Heads(place.events).for_each(&mut *visit);
    let mut rest = place.below;
    while let Some(child) = next_child(&mut rest) {
        each_head(child, visit);
    }
}

/// Reads the next child from the front of `rest`, skipping its name.
#[inline]
pub(in crate::kernel) fn next_child<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let head = number(rest)?;
    let name = if head & 1 == 1 { 0 } else { head >> 1 };
    *rest = rest.get(name as usize..)?;
    bytes(rest)
}

/// The byte ranges of a path's events and children within a packed subtree.
#[derive(Clone, Debug, Default)]
pub(in crate::kernel) struct Found {
    pub(in crate::kernel) events: Range<usize>,
    pub(in crate::kernel) below: Range<usize>,
    /// Whether the packed subtree has no branches off the path. It may have events above the path.
    pub(in crate::kernel) is_only: bool,
}

/// Locates `path` in the packed subtree `place`. Clears `is_alone` if the path has events above it
/// or any descendants.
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

/// Writes a copy of the packed subtree `place`, with `edit` applied to the events at the relative
/// `path`. Writes nothing if the result is empty.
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

/// Finishes a packed subtree by inserting its header. `w` must hold the events at `start..events`,
/// followed by the children.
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

/// Writes a packed subtree that consists of a single event with a unit value.
pub(in crate::kernel) fn write_unit(origin: u64, seq: u64, w: &mut Writer) {
    // The event takes at most 21 bytes, so the header fits in one byte.
    let head = w.len();
    w.byte(0);
    write_unit_event(origin, seq, w);
    let len = w.len() - head - 1;
    w.set(head, 2 * len as u8 + 1);
}

/// Adds all events in the packed subtree `place` to `sum`.
pub(in crate::kernel) fn add_to(sum: &mut Sum, tables: &Tables, place: &[u8]) {
    let place = Packed::new(place);
    sum.add_events(place.events);
    add_below(sum, tables, place.below);
}

/// Adds all events in the packed children `below` to `sum`.
pub(in crate::kernel) fn add_below(sum: &mut Sum, tables: &Tables, below: &[u8]) {
    for (_, child) in PackedChildren::new(tables, below) {
        add_to(sum, tables, child);
    }
}
