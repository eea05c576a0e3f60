//! A reusable copy of a node that needs no heap allocation.

use crate::kernel::tree::children::ChildStorage;
use crate::kernel::tree::node::NodeRef;
use crate::kernel::tree::packed::MAX_PACKED;
use crate::kernel::tree::subtree::Subtree;
use crate::kernel::tree::tables::Tables;

/// Stack space for a copy of a node, so that it can be read after the tree's lock is released.
///
/// Unlike [`NodeRef::to_node`], this leaves a small subtree packed, and does not allocate.
#[derive(Debug)]
pub struct NodeBuffer {
    tables: Tables,
    out_of_line: Option<Subtree>,
    packed: [u8; MAX_PACKED],
}

impl NodeBuffer {
    /// Creates an empty buffer.
    #[inline]
    pub const fn new() -> Self {
        Self {
            tables: Tables::EMPTY,
            out_of_line: None,
            packed: [0; MAX_PACKED],
        }
    }

    /// Copies `node` in O(1), and returns the copy.
    #[inline]
    pub fn copy(&mut self, node: NodeRef<'_>) -> NodeRef<'_> {
        self.tables = node.tables.clone();
        match node.below {
            ChildStorage::Packed(below) if node.events.len() + below.len() <= MAX_PACKED => {
                let (events, rest) = self.packed.split_at_mut(node.events.len());
                let children = &mut rest[..below.len()];
                events.copy_from_slice(node.events);
                children.copy_from_slice(below);
                NodeRef {
                    tables: &self.tables,
                    events,
                    below: ChildStorage::Packed(children),
                }
            }
            _ => {
                let subtree = self.out_of_line.insert(node.to_node().subtree);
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
