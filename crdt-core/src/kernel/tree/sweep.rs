//! In-place garbage collection of the tombstones left by overwrites.
//!
//! Most tombstones come from [overwrites](EventHeader::is_overwrite) and are stored as a single
//! bit. Clearing that bit requires neither repacking the subtree nor building its path.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use crate::encoding::name::Name;
use crate::kernel::tree::block::Block;
use crate::kernel::tree::btree::{BTree, Branch};
use crate::kernel::tree::event::{EventHeader, drop_removals};
use crate::kernel::tree::hint::Hint;
use crate::kernel::tree::packed::{Packed, for_each_header, next_child};
use crate::kernel::tree::subtree::Subtree;
use crate::kernel::tree::summary::Summary;

/// One garbage collection pass over the tombstones, in path order.
pub(in crate::kernel) struct Sweep<'s> {
    /// Decides whether to garbage-collect an event's tombstone.
    should_drop: &'s mut dyn FnMut(&EventHeader) -> bool,
    /// Remaining work budget, in subtrees that are visited or copied. It is checked before each block.
    budget: usize,
    /// The path at which the budget ran out, with its names in reverse order.
    pub(in crate::kernel) stopped_at: Option<Vec<Name>>,
    /// The number of collected tombstones, and the newest one from each origin.
    pub(in crate::kernel) dropped: Summary,
}

impl<'s> Sweep<'s> {
    pub(in crate::kernel) fn new(
        should_drop: &'s mut dyn FnMut(&EventHeader) -> bool,
        budget: usize,
    ) -> Self {
        Self {
            should_drop,
            budget,
            stopped_at: None,
            dropped: Summary::default(),
        }
    }

    /// Returns `true` if the subtrees at the indices `places` in `block` may have a tombstone to
    /// collect. Out-of-line subtrees are assumed to have one, and are inspected later.
    fn finds_any(&mut self, block: &Block, places: Range<usize>) -> bool {
        let end = places.end;
        block.find(places, Hint::has_tombstones, |it| self.finds_in(it)) < end
    }

    /// Returns `true` if the packed `subtree` has a tombstone to collect.
    pub(in crate::kernel) fn finds_in(&mut self, subtree: &[u8]) -> bool {
        let mut any = false;
        for_each_header(subtree, &mut |head| {
            any |= head.is_overwrite() && (self.should_drop)(&head);
        });
        any
    }

    fn events(&mut self, events: &mut [u8]) {
        let Self {
            should_drop,
            dropped,
            ..
        } = self;
        drop_removals(events, |head| {
            let should_drop = should_drop(head);
            if should_drop {
                dropped.tombstones += 1;
                dropped.raise(head.origin, head.seq);
            }
            should_drop
        });
    }

    /// Sweeps the packed subtree `subtree`.
    pub(in crate::kernel) fn sweep_packed(&mut self, subtree: &mut [u8]) {
        let Packed { events, below, .. } = Packed::new(subtree);
        let mut end = subtree.len() - below.len();
        let start = end - events.len();
        self.events(&mut subtree[start..end]);
        loop {
            let mut rest = &subtree[end..];
            let Some(len) = next_child(&mut rest).map(<[u8]>::len) else {
                break;
            };
            end = subtree.len() - rest.len();
            self.sweep_packed(&mut subtree[end - len..end]);
        }
    }
}

impl Subtree {
    pub(in crate::kernel) fn sweep(&mut self, from: &[Name], sweep: &mut Sweep<'_>) {
        if from.is_empty() && !self.events.is_empty() {
            sweep.events(Arc::make_mut(&mut self.events));
        }
        self.below.sweep(from, sweep);
    }
}

impl BTree {
    fn sweep(&mut self, from: &[Name], sweep: &mut Sweep<'_>) {
        let Some(root) = self.root.as_mut().filter(|_| self.summary.tombstones > 0) else {
            return;
        };
        let before = sweep.dropped.tombstones;
        let is_shared = Arc::strong_count(root) > 1;
        if let Branch::Block(block) = &**root {
            if sweep.budget == 0 {
                sweep.stopped_at = Some(alloc::vec![Name::new(block.name(0))]);
                return;
            }
            // Descending to the resume position costs no budget, so that every pass makes progress.
            if from.len() <= 1 {
                let visited = match is_shared {
                    true => block.len(),
                    false => block.count(0..block.len(), Hint::has_tombstones),
                };
                sweep.budget = sweep.budget.saturating_sub(1 + visited);
            }
            // Avoid copying a shared block that has nothing to drop.
            if is_shared && !sweep.finds_any(block, block.start_index(from)..block.len()) {
                return;
            }
        }
        match Arc::make_mut(root) {
            Branch::Block(block) => block.sweep(from, sweep),
            Branch::Inner(inner) => {
                let first = from.first().map_or(0, |name| inner.child_index(name));
                let mut from = from;
                for tree in &mut inner.trees[first..] {
                    tree.sweep(core::mem::take(&mut from), sweep);
                    if sweep.stopped_at.is_some() {
                        break;
                    }
                }
            }
        }
        self.summary.tombstones -= sweep.dropped.tombstones - before;
    }
}
