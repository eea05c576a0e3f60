//! Atomic groups, which tie together the events that one transaction created at several paths.

use alloc::sync::Arc;
use alloc::vec::Vec;

use dd_crdt_causality::{Context, Dot, ReplicaId, Seqs};
use dd_crdt_encoding::Path;

/// Maximum number of paths in an atomic group. A transaction that touches more paths lists their
/// ancestors instead. See [`AtomicGroup::paths`].
pub const MAX_ATOMIC_GROUP_PATHS: usize = 256;

/// The events of a transaction that changed several paths, and the paths that they affect.
///
/// Groups are stored alongside the tombstones and sent along with the events at their paths. A peer
/// that is missing any of the events receives what it is missing at all of the paths in one atomic
/// delta (`Unit`). Holding a group does not imply having seen its events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AtomicGroup {
    /// The replica that created the events.
    pub replica: ReplicaId,
    /// The first sequence number. The events are numbered consecutively.
    pub first: u64,
    /// The last sequence number, inclusive.
    pub last: u64,
    /// Paths at or above everything that the events affect.
    ///
    /// They are sorted, and none is a prefix of another. There is at least one, which may be a
    /// common ancestor of all changes, and at most [`MAX_ATOMIC_GROUP_PATHS`].
    pub paths: Arc<[Path]>,
}

/// The events span more keys than an atomic group can have paths. Holds the number of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooManyKeys(pub(crate) usize);

impl AtomicGroup {
    /// Creates the atomic group for the events `first..=last` at `paths`. The first name of each
    /// path is its key.
    ///
    /// Returns `None` if all events are at one path, because changes to a single path always become
    /// visible atomically.
    pub(crate) fn new(
        replica: ReplicaId,
        (first, last): (u64, u64),
        mut paths: Vec<Path>,
    ) -> Result<Option<Self>, TooManyKeys> {
        paths.sort_unstable();
        paths.dedup();
        let several = paths.len() > 1;
        outermost(&mut paths);
        let keys = paths.chunk_by(|a, b| a.first() == b.first()).count();
        if keys > MAX_ATOMIC_GROUP_PATHS {
            return Err(TooManyKeys(keys));
        }
        while paths.len() > MAX_ATOMIC_GROUP_PATHS {
            let depth = paths.iter().map(|path| path.len()).max().unwrap_or(0);
            for path in paths.iter_mut().filter(|path| path.len() == depth) {
                *path = path[..depth - 1].into();
            }
            outermost(&mut paths);
        }
        let paths = paths.into();
        Ok(several.then_some(Self {
            replica,
            first,
            last,
            paths,
        }))
    }

    /// Returns `true` if `context` contains all of the group's events.
    pub fn is_in(&self, context: &Context) -> bool {
        let seqs = context.get(self.replica);
        seqs.is_some_and(|seqs| seqs.next_missing(self.first) > self.last)
    }

    /// Returns `true` if any of the group's events is in `mine` but not in `theirs`.
    pub fn is_news(&self, mine: &Context, theirs: &Context) -> bool {
        let none = Seqs::default();
        let theirs = theirs.get(self.replica).unwrap_or(&none);
        let mine = mine.get(self.replica).into_iter();
        let mut news = mine.flat_map(|mine| mine.without(theirs));
        news.any(|(first, last)| first <= self.last && self.first <= last)
    }

    /// Returns the dot of the last event, which identifies the group.
    pub fn end(&self) -> Dot {
        Dot::new(self.replica, self.last)
    }
}

/// Sorts `paths` and removes those that are at or below another one.
fn outermost(paths: &mut Vec<Path>) {
    paths.sort_unstable();
    paths.dedup_by(|later, earlier| later.starts_with(earlier));
}
