//! Builds deltas (`Unit`) from the events in a store that a peer is missing.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dd_crdt_causality::{Context, Dot, holds};
use dd_crdt_encoding::{Name, Path};
use smallvec::SmallVec;

use crate::delta::atomic_group::AtomicGroup;
use crate::delta::unit::{
    Unit, entry_weight, group_weight, last_path, path_weight, tombstone_weight,
};
use crate::store::DotStore;
use crate::tombstone::Tombstone;
use crate::tree::event::Events;
use crate::tree::node::NodeRef;
use crate::tree::packed_tombstone::PackedTombstone;
use crate::value::Entry;

/// Length of the path of a whole value, which has a key and a type. Only longer paths have many
/// siblings.
const VALUE_DEPTH: usize = 2;

/// Builds a [`Unit`] for one peer out of complete pieces.
///
/// A *piece* consists of the events at one path that the peer is missing, plus the tombstones above
/// that path.
#[derive(Debug)]
pub struct UnitBuilder<'a> {
    store: &'a DotStore,
    peer: &'a Context,
    known_tombstones_too: bool,
    unit: Unit,
    /// The dots of the ancestor tombstones that are already in the delta. Without this set, such a
    /// tombstone would be added again for every path below it.
    above: BTreeSet<Dot>,
    /// The path of the latest piece, and its parent. The tombstones above it are in the delta, so
    /// its siblings need no search from the root.
    latest: Option<(Path, NodeRef<'a>)>,
    weight: usize,
}

impl<'a> UnitBuilder<'a> {
    /// Creates a builder that takes from `store` the events that a peer with the context `peer` is
    /// missing.
    pub fn new(store: &'a DotStore, peer: &'a Context) -> Self {
        Self {
            store,
            peer,
            known_tombstones_too: false,
            unit: Unit::default(),
            above: BTreeSet::new(),
            latest: None,
            weight: 0,
        }
    }

    /// Includes tombstones at and above each path even if the peer's context already has them. Use
    /// this for deltas whose receiver is unknown.
    pub fn with_known_tombstones(mut self) -> Self {
        self.known_tombstones_too = true;
        self
    }

    /// Finishes the delta so far, and starts another for the same peer.
    pub fn take(&mut self) -> Unit {
        let next = Self {
            known_tombstones_too: self.known_tombstones_too,
            ..Self::new(self.store, self.peer)
        };
        core::mem::replace(self, next).finish()
    }

    /// Returns the store that the events are taken from.
    pub fn store(&self) -> &'a DotStore {
        self.store
    }

    /// Returns the receiver's context.
    pub fn peer(&self) -> &'a Context {
        self.peer
    }

    /// Returns the approximate encoded size of the delta so far, in bytes.
    pub fn weight(&self) -> usize {
        self.weight
    }

    /// Returns whether the delta is smaller than `target` bytes plus its [allowance for long
    /// names](Unit::long_name_allowance).
    pub fn has_room(&self, target: usize) -> bool {
        self.weight.saturating_sub(self.unit.long_name_allowance()) < target
    }

    /// Adds the events at `path` that the peer is missing, plus the tombstones above `path`.
    /// Returns `true` if the peer is missing anything there.
    pub fn piece(&mut self, path: &Path) -> bool {
        let mut above = Vec::new();
        let (skipped, mut parent) = self.start_of_search(path);
        let mut node = Some(parent);
        for (depth, name) in path.iter().enumerate().skip(skipped) {
            let Some(here) = node else { break };
            parent = here;
            if holds!("piece-carries-ancestor-tombstones") && !here.events.is_empty() {
                let is_new = |tombstone: &PackedTombstone<'_>| {
                    let is_missing =
                        self.known_tombstones_too || !self.peer.contains(tombstone.dot);
                    is_missing && !self.above.contains(&tombstone.dot)
                };
                let tombstones = here.tombstones(&path[..depth]).filter(is_new);
                above.extend(tombstones.map(|tombstone| (depth, here, tombstone)));
            }
            node = here.children().get_any(name);
        }
        let Some(node) = node else { return false };
        // Both lists end up in dot order.
        let (mut at_path, mut adds) = (SmallVec::<Tombstone, 2>::new(), Vec::new());
        let mut is_missing = false;
        for event in Events(node.events) {
            let dot = event.dot(node.tables);
            let is_new = !self.peer.contains(dot);
            is_missing |= is_new;
            if is_new || self.known_tombstones_too && event.removal.is_some() {
                at_path.extend(
                    event
                        .tombstone(node.tables, path)
                        .map(PackedTombstone::decode),
                );
                if let Some(entry) = event.entry(node.tables) {
                    // Usually there is only one entry.
                    adds.reserve_exact(usize::from(adds.is_empty()));
                    adds.push(entry.to_entry());
                }
            }
        }
        if !is_missing {
            return false;
        }
        self.latest = (path.len() > VALUE_DEPTH).then(|| (path.clone(), parent));
        for (depth, node, tombstone) in above {
            // If the event also wrote a value at the ancestor path, include that entry too.
            let at: Path = path[..depth].into();
            let entry = node.entry(tombstone.dot).map(|entry| entry.to_entry());
            self.above.insert(tombstone.dot);
            self.tombstone(&at, tombstone.decode());
            if let Some(entry) = entry {
                self.add(at, alloc::vec![entry]);
            }
        }
        for tombstone in at_path {
            if node.has_any_children() {
                if self.above.insert(tombstone.dot) {
                    self.tombstone(path, tombstone);
                }
            } else if tombstone.saw_all_before() && adds.iter().any(|add| add.dot == tombstone.dot)
            {
                // The tombstone of an overwrite adds nothing to the size estimate, because it is
                // encoded as a single bit in its entry.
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

    /// Returns the node from which to search for `path`, and its depth.
    fn start_of_search(&self, path: &[Name]) -> (usize, NodeRef<'a>) {
        let depth = path.len().saturating_sub(1);
        match &self.latest {
            Some((latest, parent))
                if latest.len() == path.len() && latest[..depth] == path[..depth] =>
            {
                (depth, *parent)
            }
            _ => (0, self.store.root().as_ref()),
        }
    }

    /// Adds an atomic group. The caller is responsible for adding the missing events at the group's
    /// paths.
    pub fn group(&mut self, group: &AtomicGroup) {
        self.weight += group_weight(group);
        if holds!("links-travel-with-pieces") {
            self.unit.atomic_groups.push(group.clone());
        }
    }

    /// Adds a delta that was built from the same store for the same peer. `unit` must not share a
    /// piece (the missing events at one path) or a tombstone with anything else that is added.
    pub fn append(&mut self, unit: Unit) {
        self.weight += unit.weight();
        self.unit.extend(unit);
    }

    /// Returns the finished delta, in canonical order.
    pub fn finish(mut self) -> Unit {
        self.unit.normalize();
        self.unit
    }

    fn tombstone(&mut self, path: &Path, tombstone: Tombstone) {
        self.weight += tombstone_weight(path, last_path(&self.unit.tombstones), &tombstone);
        self.unit.tombstones.push((path.clone(), tombstone));
    }

    fn add(&mut self, path: Path, entries: Vec<Entry>) {
        self.weight += path_weight(&path, last_path(&self.unit.adds));
        self.weight += entries.iter().map(entry_weight).sum::<usize>();
        self.unit.adds.push((path, entries));
    }
}
