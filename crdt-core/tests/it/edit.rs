//! Tests for local updates: atomicity, limits, and the tombstones they leave.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crdt_core::kernel::{DotStore, Transaction, Value};
use crdt_core::{
    Causal, Context, CountedRegister, Crdt, EditError, Limits, LwwRegister, MAX_TOMBSTONES,
    MissingEvents, MvRegister, Name, OrMap, OrSet, Payload, PnCounter, Timestamp,
};

use crate::support::{NOW, copy, empty, kernel_state, merged, replica, update};

type Set = OrSet<String>;

const SMALL: Limits = Limits {
    element: 4,
    payload: 16,
    depth: 3,
};

/// Returns a store with a live entry at `kept` and a removed one at `gone`.
fn store() -> DotStore {
    let mut store = DotStore::new();
    transact(&mut store, |tx| {
        tx.at(&path(&["kept"])).add(Value::Unit);
        tx.at(&path(&["gone"])).add(Value::Unit);
    })
    .expect("within the limits");
    transact(&mut store, |tx| {
        tx.at(&path(&["gone"])).remove();
    })
    .expect("the transaction is within the limits");
    store
}

fn path(names: &[&str]) -> Vec<Name> {
    names.iter().map(|name| Name::from(*name)).collect()
}

fn transact(
    store: &mut DotStore,
    change: impl FnOnce(&mut Transaction<'_>),
) -> Result<(), EditError> {
    store
        .transact(replica(1), Timestamp::ZERO, SMALL, |tx| {
            change(tx);
            Ok(())
        })
        .map(drop)
}

/// Runs `change`, which must fail, in a transaction with every other kind of event. Checks that the
/// whole transaction is rolled back, and returns the error.
fn refused(change: impl FnOnce(&mut Transaction<'_>)) -> EditError {
    let mut store = store();
    let before = store.clone();
    let error = transact(&mut store, |tx| {
        tx.at(&path(&["new"])).add(Value::Unit);
        let mut set = tx.at(&path(&["new"]));
        assert!(set.fill(&"a".into()) && set.fill(&"b".into()) && !set.fill(&"a".into()));
        tx.at(&path(&["kept"])).write(Value::Unit);
        tx.at(&path(&["n"])).count(5);
        change(tx);
        tx.at(&path(&["n"])).count(6);
        tx.at(&[]).remove();
        tx.at(&path(&["last"])).add(Value::Unit);
    })
    .expect_err("beyond a limit");
    assert_eq!(store, before);
    // The next transaction succeeds and uses the next dot, leaving no gap.
    transact(&mut store, |tx| tx.at(&path(&["new"])).add(Value::Unit)).expect("within the limits");
    let next = before.context().max(replica(1)) + 1;
    assert_eq!(store.context().max(replica(1)), next);
    error
}

fn accepted(change: impl FnOnce(&mut Transaction<'_>)) {
    let mut store = store();
    let before = store.context().clone();
    transact(&mut store, change).expect("at the bound");
    assert_ne!(store.context(), &before);
}

fn bytes(len: usize) -> Value {
    Value::Bytes(vec![7; len].into())
}

#[test]
fn elements_at_the_limit_and_one_past_it() {
    let write = |len: usize| {
        move |tx: &mut Transaction<'_>| tx.at(&path(&["k", &"x".repeat(len)])).write(Value::Unit)
    };
    accepted(write(4));
    assert_eq!(
        refused(write(5)),
        EditError::ElementTooLong { len: 5, max: 4 }
    );
    let count =
        |len: usize| move |tx: &mut Transaction<'_>| tx.at(&path(&[&"x".repeat(len)])).count(1);
    accepted(count(4));
    assert_eq!(
        refused(count(5)),
        EditError::ElementTooLong { len: 5, max: 4 }
    );
}

#[test]
fn payloads_at_the_limit_and_one_past_it() {
    let write = |len| move |tx: &mut Transaction<'_>| tx.at(&path(&["k"])).write(bytes(len));
    accepted(write(16));
    assert_eq!(
        refused(write(17)),
        EditError::PayloadTooLong { len: 17, max: 16 }
    );
    // The limit also applies to overwrites.
    let over = |len| move |tx: &mut Transaction<'_>| tx.at(&path(&["kept"])).write(bytes(len));
    accepted(over(16));
    assert_eq!(
        refused(over(17)),
        EditError::PayloadTooLong { len: 17, max: 16 }
    );
}

#[test]
fn depth_at_the_limit_and_one_past_it() {
    let at = |depth| move |tx: &mut Transaction<'_>| tx.at(&path(&["d"].repeat(depth))).count(1);
    accepted(at(3));
    assert_eq!(refused(at(4)), EditError::TooDeep { depth: 4, max: 3 });
}

#[test]
fn the_first_error_is_reported() {
    let error = refused(|tx| {
        tx.at(&path(&["k"])).write(bytes(17));
        tx.at(&path(&["too long"])).write(Value::Unit);
    });
    assert_eq!(error, EditError::PayloadTooLong { len: 17, max: 16 });
}

#[test]
fn a_closure_that_fails_changes_nothing() {
    let mut store = store();
    let before = store.clone();
    let result = store.transact(replica(1), Timestamp::ZERO, SMALL, |tx| {
        tx.at(&path(&["kept"])).remove();
        Err::<(), _>(EditError::TooDeep { depth: 9, max: 9 })
    });
    assert!(result.is_err());
    assert_eq!(store, before);
}

#[test]
fn exceeding_a_default_limit_rejects_the_whole_update() {
    let longest = "x".repeat(Limits::default().element);
    let mut set: Causal<Set> = empty(1);
    update(&mut set, |s| s.insert(&longest));
    let before = set.encode();
    let too_long = set.update(|s| {
        s.insert("fine");
        s.insert(&format!("{longest}x"));
    });
    let max = Limits::default().element;
    let expected = EditError::ElementTooLong { len: max + 1, max };
    assert_eq!(too_long.expect_err("beyond the limit"), expected);
    assert_eq!(set.encode(), before);
    assert!(update(&mut set, |s| s.insert("fine")).value);
}

#[test]
fn a_payload_that_serde_refuses_fails_the_update() {
    struct Unserializable;

    impl Payload for Unserializable {}
    impl serde::Serialize for Unserializable {
        fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
            Err(serde::ser::Error::custom("no"))
        }
    }
    impl<'de> serde::Deserialize<'de> for Unserializable {
        fn deserialize<D: serde::Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
            Ok(Self)
        }
    }
    let mut map: Causal<OrMap<String, LwwRegister<Unserializable>>> = empty(1);
    let failed = map.update_at(NOW, |m| m.entry("k").set(&Unserializable));
    assert!(matches!(failed, Err(EditError::Payload(_))));
    let mut register: Causal<MvRegister<Unserializable>> = empty(1);
    let failed = register.update_at(NOW, |r| r.set(&Unserializable));
    assert!(matches!(failed, Err(EditError::Payload(_))));
    assert!(map.view().is_empty() && map.context().is_empty());
    assert!(register.view().is_empty() && register.context().is_empty());
}

#[test]
fn a_panic_in_the_closure_leaves_the_value_unchanged_and_usable() {
    let mut map: Causal<OrMap<String, PnCounter>> = empty(1);
    update(&mut map, |m| {
        m.entry("a").add(1);
        m.entry("b").add(2);
    });
    update(&mut map, |m| m.remove("b"));
    let (before, reading) = (map.encode(), format!("{:?}", map.view()));
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        map.update(|m| {
            m.entry("a").add(10);
            m.entry("c").add(11);
            m.clear();
            m.entry("d").add(12);
            // Bypass the panic hook, which would print a backtrace that looks like a test failure.
            std::panic::resume_unwind(Box::new("on purpose"));
        })
    }));
    assert!(panicked.is_err());
    assert_eq!(format!("{:?}", map.view()), reading);
    assert_eq!(map.encode(), before);
    let done = update(&mut map, |m| m.entry("c").add(3));
    assert_eq!(format!("{:?}", map.view()), r#"{"a": 1, "c": 3}"#);
    let mut other = empty(2);
    for _ in 0..2 {
        other.merge(&map).expect("the replica ids are distinct");
        assert_eq!(other.apply(&done.delta), Ok(()));
        assert_eq!(kernel_state(&other), kernel_state(&map));
    }
}

#[test]
fn an_empty_update_creates_no_event() {
    let mut set: Causal<Set> = empty(1);
    update(&mut set, |s| s.insert("x"));
    let before = set.encode();
    let done = update(&mut set, |s| {
        (
            s.remove("y"),
            s.ensure("x"),
            s.contains("x"),
            s.contains("y"),
        )
    });
    assert_eq!(done.value, (false, false, true, false));
    assert!(done.delta.is_empty());
    assert_eq!(set.encode(), before);
}

#[test]
fn an_update_reads_its_own_writes() {
    let mut map: Causal<OrMap<String, PnCounter>> = empty(1);
    update(&mut map, |m| {
        m.entry("k").add(3);
        assert_eq!(m.entry("k").value(), 3);
        assert!(m.view().contains_key("k"));
        assert!(m.entry("k").reset());
        assert!(!m.view().contains_key("k"));
        assert!(!m.remove("k"));
    });
    assert!(map.view().is_empty());
}

/// Checks that increments keep adding to a replica's total, whose stored form depends on its size
/// and on the other entries at its path.
#[test]
fn increments_continue_a_run_at_any_position() {
    let mut map: Causal<OrMap<String, PnCounter>> = empty(1);
    let mut expected = 0;
    for n in [
        1,
        i64::MAX,
        1,
        i64::MAX,
        i64::MIN,
        -1,
        i64::MIN,
        i64::MIN,
        5,
    ] {
        let delta = update(&mut map, |m| m.entry("k").add(n)).delta;
        expected += i128::from(n);
        let entry = map.view().get("k").map(|counter| counter.value());
        assert_eq!(entry, Some(expected), "after {n}");
        // A failed update is rolled back in every representation.
        let failed = map.update(|m| {
            m.entry("k").add(7);
            m.entry("k").add(-9);
            m.entry("too long".repeat(10_000).as_str()).add(1);
        });
        assert!(failed.is_err());
        assert_eq!(
            map.view().get("k").map(|counter| counter.value()),
            Some(expected)
        );
        let mut alone: Causal<OrMap<String, PnCounter>> = empty(2);
        alone
            .apply(&delta)
            .expect("a delta with all that there was");
        assert_eq!(
            alone.view().get("k").map(|counter| counter.value()),
            Some(expected)
        );
    }
    // Also increment while another replica has a total in the same counter, and after a reset.
    let mut other: Causal<OrMap<String, PnCounter>> = empty(2);
    other.merge(&map).expect("the replica ids are distinct");
    update(&mut other, |m| m.entry("k").add(10));
    map.merge(&other).expect("the replica ids are distinct");
    update(&mut map, |m| m.entry("k").add(100));
    assert_eq!(
        map.view().get("k").map(|counter| counter.value()),
        Some(expected + 110)
    );
    update(&mut map, |m| {
        m.entry("k").reset();
        m.entry("k").add(3);
    });
    update(&mut map, |m| m.entry("k").add(4));
    assert_eq!(map.view().get("k").map(|counter| counter.value()), Some(7));
}

/// A delta covers the events that were superseded within its own update, so deltas alone are enough
/// for contexts to converge.
#[test]
fn a_delta_covers_the_events_that_its_update_superseded() {
    let mut a: Causal<OrMap<String, OrSet<String>>> = empty(1);
    let mut b = empty(2);
    let done = update(&mut a, |m| {
        m.entry("k").insert("x");
        m.entry("k").insert("x");
        m.entry("l").insert("y");
        m.clear();
        m.entry("k").insert("z");
    });
    assert_eq!(b.apply(&done.delta), Ok(()));
    assert_eq!(kernel_state(&a), kernel_state(&b));
    // The same holds for `delta_since`.
    let mut c: Causal<OrMap<String, OrSet<String>>> = empty(3);
    let all = a
        .delta_since(c.context())
        .expect("no tombstones were collected");
    assert_eq!(c.apply(&all), Ok(()));
    assert_eq!(kernel_state(&a), kernel_state(&c));
    let nothing = a
        .delta_since(c.context())
        .expect("no tombstones were collected");
    assert!(nothing.is_empty());
}

/// A delta omits the events that its intended receiver has, so a replica that is missing them must
/// reject it.
#[test]
fn a_delta_is_rejected_by_a_replica_that_is_further_behind() {
    let [mut a, mut b, mut c]: [Causal<PnCounter>; 3] = [1, 2, 3].map(empty);
    let first = update(&mut a, |n| n.add(-1)).delta;
    assert_eq!(c.apply(&first), Ok(()));
    update(&mut a, |n| n.reset());
    b.merge(&a).expect("the replica ids are distinct");
    update(&mut a, |n| n.add(5));
    let for_b = a
        .delta_since(b.context())
        .expect("no tombstones were collected");
    assert_eq!(c.apply(&for_b), Err(MissingEvents.into()));
    assert_eq!(c.view().value(), -1);
    assert_eq!(b.apply(&for_b), Ok(()));
    assert_eq!(b.view().value(), 5);
    c.merge(&b).expect("the replica ids are distinct");
    assert_eq!(c.view().value(), 5);
}

/// Inserts and then removes each of `elements`, leaving one tombstone per element.
fn churn(set: &mut Causal<Set>, elements: Range<usize>) {
    for n in elements {
        let element = n.to_string();
        update(set, |s| s.insert(&element));
        update(set, |s| s.remove(&element));
    }
}

#[test]
fn excess_tombstones_are_collected_and_stale_replicas_reject_deltas() {
    let mut a: Causal<Set> = empty(1);
    update(&mut a, |s| s.insert("kept"));
    update(&mut a, |s| s.insert("removed"));
    let stale = a.fork(replica(2)).expect("the replica ids are distinct");
    let mut current = a.fork(replica(3)).expect("the replica ids are distinct");
    update(&mut a, |s| s.remove("removed"));
    current.merge(&a).expect("the replica ids are distinct");
    churn(&mut a, 1..MAX_TOMBSTONES);
    assert!(a.delta_since(stale.context()).is_ok(), "at the bound");
    churn(&mut a, 0..1);
    assert_eq!(a.delta_since(stale.context()).err(), Some(MissingEvents));
    let done = update(&mut a, |s| s.insert("new"));
    let mut behind = copy(&stale);
    assert_eq!(behind.apply(&done.delta), Err(MissingEvents.into()));
    assert_eq!(kernel_state(&behind), kernel_state(&stale));
    for old in [&stale, &current] {
        let caught_up = merged(old, &a);
        assert_eq!(kernel_state(&caught_up), kernel_state(&a));
        assert_eq!(caught_up.view().iter().collect::<Vec<_>>(), ["kept", "new"]);
        // Merging the stale replica does not resurrect removed elements.
        assert_eq!(kernel_state(&merged(&a, old)), kernel_state(&a));
    }
    let mut caught_up = merged(&stale, &a);
    assert_eq!(caught_up.apply(&done.delta), Ok(()));
}

/// Losing one delta does not stop a replica from applying later ones.
#[test]
fn a_replica_with_a_gap_above_the_floor_accepts_deltas() {
    let mut a: Causal<Set> = empty(1);
    update(&mut a, |s| s.insert("x"));
    update(&mut a, |s| s.remove("x"));
    let mut b = a.fork(replica(2)).expect("the replica ids are distinct");
    assert_eq!(a.forget([b.context()]), 1);
    let lost = update(&mut a, |s| s.insert("y")).delta;
    let next = update(&mut a, |s| s.insert("z")).delta;
    assert_eq!(b.apply(&next), Ok(()));
    assert_eq!(b.apply(&lost), Ok(()));
    assert_eq!(kernel_state(&a), kernel_state(&b));
}

/// Checks that the tombstone of a removed counter is kept until a concurrent increment from another
/// replica arrives. Otherwise the increment would restore the old total.
#[test]
fn collecting_tombstones_never_restores_a_removed_counter() {
    let mut a: Causal<OrMap<u64, PnCounter>> = empty(1);
    let mut b: Causal<OrMap<u64, PnCounter>> = empty(2);
    update(&mut b, |m| m.entry(&0).add(5));
    a.merge(&b).expect("the replica ids are distinct");
    update(&mut a, |m| m.remove(&0));
    for key in 1..=MAX_TOMBSTONES as u64 + 10 {
        update(&mut a, |m| m.entry(&key).add(1));
        update(&mut a, |m| m.remove(&key));
    }
    // Tombstones for `a`'s own increments were collected, but not the one for `b`'s increment.
    assert_eq!(a.delta_since(&Context::new()).err(), Some(MissingEvents));
    let on_the_way = update(&mut b, |m| m.entry(&0).add(1)).delta;
    let value = |at: &Causal<OrMap<u64, PnCounter>>| at.view().get(&0).map(|c| c.value());
    assert_eq!(value(&merged(&a, &b)), Some(1));
    let mut by_delta = copy(&a);
    assert_eq!(by_delta.apply(&on_the_way), Ok(()));
    assert_eq!(value(&by_delta), Some(1));
}

#[test]
fn collecting_a_counter_removal_waits_for_all_replicas_and_their_increments() {
    let mut a: Causal<PnCounter> = empty(1);
    let mut b: Causal<PnCounter> = empty(2);
    update(&mut b, |n| n.add(5));
    a.merge(&b).expect("the replica ids are distinct");
    update(&mut a, |n| n.reset());
    let on_the_way = update(&mut b, |n| n.add(1)).delta;
    assert_eq!(
        a.forget([b.context()]),
        0,
        "the other replica has not seen the removal"
    );
    b.merge(&a).expect("the replica ids are distinct");
    assert_eq!(
        a.forget([b.context()]),
        0,
        "an increment concurrent with the removal is still missing"
    );
    assert_eq!(a.apply(&on_the_way), Ok(()));
    assert_eq!(a.view().value(), 1);
    assert_eq!(a.forget([b.context()]), 1);
    update(&mut b, |n| n.add(2));
    a.merge(&b).expect("the replica ids are distinct");
    assert_eq!((a.view().value(), b.view().value()), (3, 3));
    assert_eq!(kernel_state(&a), kernel_state(&b));
}

#[test]
fn a_transaction_with_every_operation_yields_one_delta() {
    fn shape<T: Crdt>() -> String {
        let mut out = String::new();
        T::shape(&mut out);
        out
    }
    assert_eq!(
        shape::<OrMap<String, OrMap<u8, Set>>>(),
        "or_map<str,or_map<u8,or_set<str>>>"
    );
    let mut a: Causal<OrMap<String, OrMap<u8, Set>>> = empty(1);
    let mut b = empty(2);
    let done = update(&mut a, |m| {
        for key in 0..10u8 {
            m.entry("k").entry(&key).insert("x");
            m.entry("l").entry(&key).insert("y");
        }
        m.remove("k");
    });
    assert_eq!(b.apply(&done.delta), Ok(()));
    assert_eq!(kernel_state(&a), kernel_state(&b));
    assert_eq!(b.view().keys().collect::<Vec<_>>(), ["l"]);
}

/// A removal only covers the entries and tombstones that its author still had. If the author had
/// already collected an earlier removal's tombstone, a replica that missed the earlier removal must
/// reject the later one, even when a third replica forwards it.
#[test]
fn a_delta_carries_its_senders_floor() {
    type Counts = OrMap<String, PnCounter>;
    let mut a = empty::<Counts>(1);
    update(&mut a, |m| m.entry("c").add(1));
    let (mut b, mut c) = (
        a.fork(replica(2)).expect("the replica ids are distinct"),
        a.fork(replica(3)).expect("the replica ids are distinct"),
    );
    // `a` removes the key "c". Once `b` has seen the removal, `a` collects the tombstone, although
    // replica `c` has not seen it.
    update(&mut a, |m| m.remove("c"));
    b.merge(&a).expect("the replica ids are distinct");
    assert_eq!(a.forget([b.context()]), 1);
    // `a` clears the map. The new tombstone does not cover the key "c", which is already gone. `b`
    // receives the tombstone and then writes.
    update(&mut a, |m| m.entry("a").add(1));
    update(&mut a, |m| m.clear());
    let delta = a
        .delta_since(b.context())
        .expect("b is not behind the floor");
    b.apply(&delta).expect("b has the rest");
    let passed_on = update(&mut b, |m| m.entry("a").add(7)).delta;
    // Replica `c` must reject the delta, because it missed the removal of the key "c". Applying
    // only the `clear` would leave that key live.
    assert_eq!(c.apply(&passed_on), Err(MissingEvents.into()));
    c.merge(&b).expect("the replica ids are distinct");
    assert_eq!(c.view().get("c").map(|n| n.value()), None);
    assert_eq!(c.view().get("a").map(|n| n.value()), Some(7));
}

/// A replica that collects a reset too early sees the old total again after a concurrent increment.
/// That must not spread to replicas that still have the tombstone.
#[test]
fn a_reset_collected_too_early_is_not_undone_on_other_replicas() {
    let mut counting = empty::<PnCounter>(1);
    update(&mut counting, |c| c.add(5));
    let mut resetting = counting
        .fork(replica(2))
        .expect("the replica ids are distinct");
    update(&mut resetting, |c| c.reset());
    let mut forgetful = resetting
        .fork(replica(3))
        .expect("the replica ids are distinct");
    assert_eq!(
        forgetful.forget([resetting.context()]),
        1,
        "no other replica has to be waited for"
    );
    update(&mut counting, |c| c.add(2));
    forgetful
        .merge(&counting)
        .expect("the replica ids are distinct");
    for source in [&counting, &forgetful] {
        let both = merged(&resetting, source);
        assert_eq!(both.view().value(), 2);
    }
}

#[test]
fn writing_bytes_in_parts_equals_writing_them_at_once() {
    let id = replica(1);
    let mut whole = Causal::<CountedRegister<Vec<u8>>>::new(id);
    let mut parts = Causal::<CountedRegister<Vec<u8>>>::new(id);
    for len in [0, 1, 127, 128, 100_000] {
        let bytes = vec![b'x'; len];
        whole.update_at(NOW, |r| r.set(&bytes)).unwrap();
        let (one, two) = bytes.split_at(len / 3);
        parts
            .update_at(NOW, |r| r.set_parts(&[one, &[], two]))
            .unwrap();
        assert_eq!(parts.view().get(), Ok(Some(bytes)));
        let encoded = |r: &Causal<CountedRegister<Vec<u8>>>| {
            r.view().register().encoded().map(<[u8]>::to_vec)
        };
        assert_eq!(encoded(&whole), encoded(&parts));
    }
}
