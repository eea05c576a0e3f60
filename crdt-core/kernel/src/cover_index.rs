//! Finds the tombstones that may cover another one, without comparing every pair.
//!
//! A counter keeps one tombstone for each reset. A tombstone only covers another if it cuts all of
//! that one's runs, and successive resets cut different runs.

use alloc::vec::Vec;

use crate::tombstone::{CutKey, Tombstone};

/// A list of tombstones, indexed by the runs that they cut.
pub(crate) struct CoverIndex<'a> {
    /// Each cut run with the position of its tombstone, sorted by run.
    cuts: Vec<(&'a CutKey, usize)>,
    len: usize,
}

impl<'a> CoverIndex<'a> {
    pub(crate) fn new(tombstones: impl Iterator<Item = &'a Tombstone>) -> Self {
        let (mut cuts, mut len) = (Vec::new(), 0);
        for tombstone in tombstones {
            cuts.extend(tombstone.cuts.keys().map(|run| (run, len)));
            len += 1;
        }
        cuts.sort_unstable();
        Self { cuts, len }
    }

    /// Returns `true` if `covers` accepts the position of a tombstone. Skips some of the tombstones
    /// that can't cover `one`.
    pub(crate) fn any(&self, one: &Tombstone, covers: impl Fn(usize) -> bool) -> bool {
        let cutting = |run: &CutKey| {
            let rest = &self.cuts[self.cuts.partition_point(|(other, _)| *other < run)..];
            &rest[..rest.partition_point(|(other, _)| *other == run)]
        };
        match one.cuts.keys().map(cutting).min_by_key(|all| all.len()) {
            Some(candidates) => candidates.iter().any(|(_, at)| covers(*at)),
            None => (0..self.len).any(covers),
        }
    }
}
