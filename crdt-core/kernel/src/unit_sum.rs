//! Applies the successive changes of one store, and adds up those at crowded paths.
//!
//! Applying an event reads all events at its path. One [pass](crate::crowded) for all new events
//! makes that cost independent of the number of changes. At other paths, keeping the events would
//! take longer than applying them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dd_crdt_causality::Context;
use dd_crdt_encoding::Path;

use crate::crowded::FEW_EVENTS;
use crate::delta::unit::Unit;
use crate::observer::ChangeObserver;
use crate::store::DotStore;
use crate::tombstone::Tombstone;
use crate::value::{Entry, Value};

/// Size in bytes of the tombstones at and above a path from which it counts as crowded. One overwrite
/// has this many once dozens of replicas have written there.
const LARGE_TOMBSTONES: usize = 128;

/// The events of several units without atomic groups, by path and then in their order of arrival.
#[derive(Debug, Default)]
pub struct UnitSum(BTreeMap<Path, (Vec<Tombstone>, Vec<Entry>)>);

impl UnitSum {
    /// Applies the next `unit` to `store`. If it has a crowded path, adds it to the sum instead,
    /// apart from the events in `known`.
    pub fn apply_or_add(
        &mut self,
        unit: Unit,
        known: &Context,
        store: &mut DotStore,
        observer: &mut dyn ChangeObserver,
    ) {
        let removed = unit.removals().map(|(path, _)| path);
        let is_crowded = unit
            .adds
            .iter()
            .map(|(path, _)| path)
            .chain(removed)
            .any(|path| {
                // Counting reads the events too, so only do that once for a crowded path.
                self.0.contains_key(path) || {
                    let (events, tombstone_bytes) = store.events_on(path);
                    events > FEW_EVENTS || tombstone_bytes > LARGE_TOMBSTONES
                }
            });
        if !is_crowded {
            return store.apply(&unit, observer);
        }
        for (path, new) in unit.tombstones {
            if !known.contains(new.dot) {
                let (earlier, _) = self.0.entry(path).or_default();
                let is_covered = |it: &mut Tombstone| it.is_covered_by(&new.seen, &new.cuts);
                while earlier.pop_if(is_covered).is_some() {}
                earlier.push(new);
            }
        }
        for (path, entries) in unit.adds {
            let (_, earlier) = self.0.entry(path).or_default();
            earlier.extend(entries.into_iter().filter(|it| !known.contains(it.dot)));
        }
    }

    /// Returns one unit with the same effect on a store, though not on its context.
    pub fn finish(self) -> Unit {
        let mut unit = Unit::default();
        for (path, (tombstones, mut entries)) in self.0 {
            let tombstones = tombstones.into_iter().map(|it| (path.clone(), it));
            unit.tombstones.extend(tombstones);
            // A replica's latest run replaces its earlier ones.
            let mut owners = BTreeSet::new();
            entries.reverse();
            entries
                .retain(|it| !matches!(it.value, Value::Run(_)) || owners.insert(it.dot.replica));
            unit.adds.push((path, entries));
        }
        unit.adds.retain(|(_, entries)| !entries.is_empty());
        unit.normalize();
        unit
    }
}
