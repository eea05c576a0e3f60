//! The dot store: a tree of events, and one context.
//!
//! Keeps the invariants: the state is a function of the context; a dot goes unknown, live, dead and
//! never back; one dot stands at one place.

use alloc::vec::Vec;
use core::ops::{Bound, ControlFlow, Range};

use smallvec::SmallVec;

use crate::causality::seqs::Seqs;
use crate::causality::version_vector::VersionVector;
use crate::encoding::name::{Name, Path};
use crate::kernel::delta::atomic_group::AtomicGroup;
use crate::kernel::delta::atomic_groups::AtomicGroups;
use crate::kernel::delta::unit::Unit;
use crate::kernel::follow::Follow;
use crate::kernel::recent_places::RecentPlaces;
use crate::kernel::removal::{Arrival, Trace, cut_by};
use crate::kernel::tombstone::Tombstone;
use crate::kernel::tree::block::Block;
use crate::kernel::tree::edit::Room;
use crate::kernel::tree::event::{Event, Events, Head, Heads, Removal};
use crate::kernel::tree::hint::Hint;
use crate::kernel::tree::node::{EntryIter, Node, NodeRef};
use crate::kernel::tree::rewrite::Rewrite;
use crate::kernel::tree::sum::Sum;
use crate::kernel::tree::walk::{PathTo, Wants, everything};
use crate::kernel::undo::Undo;
use crate::kernel::value::{Entry, EntryRef, Run, Value};
use crate::{Context, Dot, ReplicaId, holds};

/// Leads a walk to tombstones.
struct Tombstones;

impl Wants for Tombstones {
    fn tree(&self, sum: &Sum) -> bool {
        sum.dead > 0
    }

    fn place(&self, block: &Block, from: usize) -> usize {
        block.find(from..block.len(), Hint::has_tombstones, |_| true)
    }
}

/// Live dots and tombstones in a tree, the atomic groups that are still kept, and the context that says which events
/// they are the outcome of. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub struct DotStore {
    pub(super) context: Context,
    pub(super) root: Node,
    pub(super) atomic_groups: AtomicGroups,
    pub(super) floor: VersionVector,
    pub(super) sum: u128,
    pub(super) room: Room,
    /// A buffer for what undoes transactions, to be used again.
    pub(super) undo: Undo,
    /// `None` in a value by itself, of which nobody asks again and again for what is new.
    pub(super) recent: Option<RecentPlaces>,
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
    /// An empty store that has seen nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// A store of this context and floor, without values.
    pub fn with(context: Context, floor: VersionVector) -> Self {
        Self {
            context,
            floor,
            ..Self::default()
        }
    }

    /// From now on the store knows the places of its newest events, so that [`recent_places`](Self::recent_places) can list them.
    pub fn keep_recent_places(&mut self) {
        self.recent.get_or_insert_default();
    }

    /// The places of all events that a peer with this context lacks, the newest first, without a look at the tree. A place comes
    /// once for each update there, with an event of that update, and need not have anything for the peer any more. `None` unless
    /// all of these events came lately.
    pub fn recent_places(&self, peer: &Context) -> Option<Vec<&(Dot, Path)>> {
        // All events of a sealed incarnation count as seen here.
        let recent = self.recent.as_ref();
        let recent = recent.filter(|_| self.context.has_seals_in(peer))?;
        recent.of(self.context.without(peer))
    }

    /// The sum over everything live of what the store's [followers](Follow) said.
    pub fn sum(&self) -> u128 {
        self.sum
    }

    /// Makes the sum anew, as if everything live had just come.
    pub fn sum_up(&mut self, follow: &mut dyn Follow) {
        let (root, mut sum) = (self.root.as_ref(), 0_u128);
        let mut each = |to: &mut PathTo<'_, '_>, place: NodeRef<'_>| {
            place.each_entry(|entry| {
                sum = sum.wrapping_add(follow.follow(to.names(), None, Some(entry)));
            });
            ControlFlow::Continue(())
        };
        let wants = |sum: &Sum| sum.live > 0;
        let _ = root.walk(&mut Vec::new(), Bound::Unbounded, &wants, &mut each);
        self.sum = sum;
    }

    /// The events that were seen.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// The live tree.
    pub fn root(&self) -> &Node {
        &self.root
    }

    /// Per origin the greatest event whose tombstone or atomic group was forgotten.
    pub fn floor(&self) -> &VersionVector {
        &self.floor
    }

    /// The place at a path, be it live or not.
    pub(super) fn any(&self, path: &[Name]) -> Option<NodeRef<'_>> {
        self.root.as_ref().any(path)
    }

    /// The tombstones at a path, in the order of their events.
    pub fn tombstones_at(&self, path: &[Name]) -> Vec<Tombstone> {
        let place = self.any(path).into_iter();
        place.flat_map(|place| place.tombstones(path)).collect()
    }

    /// All tombstones with their paths, in order.
    pub fn tombstones(&self) -> impl Iterator<Item = (Path, Tombstone)> {
        let mut all = Vec::new();
        self.each_tombstone(&[], &mut |path, tombstone| {
            all.push((path.into(), tombstone));
            ControlFlow::Continue(())
        });
        all.into_iter()
    }

    /// Shows the tombstones of paths from one on, in order.
    pub(super) fn each_tombstone(
        &self,
        from: &[Name],
        visit: &mut dyn FnMut(&[Name], Tombstone) -> ControlFlow<()>,
    ) {
        let mut each = |to: &mut PathTo<'_, '_>, place: NodeRef<'_>| {
            if !Heads(place.events).any(|event| event.removes()) {
                return ControlFlow::Continue(());
            }
            let path = to.names();
            let mut tombstones = place.tombstones(path);
            tombstones.try_for_each(|tombstone| visit(path, tombstone))
        };
        let root = self.root.as_ref();
        let from = Bound::Included(from);
        let _ = root.walk(&mut Vec::new(), from, &Tombstones, &mut each);
    }

    /// The next path that has tombstones.
    pub fn next_tombstone(&self, from: Bound<&[Name]>) -> Option<Path> {
        let mut next = None;
        let mut each = |to: &mut PathTo<'_, '_>, place: NodeRef<'_>| {
            if Heads(place.events).any(|event| event.removes()) {
                next = Some(to.names().into());
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        };
        let root = self.root.as_ref();
        let _ = root.walk(&mut Vec::new(), from, &Tombstones, &mut each);
        next
    }

    /// Number of live dots. O(1).
    pub fn dot_count(&self) -> usize {
        let place = &self.root.place;
        let here = Heads(&place.events).filter(Head::is_live);
        place.below.sum.dots as usize + here.count()
    }

    /// Number of tombstones. O(1).
    pub fn tombstone_count(&self) -> usize {
        let place = &self.root.place;
        let here = Heads(&place.events).filter(Head::removes);
        place.below.sum.dead as usize + here.count()
    }

    pub(super) fn has_heirs(&self) -> bool {
        let place = &self.root.place;
        place.below.sum.heirs > 0 || Heads(&place.events).any(|event| event.is_heirs())
    }

    /// The atomic groups that are kept, by their last events.
    pub fn atomic_groups(&self) -> impl Iterator<Item = &AtomicGroup> {
        self.atomic_groups.iter()
    }

    /// Number of atomic groups. O(1).
    pub fn atomic_group_count(&self) -> usize {
        self.atomic_groups.len()
    }

    /// The atomic groups with an event that a peer with this context lacks.
    pub fn atomic_groups_lacked_by<'a>(
        &'a self,
        peer: &'a Context,
    ) -> impl Iterator<Item = &'a AtomicGroup> {
        self.atomic_groups.lacked_by(peer)
    }

    /// The paths at and under a path where a peer with this context lacks a live dot or a tombstone, in order.
    pub fn lacking_under(&self, path: &[Name], peer: &Context) -> Vec<Path> {
        let mut lacking = Vec::new();
        let mut each = |to: &mut PathTo<'_, '_>, place: NodeRef<'_>| {
            if Heads(place.events).any(|event| !peer.contains(event.dot(place.tables))) {
                lacking.push(to.names().into());
            }
            ControlFlow::Continue(())
        };
        if let Some(place) = self.any(path) {
            let _ = place.walk(&mut path.to_vec(), Bound::Unbounded, &everything, &mut each);
        }
        lacking
    }

    /// Returns true if a peer with this context lacks an event at or below the floor. Its tombstone may have been collected, so
    /// only a reconciliation brings the peer up to date.
    ///
    /// Only events that this store has seen count. Otherwise an event that was lost with its only holder would keep every peer
    /// behind for ever.
    ///
    /// A peer that lacks a seal is behind too, unless it has seen exactly the sealed events: the floor has no entry for sealed
    /// incarnations.
    pub fn is_behind_floor(&self, peer: &Context) -> bool {
        let lacks = |(last, digest)| !peer.is_sealed(last) && peer.digest_up_to(last) != digest;
        let seals = self.context.seals();
        let lacks_one = || seals != peer.seals() && seals.iter().any(lacks);
        holds!("sealbehind") && lacks_one() || self.is_below_floor(peer)
    }

    pub(super) fn is_below_floor(&self, peer: &Context) -> bool {
        let mut lacking = self.context.without(peer);
        lacking.any(|(origin, first, _)| first <= self.floor.get(origin))
    }

    /// The events at or below the floor: what a peer has to have, not to be behind it.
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

    /// Changes the events at a path, where everything under it stays.
    pub(super) fn change(
        &mut self,
        path: &[Name],
        follow: &mut dyn Follow,
        change: impl FnMut(&mut Rewrite<'_>, &[u8]) -> Range<usize>,
    ) {
        self.change_all(path, false, follow, change);
    }

    /// Changes the events at a path. `clears`: everything under it goes, of which `follow` was told.
    pub(super) fn change_all(
        &mut self,
        path: &[Name],
        clears: bool,
        follow: &mut dyn Follow,
        mut change: impl FnMut(&mut Rewrite<'_>, &[u8]) -> Range<usize>,
    ) {
        let with = (&self.context, follow, &mut self.room);
        let more = self.root.change(path, clears, with, &mut change);
        self.sum = self.sum.wrapping_add(more);
    }

    /// Everything as it was, with its sum.
    pub(super) fn state(&self) -> (Node, u128) {
        (self.root.clone(), self.sum)
    }

    pub(super) fn go_back_to(&mut self, (root, sum): (Node, u128)) {
        (self.root, self.sum) = (root, sum);
    }

    /// Keeps an atomic group that arrives, before the events that come with it. If all of its events were seen
    /// it is here, or was and could be forgotten.
    pub(super) fn keep_atomic_group(&mut self, group: &AtomicGroup) {
        if !group.is_in(&self.context) {
            self.atomic_groups.insert(group.clone());
        }
    }

    /// Applies a unit as one. What the context has already is passed over.
    pub fn apply(&mut self, unit: &Unit, follow: &mut dyn Follow) {
        self.apply_events(unit, &unit.events(), follow);
    }

    /// As [`apply`](Self::apply), for whoever has [the unit's events](Unit::events) already.
    pub fn apply_events(&mut self, unit: &Unit, events: &[Dot], follow: &mut dyn Follow) {
        unit.atomic_groups
            .iter()
            .for_each(|group| self.keep_atomic_group(group));
        if let Some(recent) = &mut self.recent {
            let adds = unit.adds.iter();
            let adds = adds.flat_map(|(path, all)| all.iter().map(move |entry| (entry.dot, path)));
            let tombstones = unit
                .tombstones
                .iter()
                .map(|(path, tombstone)| (tombstone.dot, path));
            recent.note(&self.context, |seen| seen, adds.chain(tombstones));
        }
        let mut written = SmallVec::<[Dot; 4]>::new();
        for (path, tombstone, entry) in unit.tombstones_with_entries() {
            if self.context.contains(tombstone.dot) {
                continue;
            }
            if let Some(entry) = entry.filter(|_| tombstone.saw_all_before())
                && self.write_over(path, entry, follow)
            {
                written.push(entry.dot);
            } else {
                self.bury(path, &Arrival::of(tombstone), follow);
            }
        }
        let mut written = written.into_iter().peekable();
        for (path, entries) in &unit.adds {
            for entry in entries {
                let is_written = written.next_if_eq(&entry.dot).is_some();
                if !is_written && !self.context.contains(entry.dot) {
                    self.arrive(path, entry, follow);
                }
            }
        }
        self.context.extend_sorted(events);
        if !holds!("void") {
            let mut claim = |dot: &Dot| self.context.insert_range(dot.replica, 1, dot.seq);
            events.iter().for_each(&mut claim);
        }
    }

    pub(super) fn forget_recent_places(&mut self) {
        if let Some(recent) = &mut self.recent {
            recent.clear();
        }
    }

    /// Takes over a sender's whole context and floor, after the last of its units.
    pub fn take_over(&mut self, context: &Context, floor: &VersionVector) {
        self.context.union(context);
        if holds!("relayfloor") {
            self.floor.join(floor);
        }
        self.floor.drop_sealed(&self.context);
    }

    /// Seals incarnations of a node; see [`Context::seal`].
    pub fn seal(&mut self, last: ReplicaId, digest: u64) {
        self.context.seal(last, digest);
        self.floor.drop_sealed(&self.context);
    }

    /// Takes over seals of what was seen here as it was sealed there; see [`Context::adopt_seals`]. Returns
    /// whether there was any.
    pub fn adopt_seals(&mut self, other: &Context) -> bool {
        let adopted = self.context.adopt_seals(other);
        self.floor.drop_sealed(&self.context);
        adopted
    }

    /// An event arrives that removed all earlier ones of its origin at a path, and wrote there. Returns false, and does nothing,
    /// if anything is above or under the path, or more than such events are there.
    fn write_over(&mut self, path: &Path, entry: &Entry, follow: &mut dyn Follow) -> bool {
        let event = Event {
            origin: self.root.tables.learn(entry.dot.replica),
            seq: entry.dot.seq,
            value: Some(EntryRef::from(entry).value),
            removal: Some(Removal::Own),
        };
        let mut is_done = false;
        self.change(path, follow, |rewrite, former| {
            let is_earlier = |other: Event<'_>| {
                other.is_plain() && other.origin == event.origin && other.seq < event.seq
            };
            is_done = rewrite.is_alone && event.is_plain() && Events(former).all(is_earlier);
            match (is_done, former) {
                (false, _) => 0..0,
                (true, []) => rewrite.put(former, event),
                (true, _) => rewrite.replace_all(former, event),
            }
        });
        is_done
    }

    /// A live dot arrives that the context lacks: it is live here unless a tombstone says it is dead.
    pub(super) fn arrive(&mut self, path: &Path, entry: &Entry, follow: &mut dyn Follow) {
        if let Value::Run(run) = entry.value {
            return self.join_run(path, entry.dot, run, follow);
        }
        let dot = entry.dot;
        let is_dead = |other: &Tombstone| other.seen.contains(dot);
        // Mostly all tombstones are forgotten, and nothing is to be looked for.
        if self.tombstone_count() > 0
            && holds!("dead")
            && self.trace(path).above.iter().any(is_dead)
        {
            return;
        }
        let event = Event {
            origin: self.root.tables.learn(dot.replica),
            seq: dot.seq,
            value: Some(EntryRef::from(entry).value),
            removal: None,
        };
        self.change(path, follow, |rewrite, former| {
            let is_dead =
                |other: Event<'_>| holds!("dead") && other.has_seen(dot, rewrite.tables, path);
            if Events(former).any(is_dead) {
                return 0..0;
            }
            rewrite.put(former, event)
        });
    }

    /// Joins an arriving run with the one of the same replica.
    pub(super) fn join_run(&mut self, path: &Path, dot: Dot, run: Run, follow: &mut dyn Follow) {
        let event = Event {
            origin: self.root.tables.learn(dot.replica),
            seq: dot.seq,
            value: None,
            removal: None,
        };
        let mut removals = None;
        loop {
            let mut is_joined = true;
            self.change(path, follow, |rewrite, former| {
                // Mostly nothing was removed, and nothing is to be looked for.
                let is_removed = || Heads(former).any(|other| other.removes());
                is_joined = removals.is_some() || rewrite.is_alone && !is_removed();
                if !is_joined {
                    return 0..0;
                }
                let (mut dot, mut run) = (dot, run);
                let mut entries = EntryIter::new(rewrite.tables, former);
                let mine = entries.find_map(|entry| entry.run_of(dot.replica));
                if let Some((my_dot, my_run)) = mine {
                    (dot, run) = my_run.join(my_dot, &run, dot);
                    if (my_dot, my_run) == (dot, run) {
                        return 0..0;
                    }
                }
                cut_by(removals.as_deref().unwrap_or_default(), path, dot, &mut run);
                let event = Event {
                    seq: dot.seq,
                    ..event
                };
                let value = (run.cut_seq < dot.seq).then_some(run);
                rewrite.put_run(former, event, |_| value)
            });
            if is_joined {
                return;
            }
            let Trace { place, mut above } = self.trace(path);
            above.extend(place.into_iter().flat_map(|place| place.tombstones(path)));
            removals = Some(above);
        }
    }
}
