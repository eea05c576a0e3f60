//! Merges ranges of several logs into one sequence, ordered by ID.

use std::ops::Range;

use crdt_core::kernel::ChildrenRef;

use super::{Found, Id, found};

/// An iterator over stream entries in ID order.
#[derive(Clone, Debug)]
pub struct Entries<'a>(pub(super) Vec<Part<'a>>);

/// A range of entries from one log.
#[derive(Clone, Debug)]
pub(super) struct Part<'a> {
    node: u64,
    log: ChildrenRef<'a>,
    /// The indexes of the remaining entries, of which there is at least one.
    left: Range<usize>,
    /// The IDs of the first and last remaining entry, cached after lookup.
    ends: [Option<Id>; 2],
}

const FRONT: usize = 0;
const BACK: usize = 1;

impl<'a> Part<'a> {
    fn entry_at(&self, end: usize) -> Option<Found<'a>> {
        let index = [self.left.start, self.left.end - 1][end];
        found(self.node, self.log.nth(index)?)
    }

    fn id_at(&mut self, end: usize) -> Option<Id> {
        if self.ends[end].is_none() {
            self.ends[end] = Some(self.entry_at(end)?.id);
        }
        self.ends[end]
    }
}

impl<'a> Entries<'a> {
    /// Adds the entries of `log`, whose key is `node`, that have the indexes `left`.
    pub(super) fn add(&mut self, node: u64, log: ChildrenRef<'a>, left: Range<usize>) {
        if !left.is_empty() {
            let ends = [None; 2];
            self.0.push(Part {
                node,
                log,
                left,
                ends,
            });
        }
    }

    /// Returns the number of remaining entries.
    pub fn count_left(&self) -> usize {
        self.0.iter().map(|part| part.left.len()).sum()
    }

    /// Removes the entry at `end`.
    fn take_at(&mut self, end: usize) -> Option<Found<'a>> {
        let at = if self.0.len() == 1 {
            0
        } else {
            let parts = self.0.iter_mut().enumerate();
            let ids = parts.filter_map(|(at, part)| Some((part.id_at(end)?, at)));
            if end == FRONT { ids.min() } else { ids.max() }?.1
        };
        let part = &mut self.0[at];
        let entry = part.entry_at(end)?;
        part.ends[end] = None;
        match end {
            FRONT => part.left.start += 1,
            _ => part.left.end -= 1,
        }
        if part.left.is_empty() {
            self.0.remove(at);
        }
        Some(entry)
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Found<'a>;

    fn next(&mut self) -> Option<Found<'a>> {
        self.take_at(FRONT)
    }
}

impl DoubleEndedIterator for Entries<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.take_at(BACK)
    }
}
