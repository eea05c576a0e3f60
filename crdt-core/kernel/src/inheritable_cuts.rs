//! Repeats, in a new removal, the earlier cuts of runs that an heir may still inherit.
//!
//! A node that has not heard of two resets may inherit a run that the first one removed. Each reset
//! then cuts the heir's run, and only the newer cut applies. So the second reset must also cover
//! the runs of the node's earlier incarnations, or their deleted total would return.

use alloc::vec::Vec;

use dd_crdt_causality::ReplicaId;

use crate::removal::PathLookup;
use crate::tombstone::{Cut, CutKey, Cuts};

/// Returns the `cuts` of a new removal at `lookup`, together with those that it has to repeat.
///
/// Resets don't grow as they repeat. They copy one cut per earlier incarnation of a counter's
/// writer, and only until that writer starts a new run, which shows that it has seen a reset.
pub(crate) fn with_inheritable_cuts(cuts: Cuts, lookup: &PathLookup<'_>) -> Cuts {
    if cuts.is_empty() || lookup.at_and_above().next().is_none() {
        return cuts;
    }
    let mut writers: Vec<ReplicaId> = cuts.keys().map(|key| key.replica).collect();
    writers.sort_unstable();
    writers.dedup();
    let has_successor = |replica: ReplicaId| {
        let next = writers.get(writers.partition_point(|it| *it <= replica));
        next.is_some_and(|next| next.node() == replica.node())
    };

    let mut copied: Vec<(CutKey, Cut)> = Vec::new();
    for tombstone in lookup.at_and_above() {
        if tombstone.removal.starts_heir_run() || !tombstone.cuts_run_of(has_successor) {
            continue;
        }
        let earlier = tombstone.decode().cuts;
        let is_unaware = |run: &CutKey| {
            let first = earlier.runs_from(&run.path, run.replica).next();
            first.is_none_or(|first| first.replica != run.replica || first.start >= run.start)
        };
        for (key, cut) in earlier.iter() {
            let mut runs = cuts.runs_from(&key.path, key.replica);
            if runs.any(|run| run.replica > key.replica && is_unaware(run)) {
                copied.push((key.clone(), *cut));
            }
        }
    }
    if copied.is_empty() {
        return cuts;
    }
    // An heir only inherits the last run of an incarnation.
    copied.sort_by(|(a, cut), (b, other)| (b, other.newest).cmp(&(a, cut.newest)));
    copied.dedup_by(|(a, _), (b, _)| (&a.path, a.replica) == (&b.path, b.replica));
    let own = cuts.iter().map(|(key, cut)| (key.clone(), *cut));
    own.chain(copied).collect()
}
