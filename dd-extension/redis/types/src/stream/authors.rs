//! Identifies the replicas that wrote a consumer group's progress.
//!
//! A group stores its progress in `passed`, and a copy for each start position in `marks`. Nodes of
//! an older version do not update `marks`, so an `XGROUP SETID` on such a node leaves stale copies
//! behind. If that node then consumes the same entries again, `passed` has the same value as a
//! stale copy, and the two can only be told apart by the replica that wrote them.

use crdt_core::kernel::{Cursor, NodeRef};
use crdt_core::{Crdt, MaxRegister, OrMap, ReplicaId};

use super::{Epoch, StreamGroupView};

/// A view of a `MaxRegister<u128>` that returns the replicas that last wrote it, instead of its
/// value.
struct Authors;

impl Crdt for Authors {
    type View<'a> = Vec<ReplicaId>;
    type Edit<'a> = ();

    fn shape(out: &mut String) {
        MaxRegister::<u128>::shape(out);
    }

    fn view(node: Option<NodeRef<'_>>) -> Vec<ReplicaId> {
        let entries = node.into_iter().flat_map(NodeRef::entries);
        entries.map(|entry| entry.dot.replica).collect()
    }

    fn edit(_: Cursor<'_>) {}
}

impl StreamGroupView<'_> {
    /// Returns true if the same replica wrote the progress for `log` in `passed` and its copy for
    /// `epoch` in `marks`.
    pub(super) fn is_copy_of_passed(&self, epoch: Epoch, log: u64) -> bool {
        let passed = self.0.field::<OrMap<u64, Authors>>("passed");
        let marks = self.0.field::<OrMap<(Epoch, u64), Authors>>("marks");
        let both = passed.get(&log).zip(marks.get(&(epoch, log)));
        both.is_some_and(|(passed, mark)| passed.iter().any(|author| mark.contains(author)))
    }
}
