//! Tests that catching up by reconciliation gives the same result as joining the two stores.

use crdt_core::kernel::{ComparisonPart, DotStore, ValueRef};
use crdt_core::{Causal, OrMap, OrSet, PnCounter};
use proptest::prelude::*;

use crate::support::catching_up::{Changes, caught_up, commit, staged};
use crate::support::subject::Subject;
use crate::support::world::{Step, World, histories_with_gc};
use crate::support::{empty, load_store, property, replica, store_of, update};

type Counts = OrMap<String, PnCounter>;
type Sets = OrMap<String, OrSet<String>>;

fn check<T: Subject>(history: Vec<Step>) -> Result<(), TestCaseError> {
    let world = World::new::<T>(4).after(&history)?;
    let stores = world
        .replicas
        .iter()
        .map(|value| load_store(&value.encode()));
    let stores: Vec<DotStore> = stores.collect();
    for from in &stores {
        for to in &stores {
            let mut joined = to.clone();
            joined.join(from);
            let caught_up = caught_up(from, to);
            prop_assert_eq!(caught_up.root(), joined.root());
            prop_assert_eq!(caught_up.context(), joined.context());
            prop_assert_eq!(caught_up.floor(), joined.floor());
            check_minimal(from, to)?;
        }
    }
    Ok(())
}

/// Checks that the comparison lists the dots that the receiver has and sends the entries that it is
/// missing, without duplicates. Counter totals that were partly removed are always sent, because
/// the receiver may not know about the removal.
fn check_minimal(from: &DotStore, to: &DotStore) -> Result<(), TestCaseError> {
    let mut expected = Vec::new();
    from.root().visit(&mut Vec::new(), &mut |path, entry| {
        let cut = matches!(entry.value, ValueRef::Run(run) if run.cut_seq > 0);
        let known = to.context().contains(entry.dot);
        let mut part = ComparisonPart::default();
        if known {
            part.kept.insert(entry.dot);
        }
        if !known || cut {
            part.unit.adds.push((path.into(), vec![entry.to_entry()]));
        }
        expected.push(part);
    });
    for (path, tombstone) in from.tombstones() {
        if !to.context().contains(tombstone.dot) {
            let mut part = ComparisonPart::default();
            part.unit.tombstones.push((path.clone(), tombstone.clone()));
            expected.push(part);
        }
    }
    let parts: Vec<ComparisonPart> = from.compare(to.context()).collect();
    prop_assert_eq!(&parts, &expected);
    let units = parts.into_iter().map(|part| part.unit);
    let units: Vec<_> = units.filter(|unit| !unit.is_empty()).collect();
    let comparison = staged(from, to);
    prop_assert_eq!(comparison.units(), units);
    Ok(())
}

#[test]
fn reconciling_counters_equals_joining_them() {
    property(128, histories_with_gc::<Counts>(40), check::<Counts>);
}

#[test]
fn reconciling_sets_equals_joining_them() {
    property(128, histories_with_gc::<Sets>(40), check::<Sets>);
}

/// The main use case: a removal's tombstone was collected, so only the sender's context reveals it.
#[test]
fn a_replica_behind_the_floor_catches_up() {
    let mut a: Causal<Sets> = empty(1);
    update(&mut a, |m| {
        m.entry("k").insert("gone");
        m.entry("k").insert("kept");
    });
    let mut b = a.fork(replica(2)).expect("the replica ids are distinct");
    update(&mut b, |m| m.entry("k").insert("new"));
    update(&mut a, |m| m.entry("k").remove("gone"));
    assert_eq!(a.forget([a.context().clone()].iter()), 1);
    let (a, b) = (store_of(&a), store_of(&b));
    assert!(a.is_behind_floor(b.context()));
    let b = caught_up(&a, &b);
    let mut names = Vec::new();
    b.root().visit(&mut Vec::new(), &mut |path, _| {
        names.extend(path.last().cloned());
    });
    let expected = [b"kept".as_slice(), b"new"];
    assert!(
        names.iter().map(|name| name.as_bytes()).eq(expected),
        "{names:?}"
    );
    assert_eq!(b.floor(), a.floor());
    assert!(!a.is_behind_floor(b.context()));
}

/// Checks a counter that the sender has reset while the receiver kept incrementing it. The receiver
/// learns of the reset from its tombstone or, once the sender has collected the tombstone, from the
/// removed amount that is stored with the counter's total.
#[test]
fn a_reset_cuts_a_run_that_was_incremented_further() {
    let mut a: Causal<PnCounter> = empty(1);
    let mut b: Causal<PnCounter> = empty(2);
    update(&mut b, |n| n.add(5));
    a.merge(&b).expect("the replica ids are distinct");
    update(&mut a, |n| n.reset());
    update(&mut b, |n| n.add(1));
    let intermediate = b.fork(replica(3)).expect("the replica ids are distinct");
    a.merge(&intermediate)
        .expect("the replica ids are distinct");
    update(&mut b, |n| n.add(10));

    let with_tombstone = store_of(&a);
    assert_eq!(
        a.forget([intermediate.context()]),
        0,
        "the other replica has not seen the removal"
    );
    assert_eq!(a.forget([]), 1);
    let without_tombstone = store_of(&a);
    assert_eq!(without_tombstone.tombstone_count(), 0);

    for from in [&with_tombstone, &without_tombstone] {
        for (to, counted) in [(&intermediate, 1), (&b, 11)] {
            let to = caught_up(from, &store_of(to));
            let run = to.root().as_ref().run(replica(2));
            assert_eq!(run.map(|(_, run)| run.amount()), Some(counted));
        }
    }
}

/// Checks that the receiver removes a counter of which the sender has no trace left, not even a
/// tombstone.
#[test]
fn a_counter_is_removed_even_if_its_tombstone_was_collected() {
    let mut a: Causal<PnCounter> = empty(1);
    let mut b: Causal<PnCounter> = empty(2);
    update(&mut b, |n| n.add(5));
    a.merge(&b).expect("the replica ids are distinct");
    update(&mut a, |n| n.add(1));
    update(&mut a, |n| n.reset());
    update(&mut a, |n| n.add(2));
    assert_eq!(a.forget([]), 1, "no other replica has to be waited for");
    let (a, b) = (store_of(&a), store_of(&b));
    assert!(a.is_behind_floor(b.context()));
    let b = caught_up(&a, &b);
    assert_eq!(b.root(), a.root());
}

/// Checks that an event survives reconciliation if the receiver gets it from a delta after
/// reporting its context, but before the commit.
#[test]
fn events_that_arrive_during_reconciliation_are_kept() {
    let mut a: Causal<Sets> = empty(1);
    let mut b: Causal<Sets> = empty(2);
    update(&mut a, |m| m.entry("k").insert("early"));
    b.merge(&a).expect("the replica ids are distinct");
    let stated = store_of(&b);
    let late = update(&mut a, |m| m.entry("k").insert("late")).delta;
    let a = store_of(&a);
    let comparison = staged(&a, &stated);
    b.apply(&late).expect("no tombstones were collected");
    let (mut b, mut changes) = (store_of(&b), Changes::default());
    commit(&mut b, &comparison, &a, &mut changes);
    assert_eq!(b, a);
    assert_eq!(changes, Changes(0));
}
