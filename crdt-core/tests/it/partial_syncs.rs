//! A store that has received only part of a sync claims no more than it has seen.

use crdt_core::Context;
use crdt_core::kernel::{Dot, DotStore};

use crate::atomic_groups::{add_at, all_for, path, transact};
use crate::support::replica;

fn remove(store: &mut DotStore, origin: u64, names: &[&str]) {
    let removed = transact(store, origin, |tx| {
        assert!(tx.at(&path(names)).remove());
        Ok(())
    });
    removed.expect("within the limits");
}

/// Returns a store that adds `k/x` and `k/y` and removes `k/y`, and one that has only the removal.
fn sender_and_receiver() -> (DotStore, DotStore) {
    let (mut sender, mut receiver) = (DotStore::new(), DotStore::new());
    add_at(&mut sender, 1, &[&["k", "x"]]);
    add_at(&mut sender, 1, &[&["k", "y"]]);
    remove(&mut sender, 1, &["k", "y"]);
    receiver.apply(&all_for(&sender, &Context::new(), &[&["k", "y"]]), &mut ());
    (sender, receiver)
}

#[test]
fn a_later_event_does_not_mark_earlier_ones_as_seen() {
    let (_, receiver) = sender_and_receiver();
    let removal = Dot::new(replica(1), 3);
    assert_eq!(*receiver.context(), Context::from_iter([removal]));
}

#[test]
fn a_tombstone_is_kept_until_the_events_that_it_covers_have_arrived() {
    let (mut sender, mut receiver) = sender_and_receiver();
    for (store, expected) in [(&mut receiver, 0), (&mut sender, 1)] {
        let (collected, _) = store.collect_some_tombstones(&[], usize::MAX, |_, _, _| true);
        assert_eq!(collected, expected);
        assert_eq!(store.is_behind_floor(&Context::new()), collected > 0);
    }
}

#[test]
fn a_removal_does_not_cover_what_only_a_tombstone_below_it_had_seen() {
    let (sender, mut receiver) = sender_and_receiver();
    add_at(&mut receiver, 2, &[&["k", "z"]]);
    remove(&mut receiver, 2, &["k"]);
    let rest = all_for(&sender, receiver.context(), &[&["k", "x"]]);
    receiver.apply(&rest, &mut ());
    assert_eq!(receiver.dot_count(), 1);
}

/// A peer may receive the outer removal first, together with a higher total of the counter.
#[test]
fn a_removal_repeats_the_cuts_of_the_tombstones_below_it() {
    let mut store = DotStore::new();
    let counted = transact(&mut store, 1, |tx| {
        tx.at(&path(&["k", "hits"])).count(5);
        Ok(())
    });
    counted.unwrap();
    add_at(&mut store, 1, &[&["k", "x"]]);
    let [inner, outer] = [&["k", "hits"][..], &["k"]].map(|names| {
        remove(&mut store, 2, names);
        store.tombstones_at(&path(names)).remove(0).cuts
    });
    assert_eq!(inner.keys().count(), 1);
    assert_eq!(outer, inner);
}

#[test]
fn a_value_arrives_with_the_removal_above_it() {
    let mut sender = DotStore::new();
    add_at(&mut sender, 1, &[&["k", "old"]]);
    let mut receiver = sender.clone();
    remove(&mut sender, 1, &["k"]);
    add_at(&mut sender, 1, &[&["k", "new"]]);
    let part = all_for(&sender, receiver.context(), &[&["k", "new"]]);
    receiver.apply(&part, &mut ());
    assert_eq!(receiver.root(), sender.root());
}
