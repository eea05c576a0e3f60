//! Applies many events at one path in a single pass.
//!
//! Each change rewrites all events at its path, so adding them one at a time is quadratic. That
//! matters for counters, which keep a run for each writer and a tombstone for each reset.
//!
//! The result is the same as that of the general path, to which these functions leave the rare
//! cases: heirs, and tombstones that another one covers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::ControlFlow;

use dd_crdt_causality::{Context, Dot};
use dd_crdt_encoding::{Name, Path};

use crate::cover_index::CoverIndex;
use crate::observer::ChangeObserver;
use crate::removal::{changed_below, event_after_removal, run_after_cut};
use crate::store::DotStore;
use crate::tombstone::{Cuts, Tombstone};
use crate::tree::event::{Event, EventHeaders, Events, Removal};
use crate::tree::node::NodeRef;
use crate::tree::packed_tombstone::PackedTombstone;
use crate::tree::summary::Summary;
use crate::tree::tables::Tables;
use crate::tree::walk::LazyPath;
use crate::value::{Entry, Run, Value, ValueRef};

/// Number of incoming tombstones or entries at one path above which a single pass is faster.
pub(crate) const FEW_EVENTS: usize = 8;

impl DotStore {
    /// Applies `tombstones`, which are all at one path, if many of them are not in `known`. Returns
    /// the dots of those that it has applied.
    pub(crate) fn apply_crowded_removals(
        &mut self,
        tombstones: &[(Path, Tombstone)],
        known: &Context,
        observer: &mut dyn ChangeObserver,
    ) -> Context {
        let Some((path, _)) = tombstones.first() else {
            return Context::new();
        };
        let new = tombstones.iter().map(|(_, it)| it);
        let new: Vec<&Tombstone> = new.filter(|it| !known.contains(it.dot)).collect();
        if new.len() <= FEW_EVENTS
            || self.has_heirs_at(path)
            || new.iter().any(|it| it.starts_heir_run())
            || !new.is_sorted_by(|one, next| one.dot < next.dot)
        {
            return Context::new();
        }
        let new = self.uncovered(path, &new);
        self.apply_removals(path, &new, observer);
        new.iter().map(|it| it.dot).collect()
    }

    /// Returns `true` if there is an heir's tombstone at, above or below `path`.
    fn has_heirs_at(&self, path: &[Name]) -> bool {
        if !self.has_heirs() {
            return false;
        }
        let lookup = self.lookup(path);
        let mut each = |_: &mut LazyPath<'_, '_>, node: NodeRef<'_>| match EventHeaders(node.events)
            .any(|event| event.starts_heir_run())
        {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        };
        let filter = |summary: &Summary| summary.heirs > 0;
        lookup.at_and_above().any(|it| it.removal.starts_heir_run())
            || lookup.walk_below(path, &filter, &mut each).is_break()
    }

    /// Returns those of the `new` tombstones at `path` that no other new or stored one covers.
    fn uncovered<'t>(&self, path: &[Name], new: &[&'t Tombstone]) -> Vec<&'t Tombstone> {
        let lookup = self.lookup(path);
        let stored: Vec<Tombstone> = lookup.at_and_above().map(PackedTombstone::decode).collect();
        let all: Vec<&Tombstone> = new.iter().copied().chain(&stored).collect();
        let index = CoverIndex::new(all.iter().copied());
        let is_covered = |own: usize, one: &Tombstone| {
            index.any(one, |at| {
                at != own && one.is_covered_by(&all[at].seen, &all[at].cuts)
            })
        };
        let new = new.iter().copied().enumerate();
        new.filter_map(|(at, one)| (!is_covered(at, one)).then_some(one))
            .collect()
    }

    /// Applies and stores the [uncovered](Self::uncovered) tombstones `new` at `path`.
    fn apply_removals(
        &mut self,
        path: &[Name],
        new: &[&Tombstone],
        observer: &mut dyn ChangeObserver,
    ) {
        let Some(removals) = Removals::new(new) else {
            return;
        };
        let changed = changed_below(&self.lookup(path), path, &removals.combined);
        for at in changed {
            self.change(&at, observer, |rewrite, previous| {
                for event in Events(previous) {
                    let remaining = removals.event_after(rewrite.tables, &at, event);
                    rewrite.replace(Some(&event), Some(&remaining));
                }
                0..previous.len()
            });
        }
        let mut packed = Vec::with_capacity(new.len());
        for tombstone in new {
            let bytes =
                (!tombstone.saw_all_before()).then(|| self.root.pack(tombstone, path.len()));
            let origin = self.root.tables.intern_origin(tombstone.dot.replica);
            packed.push((origin, tombstone.dot.seq, bytes));
        }
        let events = packed.iter().map(|(origin, seq, bytes)| Event {
            origin: *origin,
            seq: *seq,
            value: None,
            removal: Some(bytes.as_deref().map_or(Removal::OwnOrigin, Removal::Packed)),
        });
        let events: Vec<Event<'_>> = events.collect();
        self.merge_events(path, &events, observer, |tables, event| {
            removals.event_after(tables, path, event)
        });
    }

    /// Adds those of `entries` that are not in the context, if they are counter runs of many
    /// different replicas. Otherwise, returns `false` and does nothing.
    pub(crate) fn join_crowded_runs(
        &mut self,
        path: &[Name],
        entries: &[Entry],
        observer: &mut dyn ChangeObserver,
    ) -> bool {
        let mut runs: Vec<(Dot, Run)> = Vec::new();
        for Entry { dot, value } in entries.iter().filter(|it| !self.context.contains(it.dot)) {
            match value {
                Value::Run(run) if runs.last().is_none_or(|it| it.0.replica < dot.replica) => {
                    runs.push((*dot, *run));
                }
                _ => return false,
            }
        }
        if runs.len() <= FEW_EVENTS || self.has_heirs_at(path) {
            return false;
        }
        let lookup = self.lookup(path);
        let mut cuts = Vec::new();
        for removal in lookup.at_and_above().filter(|it| it.cuts_size().count > 0) {
            let removal = removal.decode_for(path);
            cuts.extend(removal.cuts.iter().map(|(run, cut)| (run.clone(), *cut)));
        }
        let cuts: Cuts = cuts.into_iter().collect();
        let stored = lookup.node.into_iter().flat_map(NodeRef::entries);
        let stored = stored.filter_map(|entry| entry.run_of(entry.dot.replica));
        let stored: BTreeMap<_, _> = stored.map(|it| (it.0.replica, it)).collect();
        drop(lookup);

        let (mut events, mut replaced) = (Vec::new(), BTreeSet::new());
        for (mut dot, mut run) in runs {
            if let Some(&(my_dot, my_run)) = stored.get(&dot.replica) {
                (dot, run) = my_run.join(my_dot, &run, dot);
                if (dot, run) == (my_dot, my_run) {
                    continue;
                }
                replaced.insert(my_dot);
            }
            let value = match cuts.get_by_run(path, dot.replica, run.start) {
                Some(cut) => run_after_cut(run, dot.seq, cut),
                None => (run.cut_seq < dot.seq).then_some(ValueRef::Run(run)),
            };
            events.push(Event {
                origin: self.root.tables.intern_origin(dot.replica),
                seq: dot.seq,
                value,
                removal: None,
            });
        }
        self.merge_events(path, &events, observer, |tables, mut event| {
            event
                .value
                .take_if(|_| replaced.contains(&tables.dot(event.origin, event.seq)));
            event
        });
        true
    }

    /// Like [`join_crowded_runs`](Self::join_crowded_runs), if none of `entries` is a run.
    pub(crate) fn add_crowded_entries(
        &mut self,
        path: &[Name],
        entries: &[Entry],
        observer: &mut dyn ChangeObserver,
    ) -> bool {
        if entries.iter().any(|it| matches!(it.value, Value::Run(_)))
            || !entries.is_sorted_by(|one, next| one.dot < next.dot)
        {
            return false;
        }
        let stored = Vec::from_iter(
            self.lookup(path)
                .at_and_above()
                .map(|it| it.decode_for(path)),
        );
        let removed = seen_by_any(&Vec::from_iter(&stored));
        let is_new = |it: &&Entry| !self.context.contains(it.dot) && !removed.contains(it.dot);
        let events = Vec::from_iter(entries.iter().filter(is_new).map(|entry| Event {
            origin: self.root.tables.intern_origin(entry.dot.replica),
            seq: entry.dot.seq,
            value: Some(entry.value.as_ref()),
            removal: None,
        }));
        if !events.is_empty() {
            self.merge_events(path, &events, observer, |_, event| event);
        }
        true
    }

    /// Replaces each event at `path` with what `remains` of it, and adds the `new` events, which
    /// must be sorted by dot.
    fn merge_events(
        &mut self,
        path: &[Name],
        new: &[Event<'_>],
        observer: &mut dyn ChangeObserver,
        remains: impl for<'e> Fn(&Tables, Event<'e>) -> Event<'e>,
    ) {
        self.change(path, observer, |rewrite, previous| {
            let tables = rewrite.tables;
            let mut new = new.iter().peekable();
            for old in Events(previous) {
                let dot = old.dot(tables);
                while let Some(event) = new.next_if(|event| event.dot(tables) < dot) {
                    rewrite.replace(None, Some(event));
                }
                let remaining = remains(tables, old);
                let same = new.next_if(|event| event.dot(tables) == dot);
                let both = same.map_or(remaining, |event| event.merged_with(Some(remaining)));
                rewrite.replace(Some(&old), Some(&both));
            }
            new.for_each(|event| rewrite.replace(None, Some(event)));
            0..previous.len()
        });
    }
}

/// Returns the tombstones that share the path of the one at `at`, if that is the first of many.
#[inline]
pub(crate) fn crowd_at(all: &[(Path, Tombstone)], at: usize) -> Option<&[(Path, Tombstone)]> {
    let (path, _) = all.get(at + FEW_EVENTS)?;
    let is_first = all[at].0 == *path && (at == 0 || all[at - 1].0 != *path);
    is_first.then(|| {
        let len = all[at..].iter().take_while(|(other, _)| other == path);
        &all[at..at + len.count()]
    })
}

/// Several tombstones at one path.
struct Removals<'a> {
    each: &'a [&'a Tombstone],
    index: CoverIndex<'a>,
    /// A tombstone that removes the same values as all of them together.
    combined: Tombstone,
}

impl<'a> Removals<'a> {
    /// Returns `None` if there are no tombstones.
    fn new(each: &'a [&'a Tombstone]) -> Option<Self> {
        let cuts = each.iter().flat_map(|it| it.cuts.iter());
        let combined = Tombstone {
            dot: each.first()?.dot,
            seen: seen_by_any(each),
            cuts: cuts.map(|(run, cut)| (run.clone(), *cut)).collect(),
        };
        let index = CoverIndex::new(each.iter().copied());
        Some(Self {
            each,
            index,
            combined,
        })
    }

    /// Like [`event_after_removal`], for all of the tombstones.
    fn event_after<'e>(&self, tables: &Tables, at: &[Name], event: Event<'e>) -> Event<'e> {
        let mut remaining = event_after_removal(&self.combined, tables, at, event);
        // It takes a single tombstone to make another one redundant.
        if remaining.removal.is_none()
            && let Some(own) = event.tombstone(tables, at).map(PackedTombstone::decode)
            && !self.index.any(&own, |at| {
                own.is_covered_by(&self.each[at].seen, &self.each[at].cuts)
            })
        {
            remaining.removal = event.removal;
        }
        remaining
    }
}

/// Returns the events that any of `tombstones` saw. Halving keeps the unions from being quadratic.
fn seen_by_any(tombstones: &[&Tombstone]) -> Context {
    match tombstones {
        [] => Context::new(),
        [one] => one.seen.clone(),
        _ => {
            let (first, second) = tombstones.split_at(tombstones.len() / 2);
            let mut seen = seen_by_any(first);
            seen.union(&seen_by_any(second));
            seen
        }
    }
}
