//! The replicated key space: one dot store for all keys, with what is derived from it.
//!
//! A key is the first component of a path, the shape of a value the second; so two shapes under one
//! key are siblings, and a delete of the key acts on all. Everything derived (fingerprint, changed
//! keys) follows the store's changes, so the store's memory layout is its own affair.

use std::collections::BTreeSet;

use crdt_core::kernel::{
    AtomicGroup, Comparison, DotStore, EditError, NodeRef, Tombstone, Transaction, Unit,
};
use crdt_core::{Context, Dot, Limits, Name, Path, ReplicaId, Shape, Timestamp, VersionVector};

use crate::keyspace::changed_keys::{Changed, Changes};
use crate::keyspace::fingerprint::Hashes;
use crate::keyspace::followed::Followed;
use crate::keyspace::key_names::{DEADLINE, keys_of};
use crate::keyspace::paths::Paths;
use crate::keyspace::snapshot::Snapshot;
use crate::keyspace::stale_view::{LONG, Shown, StaleViews, is_large};
use crate::keyspace::values::{Moment, Values};

/// Keys with values of several shapes that are kept until somebody asks, at most.
const MAX_CONFLICTS: usize = 1024;

#[derive(Clone, Debug)]
pub(crate) struct KeySpace {
    store: DotStore,
    followed: Followed,
    context_hash: Option<u128>,
    changes: Changes,
    /// Keys that got values of several shapes since somebody asked.
    conflicts: BTreeSet<Name>,
    /// Changed keys that begin with one of these are listed in `watched_changes` too.
    watched_prefixes: Vec<Name>,
    watched_changes: BTreeSet<Name>,
    stale_views: StaleViews,
    /// The time at which stale views are taken. Once a key has had a deadline, changes of all that have one are noted.
    moment: Moment,
    pub(crate) paths: Paths,
    /// Counts changes that events can't express: reconciliations, and tombstones that were dropped early. After each the
    /// disk needs a new base.
    rewrites: u64,
}

impl KeySpace {
    /// Builds a key space from a saved store, and sums up what is live.
    pub(crate) fn restore(mut store: DotStore, hashes: Hashes) -> Self {
        let mut followed = Followed::new(hashes);
        store.sum_up(&mut followed);
        followed.forget(store.context());
        Self {
            store,
            followed,
            context_hash: None,
            changes: Changes::default(),
            conflicts: BTreeSet::new(),
            watched_prefixes: Vec::new(),
            watched_changes: BTreeSet::new(),
            stale_views: StaleViews::default(),
            moment: Moment::default(),
            paths: Paths::default(),
            rewrites: 0,
        }
    }

    pub(crate) fn hashes(&self) -> Hashes {
        self.followed.hashes
    }

    pub(crate) fn followed(&self) -> &Followed {
        &self.followed
    }

    pub(crate) fn followed_mut(&mut self) -> &mut Followed {
        &mut self.followed
    }

    /// Sets the time by which readers of stale views see what is over.
    pub(crate) fn set_moment(&mut self, moment: Moment) {
        self.moment = moment;
    }

    pub(crate) fn rewrites(&self) -> u64 {
        self.rewrites
    }

    pub(crate) fn note_rewrite(&mut self) {
        self.rewrites += 1;
    }

    pub(crate) fn stale_views(&self) -> &StaleViews {
        &self.stale_views
    }

    /// Shares the stale views of the replica that this one replaces, so that its readers continue here.
    pub(crate) fn take_stale_views_over(&mut self, stale_views: &StaleViews) {
        self.stale_views = stale_views.clone();
    }

    /// Shows readers the present state as long as the returned guard lives. Call it before a long step.
    pub(crate) fn show(&self) -> Shown {
        self.stale_views.show(self.store(), self.moment)
    }

    /// As `show`, but only if the value at `path` is large.
    pub(crate) fn show_if_large(&self, path: &[Name]) -> Option<Shown> {
        let large = is_large(self.store().root().get(path));
        large.then(|| self.show())
    }

    /// As `show`, if [readers want it](StaleViews::is_wanted) while a message of so many bytes is taken in.
    pub(crate) fn show_for(&self, bytes: usize) -> Option<Shown> {
        self.stale_views.is_wanted(bytes).then(|| self.show())
    }

    pub(crate) fn store(&self) -> &DotStore {
        &self.store
    }

    /// Number of keys of users, also of those whose deadline has passed.
    pub(crate) fn key_count(&self) -> usize {
        Values::new(Some(self.store.root().as_ref()), Moment::default()).len()
    }

    pub(crate) fn context(&self) -> &Context {
        self.store.context()
    }

    /// From now on pushes find new events by their places. That makes each write a little dearer, so a node that has no peers
    /// does without.
    pub(crate) fn keep_recent_places(&mut self) {
        self.store.keep_recent_places();
    }

    pub(crate) fn freeze(&self) -> Snapshot {
        Snapshot::of(self.store.clone())
    }

    pub(crate) fn fingerprint(&self) -> u128 {
        self.store.sum()
    }

    /// Recomputes the fingerprint from all live events, to check the stored one.
    pub(crate) fn recompute_fingerprint(&self) -> u128 {
        let mut store = self.store.clone();
        store.sum_up(&mut Followed::new(self.followed.hashes));
        store.sum()
    }

    pub(crate) fn context_hash(&mut self) -> u128 {
        let (hashes, context) = (self.followed.hashes, self.store.context());
        *self
            .context_hash
            .get_or_insert_with(|| hashes.context(context))
    }

    /// The keys that changed since this was asked last.
    pub(crate) fn take_changed(&mut self) -> Changed {
        self.changes.take()
    }

    pub(crate) fn forget_changes(&mut self) {
        self.changes.forget();
    }

    /// The keys that got values of several shapes since they were taken last.
    pub(crate) fn conflicts(&self) -> &BTreeSet<Name> {
        &self.conflicts
    }

    pub(crate) fn take_conflicts(&mut self) -> BTreeSet<Name> {
        std::mem::take(&mut self.conflicts)
    }

    pub(crate) fn has_changed(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Lists changes of keys with these prefixes from now on.
    pub(crate) fn watch_prefixes(&mut self, prefixes: Vec<Name>) {
        self.watched_prefixes = prefixes;
    }

    pub(crate) fn has_watched(&self) -> bool {
        !self.watched_changes.is_empty()
    }

    /// The changed keys with watched prefixes since the last call.
    pub(crate) fn take_watched(&mut self) -> BTreeSet<Name> {
        std::mem::take(&mut self.watched_changes)
    }

    /// Runs a local update.
    pub(crate) fn transact<R, E: From<EditError>>(
        &mut self,
        replica: ReplicaId,
        clock: Timestamp,
        limits: Limits,
        update: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        let (store, followed) = (&mut self.store, &mut self.followed);
        let done = store.transact_in_place(replica, clock, limits, update, followed);
        if done.is_err() {
            self.followed.forget(self.store.context());
        }
        self.note_changed();
        done
    }

    /// `events`: those of the unit.
    pub(crate) fn apply(&mut self, unit: &Unit, events: &[Dot]) {
        let root = self.store().root();
        // Types write at leaves, so only a removal without a value takes much away. For as many events as a push has, their bytes decide.
        let kills_many = |(path, _): (&Path, _)| is_large(root.get(path));
        let long = events.len() > 4 * LONG || unit.removals().any(kills_many);
        let _shown = long.then(|| self.show());
        self.store.apply_events(unit, events, &mut self.followed);
        self.note_changed();
    }

    pub(crate) fn take_over(&mut self, context: &Context, floor: &VersionVector) {
        self.store.take_over(context, floor);
        self.context_hash = None;
    }

    /// Seals incarnations of a node; see [`Context::seal`].
    pub(crate) fn seal(&mut self, last: ReplicaId, digest: u64) {
        self.store.seal(last, digest);
        self.context_hash = None;
    }

    /// Returns true if this replica has seen the same events as each seal that only `other` has.
    pub(crate) fn may_take_over_seals(&self, other: &Context) -> bool {
        let own = self.context();
        let same = |(last, digest)| own.is_sealed(last) || own.digest_up_to(last) == digest;
        other.seals().iter().all(same)
    }

    /// Seals what another has sealed, where the same was seen here.
    pub(crate) fn adopt_seals(&mut self, other: &Context) {
        if self.store.adopt_seals(other) {
            self.context_hash = None;
        }
    }

    /// The live events here that a sender has seen, and of which it did not say that they live.
    fn unnamed(&self, comparison: &Comparison, seen: &Context) -> Vec<(Path, Dot)> {
        let kept = comparison.kept();
        self.store
            .live_where(|dot| seen.contains(dot) && !kept.contains(dot))
    }

    pub(crate) fn commit(
        &mut self,
        comparison: &Comparison,
        context: &Context,
        floor: &VersionVector,
    ) {
        self.rewrites += 1;
        let _shown = self.show();
        let unnamed = self.unnamed(comparison, context);
        let followed = &mut self.followed;
        self.store
            .commit(comparison, context, floor, unnamed, followed);
        self.note_changed();
    }

    /// Forgets some tombstones; see [`DotStore::forget_some`].
    pub(crate) fn forget(
        &mut self,
        from: &[Name],
        effort: usize,
        stable: impl FnMut(&Context, &Path, &Tombstone) -> bool,
    ) -> (usize, Option<Path>) {
        self.store.forget_some(from, effort, stable)
    }

    /// Forgets tombstones of overwrites; see [`DotStore::forget_overwrites`].
    pub(crate) fn forget_overwrites(
        &mut self,
        from: &[Name],
        effort: usize,
        may_go: impl Fn(Dot) -> bool,
    ) -> (usize, Option<Path>) {
        self.store.forget_overwrites(from, effort, may_go)
    }

    /// Forgets some atomic groups; see [`DotStore::forget_some_atomic_groups`].
    pub(crate) fn forget_atomic_groups(
        &mut self,
        from: Option<Dot>,
        most: usize,
        stable: impl FnMut(&AtomicGroup) -> bool,
    ) -> (usize, Option<Dot>) {
        self.store.forget_some_atomic_groups(from, most, stable)
    }

    /// The value of one shape under a key.
    pub(crate) fn value(&self, key: &[u8], shape: &Shape) -> Option<NodeRef<'_>> {
        let root = self.store().root();
        root.children()
            .get(key)?
            .children()
            .get(shape.name().as_bytes())
    }

    /// The shapes that have a value under a key, in order.
    pub(crate) fn shapes(&self, key: &[u8]) -> Vec<Shape> {
        let node = self.store().root().children().get(key);
        let names = node
            .into_iter()
            .flat_map(|place| place.children())
            .map(|(name, _)| name);
        let values = names.filter(|name| *name != DEADLINE);
        values.filter_map(Shape::parse).collect()
    }

    pub(crate) fn has_several_shapes(&self, key: &[u8]) -> bool {
        let node = self.store().root().children().get(key);
        node.is_some_and(|place| place.children().len() > 1) && self.shapes(key).len() > 1
    }

    /// The keys that have something of a shape. O(keys).
    pub(crate) fn keys_with(&self, shape: &[u8]) -> Vec<Name> {
        let all = self.store().root().children().iter();
        let with = all.filter(|(_, node)| node.children().contains(shape));
        with.map(|(key, _)| Name::new(key)).collect()
    }

    /// See [`keys_of`].
    pub(crate) fn keys(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Vec<Name> {
        keys_of(self.store().root(), prefix, after, limit)
    }

    /// Counts one change for each key that changed.
    fn note_changed(&mut self) {
        self.context_hash = None;
        if !self.followed.ends.is_empty() {
            self.watched_changes.append(&mut self.followed.ends);
        }
        self.followed.keep_each_key_once();
        let keys = self.store.root().children();
        while let Some((key, is_new)) = self.followed.keys.pop() {
            let is_marked = |mark: &Name| key.first() == mark.first() && key.starts_with(mark);
            let ends = || {
                let place = keys.get(&key);
                place.is_some_and(|place| place.children().contains(DEADLINE))
            };
            if self.watched_prefixes.iter().any(is_marked) || self.moment.wall > 0 && ends() {
                self.watched_changes.insert(key.clone());
            }
            if is_new && self.conflicts.len() < MAX_CONFLICTS && self.has_several_shapes(&key) {
                self.conflicts.insert(key.clone());
            }
            self.changes.note(key);
        }
    }

    /// Tells that a key shows something else, although nothing was written.
    pub(crate) fn note_change(&mut self, key: Name) {
        self.changes.note(key);
    }

    #[cfg(test)]
    pub(crate) fn plant_wrong_sum(&mut self) {
        let wrong = Hashes::new(&"another".parse().expect("a name"));
        self.store.sum_up(&mut Followed::new(wrong));
    }

    /// Leaves one live event out of the context.
    #[cfg(test)]
    pub(crate) fn plant_unseen(&mut self, dot: Dot) {
        let one = Context::from_iter([dot]);
        let seen = self.store.context().difference(&one);
        self.store.end_replay(seen, self.store.floor().clone());
    }
}

#[cfg(test)]
mod tests {
    use crdt_core::kernel::{UnitBuilder, Value};

    use super::*;

    fn write(keys: &mut KeySpace, change: impl FnOnce(&mut Transaction<'_>)) {
        let change = |tx: &mut Transaction<'_>| {
            change(tx);
            Ok::<_, EditError>(())
        };
        let (replica, limits) = (ReplicaId::new(1, 1), Limits::default());
        keys.transact(replica, Timestamp::ZERO, limits, change)
            .unwrap();
    }

    #[test]
    fn readers_are_shown_what_was_before_a_long_step_and_no_longer() {
        let hashes = Hashes::new(&"shop".parse().unwrap());
        let mut keys = KeySpace::restore(DotStore::new(), hashes);
        let [key, shape] = [Name::from("set"), Name::from("or_set<u64>")];
        let element = |n: usize| [key.clone(), shape.clone(), Name::new(&n.to_be_bytes())];
        write(&mut keys, |tx| {
            (1..LONG).for_each(|n| tx.at(&element(n)).add(Value::Unit));
        });
        assert!(keys.show_if_large(std::slice::from_ref(&key)).is_none());
        write(&mut keys, |tx| tx.at(&element(0)).add(Value::Unit));
        let shown = keys.show_if_large(std::slice::from_ref(&key));
        write(&mut keys, |tx| {
            assert!(tx.at(std::slice::from_ref(&key)).remove());
        });
        let shape = Shape::parse(&shape).unwrap();
        assert!(keys.value(&key, &shape).is_none());
        let view = keys.stale_views().view().unwrap();
        let set = view.value(&key, &shape, 0).unwrap();
        assert_eq!(set.children().len(), LONG);
        assert_eq!(view.keys(b"", None, 9), [key]);
        drop(shown);
        assert!(keys.stale_views().view().is_none());
        assert_eq!(keys.stale_views().shown(), 1);
    }

    #[test]
    fn of_long_steps_one_within_the_other_readers_see_nothing_but_what_was_before_all() {
        let hashes = Hashes::new(&"shop".parse().unwrap());
        let mut keys = KeySpace::restore(DotStore::new(), hashes);
        let flush = keys.show();
        write(&mut keys, |tx| {
            tx.at(&[Name::from("first"), Name::from("or_set<u64>")])
                .add(Value::Unit)
        });
        let unit = keys.show();
        let seen = |keys: &KeySpace| {
            keys.stale_views()
                .view()
                .map(|view| view.keys(b"", None, 9).len())
        };
        assert_eq!(seen(&keys), Some(0));
        drop(unit);
        assert_eq!(seen(&keys), Some(0));
        drop(flush);
        assert_eq!(seen(&keys), None);
    }

    #[test]
    fn a_removal_that_comes_in_is_long_if_what_it_removes_is_large() {
        let hashes = Hashes::new(&"shop".parse().unwrap());
        for (elements, shown) in [(LONG - 1, 0), (LONG, 1)] {
            let mut keys = KeySpace::restore(DotStore::new(), hashes);
            let set = [Name::from("set"), Name::from("or_set<u64>")];
            write(&mut keys, |tx| {
                for n in 0..elements {
                    let path = [set[0].clone(), set[1].clone(), Name::new(&n.to_be_bytes())];
                    tx.at(&path).add(Value::Unit);
                }
            });
            let mut other = keys.clone();
            other.stale_views = StaleViews::default();
            write(&mut keys, |tx| assert!(tx.at(&set[..1]).remove()));
            let mut unit = UnitBuilder::new(keys.store(), other.context());
            unit.piece(&set[..1].into());
            let unit = unit.finish();
            other.apply(&unit, &unit.events());
            assert_eq!(other.context(), keys.context());
            assert_eq!(other.stale_views().shown(), shown);
            assert!(other.stale_views().view().is_none());
        }
    }
}
