//! A reusable copy of a node.

use alloc::vec::Vec;

use crate::tree::children::ChildStorage;
use crate::tree::node::NodeRef;
use crate::tree::packed::MAX_INLINE;
use crate::tree::subtree::Subtree;
use crate::tree::tables::Tables;

/// Space for a copy of a node, so that it can be read after the tree's lock is released.
///
/// Unlike [`NodeRef::to_node`], this leaves a packed subtree packed. It only allocates for one of
/// over 512 bytes.
#[derive(Debug)]
pub struct NodeBuffer {
    tables: Tables,
    out_of_line: Option<Subtree>,
    packed: [u8; MAX_INLINE],
    large: Vec<u8>,
}

impl NodeBuffer {
    /// Creates an empty buffer.
    #[inline]
    pub const fn new() -> Self {
        Self {
            tables: Tables::EMPTY,
            out_of_line: None,
            packed: [0; MAX_INLINE],
            large: Vec::new(),
        }
    }

    /// Releases the copy of an unpacked node, which shares memory with the tree. The buffer keeps the
    /// tree's tables, and room for one packed subtree.
    #[inline]
    pub fn release(&mut self) {
        if self.out_of_line.is_some() {
            self.out_of_line = None;
        }
    }

    /// Copies `node` in O(1), and returns the copy.
    #[inline(always)]
    pub fn copy(&mut self, node: NodeRef<'_>) -> NodeRef<'_> {
        self.tables.follow(node.tables);
        match node.below {
            ChildStorage::Packed(below) => {
                let len = node.events.len() + below.len();
                let packed = self.packed.get_mut(..len).unwrap_or_else(|| {
                    self.large.resize(len, 0);
                    &mut self.large
                });
                let (events, children) = packed.split_at_mut(node.events.len());
                events.copy_from_slice(node.events);
                if !below.is_empty() {
                    children.copy_from_slice(below);
                }
                NodeRef {
                    tables: &self.tables,
                    events,
                    below: ChildStorage::Packed(children),
                }
            }
            ChildStorage::OutOfLine(subtree) => {
                let subtree = self.out_of_line.insert(subtree.clone());
                NodeRef::from_subtree(&self.tables, subtree)
            }
        }
    }
}

impl Default for NodeBuffer {
    fn default() -> Self {
        Self::new()
    }
}
