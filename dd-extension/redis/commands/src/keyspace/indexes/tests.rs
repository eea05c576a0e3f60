use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;

use crdt_core::kernel::{DotStore, EditError, Transaction, Value};
use crdt_core::{Limits, Name, ReplicaId, Timestamp};

use super::*;

thread_local! {
    /// Number of elements that this test has indexed or removed.
    static WORK: Cell<usize> = const { Cell::new(0) };
}

/// An index of names that claims to use `ELEMENT_BYTES` for each.
#[derive(Clone, Default)]
struct Names<const ELEMENT_BYTES: usize>(BTreeSet<Vec<u8>>);

impl<const ELEMENT_BYTES: usize> Index for Names<ELEMENT_BYTES> {
    fn insert(&mut self, (name, _): Element<'_>) -> Result<(), ErrorReply> {
        WORK.set(WORK.get() + 1);
        assert!(self.0.insert(name.to_vec()));
        Ok(())
    }

    fn remove(&mut self, (name, _): Element<'_>) -> Result<(), ErrorReply> {
        WORK.set(WORK.get() + 1);
        assert!(self.0.remove(name));
        Ok(())
    }

    fn heap_bytes(&self) -> usize {
        self.0.len() * ELEMENT_BYTES
    }
}

#[derive(Default)]
struct Fixture {
    store: DotStore,
    indexes: Indexes,
}

impl Fixture {
    fn with(elements: Range<u32>) -> Self {
        let mut fixture = Self::default();
        fixture.change(elements, 0..0);
        fixture
    }

    fn change(&mut self, added: Range<u32>, removed: Range<u32>) {
        let path = |n: u32| [Name::new(&n.to_be_bytes())];
        let update = |tx: &mut Transaction<'_>| {
            added.for_each(|n| tx.at(&path(n)).write(Value::Unit));
            removed.for_each(|n| _ = tx.at(&path(n)).remove());
            Ok::<_, EditError>(())
        };
        let (replica, clock) = (ReplicaId::new(1, 1), Timestamp::default());
        let result = self
            .store
            .transact(replica, clock, Limits::default(), update);
        result.unwrap();
    }

    /// Checks that the index `name` matches the store. Returns the number of elements indexed or
    /// removed, or `None` if the update would exceed the work limit.
    fn work<const BYTES: usize>(&self, name: usize, max_work: Option<usize>) -> Option<usize> {
        let (root, memory) = (self.store.root().as_ref(), Memory::default());
        WORK.set(0);
        let index = self.indexes.get(&memory, name, Some(root), max_work);
        let index: Names<BYTES> = index.unwrap()?;
        let stored = root.children().iter().map(|(name, _)| name);
        assert!(index.0.iter().map(Vec::as_slice).eq(stored));
        Some(WORK.get())
    }
}

#[test]
fn work_follows_the_changes_and_never_exceeds_a_rebuild() {
    let mut fixture = Fixture::with(0..1000);
    assert_eq!(fixture.work::<1>(0, None), Some(1000));
    assert_eq!(fixture.work::<1>(0, None), Some(0));
    fixture.change(999..1003, 0..2);
    assert_eq!(fixture.work::<1>(0, None), Some(2 + 3 + 2));
    fixture.change(2000..2100, 0..1003);
    assert_eq!(fixture.work::<1>(0, None), Some(100));
    fixture.change(0..0, 2000..2100);
    assert_eq!(fixture.work::<1>(0, None), Some(0));
    assert_eq!(fixture.indexes.bytes(), 0);
}

#[test]
fn too_much_work_is_refused_without_losing_the_index() {
    let mut fixture = Fixture::with(0..1000);
    assert_eq!(fixture.work::<1>(0, Some(999)), None);
    assert_eq!(fixture.work::<1>(0, Some(1000)), Some(1000));
    fixture.change(1000..1100, 0..0);
    assert_eq!(fixture.work::<1>(0, Some(100 * CHANGE_COST - 1)), None);
    assert_eq!(fixture.work::<1>(0, Some(100 * CHANGE_COST)), Some(100));
}

#[test]
fn thousands_of_small_indexes_stay_cached() {
    let fixture = Fixture::with(0..65);
    let work = || (0..1100).filter_map(|name| fixture.work::<1>(name, None));
    assert_eq!(work().sum::<usize>(), 1100 * 65);
    assert_eq!(work().sum::<usize>(), 0);
}

#[test]
fn the_least_recently_used_index_is_evicted_at_the_limit() {
    const TWO_FIT: usize = MAX_INDEX_BYTES / 250;
    const NONE_FITS: usize = MAX_INDEX_BYTES / 99;
    let fixture = Fixture::with(0..100);
    let work = [0, 1, 0, 2, 0, 1].map(|name| fixture.work::<TWO_FIT>(name, None));
    assert_eq!(work, [100, 100, 0, 100, 0, 100].map(Some));
    assert!(fixture.indexes.bytes() <= MAX_INDEX_BYTES);
    let work = [0, 0, 1, 0].map(|name| fixture.work::<NONE_FITS>(name, None));
    assert_eq!(work, [100, 0, 100, 100].map(Some));
}

#[test]
fn a_sweep_evicts_the_indexes_unused_since_the_last_one() {
    let fixture = Fixture::with(0..100);
    let work = |name| fixture.work::<1>(name, None);
    assert_eq!([0, 1].map(work), [Some(100); 2]);
    fixture.indexes.sweep();
    assert_eq!(work(1), Some(0));
    fixture.indexes.sweep();
    assert_eq!([0, 1].map(work), [Some(100), Some(0)]);
}
