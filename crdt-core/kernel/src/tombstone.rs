//! Tombstones, which record a removal until every replica has seen it.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::iter::Sum;
use core::ops::Add;

use dd_crdt_causality::{Context, Dot, ReplicaId, Seqs};
use dd_crdt_encoding::{Name, Path};

use crate::value::MAX_TOTAL;

/// The record of an event that removed or replaced something at a path.
///
/// Every dot at or below the path that is in `seen` is dead, and the counter increments that `cuts`
/// lists are removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tombstone {
    /// The event that performed the removal.
    pub dot: Dot,
    /// The removing replica's own context, restricted to the origins that had anything at the path.
    /// Of an origin with many gaps, it only has the ranges that matter at the path.
    ///
    /// This context is never merged with the `seen` of other tombstones, because it also includes
    /// dots that these origins wrote at other paths.
    pub seen: Context,
    /// The removed prefix of each counter run (one replica's increments) that the removal saw,
    /// merged with the cuts of the tombstones below its path.
    pub cuts: Cuts,
}

/// Identifies a counter run: consecutive increments of one counter by one replica.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CutKey {
    /// The full path of the counter.
    pub path: Path,
    /// The replica that owns the run.
    pub replica: ReplicaId,
    /// Sequence number of the run's first increment.
    pub start: u64,
}

/// The removed prefix of a counter run, which is a series of increments by one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// Sequence number of the newest removed increment.
    pub newest: u64,
    /// Sum of the increments up to and including `newest`.
    pub total: i128,
}

/// A sorted map from counter runs to their cuts (the prefixes of the runs that were removed).
/// Cloning is O(1).
///
/// Most removals cut no runs, and an empty map does not allocate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cuts(Option<Arc<[(CutKey, Cut)]>>);

impl Cuts {
    fn all(&self) -> &[(CutKey, Cut)] {
        self.0.as_deref().unwrap_or_default()
    }

    /// Returns the number of counter runs that have increments removed.
    pub fn len(&self) -> usize {
        self.all().len()
    }

    /// Returns `true` if no counter increments are removed.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Iterates over the counter runs, each with its removed prefix, in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&CutKey, &Cut)> {
        self.all().iter().map(|(key, cut)| (key, cut))
    }

    /// Iterates over the counter runs, in key order.
    pub fn keys(&self) -> impl Iterator<Item = &CutKey> {
        self.iter().map(|(key, _)| key)
    }

    /// Returns the removed prefix of the counter run `key`.
    pub fn get(&self, key: &CutKey) -> Option<&Cut> {
        self.get_by_run(&key.path, key.replica, key.start)
    }

    /// Like [`get`](Self::get), but takes the fields of the key separately.
    pub(crate) fn get_by_run(&self, path: &[Name], replica: ReplicaId, start: u64) -> Option<&Cut> {
        let all = self.all();
        let key = (path, replica, start);
        let at =
            all.binary_search_by(|(other, _)| (&*other.path, other.replica, other.start).cmp(&key));
        Some(&all[at.ok()?].1)
    }

    /// Returns the runs that `replica` and the later incarnations of its node have at `path`.
    pub(crate) fn runs_from<'a>(
        &'a self,
        path: &'a [Name],
        replica: ReplicaId,
    ) -> impl Iterator<Item = &'a CutKey> {
        let all = self.all();
        let first = all.partition_point(|(key, _)| (&*key.path, key.replica) < (path, replica));
        all[first..]
            .iter()
            .map(|(key, _)| key)
            .take_while(move |key| *key.path == *path && key.replica.node() == replica.node())
    }

    /// Returns `true` if there is a cut for the given run. `path` yields the names of its counter.
    pub(crate) fn has_run<'a>(
        &self,
        path: impl Iterator<Item = &'a [u8]> + Clone,
        replica: ReplicaId,
        start: u64,
    ) -> bool {
        let order = |(key, _): &(CutKey, Cut)| {
            let names = key.path.iter().map(Name::as_bytes);
            let by_path = names.cmp(path.clone().map(|name| -> &[u8] { name }));
            by_path.then((key.replica, key.start).cmp(&(replica, start)))
        };
        self.all().binary_search_by(order).is_ok()
    }
}

/// A number of cuts, and their approximate size in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CutsSize {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

impl Add for CutsSize {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            count: self.count + other.count,
            bytes: self.bytes + other.bytes,
        }
    }
}

impl Sum for CutsSize {
    fn sum<I: Iterator<Item = Self>>(sizes: I) -> Self {
        sizes.fold(Self::default(), Add::add)
    }
}

/// Keeps only the greatest cut (removed prefix) of each counter run.
impl FromIterator<(CutKey, Cut)> for Cuts {
    fn from_iter<I: IntoIterator<Item = (CutKey, Cut)>>(cuts: I) -> Self {
        let mut cuts: Vec<_> = cuts.into_iter().collect();
        join_cuts(&mut cuts);
        Self((!cuts.is_empty()).then(|| cuts.into()))
    }
}

/// Sorts `cuts` and keeps only the greatest cut (removed prefix) of each counter run.
pub(crate) fn join_cuts(cuts: &mut Vec<(CutKey, Cut)>) {
    cuts.sort_by(|(a, cut), (b, other)| a.cmp(b).then(other.newest.cmp(&cut.newest)));
    cuts.dedup_by(|(key, _), (before, _)| key == before);
}

impl Tombstone {
    /// Creates the tombstone of an event that saw all earlier events from its origin and nothing
    /// else. `dot.seq` must be greater than 1.
    pub(crate) fn for_overwrite(dot: Dot) -> Self {
        let mut seen = Context::new();
        seen.set(dot.replica, Seqs::up_to(dot.seq - 1));
        let cuts = Cuts::default();
        Self { dot, seen, cuts }
    }

    /// Returns `true` if this tombstone has the form that [`for_overwrite`](Self::for_overwrite)
    /// creates.
    pub(crate) fn saw_all_before(&self) -> bool {
        let seqs = self.seen.get(self.dot.replica);
        self.dot.seq > 1
            && self.cuts.is_empty()
            && self.seen.entries() == 1
            && seqs == Some(&Seqs::up_to(self.dot.seq - 1))
    }

    /// Creates the tombstone for the event `dot`, which combines the counter totals of earlier
    /// incarnations into a new total (an *heir* run).
    ///
    /// The tombstone removes the `inherited` totals. Its `seen` context is a single sequence number
    /// that no event uses, so only a removal that has seen `dot` can make this tombstone redundant.
    pub(crate) fn for_heir(dot: Dot, inherited: Cuts) -> Self {
        let mut seen = Context::new();
        seen.insert(Dot::new(dot.replica, dot.seq - 1));
        let cuts = inherited;
        Self { dot, seen, cuts }
    }

    /// Returns `true` if the event started an *heir* run: a counter total that takes over the
    /// totals of the node's earlier incarnations, and the replica's own previous total.
    pub fn starts_heir_run(&self) -> bool {
        let only = |seqs: &Seqs| seqs.len() == 1 && seqs.max() + 1 == self.dot.seq;
        !self.cuts.is_empty()
            && self.dot.seq > 2
            && self.seen.entries() == 1
            && self.seen.get(self.dot.replica).is_some_and(only)
    }

    fn own_previous_run(&self) -> Option<&CutKey> {
        self.cuts.keys().find(|key| key.replica == self.dot.replica)
    }

    /// Returns the first sequence number of the counter run that this tombstone's event started
    /// when it took over earlier runs. This number identifies the new run.
    pub(crate) fn heir_run_start(&self) -> u64 {
        let previous = self.own_previous_run();
        previous.map_or(self.dot.seq - 2, |run| run.start + 1)
    }

    /// Computes which increments `removal` removes from a counter total that has taken over earlier
    /// totals (an *heir* run), based on what it removed from those earlier totals.
    ///
    /// `self` must be the tombstone of the event that started the heir run, and `removal` must not
    /// have seen that event. `removal` saw either all or none of the increments in each total from
    /// an earlier incarnation.
    pub(crate) fn carried(&self, removal: &Self) -> Option<(CutKey, Cut)> {
        if removal.starts_heir_run() {
            return None;
        }
        let (mut newest, mut total) = (None, 0_i128);
        for (key, whole) in self.cuts.iter() {
            let Some(cut) = removal.cuts.get(key) else {
                continue;
            };
            if key.replica == self.dot.replica {
                newest = Some(cut.newest + 2);
                total += cut.total;
            } else if cut.newest >= whole.newest {
                newest = newest.or(Some(0));
                total += whole.total;
            }
        }
        let (path, start) = (&self.cuts.keys().next()?.path, self.heir_run_start());
        let key = CutKey {
            path: path.clone(),
            replica: self.dot.replica,
            start,
        };
        let newest = newest?.max(start);
        let total = total.clamp(-MAX_TOTAL, MAX_TOTAL);
        Some((key, Cut { newest, total }))
    }

    /// Returns `true` if a tombstone with the given `seen` and `cuts` would make this one
    /// redundant.
    pub(crate) fn is_covered_by(&self, seen: &Context, cuts: &Cuts) -> bool {
        let covered = |(key, cut): (&CutKey, &Cut)| {
            cuts.get(key)
                .is_some_and(|other| cut.newest <= other.newest)
        };
        self.seen.is_subset(seen) && self.cuts.iter().all(covered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_are_sorted_keep_the_greatest_per_run_and_do_not_allocate_when_empty() {
        let cut = |replica, start, newest| {
            let (path, total) = ([].as_slice().into(), i128::from(newest));
            let replica = ReplicaId::new(replica, 1);
            let key = CutKey {
                path,
                replica,
                start,
            };
            (key, Cut { newest, total })
        };
        let all = [cut(2, 1, 5), cut(1, 1, 3), cut(2, 1, 9), cut(2, 1, 7)];
        let cuts: Cuts = all.into_iter().collect();
        let left = [cut(1, 1, 3), cut(2, 1, 9)];
        let listed: Vec<_> = cuts.iter().map(|(key, cut)| (key.clone(), *cut)).collect();
        assert_eq!((listed.as_slice(), cuts.len()), (left.as_slice(), 2));
        assert_eq!(cuts.get(&cut(2, 1, 0).0), Some(&left[1].1));
        assert_eq!(cuts.get(&cut(2, 2, 0).0), None);
        let none: Cuts = [].into_iter().collect();
        assert!(none.0.is_none() && none.is_empty());
        assert_eq!(none, Cuts::default());
    }
}
