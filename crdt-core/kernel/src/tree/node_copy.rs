//! A read-only copy of a node.

use alloc::sync::Arc;

use crate::tree::children::ChildStorage;
use crate::tree::node::NodeRef;
use crate::tree::subtree::{Subtree, concat};
use crate::tree::tables::Tables;

/// A read-only copy of a node and its descendants. Creating and cloning one is O(1).
///
/// Unlike [`NodeRef::to_node`], this leaves a packed subtree packed, which takes one allocation and
/// a fraction of the memory.
#[derive(Clone, Debug)]
pub struct NodeCopy {
    tables: Tables,
    contents: Contents,
}

#[derive(Clone, Debug)]
enum Contents {
    /// The events of the node, which take `events_len` bytes, followed by its children.
    Packed {
        bytes: Arc<[u8]>,
        events_len: usize,
    },
    OutOfLine(Arc<Subtree>),
}

impl NodeCopy {
    /// Copies `node`.
    pub fn of(node: NodeRef<'_>) -> Self {
        let contents = match node.below {
            ChildStorage::Packed(below) => Contents::Packed {
                bytes: concat([node.events, below, &[]]),
                events_len: node.events.len(),
            },
            ChildStorage::OutOfLine(subtree) => Contents::OutOfLine(Arc::new(subtree.clone())),
        };
        Self {
            tables: node.tables.clone(),
            contents,
        }
    }

    /// Borrows the node for reading.
    #[inline]
    pub fn as_ref(&self) -> NodeRef<'_> {
        match &self.contents {
            Contents::Packed { bytes, events_len } => {
                let (events, below) = bytes.split_at(*events_len);
                NodeRef {
                    tables: &self.tables,
                    events,
                    below: ChildStorage::Packed(below),
                }
            }
            Contents::OutOfLine(subtree) => NodeRef::from_subtree(&self.tables, subtree),
        }
    }
}
