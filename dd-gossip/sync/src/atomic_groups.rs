//! Finds which of a peer's missing events must be sent together to keep transactions atomic.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use crdt_core::kernel::{AtomicGroup, DotStore, Unit, UnitBuilder};
use crdt_core::{Context, Path, holds};

/// Approximate maximum size in bytes of a set of overlapping transactions, which a sync must send
/// atomically.
///
/// Such a set forms one message, which both sides hold in full and the receiver decodes and applies
/// in one step. Beyond this size, the peer gets a reconciliation instead, which is applied
/// atomically whatever its size. The limit is low enough to also stay within
/// [`MAX_ITEMS`](crdt_core::kernel::MAX_ITEMS) paths.
pub const MAX_LINKED: usize = 8 * 1024 * 1024;

/// Checking the size of a set of overlapping transactions builds its delta. If the set has at least
/// this many transactions, or this many bytes, we keep that delta for sending.
const LARGE_PART: usize = 256;
const LARGE_PART_BYTES: usize = 256 * 1024;

/// The data that must be sent atomically exceeds [`MAX_LINKED`], or the search for that data
/// exceeded its [`SearchBudget`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooLarge;

/// Limits the work spent searching for overlapping transactions, which must be sent together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SearchBudget {
    /// Maximum combined number of atomic groups and their paths.
    pub(crate) paths: usize,
    /// Maximum number of events at or under those paths.
    pub(crate) events: usize,
}

impl SearchBudget {
    pub(crate) const ANY: Self = Self {
        paths: usize::MAX,
        events: usize::MAX,
    };

    fn spend(left: &mut usize, spent: usize) -> Result<(), TooLarge> {
        *left = left.checked_sub(spent).ok_or(TooLarge)?;
        Ok(())
    }
}

/// The parts of the key space that must each be sent atomically. A part consists of all events that
/// the peer is missing at or under a set of paths.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectedGroups {
    /// Each path with the index of its part, sorted. No path is under another.
    by_path: Vec<(Path, usize)>,
    parts: Vec<Part>,
}

/// The result of [`ConnectedGroups::of`], which takes some microseconds per transaction, and so may be
/// computed without the replica lock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Search(Arc<OnceLock<Result<ConnectedGroups, TooLarge>>>);

impl Search {
    pub(crate) fn run(&self, store: &DotStore, peer: &Context) {
        self.0.get_or_init(|| ConnectedGroups::of(store, peer));
    }

    /// Returns the result. Searches now unless [`run`](Self::run) has.
    pub(crate) fn finish(
        self,
        store: &DotStore,
        peer: &Context,
    ) -> Result<ConnectedGroups, TooLarge> {
        let found = Arc::unwrap_or_clone(self.0).into_inner();
        found.unwrap_or_else(|| ConnectedGroups::of(store, peer))
    }
}

#[derive(Clone, Debug, Default)]
struct Part {
    all: Vec<AtomicGroup>,
    paths: Vec<Path>,
    /// The delta that was built to check this part's size, if we kept it for sending.
    built: Option<Unit>,
    sent: bool,
}

impl ConnectedGroups {
    /// Computes the parts of the key space that must each be sent atomically to a peer with context
    /// `peer`.
    ///
    /// If the peer is missing any event of a transaction, all of the transaction's paths are
    /// *linked*: they belong to the same part. This holds even if the event was superseded, because
    /// its replacement is at the same path or above. Transactions that share a path, or a tombstone
    /// above their paths, are linked transitively.
    pub(crate) fn of(store: &DotStore, peer: &Context) -> Result<Self, TooLarge> {
        Self::with_budget(SearchBudget::ANY, store, peer)
    }

    /// Like [`of`](Self::of), but fails if the search exceeds `budget`.
    pub(crate) fn with_budget(
        mut budget: SearchBudget,
        store: &DotStore,
        peer: &Context,
    ) -> Result<Self, TooLarge> {
        let mut all: Vec<&AtomicGroup> = Vec::new();
        for group in store.atomic_groups_missing_from(peer) {
            SearchBudget::spend(&mut budget.paths, 1 + group.paths.len())?;
            all.push(group);
        }
        let mut groups = UnionFind::new(all.len());
        let numbered = all.iter().enumerate();
        let paths = numbered.flat_map(|(at, group)| group.paths.iter().map(move |path| (path, at)));
        // Merge the groups that have equal paths first, so that the tree is searched once per path,
        // however many transactions wrote to that path.
        let distinct = groups.link_nested(paths.collect()).into_iter();
        let lifted =
            distinct.map(|(path, at)| (outermost_missing_tombstone(store, path, peer), at));
        let outermost = groups.link_nested(lifted.collect());
        for (path, _) in &outermost {
            let max = budget.events.saturating_add(1);
            let subtree = store.root().get(path).filter(|_| max < usize::MAX);
            let events = subtree.map_or(0, |subtree| subtree.count_up_to(max));
            SearchBudget::spend(&mut budget.events, events)?;
        }
        // Maps the union-find representative of each set of overlapping atomic groups to the index
        // of the part that the set forms.
        let mut indices: BTreeMap<usize, usize> = BTreeMap::new();
        let mut parts: Vec<Part> = Vec::new();
        for (at, group) in all.into_iter().enumerate() {
            let index = *indices.entry(groups.find(at)).or_insert_with(|| {
                parts.push(Part::default());
                parts.len() - 1
            });
            parts[index].all.push(group.clone());
        }
        let mut by_path = outermost;
        for (path, index) in &mut by_path {
            *index = indices[&groups.find(*index)];
            parts[*index].paths.push(path.clone());
        }
        // Overlapping transactions form a few large parts. Keep the deltas that were built for
        // those parts, up to `MAX_LINKED` bytes in total, instead of building them twice.
        let mut room = MAX_LINKED;
        for part in &mut parts {
            let mut unit = UnitBuilder::new(store, peer);
            part.collect(&mut unit, MAX_LINKED)?;
            let is_large = part.all.len() >= LARGE_PART || unit.weight() >= LARGE_PART_BYTES;
            if is_large && unit.weight() <= room {
                room -= unit.weight();
                part.built = Some(unit.finish());
            }
        }
        Ok(Self { by_path, parts })
    }

    /// Returns the index of the part that contains `path`, if any.
    pub(crate) fn part_of(&self, path: &Path) -> Option<usize> {
        let after = self.by_path.partition_point(|(other, _)| other <= path);
        let (above, part) = self.by_path[..after].last()?;
        // Send the part as a whole. Otherwise readers would see half of a transaction.
        (holds!("transaction-is-one-unit") && path.starts_with(above)).then_some(*part)
    }

    /// Adds the missing events of `part` to the delta `unit`, unless that part has already been
    /// sent.
    pub(crate) fn send(&mut self, part: usize, unit: &mut UnitBuilder<'_>) {
        let part = &mut self.parts[part];
        if std::mem::replace(&mut part.sent, true) {
            return;
        }
        match part.built.take() {
            Some(built) => unit.append(built),
            // No size limit is needed, because the constructor has already checked the size.
            None => _ = part.collect(unit, usize::MAX),
        }
    }

    /// Drains the transaction records that were never sent because all their events have been
    /// superseded. The receiver still needs them before it adopts a context that contains those
    /// events.
    pub(crate) fn rest(&mut self) -> impl Iterator<Item = AtomicGroup> + '_ {
        let rest = self.parts.iter_mut().filter(|part| !part.sent);
        rest.flat_map(|part| {
            part.sent = true;
            std::mem::take(&mut part.all)
        })
    }
}

impl Part {
    fn collect(&self, unit: &mut UnitBuilder<'_>, max: usize) -> Result<(), TooLarge> {
        for group in &self.all {
            unit.group(group);
            if unit.weight() > max {
                return Err(TooLarge);
            }
        }
        let (store, peer) = (unit.store(), unit.peer());
        for path in &self.paths {
            // Deduplicate: a path that has both dots and tombstones is listed more than once.
            let mut missing = store.missing_paths_under(path, peer);
            missing.dedup();
            for path in &missing {
                unit.piece(path);
                if unit.weight() > max {
                    return Err(TooLarge);
                }
            }
        }
        Ok(())
    }
}

/// Returns the highest ancestor of `path` with a tombstone that the peer is missing, or else
/// `path`. The tombstone affects `path`, and all missing events under it are sent along with it.
fn outermost_missing_tombstone(store: &DotStore, path: &Path, peer: &Context) -> Path {
    let has_missing_tombstone = |depth: &usize| {
        let mut missing = store.matching_tombstones_at(&path[..*depth], |dot| !peer.contains(dot));
        // Send such ancestor tombstones atomically with the transaction too. Otherwise a removal
        // would arrive without the write that the same transaction made below the removed path.
        holds!("transaction-links-ancestor-tombstones") && missing.next().is_some()
    };
    let depth = (0..path.len()).find(has_missing_tombstone);
    depth.map_or_else(|| path.clone(), |depth| path[..depth].into())
}

/// A union-find structure over indices.
struct UnionFind(Vec<usize>);

impl UnionFind {
    fn new(count: usize) -> Self {
        Self((0..count).collect())
    }

    /// Merges the sets of atomic groups whose paths are equal or nested. Returns the outermost
    /// paths, sorted, each with one of its groups.
    fn link_nested<P: Borrow<Path> + Ord>(
        &mut self,
        mut paths: Vec<(P, usize)>,
    ) -> Vec<(P, usize)> {
        paths.sort_unstable();
        paths.dedup_by(|(path, group), (above, other)| {
            let (path, above): (&Path, &Path) = ((*path).borrow(), (*above).borrow());
            let is_nested = path.starts_with(above);
            if is_nested {
                self.union(*other, *group);
            }
            is_nested
        });
        paths
    }

    fn find(&mut self, mut index: usize) -> usize {
        while self.0[index] != index {
            self.0[index] = self.0[self.0[index]];
            index = self.0[index];
        }
        index
    }

    fn union(&mut self, a: usize, b: usize) {
        let (a, b) = (self.find(a), self.find(b));
        // Merge overlapping groups. Otherwise sending one transaction would also deliver half of
        // another one that wrote the same key.
        if holds!("overlapping-transactions-are-linked") {
            self.0[a.max(b)] = a.min(b);
        }
    }
}
