//! State-based merge of two whole stores, which walks both trees in lockstep and builds a new one.
//!
//! This implements `Causal::merge`. Replicas in a cluster exchange deltas
//! (`Unit`) instead, and merge them with [`DotStore::apply`].
//!
//! A live dot survives if the other side either has it too or has not seen it, and if no tombstone
//! on either side covers it. A tombstone from the other side is copied if we have not seen its
//! event.

use alloc::vec::Vec;

use dd_crdt_causality::{Context, Dot, Seqs};
use dd_crdt_encoding::Name;
use dd_crdt_encoding::codec::Writer;

use crate::cover_index::CoverIndex;
use crate::removal::apply_cuts;
use crate::store::DotStore;
use crate::tombstone::Tombstone;
use crate::tree::block::Cell;
use crate::tree::builder::SubtreeBuilder;
use crate::tree::event::{Event, Events, Removal, UnitEvents, write_unit_event};
use crate::tree::node::{Node, NodeRef};
use crate::tree::packed_tombstone::{PackedTombstone, pack};
use crate::tree::tables::Tables;
use crate::value::ValueRef;

impl DotStore {
    /// Merges the entire state of `other` into this store.
    pub fn join(&mut self, other: &Self) {
        let missing = other.atomic_groups_missing_from(&self.context);
        let missing: Vec<_> = missing.cloned().collect();
        missing
            .iter()
            .for_each(|group| self.insert_atomic_group(group));
        self.root = Merge::new(self, other).run();
        if self.overwrite_count() > 0 {
            let mut summary = self.root.subtree.below.summary.clone();
            summary.add_events(&self.root.subtree.events);
            for (origin, seq) in summary.newest() {
                let origin = self.root.tables.origin((*origin).into());
                self.overwrites.raise(origin, *seq);
            }
        }
        self.clear_recent_paths();
        self.merge_context(&other.context, &other.floor);
    }
}

/// One of the two stores, with the sequence numbers that it has seen from each origin.
struct Side<'a> {
    root: NodeRef<'a>,
    seen: Vec<&'a Seqs>,
    /// Maps this store's origin indices to indices in the merged tables.
    origin_map: Vec<u64>,
}

impl<'a> Side<'a> {
    fn has_seen(&self, event: &Event<'_>) -> bool {
        self.seen[event.origin as usize].contains(event.seq)
    }

    fn next(&self, events: &mut Events<'a>) -> Option<Event<'a>> {
        let mut event = events.next()?.without_collected(self.root.tables);
        event.origin = self.origin_map[event.origin as usize];
        Some(event)
    }
}

/// An event from one or both stores that is a candidate for the merged tree.
struct Merged<'a> {
    event: Event<'a>,
    /// Whether the event's value stays live. Initially derived from the two causal contexts, and
    /// cleared later if a tombstone covers the value.
    survives: bool,
    /// Whether the event exists only in the other store.
    is_remote_only: bool,
    /// The event's tombstone, re-encoded with the origin indices of the merged tree.
    removal: Option<Vec<u8>>,
}

struct Merge<'a> {
    mine: Side<'a>,
    theirs: Side<'a>,
    tables: Tables,
    path: Vec<&'a [u8]>,
    /// The tombstones at and above the current path.
    removals: Vec<Tombstone>,
    /// Reusable buffer for the events at one node.
    merged: Vec<Merged<'a>>,
    /// Reusable buffer for encoding a merged leaf.
    unit: Writer,
    /// Reusable subtree builders.
    builders: Vec<SubtreeBuilder>,
}

impl<'a> Merge<'a> {
    fn new(mine: &'a DotStore, theirs: &'a DotStore) -> Self {
        let mut tables = mine.root.tables.clone();
        let origin_map = theirs.root.tables.origins();
        let origin_map: Vec<u64> = origin_map
            .map(|origin| tables.intern_origin(origin))
            .collect();
        let seen = |context: &'a Context| {
            let seen = |origin| context.get(origin).unwrap_or(Seqs::none());
            tables.origins().map(seen).collect()
        };
        Self {
            mine: Side {
                root: mine.root.as_ref(),
                seen: seen(&mine.context),
                origin_map: (0..tables.origins().count() as u64).collect(),
            },
            theirs: Side {
                root: theirs.root.as_ref(),
                seen: seen(&theirs.context),
                origin_map,
            },
            tables,
            path: Vec::new(),
            removals: Vec::new(),
            merged: Vec::new(),
            unit: Writer::new(),
            builders: Vec::new(),
        }
    }

    fn run(mut self) -> Node {
        let mut root = SubtreeBuilder::default();
        self.merge_node(Some(self.mine.root), Some(self.theirs.root), &mut root);
        let subtree = root.take(&self.tables);
        let tables = self.tables;
        Node { tables, subtree }
    }

    fn merge_node(
        &mut self,
        mine: Option<NodeRef<'a>>,
        theirs: Option<NodeRef<'a>>,
        to: &mut SubtreeBuilder,
    ) {
        let above = self.removals.len();
        let [ours, others] = [mine, theirs].map(|side| side.map_or(&[][..], |side| side.events));
        self.events(ours, others, to.events());
        let below = |side: Option<NodeRef<'a>>| {
            let below = side.filter(|side| side.has_any_children());
            below.map(|side| side.children().iter_any())
        };
        let (mut ours, mut others) = (below(mine), below(theirs));
        if ours.is_some() || others.is_some() {
            let mut next = || ours.as_mut()?.next();
            let mut next_other = || others.as_mut()?.next();
            let (mut one, mut other) = (next(), next_other());
            while let Some(name) = smaller_name(one, other) {
                let [mine, theirs] =
                    [one, other].map(|at| at.filter(|(ours, _)| *ours == name).map(|at| at.1));
                self.child(name, (mine, theirs), to);
                if mine.is_some() {
                    one = next();
                }
                if theirs.is_some() {
                    other = next_other();
                }
            }
        }
        self.removals.truncate(above);
    }

    fn child(
        &mut self,
        name: &'a [u8],
        (mine, theirs): (Option<NodeRef<'a>>, Option<NodeRef<'a>>),
        above: &mut SubtreeBuilder,
    ) {
        if self.units(mine, theirs) {
            if !self.unit.is_empty() {
                above.push(name, Cell::Packed(self.unit.written()), &mut self.tables);
            }
            return;
        }
        let mut builder = self.builders.pop().unwrap_or_default();
        self.path.push(name);
        self.merge_node(mine, theirs, &mut builder);
        self.path.pop();
        builder.end(name, above, &mut self.tables);
        self.builders.push(builder);
    }

    /// The fast path for a leaf that has only values without a payload, such as a set element.
    /// Packs the merged leaf into `self.unit`, or returns `false` if the fast path does not apply.
    fn units(&mut self, mine: Option<NodeRef<'a>>, theirs: Option<NodeRef<'a>>) -> bool {
        let is_leaf = |side: &NodeRef<'_>| !side.has_any_children();
        if !self.removals.is_empty() || !mine.iter().chain(&theirs).all(is_leaf) {
            return false;
        }
        let [mut ours, mut others] =
            [mine, theirs].map(|side| UnitEvents(side.map_or(&[], |side| side.events)));
        let origin_map = &self.theirs.origin_map;
        let mut next_other = || {
            let unit = others.next();
            unit.map(|(origin, seq)| (origin_map[origin as usize], seq))
        };
        let id = |(origin, seq): (u64, u64)| (self.tables.origin(origin), seq);
        let is_new =
            |side: &Side<'_>, (origin, seq): (u64, u64)| !side.seen[origin as usize].contains(seq);
        self.unit.clear();
        self.unit.byte(0);
        let (mut one, mut other) = (ours.next(), next_other());
        loop {
            let (event, kept) = match (one, other) {
                (None, None) => break,
                (Some(event), other_event) if other_event == Some(event) => {
                    (one, other) = (ours.next(), next_other());
                    (event, true)
                }
                (Some(event), None) => {
                    one = ours.next();
                    (event, is_new(&self.theirs, event))
                }
                (Some(event), Some(beside)) if id(event) < id(beside) => {
                    one = ours.next();
                    (event, is_new(&self.theirs, event))
                }
                (_, Some(event)) => {
                    other = next_other();
                    (event, is_new(&self.mine, event))
                }
            };
            if kept {
                write_unit_event(event.0, event.1, &mut self.unit);
            }
        }
        let len = self.unit.len() - 1;
        if !ours.0.is_empty() || !others.0.is_empty() || len >= 64 {
            return false;
        }
        if len == 0 {
            self.unit.clear();
        } else {
            self.unit.set(0, 2 * len as u8 + 1);
        }
        true
    }

    /// Merges the events at one node into `w`, and pushes its tombstones onto `self.removals`.
    fn events(&mut self, mine: &'a [u8], theirs: &'a [u8], w: &mut Writer) {
        let mut merged = core::mem::take(&mut self.merged);
        let (mut ours, mut others) = (Events(mine), Events(theirs));
        let mut one = self.mine.next(&mut ours);
        let mut other = self.theirs.next(&mut others);
        let (mut runs, mut removals) = (false, !self.removals.is_empty());
        while one.is_some() || other.is_some() {
            let is_first =
                |one: &Event<'_>| other.is_none_or(|other| self.dot(one) <= self.dot(&other));
            let next = if let Some(event) = one.filter(is_first) {
                one = self.mine.next(&mut ours);
                let both =
                    other.filter(|other| (other.origin, other.seq) == (event.origin, event.seq));
                if both.is_some() {
                    other = self.theirs.next(&mut others);
                }
                self.merge_local(event, both)
            } else if let Some(event) = other {
                other = self.theirs.next(&mut others);
                self.merge_remote(event)
            } else {
                break;
            };
            runs |= matches!(next.event.value, Some(ValueRef::Run(_)));
            removals |= next.event.removal.is_some();
            merged.push(next);
        }
        if removals {
            self.remove(&mut merged);
        }
        if runs {
            self.join_runs(&mut merged);
        }
        for Merged {
            event,
            survives,
            removal,
            ..
        } in merged.drain(..)
        {
            let removal = match (&removal, event.removal) {
                (Some(packed), Some(Removal::Heir(_))) => Some(Removal::Heir(packed)),
                (Some(packed), Some(_)) => Some(Removal::Packed(packed)),
                (_, removal) => removal,
            };
            let value = event.value.filter(|_| survives);
            Event {
                value,
                removal,
                ..event
            }
            .write_if_needed(w);
        }
        self.merged = merged;
    }

    fn dot(&self, event: &Event<'_>) -> Dot {
        event.dot(&self.tables)
    }

    /// Merges one of our events with the other side's record of it, if there is one.
    fn merge_local(&self, mut event: Event<'a>, other: Option<Event<'a>>) -> Merged<'a> {
        let theirs = other.and_then(|other| other.value);
        if let (Some(ValueRef::Run(run)), Some(ValueRef::Run(other))) = (event.value, theirs) {
            let dot = self.dot(&event);
            event.value = Some(ValueRef::Run(run.join(dot, &other, dot).1));
        }
        Merged {
            survives: theirs.is_some() || !self.theirs.has_seen(&event),
            event,
            is_remote_only: false,
            removal: None,
        }
    }

    /// Merges an event that only the other side has.
    fn merge_remote(&self, mut event: Event<'a>) -> Merged<'a> {
        let is_new = !self.mine.has_seen(&event);
        event.removal = event.removal.filter(|_| is_new);
        Merged {
            event,
            survives: is_new,
            is_remote_only: true,
            removal: None,
        }
    }

    /// Records this node's tombstones, except for redundant ones, and removes the values that any
    /// tombstone at or above it covers.
    fn remove(&mut self, merged: &mut [Merged<'a>]) {
        let path = self.names();
        let mut here = Vec::new();
        for (at, one) in merged.iter().enumerate() {
            // Decode a tombstone from the other store with that store's origin table.
            let tables = if one.is_remote_only {
                self.theirs.root.tables
            } else {
                &self.tables
            };
            let tombstone = one.event.removal.map(|removal| PackedTombstone {
                dot: self.dot(&one.event),
                removal,
                tables,
                path: &path,
            });
            here.extend(tombstone.map(|tombstone| (at, tombstone.decode())));
        }
        let is_remote_only = |at: usize| merged[at].is_remote_only;
        let is_subsumed_by =
            |one: &Tombstone, other: &Tombstone| one.is_covered_by(&other.seen, &other.cuts);
        let beside = CoverIndex::new(here.iter().map(|(_, tombstone)| tombstone));
        let is_covered = |at: usize, one: &Tombstone| {
            let covers = |(other, tombstone): &(usize, Tombstone)| {
                // Of two tombstones with the same effect, the one with the greater dot stays.
                let wins_tie =
                    (is_remote_only(*other) || is_remote_only(at)) && tombstone.dot > one.dot;
                *other != at
                    && is_subsumed_by(one, tombstone)
                    && (wins_tie || !is_subsumed_by(tombstone, one))
            };
            self.removals.iter().any(|above| is_subsumed_by(one, above))
                || beside.any(one, |index| covers(&here[index]))
        };
        let covered: Vec<usize> = here
            .iter()
            .filter(|(at, one)| is_covered(*at, one))
            .map(|(at, _)| *at)
            .collect();
        for at in &covered {
            merged[*at].event.removal = None;
        }
        for (at, tombstone) in here {
            let one = &mut merged[at];
            if one.is_remote_only
                && matches!(
                    one.event.removal,
                    Some(Removal::Packed(_) | Removal::Heir(_))
                )
            {
                one.removal = Some(pack(&tombstone, &self.tables, path.len()));
            }
            if one.event.removal.is_some() {
                self.removals.push(tombstone);
            }
        }
        for one in merged.iter_mut().filter(|one| one.survives) {
            let dot = one.event.dot(&self.tables);
            one.survives = match one.event.value {
                None | Some(ValueRef::Run(_)) => true,
                Some(_) => !self
                    .removals
                    .iter()
                    .any(|removal| removal.seen.contains(dot)),
            };
        }
    }

    /// Merges the counter runs (per-replica totals) of each origin, then subtracts the increments
    /// that the tombstones removed.
    fn join_runs(&self, merged: &mut [Merged<'a>]) {
        for group in merged.chunk_by_mut(|one, next| one.event.origin == next.event.origin) {
            // Find this origin's counter total in each store. Each has at most one.
            let (mut ours, mut others) = (None, None);
            for (at, one) in group.iter().enumerate() {
                if let Some(ValueRef::Run(run)) = one.event.value {
                    let side = if one.is_remote_only {
                        &mut others
                    } else {
                        &mut ours
                    };
                    *side = Some((at, self.dot(&one.event), run));
                }
            }
            if let (Some((at, dot, run)), Some((other_at, other_dot, other))) = (ours, others) {
                let survives = group[at].survives || other_dot > dot;
                let (newest, joined) = run.join(dot, &other, other_dot);
                let (kept, dropped) = match (survives, group[other_at].survives) {
                    (true, true) if newest == other_dot => (other_at, at),
                    (true, _) => (at, other_at),
                    _ => (other_at, at),
                };
                group[kept].survives |= survives;
                group[dropped].survives = false;
                if newest == self.dot(&group[kept].event) {
                    group[kept].event.value = Some(ValueRef::Run(joined));
                }
            }
        }
        if self.removals.iter().all(|removal| removal.cuts.is_empty()) {
            return;
        }
        let path = self.names();
        for one in merged {
            let dot = self.dot(&one.event);
            if let Some(ValueRef::Run(run)) = &mut one.event.value {
                apply_cuts(&self.removals, &path, dot, run);
                one.survives &= run.cut_seq < dot.seq;
            }
        }
    }

    fn names(&self) -> Vec<Name> {
        self.path.iter().map(|name| Name::new(name)).collect()
    }
}

/// Returns the smaller of the two children's names.
fn smaller_name<'a>(
    one: Option<(&'a [u8], NodeRef<'a>)>,
    other: Option<(&'a [u8], NodeRef<'a>)>,
) -> Option<&'a [u8]> {
    match (one, other) {
        (Some((one, _)), Some((other, _))) => Some(one.min(other)),
        (one, other) => Some(one.or(other)?.0),
    }
}
