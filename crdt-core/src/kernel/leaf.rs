//! The fast path for writing to a leaf that has no events above it and no descendants. It covers
//! most writes and needs only one descent of the tree.

use core::ops::Range;

use crate::encoding::name::Path;
use crate::kernel::removal::left_of;
use crate::kernel::tombstone::{Cuts, Tombstone};
use crate::kernel::transaction::Transaction;
use crate::kernel::tree::children::Below;
use crate::kernel::tree::event::{Event, Events, Removal, are_live, pack};
use crate::kernel::tree::node::NodeRef;
use crate::kernel::tree::rewrite::Rewrite;
use crate::kernel::value::ValueRef;

/// A callback that creates the event with the given value, or a pure removal for `None`.
pub(super) type Make<'m> = dyn FnMut(Option<ValueRef<'_>>) + 'm;

impl Transaction<'_> {
    /// Tries to replace everything at `path` with a single event.
    ///
    /// Calls `write` with the node, if it is live, and a callback that creates the event. Returns
    /// `false` without doing anything if the fast path does not apply: the path has events above
    /// it, descendants, counter runs, or removals of other origins' events.
    pub(super) fn write_leaf(
        &mut self,
        path: &Path,
        mut write: impl FnMut(Option<NodeRef<'_>>, &mut Make<'_>),
    ) -> bool {
        self.note_minted();
        let event = self.event(self.peek(), None, None);
        let saw_all_own = self.state.own.prefix() + 1 == self.state.begun;
        let (mut is_leaf, mut is_made, mut is_only) = (false, false, false);
        self.change(path, |rewrite, former| {
            let (mut is_own, mut is_plain) = (saw_all_own, true);
            for other in Events(former) {
                is_own &= other.origin == event.origin;
                is_plain &= other.is_plain();
            }
            // A sealed origin needs the slow path, because the incarnation that its seal names may
            // not be interned.
            let is_open = |other: Event<'_>| {
                let origin = rewrite.tables.origin(other.origin);
                !rewrite.context.is_sealed(origin)
            };
            is_leaf = rewrite.is_alone && is_plain && (is_own || Events(former).all(is_open));
            is_only = rewrite.is_only;
            let mut replaced = 0..0;
            if is_leaf {
                let live = are_live(former).then_some(NodeRef {
                    tables: rewrite.tables,
                    events: former,
                    below: Below::Packed(&[]),
                });
                write(live, &mut |value| {
                    is_made = true;
                    let event = Event { value, ..event };
                    replaced = match live {
                        None => rewrite.put(former, event),
                        Some(_) if is_own => rewrite.replace_all(former, event),
                        Some(_) => supersede(rewrite, former, path, event),
                    };
                });
            }
            replaced
        });
        self.state.is_only = is_made && is_only;
        if is_made {
            self.mint();
        } else {
            self.state.undo.drop_last();
        }
        is_leaf
    }
}

/// Replaces the events in `former` with `event`, whose tombstone covers everything that we have
/// seen from their origins.
fn supersede(
    rewrite: &mut Rewrite<'_>,
    former: &[u8],
    path: &Path,
    event: Event<'_>,
) -> Range<usize> {
    let (tables, context) = (rewrite.tables, rewrite.context);
    let tombstone = Tombstone {
        dot: event.dot(tables),
        seen: context.restrict(Events(former).map(|other| tables.origin(other.origin))),
        cuts: Cuts::default(),
    };
    let packed = pack(&tombstone, tables, path.len());
    let removal = Some(Removal::Packed(&packed));
    let mut event = Some(Event { removal, ..event });
    for other in Events(former) {
        if other.dot(tables) > tombstone.dot {
            rewrite.replace(None, event.take().as_ref());
        }
        let left = left_of(&tombstone, tables, path, other);
        rewrite.replace(Some(&other), Some(&left));
    }
    rewrite.replace(None, event.as_ref());
    0..former.len()
}
