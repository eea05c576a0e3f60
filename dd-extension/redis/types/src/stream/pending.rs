//! Exposes the tree node of a group's pending entries, so that a server can index them.

use crdt_core::kernel::{Cursor, NodeRef};
use crdt_core::{Crdt, LwwMap};

use super::{Pending, StreamGroupView};

/// Reads the map of pending entries as its tree node.
struct PendingNode;

impl Crdt for PendingNode {
    type View<'a> = Option<NodeRef<'a>>;
    type Edit<'a> = ();

    fn shape(out: &mut String) {
        LwwMap::<u128, Pending>::shape(out);
    }

    fn view(node: Option<NodeRef<'_>>) -> Option<NodeRef<'_>> {
        node
    }

    fn edit(_: Cursor<'_>) {}
}

impl<'a> StreamGroupView<'a> {
    /// Returns the tree node behind [`pending`](Self::pending), or `None` if nothing is pending.
    pub fn pending_node(&self) -> Option<NodeRef<'a>> {
        self.0.field::<PendingNode>("pending")
    }
}
