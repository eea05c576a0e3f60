//! Out-of-line subtrees, which are too large to be packed into their parent's block.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::iter::repeat_n;

use dd_crdt_encoding::Name;
use dd_crdt_encoding::codec::Writer;

use crate::tree::block::Cell;
use crate::tree::btree::BTree;
use crate::tree::edit::Edit;
use crate::tree::event::any_live;
use crate::tree::packed::{MAX_PACKED, Packed, PackedChildren, close, fits_share, write_child};
use crate::tree::tables::Tables;

/// An out-of-line subtree is packed again only if it has at most this many children.
const MAX_REPACKED_CHILDREN: usize = 4;
/// Heap bytes of an empty subtree: its allocation, two reference counts, and its entry in a block.
const SUBTREE_OVERHEAD: usize = size_of::<Subtree>() + 48;

/// An out-of-line subtree: the events at its root, and a B+tree of its children.
///
/// Cloning is O(1), which matters because a value can be megabytes in size.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subtree {
    pub(crate) events: Arc<[u8]>,
    pub(crate) below: BTree,
}

impl Subtree {
    pub(crate) fn unpacked(tables: &Tables, subtree: &[u8]) -> Self {
        let subtree = Packed::new(subtree);
        Self::from_packed(tables, subtree.events, subtree.below)
    }

    /// Builds a subtree from its `events` and its packed children `below`.
    pub(crate) fn from_packed(tables: &Tables, events: &[u8], below: &[u8]) -> Self {
        Self {
            events: events.into(),
            below: BTree::unpacked(tables, PackedChildren::new(tables, below)),
        }
    }

    /// Returns the packed form of this subtree, if it has shrunk to half the limits for packing.
    pub(crate) fn to_packed(&self, tables: &Tables) -> Option<Vec<u8>> {
        let only_block = self.below.only_block(MAX_REPACKED_CHILDREN)?;
        if self.heap_bytes() > MAX_PACKED {
            return None;
        }
        let mut w = Writer::new();
        w.raw(&self.events);
        for at in 0..only_block.map_or(0, |block| block.len()) {
            let block = only_block?;
            let Cell::Packed(subtree) = block.cell(at) else {
                return None;
            };
            write_child(tables, block.name(at), subtree, &mut w);
        }
        close(0, self.events.len(), tables, &mut w);
        fits_share(w.written(), 2).then(|| w.finish())
    }

    /// Estimates the heap size of this subtree, in O(1).
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        SUBTREE_OVERHEAD + self.events.len() + self.below.heap_bytes
    }

    /// Returns `true` if anything in this subtree is live.
    #[inline]
    pub(crate) fn is_live(&self) -> bool {
        self.below.summary.live > 0 || any_live(&self.events)
    }

    /// Applies `edit` to the events at `path`, which is relative to this subtree.
    pub(crate) fn change(&mut self, path: &[Name], edit: &mut Edit<'_>) {
        if let Some(shape) = edit.rewrite.shape_in(path) {
            edit.rewrite.is_only_shape = self.below.has_only(shape);
        }
        let is_alone = &mut edit.rewrite.is_alone;
        if let Some((name, path)) = path.split_first() {
            *is_alone &= self.events.is_empty();
            return self.below.change_root(name, path, edit);
        }
        *is_alone &= self.below.is_empty();
        let replaced = edit.run(&self.events, || self.below.summary.clone());
        if edit.clears {
            self.below = BTree::default();
        }
        let same_layout = replaced.len() == edit.events().len();
        match Arc::get_mut(&mut self.events) {
            Some(events) if same_layout => events[replaced].copy_from_slice(edit.events()),
            _ => self.events = concat(edit.outcome(&self.events)),
        }
    }
}

/// Concatenates `parts`, copying each byte only once.
pub(super) fn concat(parts: [&[u8]; 3]) -> Arc<[u8]> {
    let len = parts.iter().map(|part| part.len()).sum();
    let mut all: Arc<[u8]> = repeat_n(0, len).collect();
    let mut rest = Arc::make_mut(&mut all);
    for part in parts {
        let (here, tail) = rest.split_at_mut(part.len());
        here.copy_from_slice(part);
        rest = tail;
    }
    all
}
