//! The dot store: a tree of events with a single causal context.
//!
//! The store maintains three invariants:
//!
//! * The context determines the state.
//! * A dot goes from unknown to live to dead, and never back.
//! * A dot appears at only one path.

use alloc::vec::Vec;
use core::ops::{Bound, ControlFlow, Range};

use dd_crdt_causality::{Context, Dot, ReplicaId, Seqs, VersionVector, holds};
use dd_crdt_encoding::{Name, Path};
use smallvec::SmallVec;

use crate::crowded::{FEW_EVENTS, crowd_at};
use crate::delta::atomic_group::AtomicGroup;
use crate::delta::atomic_groups::AtomicGroups;
use crate::delta::unit::Unit;
use crate::drop_tombstones::NewestOverwrites;
use crate::observer::ChangeObserver;
use crate::recent_paths::RecentPaths;
use crate::removal::{PendingRemoval, apply_cuts};
use crate::sorted_children::OrderCache;
use crate::tree::edit::Scratch;
use crate::tree::event::{Event, EventHeader, EventHeaders, Events, Removal};
use crate::tree::finger::Finger;
use crate::tree::node::{EntryIter, Node, NodeRef};
use crate::tree::packed_tombstone::PackedTombstone;
use crate::tree::rewrite::Rewrite;
use crate::tree::summary::Summary;
use crate::tree::walk::LazyPath;
use crate::undo::Undo;
use crate::value::{EntryRef, Run, ValueRef};

/// A tree of live dots and tombstones, the atomic groups that have not been collected yet, and the
/// causal context of the events that produced them. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub struct DotStore {
    pub(super) context: Context,
    pub(super) root: Node,
    pub(super) atomic_groups: AtomicGroups,
    pub(super) floor: VersionVector,
    pub(super) overwrites: NewestOverwrites,
    pub(super) sum: u128,
    pub(super) scratch: Scratch,
    pub(super) finger: Finger,
    /// The undo log's buffers, reused between transactions.
    pub(super) undo: Undo,
    /// An index of the paths of recent events. `None` for a standalone value, which is not polled
    /// repeatedly for new events.
    pub(super) recent: Option<RecentPaths>,
    pub(super) orders: OrderCache,
}

impl PartialEq for DotStore {
    fn eq(&self, other: &Self) -> bool {
        (&self.context, &self.floor, &self.atomic_groups)
            == (&other.context, &other.floor, &other.atomic_groups)
            && self.root == other.root
            && self.tombstones().eq(other.tombstones())
    }
}

impl Eq for DotStore {}

impl DotStore {
    /// Creates an empty store with an empty context.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a store with no values, the given `context`, and the garbage collection floor
    /// `floor`.
    pub fn with(context: Context, floor: VersionVector) -> Self {
        Self {
            context,
            floor,
            ..Self::default()
        }
    }

    /// Removes `origin` from the context, unless the tree or the floor may refer to its events.
    pub fn forget_origin(&mut self, origin: ReplicaId) {
        let is_named = self.root.tables.origins().any(|id| id == origin);
        if !is_named && self.floor.get(origin) == 0 {
            self.context.set(origin, Seqs::default());
        }
    }

    /// Returns the cache of [sorted children](crate::Cursor::sorted_children).
    pub fn order_cache(&mut self) -> &mut OrderCache {
        &mut self.orders
    }

    /// Starts tracking the paths of recent events, which enables
    /// [`recent_paths`](Self::recent_paths).
    pub fn track_recent_paths(&mut self) {
        self.recent.get_or_insert_default();
    }

    /// Returns the paths of all events that are missing from the context `peer`, newest first,
    /// without walking the tree.
    ///
    /// A path appears once per update to it, paired with an event from that update. It may no
    /// longer hold anything that the peer is missing. Returns `None` unless all missing events are
    /// recent enough to be tracked.
    pub fn recent_paths(&self, peer: &Context) -> Option<Vec<&(Dot, Path)>> {
        // All events of a sealed (departed) incarnation count as seen here, so we cannot list them
        // for a peer that has not sealed that incarnation.
        let recent = self.recent.as_ref();
        let recent = recent.filter(|_| self.context.has_seals_in(peer))?;
        recent.paths_of(self.context.without(peer))
    }

    /// Returns the store's checksum: the wrapping sum of the amounts that the
    /// [observers](ChangeObserver) reported for all live entries.
    pub fn sum(&self) -> u128 {
        self.sum
    }

    /// Recomputes the store's checksum by reporting every live entry to `observer` as new.
    pub fn recompute_sum(&mut self, observer: &mut dyn ChangeObserver) {
        let (root, mut sum) = (self.root.as_ref(), 0_u128);
        let mut each = |to: &mut LazyPath<'_, '_>, node: NodeRef<'_>| {
            node.each_entry(|entry| {
                sum = sum.wrapping_add(observer.follow(to.names(), None, Some(entry)));
            });
            ControlFlow::Continue(())
        };
        let filter = |summary: &Summary| summary.live > 0;
        let _ = root.walk(&mut Vec::new(), Bound::Unbounded, &filter, &mut each);
        self.sum = sum;
    }

    /// Returns the set of events that this store has seen.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Returns the root of the tree.
    pub fn root(&self) -> &Node {
        &self.root
    }

    /// Returns the cached position of the top-level key that was last changed or [looked
    /// up](Self::key).
    #[inline]
    pub fn finger(&self) -> &Finger {
        &self.finger
    }

    /// Returns the live child `key` of the root, and caches its position. Prefer this just before
    /// or after writing the key, because consecutive lookups and changes of one key then take a
    /// single search.
    #[inline]
    pub fn key(&self, key: &[u8]) -> Option<NodeRef<'_>> {
        self.root.children().get_with(key, &self.finger)
    }

    /// Like [`key`](Self::key), for a whole `path`.
    pub fn get(&self, path: &[Name]) -> Option<NodeRef<'_>> {
        match path.split_first() {
            Some((key, rest)) => self.key(key)?.get(rest),
            None => Some(self.root.as_ref()),
        }
    }

    /// Like [`key`](Self::key), but also returns a child that holds only tombstones.
    pub(super) fn key_any(&self, key: &[u8]) -> Option<NodeRef<'_>> {
        let (block, route) = self.finger.locate(&self.root.subtree.below, key)?;
        let cell = block.cell(route.found.ok()?);
        Some(NodeRef::from_cell(&self.root.tables, cell))
    }

    /// Returns the garbage collection floor: for each origin, the newest event whose tombstone or
    /// atomic group has been collected.
    pub fn floor(&self) -> &VersionVector {
        &self.floor
    }

    /// Returns the node at `path`, even if it holds only tombstones.
    pub(super) fn get_any(&self, path: &[Name]) -> Option<NodeRef<'_>> {
        self.root.as_ref().get_any(path)
    }

    /// Estimates the heap size of the values, tombstones and atomic groups, in O(1). Memory that is
    /// shared with a clone counts in full.
    pub fn heap_bytes(&self) -> usize {
        let root = &self.root.subtree;
        root.events.len() + root.below.heap_bytes + self.atomic_groups.heap_bytes()
    }

    /// Returns the number of events at and above `path`, and the size of their tombstones in bytes.
    /// A change there has to read all of them.
    pub fn events_on(&self, path: &[Name]) -> (usize, usize) {
        let lookup = self.lookup(path);
        let (mut count, mut tombstone_bytes) = (0, 0);
        for event in lookup.nodes().flat_map(|node| Events(node.events)) {
            count += 1;
            if let Some(Removal::Packed(bytes) | Removal::Heir(bytes)) = event.removal {
                tombstone_bytes += bytes.len();
            }
        }
        (count, tombstone_bytes)
    }

    /// Returns the number of live dots, in O(1).
    pub fn dot_count(&self) -> usize {
        let subtree = &self.root.subtree;
        let here = EventHeaders(&subtree.events).filter(EventHeader::is_live);
        subtree.below.summary.dots as usize + here.count()
    }

    pub(super) fn has_heirs(&self) -> bool {
        let subtree = &self.root.subtree;
        subtree.below.summary.heirs > 0
            || EventHeaders(&subtree.events).any(|event| event.starts_heir_run())
    }

    /// Iterates over the retained atomic groups, ordered by their last event.
    pub fn atomic_groups(&self) -> impl Iterator<Item = &AtomicGroup> {
        self.atomic_groups.iter()
    }

    /// Returns the number of retained atomic groups, in O(1).
    pub fn atomic_group_count(&self) -> usize {
        self.atomic_groups.len()
    }

    /// Estimates the heap size of the retained atomic groups, in O(1).
    pub fn atomic_group_bytes(&self) -> usize {
        self.atomic_groups.heap_bytes()
    }

    /// Iterates over the atomic groups that have an event missing from the context `peer`.
    pub fn atomic_groups_missing_from<'a>(
        &'a self,
        peer: &'a Context,
    ) -> impl Iterator<Item = &'a AtomicGroup> {
        self.atomic_groups.missing_from(peer)
    }

    /// Returns the sorted paths at and below `path` that have a live dot or tombstone missing from
    /// the context `peer`.
    pub fn missing_paths_under(&self, path: &[Name], peer: &Context) -> Vec<Path> {
        let mut missing = Vec::new();
        let mut each = |to: &mut LazyPath<'_, '_>, node: NodeRef<'_>| {
            if EventHeaders(node.events).any(|event| !peer.contains(event.dot(node.tables))) {
                missing.push(to.names().into());
            }
            ControlFlow::Continue(())
        };
        let is_new = |(origin, newest): &(u32, u64)| {
            let seen = peer.get(self.root.tables.origin(u64::from(*origin)));
            seen.is_none_or(|seen| seen.prefix() < *newest)
        };
        let has_news = |summary: &Summary| summary.newest().iter().any(is_new);
        if let Some(node) = self.get_any(path) {
            let _ = node.walk(&mut path.to_vec(), Bound::Unbounded, &has_news, &mut each);
        }
        missing
    }

    /// Returns `true` if the context `peer` is missing an event at or below the floor (the newest
    /// garbage-collected event of each origin). That event's tombstone may have been collected, so
    /// the peer needs a reconciliation to catch up.
    ///
    /// Only events that this store has seen are considered. Otherwise, an event that was lost along
    /// with the only replica that had it would leave every peer behind forever.
    ///
    /// The floor has no entries for sealed incarnations, so a peer that is missing a seal is also
    /// behind, unless it has seen exactly the sealed events.
    pub fn is_behind_floor(&self, peer: &Context) -> bool {
        let lacks = |(last, digest)| !peer.is_sealed(last) && peer.digest_up_to(last) != digest;
        let seals = self.context.seals();
        let lacks_one = || seals != peer.seals() && seals.iter().any(lacks);
        holds!("missing-sealed-events-reconcile") && lacks_one() || self.is_below_floor(peer)
    }

    pub(super) fn is_below_floor(&self, peer: &Context) -> bool {
        let mut missing = self.context.without(peer);
        missing.any(|(origin, first, _)| first <= self.floor.get(origin))
    }

    /// Returns the seen events at or below the floor (the newest garbage-collected event of each
    /// origin). A peer that is missing any of them may have missed a collected tombstone.
    pub fn below_floor(&self) -> Context {
        let mut out = Context::new();
        for (origin, floor) in self.floor.iter() {
            for (first, last) in self.context.get(origin).into_iter().flat_map(Seqs::ranges) {
                if first <= floor {
                    out.insert_range(origin, first, last.min(floor));
                }
            }
        }
        out
    }

    /// Applies `change` to the events at `path`, leaving its descendants untouched.
    pub(super) fn change(
        &mut self,
        path: &[Name],
        observer: &mut dyn ChangeObserver,
        change: impl FnMut(&mut Rewrite<'_>, &[u8]) -> Range<usize>,
    ) {
        self.change_all(path, false, observer, change);
    }

    /// Applies `change` to the events at `path`. If `clears` is set, also drops all descendants.
    /// The caller must already have reported those to `observer`.
    pub(super) fn change_all(
        &mut self,
        path: &[Name],
        clears: bool,
        observer: &mut dyn ChangeObserver,
        mut change: impl FnMut(&mut Rewrite<'_>, &[u8]) -> Range<usize>,
    ) {
        let with = (&self.context, observer, &mut self.scratch);
        let more = self
            .root
            .change(path, clears, &self.finger, with, &mut change);
        self.finish_change(more);
    }

    /// Accounts for the change that has just been made, which adds `sum` to the checksum.
    pub(super) fn finish_change(&mut self, sum: u128) {
        self.sum = self.sum.wrapping_add(sum);
        for (origin, seq) in &self.scratch.new_overwrites {
            self.overwrites
                .raise(self.root.tables.origin(*origin), *seq);
        }
    }

    /// Takes a snapshot of the tree and its checksum, for `restore`.
    pub(super) fn snapshot(&self) -> (Node, u128) {
        (self.root.clone(), self.sum)
    }

    pub(super) fn restore(&mut self, (root, sum): (Node, u128)) {
        (self.root, self.sum) = (root, sum);
    }

    /// Stores an incoming atomic group. Call this before applying the events that came with it.
    ///
    /// If we have already seen all of the group's events, the group is either stored already or has
    /// been collected, so it is ignored.
    pub(super) fn insert_atomic_group(&mut self, group: &AtomicGroup) {
        if !group.is_in(&self.context) {
            self.atomic_groups.insert(group.clone());
        }
    }

    /// Applies the delta `unit` atomically, skipping events that are already in the context.
    pub fn apply(&mut self, unit: &Unit, observer: &mut dyn ChangeObserver) {
        self.apply_events(unit, &unit.events(), observer);
    }

    /// Like [`apply`](Self::apply), for callers that have already computed [the unit's
    /// events](Unit::events).
    pub fn apply_events(&mut self, unit: &Unit, events: &[Dot], observer: &mut dyn ChangeObserver) {
        unit.atomic_groups
            .iter()
            .for_each(|group| self.insert_atomic_group(group));
        if let Some(recent) = &mut self.recent {
            let adds = unit.adds.iter();
            let adds = adds.flat_map(|(path, all)| all.iter().map(move |entry| (entry.dot, path)));
            let tombstones = unit
                .tombstones
                .iter()
                .map(|(path, tombstone)| (tombstone.dot, path));
            recent.record(&self.context, |seen| seen, adds.chain(tombstones));
        }
        let mut written = SmallVec::<Dot, 4>::new();
        let mut applied = Context::new();
        for (at, (path, tombstone, entry)) in unit.tombstones_with_entries().enumerate() {
            if let Some(crowd) = crowd_at(&unit.tombstones, at) {
                applied = self.apply_crowded_removals(crowd, &self.context.clone(), observer);
            }
            if self.context.contains(tombstone.dot) || applied.contains(tombstone.dot) {
                continue;
            }
            if let Some(entry) = entry.filter(|_| tombstone.saw_all_before())
                && self.write_over(path, entry.dot, Some(entry.value.as_ref()), observer)
            {
                written.push(entry.dot);
            } else {
                self.apply_removal(path, &PendingRemoval::new(tombstone), observer);
            }
        }
        let mut written = written.into_iter().peekable();
        for (path, entries) in &unit.adds {
            if entries.len() > FEW_EVENTS && self.join_crowded_runs(path, entries, observer) {
                continue;
            }
            let is_done =
                entries.len() > FEW_EVENTS && self.add_crowded_entries(path, entries, observer);
            for entry in entries {
                let is_written = written.next_if_eq(&entry.dot).is_some() || is_done;
                if !is_written && !self.context.contains(entry.dot) {
                    self.add_entry(path, entry.into(), observer);
                }
            }
        }
        self.context.extend_sorted(events);
    }

    pub(super) fn clear_recent_paths(&mut self) {
        if let Some(recent) = &mut self.recent {
            recent.clear();
        }
    }

    /// Merges a sender's entire `context` and garbage collection `floor` into ours. Call this after
    /// applying the sender's last delta.
    pub fn merge_context(&mut self, context: &Context, floor: &VersionVector) {
        self.context.union(context);
        if holds!("receiver-joins-sender-floor") {
            self.floor.join(floor);
        }
        self.floor.drop_sealed(&self.context);
    }

    /// Seals `last` and all earlier incarnations of its node, so that all their events count as
    /// seen. See [`Context::seal`].
    pub fn seal(&mut self, last: ReplicaId, digest: u64) {
        self.context.seal(last, digest);
        self.floor.drop_sealed(&self.context);
    }

    /// Adopts the seals (entries for departed incarnations) of `other` that match the events seen
    /// here, and returns `true` if there were any. See [`Context::adopt_seals`].
    pub fn adopt_seals(&mut self, other: &Context) -> bool {
        let adopted = self.context.adopt_seals(other);
        self.floor.drop_sealed(&self.context);
        adopted
    }

    /// The fast path for an incoming event `dot`, which removed all earlier events from its origin
    /// at `path`, and may have written a `value`.
    ///
    /// Returns `false` without doing anything if the path has events above it, descendants, or any
    /// events other than earlier plain ones from the same origin. A plain event is not a counter
    /// run and removed no events from other origins.
    pub(super) fn write_over(
        &mut self,
        path: &[Name],
        dot: Dot,
        value: Option<ValueRef<'_>>,
        observer: &mut dyn ChangeObserver,
    ) -> bool {
        let event = Event {
            origin: self.root.tables.intern_origin(dot.replica),
            seq: dot.seq,
            value,
            removal: Some(Removal::OwnOrigin),
        };
        let mut is_done = false;
        self.change(path, observer, |rewrite, previous| {
            let is_earlier = |other: Event<'_>| {
                other.is_plain() && other.origin == event.origin && other.seq < event.seq
            };
            is_done = rewrite.is_alone && event.is_plain() && Events(previous).all(is_earlier);
            match (is_done, previous) {
                (false, _) => 0..0,
                (true, []) => rewrite.put(previous, event),
                (true, _) => rewrite.replace_all(previous, event),
            }
        });
        is_done
    }

    /// Adds an incoming `entry` whose dot is not in the context yet, unless a tombstone covers it.
    pub(super) fn add_entry(
        &mut self,
        path: &[Name],
        entry: EntryRef<'_>,
        observer: &mut dyn ChangeObserver,
    ) {
        if let ValueRef::Run(run) = entry.value {
            return self.join_run(path, entry.dot, run, observer);
        }
        let dot = entry.dot;
        let is_dead = |other: PackedTombstone<'_>| other.has_seen(dot);
        // Usually all tombstones have been collected, so we can skip the lookup.
        if self.has_tombstones()
            && holds!("incoming-dots-respect-tombstones")
            && self.lookup(path).above().any(is_dead)
        {
            return;
        }
        let event = Event {
            origin: self.root.tables.intern_origin(dot.replica),
            seq: dot.seq,
            value: Some(entry.value),
            removal: None,
        };
        self.change(path, observer, |rewrite, previous| {
            let removes = |other: Event<'_>| {
                holds!("incoming-dots-respect-tombstones")
                    && other.tombstone(rewrite.tables, path).is_some_and(is_dead)
            };
            if Events(previous).any(removes) {
                return 0..0;
            }
            rewrite.put(previous, event)
        });
    }

    /// Merges an incoming counter run (one replica's total) with the existing run from the same
    /// replica.
    pub(super) fn join_run(
        &mut self,
        path: &[Name],
        dot: Dot,
        run: Run,
        observer: &mut dyn ChangeObserver,
    ) {
        let event = Event {
            origin: self.root.tables.intern_origin(dot.replica),
            seq: dot.seq,
            value: None,
            removal: None,
        };
        let mut removals = None;
        loop {
            let mut is_joined = true;
            self.change(path, observer, |rewrite, previous| {
                // Usually there are no tombstones at or above the path, so we can skip the lookup.
                let is_removed = || EventHeaders(previous).any(|other| other.removes());
                is_joined = removals.is_some() || rewrite.is_alone && !is_removed();
                if !is_joined {
                    return 0..0;
                }
                let (mut dot, mut run) = (dot, run);
                let mut entries = EntryIter::new(rewrite.tables, previous);
                let mine = entries.find_map(|entry| entry.run_of(dot.replica));
                if let Some((my_dot, my_run)) = mine {
                    (dot, run) = my_run.join(my_dot, &run, dot);
                    if (my_dot, my_run) == (dot, run) {
                        return 0..0;
                    }
                }
                apply_cuts(removals.as_deref().unwrap_or_default(), path, dot, &mut run);
                let event = Event {
                    seq: dot.seq,
                    ..event
                };
                let value = (run.cut_seq < dot.seq).then_some(run);
                rewrite.put_run(previous, event, |_| value)
            });
            if is_joined {
                return;
            }
            let lookup = self.lookup(path);
            let mine = lookup.node.and_then(|node| node.run(dot.replica));
            let joined = mine.map_or(run, |(my_dot, my_run)| my_run.join(my_dot, &run, dot).1);
            removals = Some(lookup.removals_of_run(dot.replica, joined.start));
        }
    }
}
