//! Adds up the successive changes of one store, so that they can be applied together.
//!
//! Applying an event reads all events at its path. One [pass](crate::crowded) for all new events
//! makes that cost independent of the number of changes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dd_crdt_causality::Context;
use dd_crdt_encoding::Path;

use crate::delta::unit::Unit;
use crate::tombstone::Tombstone;
use crate::value::{Entry, Value};

/// The events of several units without atomic groups, by path and then in their order of arrival.
#[derive(Debug, Default)]
pub struct UnitSum(BTreeMap<Path, (Vec<Tombstone>, Vec<Entry>)>);

impl UnitSum {
    /// Adds the next `unit`, apart from the events in `known`.
    pub fn add(&mut self, unit: Unit, known: &Context) {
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
