//! Tests for seals, which compact the context entries of dead incarnations.

use std::collections::{BTreeMap, BTreeSet};

use crdt_core::kernel::codec::{DecodeError, Reader, Writer};
use crdt_core::kernel::{Dot, DotStore, EditError, Transaction, Value};
use crdt_core::{Context, Limits, Name, ReplicaId, Timestamp};
use proptest::prelude::*;

use crate::support::property;

/// Returns the id of a node's incarnation. These tests use up to four nodes.
fn replica(node: u64, incarnation: u64) -> ReplicaId {
    ReplicaId::new(node, incarnation)
}

type Dots = BTreeSet<(u64, u64, u64)>;
type Sealed = BTreeMap<u64, u64>;

fn dots() -> impl Strategy<Value = (Dots, Sealed)> {
    let dots = prop::collection::btree_set((1..4u64, 1..4u64, 1..9u64), 0..24);
    let sealed = prop::collection::btree_map(1..4u64, 1..4u64, 0..3);
    (dots, sealed)
}

fn context(dots: &Dots, sealed: &Sealed) -> Context {
    let dot =
        |(node, incarnation, seq): &(u64, u64, u64)| Dot::new(replica(*node, *incarnation), *seq);
    let mut context: Context = dots.iter().map(dot).collect();
    for (node, incarnation) in sealed {
        context.seal(replica(*node, *incarnation), *incarnation);
    }
    context
}

/// The model of `Context::contains`: a dot is present if it was inserted or its incarnation is
/// sealed.
fn has(dots: &Dots, sealed: &Sealed, dot: (u64, u64, u64)) -> bool {
    dots.contains(&dot) || sealed.get(&dot.0).is_some_and(|last| dot.1 <= *last)
}

fn all() -> impl Iterator<Item = (u64, u64, u64)> {
    (1..4).flat_map(|n| (1..5).flat_map(move |i| (1..10).map(move |s| (n, i, s))))
}

fn encoded(context: &Context) -> Vec<u8> {
    let mut w = Writer::new();
    context.encode(&mut w);
    w.finish()
}

fn decode(bytes: &[u8]) -> Result<Context, DecodeError> {
    let mut r = Reader::new(bytes);
    let context = Context::decode(&mut r)?;
    r.finish()?;
    Ok(context)
}

#[test]
fn all_events_of_a_sealed_incarnation_count_as_seen() {
    property(
        1024,
        (dots(), dots()),
        |((in_a, seals_a), (in_b, seals_b))| {
            let (a, b) = (context(&in_a, &seals_a), context(&in_b, &seals_b));
            let mut union = a.clone();
            union.union(&b);
            let mut other = b.clone();
            other.union(&a);
            prop_assert_eq!(&union, &other);
            let difference = a.difference(&b);
            let mut subset = true;
            for dot in all() {
                let (node, incarnation, seq) = dot;
                let id = Dot::new(replica(node, incarnation), seq);
                let (in_a, in_b) = (has(&in_a, &seals_a, dot), has(&in_b, &seals_b, dot));
                prop_assert_eq!(a.contains(id), in_a, "{:?}", dot);
                prop_assert_eq!(union.contains(id), in_a || in_b, "{:?}", dot);
                prop_assert!(!in_a || in_b || difference.contains(id), "{:?}", dot);
                subset &= !in_a || in_b;
                let next = a.get(id.replica).map_or(seq, |seqs| seqs.next_missing(seq));
                prop_assert_eq!(next == seq, !in_a);
                let only = a.restrict([id.replica]);
                prop_assert_eq!(only.contains(id), in_a);
                prop_assert!(only.is_subset(&a));
            }
            prop_assert_eq!(a.is_subset(&b), subset);
            prop_assert!(a.is_subset(&union) && b.is_subset(&union));
            let mut again = b.clone();
            again.union(&difference);
            prop_assert_eq!(&again, &union, "the difference is all that is missing");
            prop_assert_eq!(decode(&encoded(&a)), Ok(a.clone()));
            let small = a.truncated(60);
            prop_assert!(small.is_subset(&a) && small.seals() == a.seals());
            Ok(())
        },
    );
}

#[test]
fn a_seal_is_adopted_only_if_the_same_events_were_seen() {
    let (old, new) = (replica(1, 1), replica(1, 2));
    let mut a = Context::new();
    a.insert_range(old, 1, 7);
    a.insert(Dot::new(old, 9));
    a.insert_range(new, 1, 2);
    let (mut same, mut less) = (a.clone(), a.clone());
    less.set(old, crdt_core::Seqs::up_to(7));
    a.seal(old, a.digest_up_to(old));
    assert_eq!((a.origins(), a.seals().len()), (1, 1));
    assert!(
        !a.is_subset(&same),
        "a seal also covers the events that were never seen"
    );
    assert!(same.adopt_seals(&a) && !same.adopt_seals(&a));
    assert_eq!(same, a);
    assert!(!less.adopt_seals(&a));
    assert!(!less.is_sealed(old) && less.is_subset(&a) && !a.is_subset(&less));
    // Inserting an event from a sealed incarnation changes nothing. Sealing a later incarnation
    // replaces the earlier seal.
    a.insert(Dot::new(old, 100));
    assert_eq!(a, same);
    a.seal(new, 1);
    assert_eq!((a.origins(), a.seals().len()), (0, 1));
    assert!(a.contains(Dot::new(old, 1)) && !a.contains(Dot::new(replica(1, 3), 1)));
    a.seal(old, 5);
    assert!(
        a.is_sealed(new),
        "sealing an earlier incarnation has no effect"
    );
}

#[test]
fn a_context_with_only_the_latest_incarnation_adopts_no_seal() {
    let (first, second) = (replica(1, 1), replica(1, 2));
    let mut a = Context::new();
    a.insert_range(first, 1, 7);
    a.seal(first, a.digest_up_to(first));
    a.insert_range(second, 1, 2);
    let (mut same, mut less) = (a.clone(), Context::new());
    less.insert_range(second, 1, 2);
    a.seal(second, a.digest_up_to(second));
    assert!(same.adopt_seals(&a));
    assert_eq!(same, a);
    assert!(
        !less.adopt_seals(&a),
        "the events of the first incarnation are missing"
    );
    // `more` has all events of both incarnations, but has not sealed the first one, so its digest
    // differs. It cannot adopt the second seal by comparing digests, and has to be sent that seal.
    let mut more = less.clone();
    more.insert_range(first, 1, 7);
    assert!(!more.adopt_seals(&a));
}

#[test]
fn contexts_do_not_grow_with_incarnations_that_are_sealed() {
    let mut context = Context::new();
    for incarnation in 1..=1000 {
        let one = replica(1, incarnation);
        context.insert_range(one, 1, 3);
        if incarnation > 1 {
            let last = replica(1, incarnation - 1);
            context.seal(last, context.digest_up_to(last));
        }
    }
    assert_eq!(encoded(&context).len(), 1 + (16 + 2 + 8) + (16 + 2));
}

#[test]
fn non_canonical_seals_are_rejected() {
    let mut w = Writer::new();
    w.count(2);
    for _ in 0..2 {
        w.raw(&replica(1, 2).to_bytes());
        w.raw(&[0, 0]);
        w.raw(&[7; 8]);
    }
    assert_eq!(decode(&w.finish()), Err(DecodeError::NotCanonical), "twice");
    let mut w = Writer::new();
    w.count(2);
    w.raw(&replica(1, 1).to_bytes());
    w.raw(&[3, 0]);
    w.raw(&replica(1, 2).to_bytes());
    w.raw(&[0, 0]);
    w.raw(&[7; 8]);
    assert_eq!(
        decode(&w.finish()),
        Err(DecodeError::NotCanonical),
        "a seal next to an entry that it covers"
    );
    let good = encoded(&context(&[(1, 3, 1)].into(), &[(1, 2)].into()));
    assert!(decode(&good).is_ok());
    for cut in 0..good.len() {
        assert!(decode(&good[..cut]).is_err());
    }
}

#[test]
fn a_later_seal_is_not_adopted_without_the_events_of_the_earlier_one() {
    let (first, second) = (replica(1, 1), replica(1, 2));
    let mut all = Context::new();
    all.insert(Dot::new(first, 1));
    all.insert(Dot::new(second, 1));
    let mut follows = all.clone();
    all.seal(first, all.digest_up_to(first));
    assert!(follows.adopt_seals(&all));
    all.seal(second, all.digest_up_to(second));
    assert!(follows.adopt_seals(&all) && follows == all);

    let mut part = Context::new();
    part.insert(Dot::new(second, 1));
    assert!(!part.adopt_seals(&all));
    assert!(!part.contains(Dot::new(first, 1)));
}

#[test]
fn a_context_with_different_events_contradicts_a_seal() {
    let (before, gone, later) = (replica(1, 1), replica(1, 2), replica(1, 3));
    let of = |dots: &[(ReplicaId, u64)]| -> Context {
        dots.iter()
            .map(|(origin, seq)| Dot::new(*origin, *seq))
            .collect()
    };
    let seen = of(&[(before, 1), (gone, 1), (gone, 2)]);
    let mut sealed = seen.clone();
    sealed.seal(gone, seen.digest_up_to(gone));
    assert!(!seen.contradicts(&sealed) && !sealed.contradicts(&seen));
    // A context with no events from the sealed incarnations does not contradict the seal.
    for nothing in [of(&[]), of(&[(later, 1), (replica(2, 1), 1)])] {
        assert!(!nothing.contradicts(&sealed), "{nothing:?}");
    }
    for else_ in [&[(gone, 3)][..], &[(gone, 1)], &[(before, 1)]] {
        let else_ = of(else_);
        assert!(else_.contradicts(&sealed), "{else_:?}");
        assert!(!else_.contradicts(&seen), "the other context has no seals");
    }
    // Seal an earlier incarnation first. The later seal in `built` is based on that seal, whereas
    // the one in `sealed` is not.
    let mut first = of(&[(before, 1)]);
    first.seal(before, first.digest_up_to(before));
    let mut both = first.clone();
    both.insert(Dot::new(gone, 1));
    let mut built = both.clone();
    built.seal(gone, both.digest_up_to(gone));
    assert!(!both.contradicts(&built) && !built.contradicts(&both));
    assert!(first.contradicts(&built) && seen.contradicts(&built));
    // If two seals conflict, only the context whose seal has the lower digest or the earlier
    // incarnation reports the contradiction.
    assert!(!first.contradicts(&sealed) || !sealed.contradicts(&first));
    assert!(built.contradicts(&sealed) != sealed.contradicts(&built));
    assert!(!built.contradicts(&built.clone()));
}

#[test]
fn exactly_one_of_two_mutually_sealed_contexts_prevails() {
    let sealed = |replicas: &[ReplicaId]| {
        let mut context = Context::new();
        for replica in replicas {
            context.insert(Dot::new(*replica, 1));
            context.seal(*replica, context.digest_up_to(*replica));
        }
        context
    };
    let [a, b, c, d] = [1, 2, 3, 4].map(|node| replica(node, 1));
    // The same side of the partition wins even if a replica has only some of that side's seals.
    for (one, other) in [
        (sealed(&[b, d]), sealed(&[a, c])),
        (sealed(&[d]), sealed(&[a, c])),
        (sealed(&[b, d]), sealed(&[c])),
    ] {
        assert!(one.prevails_over(&other) && !other.prevails_over(&one));
    }
    // The comparison ignores seals that both contexts have, and seals that are covered by the seal
    // of a later incarnation.
    let (one, other) = (sealed(&[a, d]), sealed(&[b, d]));
    assert!(other.prevails_over(&one) && !one.prevails_over(&other));
    let later = sealed(&[a, replica(4, 2)]);
    assert!(later.prevails_over(&other) && !other.prevails_over(&later));
    let same = sealed(&[a]);
    assert!(!same.prevails_over(&same.clone()));
    // Between two seals for the same incarnation, the greater digest wins.
    let mut more = Context::new();
    more.insert_range(a, 1, 2);
    more.seal(a, more.digest_up_to(a));
    assert!(more.prevails_over(&same) != same.prevails_over(&more));
    assert_eq!(more.prevails_over(&same), same.contradicts(&more));
}

#[test]
fn a_removal_covers_the_tombstones_of_sealed_events_below_it() {
    let (dead, running) = (replica(1, 1), replica(2, 1));
    let path =
        |names: &[&str]| -> Vec<Name> { names.iter().map(|n| Name::new(n.as_bytes())).collect() };
    let (key, old, new) = (path(&["key"]), path(&["key", "old"]), path(&["key", "new"]));
    let write = |store: &mut DotStore, id, change: &dyn Fn(&mut Transaction<'_>)| {
        let update = |tx: &mut Transaction<'_>| {
            change(tx);
            Ok::<_, EditError>(())
        };
        let done = store.transact(id, Timestamp::ZERO, Limits::default(), update);
        done.expect("within the limits");
    };
    let mut store = DotStore::new();
    write(&mut store, dead, &|tx| tx.at(&old).add(Value::Unit));
    store.seal(dead, 7);
    write(&mut store, running, &|tx| assert!(tx.at(&old).remove()));
    write(&mut store, running, &|tx| tx.at(&new).add(Value::Unit));
    write(&mut store, running, &|tx| assert!(tx.at(&key).remove()));

    // Only the removal of the whole key leaves a tombstone. A peer may have missed the earlier
    // removal, so that tombstone must also cover the dead incarnation's value.
    let tombstones: Vec<_> = store.tombstones().map(|(_, it)| it).collect();
    assert_eq!(tombstones.len(), 1, "{tombstones:?}");
    assert!(tombstones[0].seen.contains(Dot::new(dead, 1)));
}
