//! In-place garbage collection of the tombstones left by overwrites.
//!
//! Most tombstones come from [overwrites](Head::is_overwrite) and are stored as a single bit.
//! Clearing that bit requires neither repacking the subtree nor building its path.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use crate::encoding::name::Name;
use crate::kernel::tree::block::Block;
use crate::kernel::tree::btree::{Branch, Tree};
use crate::kernel::tree::event::{Head, drop_removals};
use crate::kernel::tree::hint::Hint;
use crate::kernel::tree::packed::{Packed, each_head, next_child};
use crate::kernel::tree::place::Place;
use crate::kernel::tree::sum::Sum;

/// One garbage collection pass over the tombstones, in path order.
pub(in crate::kernel) struct Sweep<'s> {
    /// Decides whether to drop an event's removal.
    goes: &'s dyn Fn(&Head) -> bool,
    /// Remaining work budget, in subtrees. It is checked before each block.
    left: usize,
    /// The path at which the budget ran out, with its names in reverse order.
    pub(in crate::kernel) stopped: Option<Vec<Name>>,
    /// The number of dropped removals, and the newest one from each origin.
    pub(in crate::kernel) gone: Sum,
}

impl<'s> Sweep<'s> {
    pub(in crate::kernel) fn new(goes: &'s dyn Fn(&Head) -> bool, left: usize) -> Self {
        Self {
            goes,
            left,
            stopped: None,
            gone: Sum::default(),
        }
    }

    /// Returns `true` if the range `places` of `block` may have a removal to drop. Out-of-line
    /// subtrees always count, since they are inspected later.
    fn has_any(&self, block: &Block, places: Range<usize>) -> bool {
        let goes = |place: &[u8]| {
            let mut any = false;
            each_head(place, &mut |head| {
                any |= head.is_overwrite() && (self.goes)(&head);
            });
            any
        };
        let end = places.end;
        block.find(places, Hint::has_tombstones, goes) < end
    }

    fn events(&mut self, events: &mut [u8]) {
        let Self { goes, gone, .. } = self;
        drop_removals(events, |head| {
            let goes = goes(head);
            if goes {
                gone.dead += 1;
                gone.raise(head.origin, head.seq);
            }
            goes
        });
    }

    /// Sweeps the packed subtree `place`. Returns `true` if anything was dropped.
    pub(in crate::kernel) fn place(&mut self, place: &mut [u8]) -> bool {
        let before = self.gone.dead;
        let Packed { events, below, .. } = Packed::new(place);
        let mut end = place.len() - below.len();
        let start = end - events.len();
        self.events(&mut place[start..end]);
        loop {
            let mut rest = &place[end..];
            let Some(len) = next_child(&mut rest).map(<[u8]>::len) else {
                break;
            };
            end = place.len() - rest.len();
            self.place(&mut place[end - len..end]);
        }
        self.gone.dead > before
    }
}

impl Place {
    pub(in crate::kernel) fn sweep(&mut self, from: &[Name], sweep: &mut Sweep<'_>) {
        if from.is_empty() && !self.events.is_empty() {
            sweep.events(Arc::make_mut(&mut self.events));
        }
        self.below.sweep(from, sweep);
    }
}

impl Tree {
    fn sweep(&mut self, from: &[Name], sweep: &mut Sweep<'_>) {
        let Some(root) = self.root.as_mut().filter(|_| self.sum.dead > 0) else {
            return;
        };
        let before = sweep.gone.dead;
        let is_shared = Arc::strong_count(root) > 1;
        if let Branch::Block(block) = &**root {
            if sweep.left == 0 {
                sweep.stopped = Some(alloc::vec![Name::new(block.name(0))]);
                return;
            }
            // Descending to the resume position is free, so that every pass makes progress.
            if from.len() <= 1 {
                sweep.left = sweep.left.saturating_sub(block.len());
            }
            // Avoid copying a shared block that has nothing to drop.
            if is_shared && !sweep.has_any(block, block.start_of(from)..block.len()) {
                return;
            }
        }
        match Arc::make_mut(root) {
            Branch::Block(block) => block.sweep(from, sweep),
            Branch::Inner(inner) => {
                let first = from.first().map_or(0, |name| inner.tree_of(name));
                let mut from = from;
                for tree in &mut inner.trees[first..] {
                    tree.sweep(core::mem::take(&mut from), sweep);
                    if sweep.stopped.is_some() {
                        break;
                    }
                }
            }
        }
        self.sum.dead -= sweep.gone.dead - before;
    }
}
