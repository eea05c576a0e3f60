//! The content of a sync: a walk over a snapshot finds the events that a peer lacks, and for a reconciliation the live events
//! that it has.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashSet, VecDeque};
use std::ops::Bound;

use crdt_core::kernel::{AtomicGroup, ComparisonPart, DotStore, Unit, UnitBuilder, ValueRef};
use crdt_core::{Context, Dot, Name, Path, holds};
use rustc_hash::FxBuildHasher;

use crate::keyspace::event_range::Range;
use crate::keyspace::snapshot::Snapshot;
use crate::sync::atomic_groups::ConnectedGroups;

/// Places that are looked at for one message, at most: where a peer has all but a few, between many gaps, nothing may be
/// found among millions, and nobody is to wait for that.
const LOOKED: usize = 1024;

/// Places with something that a peer lacks that are listed at one time, at most. A peer that lacks more costs another pass.
const MAX_LISTED: usize = 256 * 1024;

/// Places that were left out of the list and are freed for each that is taken from it.
const FREED: usize = 4;

/// The places where a context lacks something, each once, in the order of the first event that it lacks there: so its gaps
/// stay few.
#[derive(Clone, Debug)]
struct MissingPlaces {
    /// Those before it were listed in earlier passes.
    from: Dot,
    listed: Listed,
    pass: Option<TreePass>,
    /// Places that are known without a pass, the next one last.
    recent: Vec<(Dot, Path)>,
}

/// A pass over the tree.
#[derive(Clone, Debug, Default)]
struct TreePass {
    /// Behind which path it goes on.
    behind: Option<Path>,
    /// Before which event it looks, as there were too many.
    before: Option<Dot>,
}

impl MissingPlaces {
    fn from(from: Dot) -> Self {
        Self {
            from,
            listed: Listed::default(),
            pass: Some(TreePass::default()),
            recent: Vec::new(),
        }
    }

    /// The places of events that came lately, in the order of the last update of each. Some may have nothing new any more. `None`
    /// if a context lacks older events too.
    fn recent(store: &DotStore, seen: &Context) -> Option<Self> {
        let mut places = store.recent_places(seen)?;
        if places.len() > 1 {
            // A client could choose names with equal hashes, and there are too few places for that to hurt.
            let mut once = HashSet::with_capacity_and_hasher(places.len(), FxBuildHasher);
            places.retain(|(_, path)| once.insert(path));
        }
        Some(Self {
            pass: None,
            recent: places.into_iter().cloned().collect(),
            ..Self::from(Range::ALL.first())
        })
    }

    /// The next place. None as well once no more `looks` are left.
    fn next(&mut self, store: &DotStore, seen: &Context, looks: &mut usize) -> Option<(Dot, Path)> {
        loop {
            if let Some(next) = self.recent.pop().or_else(|| self.listed.next()) {
                return Some(next);
            }
            self.go_on(store, seen, looks)?;
        }
    }

    /// Whether there is another place, or may be one.
    fn has_next(&mut self, store: &DotStore, seen: &Context) -> bool {
        let mut looks = LOOKED;
        while self.recent.is_empty() && self.listed.firsts.is_empty() {
            if self.go_on(store, seen, &mut looks).is_none() {
                return self.pass.is_some();
            }
        }
        true
    }

    /// Goes on with the pass. None if there is none, or it looked long enough.
    fn go_on(&mut self, store: &DotStore, seen: &Context, looks: &mut usize) -> Option<()> {
        let pass = self.pass.as_mut()?;
        if pass.behind.is_none() {
            pass.before = end_of_pass(store, seen, self.from);
        }
        let mut found = Vec::new();
        let mut visit = |path: &[Name], first: Dot| found.push((first, path.into()));
        let before = pass.before.map_or(Bound::Unbounded, Bound::Excluded);
        let within = (Bound::Included(self.from), before);
        let behind = pass.behind.take();
        let behind = behind.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let last = store.each_lacking(seen, within, behind, looks, &mut visit);
        self.listed.add(found);
        if self.listed.len >= 2 * MAX_LISTED {
            pass.before = self.listed.halve();
        }
        if last.is_some() {
            pass.behind = last;
            return None;
        }
        match std::mem::take(pass).before {
            Some(before) => self.from = before,
            None => self.pass = None,
        }
        self.listed.begin();
        Some(())
    }
}

/// The event before which a pass from one on finds about as many places as are listed, if events are spread evenly. None if
/// there are no more.
fn end_of_pass(store: &DotStore, seen: &Context, from: Dot) -> Option<Dot> {
    let lacking = store.context().without(seen);
    let lacking = lacking.fold(0_u64, |all, (_, first, last)| {
        all.saturating_add(last - first + 1)
    });
    // Events that are dead by now take no place.
    let for_each = (lacking / (store.dot_count() as u64).max(1)).max(1);
    let mut left = (MAX_LISTED as u64 * 3 / 2).saturating_mul(for_each);
    if lacking <= left {
        return None;
    }
    for (origin, first, last) in store.context().without(seen) {
        let first = Dot::new(origin, first).max(from);
        let end = Dot::new(origin, last);
        if first <= end && first.replica == origin {
            let events = last - first.seq + 1;
            if events > left {
                return Some(Dot::new(origin, first.seq + left));
            }
            left -= events;
        }
    }
    None
}

/// Places, each with an event. They are sorted a step at a time, because nobody is to wait until all are.
#[derive(Clone, Debug, Default)]
struct Listed {
    /// Those that one step found, the first one last.
    steps: Vec<Vec<(Dot, Path)>>,
    len: usize,
    /// The first event of each step, once all are here.
    firsts: BinaryHeap<Reverse<(Dot, usize)>>,
    /// To be freed, a step at a time.
    gone: Vec<Vec<(Dot, Path)>>,
}

impl Listed {
    fn add(&mut self, mut step: Vec<(Dot, Path)>) {
        self.gone.pop();
        if !step.is_empty() {
            self.len += step.len();
            step.sort_unstable_by_key(|(dot, _)| Reverse(*dot));
            self.steps.push(step);
        }
    }

    /// Leaves about the later half out. Returns the first event that is left out.
    fn halve(&mut self) -> Option<Dot> {
        let steps = self.steps.iter();
        let middles = steps.filter_map(|step| step.get(step.len() / 2));
        let mut middles: Vec<Dot> = middles.map(|(dot, _)| *dot).collect();
        middles.sort_unstable();
        let before = *middles.get(middles.len() / 2)?;
        for step in &mut self.steps {
            let later = step.partition_point(|(dot, _)| *dot >= before);
            let stays = step.split_off(later);
            self.gone.push(std::mem::replace(step, stays));
        }
        self.len = self.steps.iter().map(Vec::len).sum();
        Some(before)
    }

    fn begin(&mut self) {
        let steps = self.steps.iter().enumerate();
        let firsts = steps.filter_map(|(at, step)| Some(Reverse((step.last()?.0, at))));
        self.firsts = firsts.collect();
    }

    fn next(&mut self) -> Option<(Dot, Path)> {
        if let Some(gone) = self.gone.last_mut() {
            gone.truncate(gone.len().saturating_sub(FREED));
            if gone.is_empty() {
                self.gone.pop();
            }
        }
        let Some(Reverse((_, at))) = self.firsts.pop() else {
            if self.len == 0 {
                self.steps.clear();
            }
            return None;
        };
        let next = self.steps[at].pop();
        self.len -= 1;
        match self.steps[at].last() {
            Some((first, _)) => self.firsts.push(Reverse((*first, at))),
            // All at once would take long at the end.
            None => self.steps[at] = Vec::new(),
        }
        next
    }
}

/// Walks the events of a frozen key space that a context lacks.
#[derive(Clone, Debug)]
pub(crate) struct MissingEvents {
    places: MissingPlaces,
    /// Atomic groups that go before everything else.
    first: VecDeque<AtomicGroup>,
    connected: ConnectedGroups,
    /// The context of the first snapshot, if this is a later one: events beyond it are news.
    old: Option<Context>,
    /// The changes since the snapshot before this one, until they are sent.
    news: Option<News>,
    /// It looked for what comes next long enough, and goes on from there.
    is_looking: bool,
}

/// The events that a later view has over the one before.
#[derive(Clone, Debug)]
struct News {
    before: Context,
    places: MissingPlaces,
}

impl MissingEvents {
    /// A walk whose pieces take effect as they come, but for those that are connected.
    pub(crate) fn connected(connected: ConnectedGroups) -> Self {
        Self {
            places: MissingPlaces::from(Range::ALL.first()),
            first: VecDeque::new(),
            connected,
            old: None,
            news: None,
            is_looking: false,
        }
    }

    /// A walk all of which takes effect as one.
    pub(crate) fn as_one(atomic_groups: VecDeque<AtomicGroup>) -> Self {
        Self {
            first: atomic_groups,
            ..Self::connected(ConnectedGroups::default())
        }
    }

    /// As [`as_one`](Self::as_one), for a push or a commit: these mostly have the newest events, whose places are known.
    pub(crate) fn of_newest(
        atomic_groups: VecDeque<AtomicGroup>,
        store: &DotStore,
        peer: &Context,
    ) -> Self {
        let mut walk = Self::as_one(atomic_groups);
        if let Some(places) = MissingPlaces::recent(store, peer).filter(|_| holds!("piece")) {
            walk.places = places;
        }
        walk
    }

    /// Goes on in a later view of the same key space; `before` is what the former had seen, `connected` what the peer lacks
    /// by now.
    pub(crate) fn renew(&mut self, before: Context, connected: ConnectedGroups) {
        self.old.get_or_insert_with(|| before.clone());
        let places = MissingPlaces::from(Range::ALL.first());
        // Events since the former view would otherwise count as seen and never come.
        self.news = holds!("news").then_some(News { before, places });
        self.connected = connected;
    }

    /// Whether something that changed was not sent yet.
    pub(crate) fn has_news(&self) -> bool {
        self.news.is_some()
    }

    /// Complete pieces of what changed since the view before, of about `weight` bytes. `None` when all was sent.
    pub(crate) fn news(
        &mut self,
        snapshot: &Snapshot,
        peer: &Context,
        weight: usize,
    ) -> Option<Unit> {
        let mut builder = UnitBuilder::new(&snapshot.store, peer);
        while builder.weight() < weight
            && let Some(News { before, places }) = &mut self.news
        {
            let mut all = usize::MAX;
            let Some((_, path)) = places.next(&snapshot.store, before, &mut all) else {
                self.news = None;
                break;
            };
            add(&mut self.connected, &path, &mut builder);
        }
        let unit = builder.finish();
        (!unit.is_empty()).then_some(unit)
    }

    /// Whether there are more [`pieces`](Self::pieces), or may be, of a walk [as one](Self::as_one).
    pub(crate) fn has_pieces(&mut self, snapshot: &Snapshot, peer: &Context) -> bool {
        !self.first.is_empty() || self.places.has_next(&snapshot.store, peer)
    }

    /// Whether it goes on, though there was little or nothing now.
    pub(crate) fn is_looking(&self) -> bool {
        self.is_looking
    }

    /// Complete pieces of what `peer` lacks, of about `weight` bytes and more where transactions tie
    /// more together; less, or nothing, if there is little among many events. `None` at the end.
    pub(crate) fn pieces(
        &mut self,
        snapshot: &Snapshot,
        peer: &Context,
        weight: usize,
    ) -> Option<Unit> {
        let mut builder = UnitBuilder::new(&snapshot.store, peer);
        self.first.drain(..).for_each(|group| builder.group(&group));
        let mut looks = LOOKED;
        while builder.weight() < weight {
            let next = self.places.next(&snapshot.store, peer, &mut looks);
            self.is_looking = looks == 0;
            let Some((dot, path)) = next else {
                if self.is_looking {
                    break;
                }
                // Events of one atomic group may all be news.
                if self.news.is_some() {
                    break;
                }
                let mine = snapshot.store.context();
                let rest = self.connected.rest();
                let rest = rest.filter(|group| group.is_news(mine, peer));
                rest.for_each(|group| builder.group(&group));
                break;
            };
            if self.old.as_ref().is_none_or(|old| old.contains(dot)) {
                // Readers would otherwise see neither the former value nor the one that replaced it.
                if !holds!("piece") && self.connected.part_of(&path).is_none() {
                    let mut unit = builder.finish();
                    add_live(&snapshot.store, &path, |other| other == dot, &mut unit);
                    add_tombstones(&snapshot.store, &path, |other| other == dot, &mut unit);
                    return Some(unit);
                }
                add(&mut self.connected, &path, &mut builder);
            }
        }
        let unit = builder.finish();
        (self.is_looking || !unit.is_empty()).then_some(unit)
    }

    /// Adds what a reconciliation brings of the next events to a part of about `weight` bytes. Returns how
    /// many that were.
    pub(crate) fn add_lacking(
        &mut self,
        snapshot: &Snapshot,
        peer: &Context,
        weight: usize,
        part: &mut ComparisonPart,
    ) -> usize {
        let mut done = 0;
        while done < weight
            && let Some(group) = self.first.pop_front()
        {
            let names = group.paths.iter().flat_map(|path| path.iter());
            done += 8 + names.map(|name| name.len() + 2).sum::<usize>();
            part.unit.atomic_groups.push(group);
        }
        let mut looks = LOOKED;
        while done < weight {
            let next = self.places.next(&snapshot.store, peer, &mut looks);
            self.is_looking = looks == 0;
            let Some((_, path)) = next else {
                break;
            };
            let lacks = |dot: Dot| !peer.contains(dot);
            done += add_live(&snapshot.store, &path, lacks, &mut part.unit);
            done += add_tombstones(&snapshot.store, &path, lacks, &mut part.unit);
        }
        done
    }
}

/// Adds the piece of a path, or what that is tied to.
fn add(connected: &mut ConnectedGroups, path: &Path, builder: &mut UnitBuilder<'_>) {
    match connected.part_of(path) {
        Some(part) => connected.send(part, builder),
        None => drop(builder.piece(path)),
    }
}

/// Says which dots of some ranges are live, of those that a peer has.
#[derive(Clone, Debug, Default)]
pub(crate) struct Statement {
    ranges: VecDeque<Range>,
    /// Behind the last dot of the first range that was named.
    next: Option<Dot>,
}

impl Statement {
    pub(crate) fn push(&mut self, range: Range) {
        self.ranges.push_back(range);
    }

    /// Adds what is said of the next ones to a part of about `weight` bytes.
    pub(crate) fn add_kept(
        &mut self,
        snapshot: &Snapshot,
        peer: &Context,
        weight: usize,
        part: &mut ComparisonPart,
    ) {
        let mut done = 0;
        while done < weight
            && let Some(range) = self.ranges.front()
        {
            let from = self.next.unwrap_or(range.first());
            let Some(dot) = range.next_live(snapshot.live(), peer, from) else {
                self.ranges.pop_front();
                self.next = None;
                continue;
            };
            self.next = Some(Dot::new(dot.replica, dot.seq + 1));
            done += 8;
            part.kept.insert(dot);
            // The peer may not know of the cut.
            let mut cuts = snapshot.live().cuts().iter_from(Bound::Included(&(dot, 0)));
            let cut = cuts.next().filter(|((cut, _), _)| *cut == dot);
            if let Some((_, path)) = cut
                && holds!("base")
            {
                let is_it = |other: Dot| other == dot;
                done += add_live(&snapshot.store, path, is_it, &mut part.unit);
            }
        }
    }
}

/// Adds some of the live dots of a path to a unit. Returns how many bytes that are, about.
fn add_live(store: &DotStore, path: &Path, is: impl Fn(Dot) -> bool, unit: &mut Unit) -> usize {
    let names: usize = path.iter().map(|name| name.len()).sum();
    let entries = store.root().get(path).into_iter();
    let entries = entries.flat_map(|place| place.entries());
    let mut bytes = 0;
    for entry in entries.filter(|entry| is(entry.dot)) {
        unit.adds.push((path.clone(), vec![entry.to_entry()]));
        bytes += 32 + names;
        if let ValueRef::Bytes(value) = entry.value {
            bytes += value.len();
        }
    }
    bytes
}

/// Adds some of the tombstones of a path to a unit. Returns how many bytes that are, about.
fn add_tombstones(
    store: &DotStore,
    path: &Path,
    is: impl Fn(Dot) -> bool,
    unit: &mut Unit,
) -> usize {
    let tombstones = store.tombstones_at(path).into_iter();
    let mut bytes = 0;
    for tombstone in tombstones.filter(|tombstone| is(tombstone.dot)) {
        bytes += 64 + 24 * tombstone.seen.origins() + 64 * tombstone.cuts.len();
        unit.tombstones.push((path.clone(), tombstone));
    }
    bytes
}

#[cfg(test)]
mod tests {
    use crdt_core::kernel::{EditError, Transaction, Value};
    use crdt_core::{Limits, ReplicaId, Timestamp};

    use super::*;
    use crate::keyspace::fingerprint::Hashes;
    use crate::keyspace::key_space::KeySpace;

    /// Every second of many events is dead, and a peer has all that are live but the last.
    fn all_but_the_last(events: u64) -> (Snapshot, Context) {
        let cluster = "shop".parse().unwrap();
        let mut keys = KeySpace::restore(DotStore::new(), Hashes::new(&cluster));
        let own = ReplicaId::new(1, 1);
        let mut peer = Context::new();
        for n in 1..=events {
            let key = if n % 2 == 0 { n } else { 1 };
            let path = [Name::from(format!("{key}").as_str()), Name::from("counter")];
            let count = |tx: &mut Transaction<'_>| {
                tx.at(&path).count(1);
                Ok::<_, EditError>(())
            };
            keys.transact(own, Timestamp::ZERO, Limits::default(), count)
                .unwrap();
            if n % 2 == 0 && n < events {
                peer.insert(Dot::new(own, n));
            }
        }
        peer.insert(Dot::new(own, events - 1));
        (keys.freeze(), peer)
    }

    #[test]
    fn a_walk_looks_at_so_many_events_at_one_time_and_finds_what_is_behind_them() {
        let events = 6 * LOOKED as u64;
        let (snapshot, peer) = all_but_the_last(events);
        let last = Dot::new(ReplicaId::new(1, 1), events);
        let mut walk = MissingEvents::connected(ConnectedGroups::default());
        let mut calls = Vec::new();
        while let Some(unit) = walk.pieces(&snapshot, &peer, 4096) {
            calls.push(unit.events());
        }
        // Half of them are live, each at a place under a key.
        assert_eq!(calls.concat(), [last]);
        assert!((6..=8).contains(&calls.len()), "{calls:?}");
        let mut walk = MissingEvents::as_one(VecDeque::new());
        let (mut part, mut calls) = (ComparisonPart::default(), 0);
        while walk.add_lacking(&snapshot, &peer, 4096, &mut part) > 0 || walk.is_looking() {
            calls += 1;
        }
        assert_eq!(part.unit.events(), [last]);
        assert!((6..=8).contains(&calls), "{calls}");
    }

    #[test]
    fn a_comparison_goes_on_behind_tombstones_that_the_peer_has() {
        let cluster = "shop".parse().unwrap();
        let mut keys = KeySpace::restore(DotStore::new(), Hashes::new(&cluster));
        let own = ReplicaId::new(1, 1);
        let write = |keys: &mut KeySpace, key: &str, removed: bool| {
            let path = [Name::from(key), Name::from("or_set<u64>"), Name::from("x")];
            keys.transact(own, Timestamp::ZERO, Limits::default(), |tx| {
                if removed {
                    tx.at(&path).remove();
                } else {
                    tx.at(&path).add(Value::Unit);
                }
                Ok::<_, EditError>(())
            })
            .unwrap();
        };
        for n in 0..100 {
            write(&mut keys, &format!("gone {n}"), false);
            write(&mut keys, &format!("gone {n}"), true);
        }
        let peer = keys.context().clone();
        write(&mut keys, "here", false);
        let snapshot = keys.freeze();
        assert_eq!(snapshot.store.tombstone_count(), 100);
        // A part of so little weight would be full of nothing but those tombstones.
        let mut walk = MissingEvents::as_one(VecDeque::new());
        let mut part = ComparisonPart::default();
        while walk.add_lacking(&snapshot, &peer, 48, &mut part) > 0 {}
        assert_eq!(part.unit.adds.len(), 1);
    }
}
