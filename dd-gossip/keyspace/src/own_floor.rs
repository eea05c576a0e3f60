//! Tracks which tombstones this replica itself may lack.
//!
//! A store's *floor* is the newest collected event of each origin. It also rises with the floors of
//! peers, because a receiver that applies a sync in pieces could otherwise apply a tombstone ahead
//! of an older one that its writer had collected. A push is applied in one step, so it only needs
//! the tombstones to be present. That is what the *own floor* describes.
//!
//! For each removal above the own floor, the replica has its tombstone or one that covers it. Every
//! transfer brings the tombstones of its removals, so only collection and reconciliation break that.
//! Both therefore raise the own floor. It is not stored, and starts as the floor of the loaded store.

use crdt_core::kernel::{AtomicGroup, Dot, DotStore, Tombstone, VersionVector};
use crdt_core::{Context, Name, Path, ReplicaId, holds};

/// The newest event of each origin whose tombstone or atomic group this replica may lack.
#[derive(Clone, Debug)]
pub struct OwnFloor(VersionVector);

impl OwnFloor {
    pub(crate) fn of(loaded: &DotStore) -> Self {
        Self(loaded.floor().clone())
    }

    /// Returns whether `peer` lacks events of our context `here` whose tombstones may be gone.
    pub fn is_ahead_of(self, peer: &Context, here: &Context) -> bool {
        DotStore::with(here.clone(), self.0).is_behind_floor(peer)
    }

    /// Records a reconciliation with a peer whose floor is `floor`.
    pub(crate) fn record_reconciliation(&mut self, floor: &VersionVector) {
        if holds!("reconciliation-raises-own-floor") {
            self.0.join(floor);
        }
    }

    /// Runs [`DotStore::collect_crowded_tombstones`].
    pub(crate) fn collect_tombstones(
        &mut self,
        store: &mut DotStore,
        from: &[Name],
        effort: usize,
        ignored: usize,
        mut stable: impl FnMut(&Context, &Path, &Tombstone) -> bool,
    ) -> (usize, Option<Path>) {
        self.0.drop_sealed(store.context());
        let select = |here: &Context, path: &Path, tombstone: &Tombstone| {
            let collects = stable(here, path, tombstone);
            if collects && holds!("collected-tombstone-raises-own-floor") {
                self.0.raise(tombstone.dot.replica, tombstone.dot.seq);
            }
            collects
        };
        store.collect_crowded_tombstones(from, effort, ignored, select)
    }

    /// Runs [`DotStore::collect_overwrites`].
    pub(crate) fn collect_overwrites(
        &mut self,
        store: &mut DotStore,
        mut stable: impl FnMut(ReplicaId) -> u64,
    ) {
        let mut bounds = Vec::new();
        store.collect_overwrites(|origin| {
            let bound = stable(origin);
            bounds.push((origin, bound));
            bound
        });
        for (origin, bound) in bounds {
            if holds!("collected-overwrite-raises-own-floor") {
                self.0.raise(origin, bound.min(store.floor().get(origin)));
            }
        }
    }

    /// Runs [`DotStore::collect_some_atomic_groups`].
    pub(crate) fn collect_atomic_groups(
        &mut self,
        store: &mut DotStore,
        from: Option<Dot>,
        max: usize,
        mut stable: impl FnMut(&AtomicGroup) -> bool,
    ) -> (usize, Option<Dot>) {
        store.collect_some_atomic_groups(from, max, |group| {
            let collects = stable(group);
            if collects && holds!("collected-transaction-raises-own-floor") {
                self.0.raise(group.replica, group.last);
            }
            collects
        })
    }
}
