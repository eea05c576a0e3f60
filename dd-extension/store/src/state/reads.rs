//! Reads of the replica. While a long operation holds the replica lock, they use the *stale view*,
//! a snapshot from before that operation.

use crdt_core::kernel::{Node, NodeRef};
use crdt_core::{Name, Shape};
use dd_gossip::{Replica, Values, View};
use parking_lot::RwLockReadGuard;

use crate::state::{INITIAL_LOCK_TIMEOUT, Inner, MAX_LOCK_TIMEOUT};
use crate::wall_clock::wall;

/// The value of one type at a key, which may have expired.
pub(crate) struct Stored<'a> {
    pub(crate) node: Option<NodeRef<'a>>,
    /// When the key expires, in Unix milliseconds on the local clock.
    pub(crate) deadline: Option<u64>,
    /// Whether the value comes from the snapshot taken before a long operation, and so may change
    /// when that operation finishes.
    pub(crate) is_stale: bool,
}

impl<'a> Stored<'a> {
    /// Returns the value unless it has expired. Reads the clock only if the key has a deadline.
    #[inline]
    pub(crate) fn visible(&self) -> Option<NodeRef<'a>> {
        self.node.filter(|_| !has_passed(self.deadline))
    }
}

/// Returns whether there is a `deadline` and the local clock has reached it.
#[inline]
pub(crate) fn has_passed(deadline: Option<u64>) -> bool {
    deadline.is_some_and(|at| at <= wall())
}

impl Inner {
    /// Returns an O(1) snapshot of the value of `shape` at `key`.
    pub(crate) fn value(&self, key: &[u8], shape: &Shape) -> Option<Node> {
        self.look_up(key, shape.name(), |stored| {
            stored.visible().map(NodeRef::to_node)
        })
    }

    /// Passes the value of `shape` at `key` to `copy`, which runs under the replica lock.
    #[inline]
    pub(crate) fn look_up<R>(
        &self,
        key: &[u8],
        shape: &[u8],
        copy: impl FnOnce(Stored<'_>) -> R,
    ) -> R {
        self.replica.fold_for(key);
        let source = self.lock_or_view();
        // Look up the value as of time zero, when nothing has expired. This avoids reading the
        // clock, and the caller checks the deadline itself.
        let (found, is_stale) = match &source {
            Source::Replica(replica) => (replica.values(0).key(key), false),
            Source::Stale(view) => (view.values(0).key(key), true),
        };
        if found.is_some() {
            self.memory.uses.record(key);
        }
        copy(Stored {
            node: found.and_then(|found| found.place(shape)),
            deadline: found.and_then(|found| found.deadline()),
            is_stale,
        })
    }

    /// Reads from the replica. While a long operation holds the lock, reads from the snapshot taken
    /// before that operation instead.
    pub(crate) fn read_or_stale<R>(
        &self,
        from_replica: impl FnOnce(&Replica) -> R,
        from_view: impl FnOnce(&View) -> R,
    ) -> R {
        self.replica.fold_all();
        match self.lock_or_view() {
            Source::Replica(replica) => from_replica(&replica),
            Source::Stale(view) => from_view(&view),
        }
    }

    /// Passes the values that have not expired to `read`. This reads the clock, because the replica's
    /// own time stands still between two ticks of the driver, and during a long operation.
    pub(crate) fn read_values<R>(&self, read: impl Fn(Values<'_>) -> R) -> R {
        self.read_or_stale(
            |replica| read(replica.values(wall())),
            |view| read(view.values(wall())),
        )
    }

    pub(crate) fn keys(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Vec<Name> {
        self.read_values(|values| values.page(prefix, after, limit))
    }

    #[inline]
    fn lock_or_view(&self) -> Source<'_> {
        match self.replica.without_folding().try_read() {
            Some(replica) => Source::Replica(replica),
            None => self.wait_for_lock_or_view(),
        }
    }

    #[cold]
    fn wait_for_lock_or_view(&self) -> Source<'_> {
        let mut lock_timeout = INITIAL_LOCK_TIMEOUT;
        loop {
            if let Some(view) = self.stale_views.view() {
                return Source::Stale(Box::new(view));
            }
            if let Some(replica) = self.replica.without_folding().try_read_for(lock_timeout) {
                return Source::Replica(replica);
            }
            // Each timeout loses our place in the lock's queue, so wait longer next time.
            lock_timeout = (lock_timeout * 2).min(MAX_LOCK_TIMEOUT);
        }
    }
}

/// The source of a read: the locked replica, or a snapshot of it.
enum Source<'a> {
    Replica(RwLockReadGuard<'a, Replica>),
    /// Boxed to keep the usual case small.
    Stale(Box<View>),
}
