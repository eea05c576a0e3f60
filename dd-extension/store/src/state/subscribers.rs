//! The subscriber registry, which marks changed keys as dirty and wakes their subscribers. The
//! subscribers then fetch the changes in `subscription.rs`.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use crdt_core::Name;
use dd_gossip::Changed;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};

use crate::key::{Keys, strip_node_name};

/// Maximum number of undelivered keys per prefix subscription. Beyond this, the subscription
/// rescans the whole prefix.
pub const MAX_PENDING_KEYS: usize = 65_536;

/// Maximum number of changed keys that a write looks up to see whether it must wake the driver. For
/// more, a wakeup costs less than the lookups, which hold the replica lock.
const MAX_LOOKUPS: usize = 32;

/// All subscribers of a store. Each stays registered until its subscription is dropped.
#[derive(Debug, Default)]
pub(crate) struct Subscribers {
    by_key: Mutex<Watchers>,
    by_prefix: Mutex<Watchers>,
    /// Subscribers to owned keys, indexed by prefix and then by the part after the node name.
    by_rest: Mutex<BTreeMap<Name, Watchers>>,
    count: AtomicUsize,
    /// Held for reading while changes have left the replica, but are not marked as dirty yet.
    in_transit: RwLock<()>,
    /// How often changes were discarded during a repair.
    discards: AtomicUsize,
}

type Watchers = BTreeMap<Name, Vec<Arc<DirtyKeys>>>;

/// Returns the dirty-key sets of the subscribers to any prefix of `key`. Visits few other entries,
/// however large the map is.
fn watchers_of_prefixes<'a>(
    by_prefix: &'a Watchers,
    key: &'a [u8],
) -> impl Iterator<Item = &'a DirtyKeys> {
    let mut rest = Some(key);
    let next = move || loop {
        let up_to = (Bound::Unbounded, Bound::Included(rest?));
        let (found, watchers) = by_prefix.range::<[u8], _>(up_to).next_back()?;
        let same = key.iter().zip(found.iter()).take_while(|(a, b)| a == b);
        let same = same.count();
        if same == found.len() {
            rest = same.checked_sub(1).map(|shorter| &key[..shorter]);
            return Some(watchers);
        }
        // `found` is not a prefix of `key`, so continue from the part that they share. A longer
        // prefix would sort after `found`, and has therefore been visited already.
        rest = Some(&key[..same]);
    };
    std::iter::from_fn(next).flatten().map(|dirty| &**dirty)
}

/// Returns the index of `dirty` in `watchers`. This is O(1), unless `dirty` is in other lists too.
fn position_in(watchers: &[Arc<DirtyKeys>], dirty: &Arc<DirtyKeys>) -> Option<usize> {
    let is_it = |other: &Arc<DirtyKeys>| Arc::ptr_eq(other, dirty);
    let last_known = dirty.position.load(Ordering::Relaxed);
    match watchers.get(last_known).is_some_and(is_it) {
        true => Some(last_known),
        false => watchers.iter().position(is_it),
    }
}

/// The keys that have changed since one subscriber last fetched them.
#[derive(Debug, Default)]
pub(crate) struct DirtyKeys {
    pub(crate) due: Mutex<DirtyState>,
    /// The index in the list of watchers in which this was last placed, so that removing it needs no
    /// search. A subscription is only in one list.
    position: AtomicUsize,
}

#[derive(Debug, Default)]
pub(crate) struct DirtyState {
    pub(crate) keys: BTreeMap<Name, u64>,
    pub(crate) all: bool,
    /// Whether the subscriber has been notified since it last checked.
    pub(crate) notified: bool,
    pub(crate) waker: Option<Waker>,
}

impl DirtyKeys {
    pub(crate) fn set(&self, key: &Name, changes: u64) {
        let mut due = self.due.lock();
        if due.keys.len() >= MAX_PENDING_KEYS && !due.keys.contains_key(key) {
            due.all = true;
            due.keys.clear();
        }
        if !due.all {
            *due.keys.entry(key.clone()).or_default() += changes;
        }
        Self::notify(due);
    }

    pub(crate) fn set_all(&self) {
        let mut due = self.due.lock();
        due.all = true;
        due.keys.clear();
        Self::notify(due);
    }

    /// Returns and clears the dirty keys.
    pub(crate) fn take(&self) -> Changed {
        let mut due = self.due.lock();
        due.notified = false;
        let keys = std::mem::take(&mut due.keys);
        match std::mem::take(&mut due.all) {
            true => Changed::All,
            false => Changed::Keys(keys),
        }
    }

    pub(crate) fn notify(mut due: MutexGuard<'_, DirtyState>) {
        due.notified = true;
        let waker = due.waker.take();
        drop(due);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Returns `Ready` if any key is dirty.
    pub(crate) fn poll_dirty(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut due = self.due.lock();
        if due.all || !due.keys.is_empty() {
            return Poll::Ready(());
        }
        due.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Returns `Ready` if there has been a notification since the last check.
    pub(crate) fn poll_notified(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut due = self.due.lock();
        if std::mem::take(&mut due.notified) {
            return Poll::Ready(());
        }
        due.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Subscribers {
    /// Announces changes that were taken from the replica. Call this before unlocking the replica,
    /// and drop the guard once they are marked or discarded, without locking the replica in between.
    pub(crate) fn begin_marking(&self) -> RwLockReadGuard<'_, ()> {
        self.in_transit.read()
    }

    /// Records that changes were taken from the replica, and will not be marked.
    pub(crate) fn record_discard(&self) {
        self.discards.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits until all changes that were taken from the replica, which the caller has locked, are
    /// marked or discarded. Returns the number of discards so far.
    pub(crate) fn await_marking(&self) -> usize {
        let _exclusive = self.in_transit.write();
        self.discards.load(Ordering::Relaxed)
    }

    /// Returns `false` if no subscriber has to be told of a change to any of `keys`.
    pub(crate) fn may_watch<'a>(&self, mut keys: impl Iterator<Item = &'a Name>) -> bool {
        let is_watched = |key: &Name| {
            let has_key_watcher = self.by_key.lock().contains_key(key);
            let has_prefix_watcher = watchers_of_prefixes(&self.by_prefix.lock(), key)
                .next()
                .is_some();
            has_key_watcher
                || has_prefix_watcher
                || self.by_rest.lock().keys().any(|it| key.starts_with(it))
        };
        keys.by_ref().take(MAX_LOOKUPS).any(is_watched) || keys.next().is_some()
    }

    /// Marks the changed keys as dirty for all matching subscribers.
    pub(crate) fn changed(&self, changed: &Changed) {
        self.changed_except(changed, None);
    }

    /// Like [`changed`](Self::changed), but does not tell the prefix subscriber `skipped` about
    /// individual keys.
    pub(crate) fn changed_except(&self, changed: &Changed, skipped: Option<&DirtyKeys>) {
        let Changed::Keys(keys) = changed else {
            self.each(DirtyKeys::set_all);
            return;
        };
        let by_key = self.by_key.lock();
        if !by_key.is_empty() {
            for (key, changes) in keys {
                let watchers = by_key.get(key).into_iter().flatten();
                watchers.for_each(|dirty| dirty.set(key, *changes));
            }
        }
        drop(by_key);
        let by_prefix = self.by_prefix.lock();
        if !by_prefix.is_empty() {
            for (key, changes) in keys {
                watchers_of_prefixes(&by_prefix, key)
                    .filter(|dirty| !skipped.is_some_and(|it| std::ptr::eq(it, *dirty)))
                    .for_each(|dirty| dirty.set(key, *changes));
            }
        }
        drop(by_prefix);
        for (prefix, watchers) in &*self.by_rest.lock() {
            for (key, changes) in keys {
                let rest = key
                    .strip_prefix(prefix.as_bytes())
                    .and_then(strip_node_name);
                let watchers = rest.and_then(|rest| watchers.get(rest));
                let watchers = watchers.into_iter().flatten();
                watchers.for_each(|dirty| dirty.set(key, *changes));
            }
        }
    }

    pub(crate) fn add_to_key(&self, key: Name) -> Arc<DirtyKeys> {
        let dirty = Arc::new(DirtyKeys::default());
        self.register_key(key, Arc::clone(&dirty));
        dirty
    }

    /// Registers `dirty` to record changes to `key`. It can be registered for several keys.
    pub(crate) fn register_key(&self, key: Name, dirty: Arc<DirtyKeys>) {
        self.add(&mut self.by_key.lock(), key, dirty);
    }

    fn add(&self, to: &mut Watchers, name: Name, dirty: Arc<DirtyKeys>) {
        let watchers = to.entry(name).or_default();
        dirty.position.store(watchers.len(), Ordering::Relaxed);
        watchers.push(dirty);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn remove_from_key(&self, key: &[u8], dirty: &Arc<DirtyKeys>) {
        self.remove(&mut self.by_key.lock(), key, dirty);
    }

    fn remove(&self, all: &mut Watchers, name: &[u8], dirty: &Arc<DirtyKeys>) {
        if let Some(watchers) = all.get_mut(name) {
            if let Some(position) = position_in(watchers, dirty) {
                watchers.swap_remove(position);
                if let Some(moved) = watchers.get(position) {
                    moved.position.store(position, Ordering::Relaxed);
                }
            }
            if watchers.is_empty() {
                all.remove(name);
            }
        }
        self.count.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn add_to_prefix(&self, prefix: Name) -> Arc<DirtyKeys> {
        let dirty = Arc::new(DirtyKeys::default());
        self.register_prefix(prefix, Arc::clone(&dirty));
        dirty
    }

    /// Registers `dirty` to record changes under `prefix`. It can be registered for several
    /// prefixes.
    pub(crate) fn register_prefix(&self, prefix: Name, dirty: Arc<DirtyKeys>) {
        self.add(&mut self.by_prefix.lock(), prefix, dirty);
    }

    pub(crate) fn remove_from_prefix(&self, prefix: &[u8], dirty: &Arc<DirtyKeys>) {
        self.remove(&mut self.by_prefix.lock(), prefix, dirty);
    }

    pub(crate) fn subscribe_to_keys<T>(&self, keys: &Keys<T>) -> Arc<DirtyKeys> {
        let prefix = Name::from(keys.prefix());
        if keys.suffix().is_empty() {
            return self.add_to_prefix(prefix);
        }
        let (dirty, mut by_rest) = (Arc::new(DirtyKeys::default()), self.by_rest.lock());
        let watchers = by_rest.entry(prefix).or_default();
        self.add(watchers, keys.suffix().into(), Arc::clone(&dirty));
        dirty
    }

    pub(crate) fn unsubscribe_from_keys<T>(&self, keys: &Keys<T>, dirty: &Arc<DirtyKeys>) {
        let prefix = keys.prefix().as_bytes();
        if keys.suffix().is_empty() {
            return self.remove_from_prefix(prefix, dirty);
        }
        let mut by_rest = self.by_rest.lock();
        if let Some(watchers) = by_rest.get_mut(prefix) {
            self.remove(watchers, keys.suffix().as_bytes(), dirty);
            if watchers.is_empty() {
                by_rest.remove(prefix);
            }
        }
    }

    /// Wakes all subscribers so that they notice that the store has stopped.
    pub(crate) fn close(&self) {
        self.each(|dirty| DirtyKeys::notify(dirty.due.lock()));
    }

    /// Returns true if there are no subscribers.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of subscriptions.
    pub(crate) fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns the number of subscriptions with unprocessed changes. O(subscriptions).
    pub(crate) fn behind(&self) -> usize {
        let behind = Cell::new(0);
        self.each(|dirty| {
            let due = dirty.due.lock();
            let is_behind = due.all || !due.keys.is_empty();
            behind.set(behind.get() + usize::from(is_behind));
        });
        behind.get()
    }

    pub(crate) fn each(&self, notify: impl Fn(&DirtyKeys)) {
        for watchers in [&self.by_key, &self.by_prefix] {
            watchers
                .lock()
                .values()
                .flatten()
                .for_each(|dirty| notify(dirty));
        }
        let by_rest = self.by_rest.lock();
        let watchers = by_rest.values().flat_map(Watchers::values).flatten();
        watchers.for_each(|dirty| notify(dirty));
    }
}

#[cfg(test)]
mod tests {
    use crdt_core::OrSet;

    use super::*;
    use crate::key::OwnedKeys;

    #[test]
    fn change_notifies_exactly_the_matching_prefixes() {
        let subscribers = Subscribers::default();
        let prefixes = ["", "a", "ab", "ab/c", "ab/d", "abc", "ab/cc", "b"];
        let watchers = prefixes.map(|prefix| subscribers.add_to_prefix(Name::from(prefix)));
        for key in [
            "", "a", "ab/", "ab/c", "ab/ccc", "ab/x", "aa", "abd", "b", "c",
        ] {
            subscribers.changed(&Changed::Keys([(Name::from(key), 1)].into()));
            for (prefix, dirty) in prefixes.iter().zip(&watchers) {
                let notified_keys = std::mem::take(&mut dirty.due.lock().keys);
                assert_eq!(
                    notified_keys.len(),
                    usize::from(key.starts_with(prefix)),
                    "{prefix} {key}"
                );
            }
        }
    }

    #[test]
    fn owned_key_change_notifies_subscribers_of_its_suffix() {
        let subscribers = Subscribers::default();
        let owned: OwnedKeys<OrSet<String>> = Keys::owned("present/");
        let rooms = ["lobby", "bar", "bar/back"].map(|room| owned.of_all(room));
        let watchers = rooms
            .each_ref()
            .map(|room| subscribers.subscribe_to_keys(room));
        for (key, notified_keys) in [
            ("present/a/lobby", [1, 0, 0]),
            ("present/b/bar", [0, 1, 0]),
            ("present/b/bar/back", [0, 0, 1]),
            ("present/lobby", [0; 3]),
            ("absent/a/lobby", [0; 3]),
        ] {
            subscribers.changed(&Changed::Keys([(Name::from(key), 1)].into()));
            let due = watchers
                .each_ref()
                .map(|dirty| std::mem::take(&mut dirty.due.lock().keys).len());
            assert_eq!(due, notified_keys, "{key}");
        }
        for (room, dirty) in rooms.iter().zip(&watchers) {
            subscribers.unsubscribe_from_keys(room, dirty);
        }
        assert!(subscribers.is_empty() && subscribers.by_rest.lock().is_empty());
    }

    #[test]
    fn subscriptions_are_removed_without_a_search() {
        const COUNT: usize = 101;
        let subscribers = Subscribers::default();
        let all = [(); COUNT].map(|()| subscribers.add_to_key(Name::from("key")));
        // This watcher's position belongs to another list.
        let shared = subscribers.add_to_key(Name::from("key"));
        subscribers.register_key(Name::from("other"), Arc::clone(&shared));
        subscribers.remove_from_key(b"key", &shared);
        for n in 0..COUNT {
            let dirty = &all[n * 37 % COUNT];
            let by_key = subscribers.by_key.lock();
            let watchers = &by_key[&Name::from("key")];
            assert_eq!(watchers.len(), COUNT - n);
            let position = dirty.position.load(Ordering::Relaxed);
            assert!(Arc::ptr_eq(&watchers[position], dirty));
            drop(by_key);
            subscribers.remove_from_key(b"key", dirty);
        }
        subscribers.remove_from_key(b"other", &shared);
        assert!(subscribers.is_empty() && subscribers.by_key.lock().is_empty());
    }

    #[test]
    fn ended_subscriptions_leave_no_entries() {
        let subscribers = Subscribers::default();
        let name = || Name::new(b"key");
        let [one, other] = [
            subscribers.add_to_key(name()),
            subscribers.add_to_key(name()),
        ];
        let all = subscribers.add_to_prefix(name());
        assert_eq!(subscribers.len(), 3);
        subscribers.remove_from_key(b"key", &one);
        subscribers.remove_from_prefix(b"key", &all);
        assert!(!subscribers.is_empty());
        let changed = Changed::Keys([(name(), 1)].into());
        subscribers.changed(&changed);
        let due = |dirty: &DirtyKeys| dirty.due.lock().keys.len();
        assert_eq!([&*one, &*other, &*all].map(due), [0, 1, 0]);
        assert_eq!(subscribers.behind(), 1);
        subscribers.remove_from_key(b"key", &other);
        assert!(subscribers.is_empty());
        assert!(subscribers.by_key.lock().is_empty() && subscribers.by_prefix.lock().is_empty());
    }
}
