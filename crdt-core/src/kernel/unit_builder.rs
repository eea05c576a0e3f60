//! Collects the pieces of a store that a peer lacks into units.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use smallvec::SmallVec;

use crate::encoding::name::Path;
use crate::kernel::delta::atomic_group::AtomicGroup;
use crate::kernel::delta::unit::{Unit, entry_weight, group_weight, path_weight, tombstone_weight};
use crate::kernel::store::DotStore;
use crate::kernel::tombstone::Tombstone;
use crate::kernel::tree::event::Events;
use crate::kernel::value::Entry;
use crate::{Context, Dot, holds};

/// Collects complete pieces against one context into units.
#[derive(Debug)]
pub struct UnitBuilder<'a> {
    store: &'a DotStore,
    peer: &'a Context,
    known_tombstones_too: bool,
    unit: Unit,
    /// The events of those that stand above other places: each piece under them would bring them again.
    above: BTreeSet<Dot>,
    weight: usize,
}

impl<'a> UnitBuilder<'a> {
    /// Pieces of `store` for a peer with this context.
    pub fn new(store: &'a DotStore, peer: &'a Context) -> Self {
        Self {
            store,
            peer,
            known_tombstones_too: false,
            unit: Unit::default(),
            above: BTreeSet::new(),
            weight: 0,
        }
    }

    /// Takes in tombstones at and above the paths even where the context has them: for deltas whose
    /// receiver is not known.
    pub fn with_known_tombstones(mut self) -> Self {
        self.known_tombstones_too = true;
        self
    }

    /// Where the pieces are from.
    pub fn store(&self) -> &'a DotStore {
        self.store
    }

    /// The receiver's context.
    pub fn peer(&self) -> &'a Context {
        self.peer
    }

    /// About how many bytes the unit would take.
    pub fn weight(&self) -> usize {
        self.weight
    }

    /// Adds the piece of one path. Returns whether there was anything that the peer lacks.
    pub fn piece(&mut self, path: &Path) -> bool {
        let mut above = Vec::new();
        let mut place = Some(self.store.root().as_ref());
        for (depth, name) in path.iter().enumerate() {
            let Some(here) = place else { break };
            if holds!("above") && !here.events.is_empty() {
                let is_new = |tombstone: &Tombstone| {
                    let is_lacking =
                        self.known_tombstones_too || !self.peer.contains(tombstone.dot);
                    is_lacking && !self.above.contains(&tombstone.dot)
                };
                let tombstones = here.tombstones(&path[..depth]).filter(is_new);
                above.extend(tombstones.map(|tombstone| (depth, here, tombstone)));
            }
            place = here.children().any(name);
        }
        let Some(place) = place else { return false };
        // Both are in the order of their events.
        let (mut own, mut adds) = (SmallVec::<[Tombstone; 2]>::new(), Vec::new());
        let mut is_lacking = false;
        for event in Events(place.events) {
            let dot = event.dot(place.tables);
            let is_new = !self.peer.contains(dot);
            is_lacking |= is_new;
            if is_new || self.known_tombstones_too && event.removal.is_some() {
                own.extend(event.tombstone(place.tables, path));
                if let Some(entry) = event.entry(place.tables) {
                    // Mostly there is one.
                    adds.reserve_exact(usize::from(adds.is_empty()));
                    adds.push(entry.to_entry());
                }
            }
        }
        if !is_lacking {
            return false;
        }
        for (depth, place, tombstone) in above {
            // An event that wrote at a path above brought a dot there: it goes along.
            let at: Path = path[..depth].into();
            let entry = place.entry(tombstone.dot).map(|entry| entry.to_entry());
            self.above.insert(tombstone.dot);
            self.tombstone(&at, tombstone);
            if let Some(entry) = entry {
                self.add(at, alloc::vec![entry]);
            }
        }
        for tombstone in own {
            if place.has_below() {
                if self.above.insert(tombstone.dot) {
                    self.tombstone(path, tombstone);
                }
            } else if tombstone.saw_all_before() && adds.iter().any(|add| add.dot == tombstone.dot)
            {
                // It weighs nothing: it is written as one bit of its entry.
                self.unit.tombstones.push((path.clone(), tombstone));
            } else {
                self.tombstone(path, tombstone);
            }
        }
        if !adds.is_empty() {
            self.add(path.clone(), adds);
        }
        true
    }

    /// Adds an atomic group. The pieces at its paths are the caller's affair.
    pub fn group(&mut self, group: &AtomicGroup) {
        self.weight += group_weight(group);
        if holds!("txngroup") {
            self.unit.atomic_groups.push(group.clone());
        }
    }

    /// The unit, in canonical order.
    pub fn finish(mut self) -> Unit {
        self.unit.normalize();
        self.unit
    }

    fn tombstone(&mut self, path: &Path, tombstone: Tombstone) {
        self.weight += tombstone_weight(path, &tombstone);
        self.unit.tombstones.push((path.clone(), tombstone));
    }

    fn add(&mut self, path: Path, entries: Vec<Entry>) {
        self.weight += path_weight(&path);
        self.weight += entries.iter().map(entry_weight).sum::<usize>();
        self.unit.adds.push((path, entries));
    }
}
