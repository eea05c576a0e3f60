//! Packed subtrees: the events at a path and all of its descendants, in one byte string.
//!
//! ```text
//! subtree = header event* child*
//! header  = 2 * byte length of the events, + 1 if anything in the subtree is live
//! child   = name, length of the subtree, subtree    sorted by name
//! name    = 2 * length, bytes; or 2 * index into the name table + 1
//! ```

use core::cmp::Ordering;
use core::ops::Range;

use dd_crdt_encoding::Name;
use dd_crdt_encoding::codec::Writer;

use crate::tree::edit::Edit;
use crate::tree::event::{
    EventHeader, EventHeaders, any_live, bytes, read_varint, write_unit_event,
};
use crate::tree::names::compare;
use crate::tree::summary::Summary;
use crate::tree::tables::Tables;

/// Maximum size in bytes of a packed subtree that is stored in its block. A larger one gets its own
/// allocation, so that copying the block or changing a neighbour does not move it.
pub(crate) const MAX_INLINE: usize = 512;
/// Maximum size of a packed subtree, in bytes. A larger one is stored out of line, so that a small
/// change does not rewrite all of it. That costs about 700 bytes, or under a tenth.
pub(crate) const MAX_PACKED: usize = 8 * 1024;
/// Maximum number of events in a packed subtree above [`MAX_INLINE`]. Lookups scan them.
pub(crate) const MAX_PACKED_EVENTS: usize = 32;

/// Returns whether the packed `subtree` may stay packed.
#[inline]
pub(crate) fn fits(subtree: &[u8]) -> bool {
    subtree.len() <= MAX_INLINE || fits_share(subtree, 1)
}

/// Returns whether the packed `subtree` is within the limits for packing, divided by `divisor`.
pub(crate) fn fits_share(subtree: &[u8], divisor: usize) -> bool {
    let count_events = || {
        let mut events = 0;
        for_each_header(subtree, &mut |_| events += 1);
        events
    };
    subtree.len() <= MAX_INLINE / divisor
        || subtree.len() <= MAX_PACKED / divisor && count_events() <= MAX_PACKED_EVENTS / divisor
}

/// A packed subtree, split into its parts. An empty byte string is an empty subtree.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Packed<'a> {
    pub(crate) is_live: bool,
    pub(crate) events: &'a [u8],
    pub(crate) below: &'a [u8],
}

impl<'a> Packed<'a> {
    #[inline]
    pub(crate) fn new(subtree: &'a [u8]) -> Self {
        let mut rest = subtree;
        let head = read_varint(&mut rest).unwrap_or_default();
        let (events, below) = rest.split_at((head >> 1) as usize);
        Self {
            is_live: head & 1 == 1,
            events,
            below,
        }
    }
}

/// Returns whether anything in the packed `subtree` is live, without decoding its whole header.
#[inline]
pub(crate) fn is_live(subtree: &[u8]) -> bool {
    subtree.first().is_some_and(|head| head & 1 == 1)
}

/// An iterator over the children of a packed subtree, as `(name, packed child)`.
#[derive(Clone, Debug)]
pub(crate) struct PackedChildren<'a> {
    tables: &'a Tables,
    rest: &'a [u8],
}

impl<'a> PackedChildren<'a> {
    #[inline]
    pub(crate) fn new(tables: &'a Tables, below: &'a [u8]) -> Self {
        Self {
            tables,
            rest: below,
        }
    }
}

impl<'a> Iterator for PackedChildren<'a> {
    type Item = (&'a [u8], &'a [u8]);

    // Most nodes have one child or none, so a call would cost more than the decoding.
    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let head = read_varint(&mut self.rest)?;
        let name = if head & 1 == 1 {
            self.tables.name(head >> 1)
        } else {
            let (name, rest) = self.rest.split_at_checked((head >> 1) as usize)?;
            self.rest = rest;
            name
        };
        Some((name, bytes(&mut self.rest)?))
    }
}

/// Calls `visit` with the header of every event in the packed subtree, without decoding names.
pub(crate) fn for_each_header(subtree: &[u8], visit: &mut impl FnMut(EventHeader)) {
    let subtree = Packed::new(subtree);
    EventHeaders(subtree.events).for_each(&mut *visit);
    let mut rest = subtree.below;
    while let Some(child) = next_child(&mut rest) {
        for_each_header(child, visit);
    }
}

/// Reads the next child from the front of `rest`, skipping its name.
#[inline]
pub(crate) fn next_child<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let head = read_varint(rest)?;
    let name = if head & 1 == 1 { 0 } else { head >> 1 };
    *rest = rest.get(name as usize..)?;
    bytes(rest)
}

/// The byte ranges of a path's events and children within a packed subtree.
#[derive(Clone, Debug, Default)]
pub(crate) struct Found {
    pub(crate) events: Range<usize>,
    pub(crate) below: Range<usize>,
    /// Whether every node along the path is the only child of its parent. The path's ancestors may
    /// still have events.
    pub(crate) is_only: bool,
}

/// Locates `path` in the packed subtree `subtree`. Clears `is_alone` if the path has events above
/// it or any descendants.
pub(crate) fn find(
    tables: &Tables,
    subtree: &[u8],
    path: &[Name],
    is_alone: &mut bool,
) -> Option<Found> {
    let mut end = subtree.len();
    let mut packed = Packed::new(subtree);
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
    let children_start = end - packed.below.len();
    Some(Found {
        events: children_start - packed.events.len()..children_start,
        below: children_start..end,
        is_only,
    })
}

/// Writes a copy of the packed subtree `subtree`, with `edit` applied to the events at the relative
/// `path`. Writes nothing if the result is empty.
pub(crate) fn repack(subtree: &[u8], path: &[Name], edit: &Edit<'_>, w: &mut Writer) {
    let (start, previous) = (w.len(), Packed::new(subtree));
    let Some((name, path)) = path.split_first() else {
        let events = edit.outcome(previous.events);
        let below = if edit.clears { &[] } else { previous.below };
        let len: usize = events.iter().map(|part| part.len()).sum();
        if len + below.len() > 0 {
            let is_live =
                events.iter().any(|part| any_live(part)) || any_child_live(edit.tables(), below);
            w.varint(2 * len as u64 + u64::from(is_live));
            events.iter().for_each(|part| w.raw(part));
            w.raw(below);
        }
        return;
    };
    w.raw(previous.events);
    let events = w.len();
    // The other children are copied as they are.
    let mut after = PackedChildren::new(edit.tables(), previous.below);
    let (before, child) = loop {
        let before = &previous.below[..previous.below.len() - after.rest.len()];
        let mut next = after.clone();
        let Some((other, child)) = next.next() else {
            break (before, &[][..]);
        };
        match compare(other, name) {
            Ordering::Less => after = next,
            Ordering::Equal => {
                after = next;
                break (before, child);
            }
            Ordering::Greater => break (before, &[][..]),
        }
    };
    w.raw(before);
    put_child(child, name, path, edit, w);
    w.raw(after.rest);
    close(start, events, edit.tables(), w);
}

fn put_child(child: &[u8], name: &Name, path: &[Name], edit: &Edit<'_>, w: &mut Writer) {
    let start = w.len();
    write_name(edit.tables(), name, w);
    let subtree = w.len();
    repack(child, path, edit, w);
    if w.len() == subtree {
        w.truncate(start);
    } else {
        w.varint_before(subtree, (w.len() - subtree) as u64);
    }
}

pub(crate) fn write_child(tables: &Tables, name: &[u8], subtree: &[u8], w: &mut Writer) {
    write_name(tables, name, w);
    w.bytes(subtree);
}

pub(crate) fn write_name(tables: &Tables, name: &[u8], w: &mut Writer) {
    if let Some(index) = tables.name_index(name) {
        w.varint(2 * index + 1);
    } else {
        w.varint(2 * name.len() as u64);
        w.raw(name);
    }
}

/// Finishes a packed subtree by inserting its header. `w` must hold the events at `start..events`,
/// followed by the children.
pub(crate) fn close(start: usize, events: usize, tables: &Tables, w: &mut Writer) {
    if w.len() == start {
        return;
    }
    let (here, below) = w.written()[start..].split_at(events - start);
    let is_live = any_live(here) || any_child_live(tables, below);
    let head = 2 * (events - start) as u64 + u64::from(is_live);
    w.varint_before(start, head);
}

fn any_child_live(tables: &Tables, below: &[u8]) -> bool {
    let mut children = PackedChildren::new(tables, below);
    children.any(|(_, child)| is_live(child))
}

/// Writes a packed subtree that consists of a single live event with no payload.
pub(crate) fn write_unit(origin: u64, seq: u64, w: &mut Writer) {
    // The event takes at most 21 bytes, so the header fits in one byte.
    let head = w.len();
    w.byte(0);
    write_unit_event(origin, seq, w);
    let len = w.len() - head - 1;
    w.set(head, 2 * len as u8 + 1);
}

/// Adds all events in the packed subtree `subtree` to `summary`.
pub(crate) fn summarize(summary: &mut Summary, tables: &Tables, subtree: &[u8]) {
    let subtree = Packed::new(subtree);
    summary.add_events(subtree.events);
    summarize_children(summary, tables, subtree.below);
}

/// Adds all events in the packed children `below` to `summary`.
pub(crate) fn summarize_children(summary: &mut Summary, tables: &Tables, below: &[u8]) {
    for (_, child) in PackedChildren::new(tables, below) {
        summarize(summary, tables, child);
    }
}
