//! Tests for atomic groups: how multi-key transactions are recorded, stored, sent and collected.

use crdt_core::kernel::codec::{Reader, Writer};
use crdt_core::kernel::{
    AtomicGroup, Comparison, Dot, DotStore, EditError, MAX_ATOMIC_GROUP_PATHS, Transaction, Unit,
    UnitBuilder, Value,
};
use crdt_core::{Context, Limits, Name, Path, Timestamp};

use crate::support::catching_up::commit;
use crate::support::replica;

pub(crate) fn path(names: &[&str]) -> Path {
    names.iter().map(|name| Name::from(*name)).collect()
}

pub(crate) fn transact(
    store: &mut DotStore,
    origin: u64,
    update: impl FnOnce(&mut Transaction<'_>) -> Result<(), EditError>,
) -> Result<(), EditError> {
    let (clock, limits) = (Timestamp::ZERO, Limits::default());
    store
        .transact(replica(origin), clock, limits, update)
        .map(drop)
}

/// Adds a dot at each of `paths` in a single atomic transaction.
pub(crate) fn add_at(store: &mut DotStore, origin: u64, paths: &[&[&str]]) {
    let add = |tx: &mut Transaction<'_>| {
        tx.make_atomic();
        paths
            .iter()
            .for_each(|names| tx.at(&path(names)).add(Value::Unit));
        Ok(())
    };
    transact(store, origin, add).expect("within the limits");
}

fn atomic_groups(store: &DotStore) -> Vec<AtomicGroup> {
    store.atomic_groups().cloned().collect()
}

fn group(origin: u64, (first, last): (u64, u64), paths: &[&[&str]]) -> AtomicGroup {
    AtomicGroup {
        replica: replica(origin),
        first,
        last,
        paths: paths.iter().map(|names| path(names)).collect(),
    }
}

/// Builds a unit with the atomic groups that `peer` is missing, and its missing events at `paths`.
pub(crate) fn all_for(store: &DotStore, peer: &Context, paths: &[&[&str]]) -> Unit {
    let mut unit = UnitBuilder::new(store, peer);
    store
        .atomic_groups_missing_from(peer)
        .for_each(|group| unit.group(group));
    paths.iter().for_each(|names| {
        unit.piece(&path(names));
    });
    unit.finish()
}

#[test]
fn a_transaction_at_several_paths_creates_an_atomic_group() {
    let mut store = DotStore::new();
    add_at(&mut store, 1, &[&["k", "x"], &["k", "x"]]);
    assert_eq!(
        atomic_groups(&store),
        [],
        "changes to a single path are always atomic"
    );
    add_at(&mut store, 1, &[]);
    let mut one_key = DotStore::new();
    add_at(&mut one_key, 1, &[&["k", "x"], &["k", "y"]]);
    assert_eq!(
        atomic_groups(&one_key),
        [group(1, (1, 2), &[&["k", "x"], &["k", "y"]])]
    );
    let anew = |tx: &mut Transaction<'_>| {
        tx.make_atomic();
        assert!(tx.at(&path(&["k"])).remove());
        tx.at(&path(&["k", "x"])).add(Value::Unit);
        Ok(())
    };
    transact(&mut one_key, 1, anew).unwrap();
    assert_eq!(atomic_groups(&one_key)[1], group(1, (3, 4), &[&["k"]]));
    add_at(&mut store, 1, &[&["l", "x"], &["k", "x"], &["k", "x"]]);
    let expected = group(1, (3, 5), &[&["k", "x"], &["l", "x"]]);
    assert_eq!(atomic_groups(&store), std::slice::from_ref(&expected));
    // The path of a removal subsumes the paths below it.
    let remove = |tx: &mut Transaction<'_>| {
        tx.make_atomic();
        tx.at(&path(&["k", "y"])).add(Value::Unit);
        assert!(tx.at(&path(&["k"])).remove());
        tx.at(&path(&["m"])).add(Value::Unit);
        assert_eq!(tx.events(), 3);
        Ok(())
    };
    transact(&mut store, 1, remove).unwrap();
    let second = group(1, (6, 8), &[&["k"], &["m"]]);
    assert_eq!(atomic_groups(&store), [expected, second]);
}

#[test]
fn non_atomic_and_failed_transactions_create_no_atomic_group() {
    let mut store = DotStore::new();
    let add = |tx: &mut Transaction<'_>| {
        for key in ["k", "l"] {
            tx.at(&path(&[key])).add(Value::Unit);
        }
        Ok(())
    };
    transact(&mut store, 1, add).unwrap();
    let before = store.clone();
    let failed = transact(&mut store, 1, |tx| {
        tx.make_atomic();
        add(tx)?;
        Err(EditError::Exhausted)
    });
    assert_eq!(failed, Err(EditError::Exhausted));
    assert_eq!(store, before);
    assert_eq!(atomic_groups(&store), []);
}

#[test]
fn an_atomic_group_with_many_paths_lists_their_ancestors() {
    let many: Vec<String> = (0..MAX_ATOMIC_GROUP_PATHS).map(|n| n.to_string()).collect();
    let mut store = DotStore::new();
    let mut paths: Vec<Vec<&str>> = many.iter().map(|n| vec!["k", "set", n]).collect();
    paths.pop();
    paths.push(vec!["l", "set", "x"]);
    let all: Vec<&[&str]> = paths.iter().map(|path| &path[..]).collect();
    add_at(&mut store, 1, &all);
    assert_eq!(atomic_groups(&store)[0].paths.len(), MAX_ATOMIC_GROUP_PATHS);
    paths.push(vec!["l", "set", "y"]);
    let all: Vec<&[&str]> = paths.iter().map(|path| &path[..]).collect();
    add_at(&mut store, 2, &all);
    let events = (1, MAX_ATOMIC_GROUP_PATHS as u64 + 1);
    let expected = group(2, events, &[&["k", "set"], &["l", "set"]]);
    assert_eq!(atomic_groups(&store)[1], expected);
}

#[test]
fn a_transaction_over_too_many_keys_is_rejected() {
    let many: Vec<String> = (0..=MAX_ATOMIC_GROUP_PATHS)
        .map(|n| n.to_string())
        .collect();
    let mut store = DotStore::new();
    let mut add = |keys: &[String]| {
        transact(&mut store, 1, |tx| {
            tx.make_atomic();
            keys.iter()
                .for_each(|key| tx.at(&path(&[key, "x"])).add(Value::Unit));
            Ok(())
        })
    };
    let (count, max) = (MAX_ATOMIC_GROUP_PATHS + 1, MAX_ATOMIC_GROUP_PATHS);
    assert_eq!(add(&many), Err(EditError::TooManyKeys { count, max }));
    assert_eq!(add(&many[1..]), Ok(()));
    assert_eq!(store.context().max(replica(1)), max as u64);
    assert_eq!(atomic_groups(&store)[0].paths.len(), max);
}

#[test]
fn an_atomic_group_does_not_mark_its_events_as_seen() {
    let (mut a, mut b) = (DotStore::new(), DotStore::new());
    add_at(&mut a, 1, &[&["k"], &["l"]]);
    let half = all_for(&a, &Context::new(), &[&["k"]]);
    assert_eq!(half.atomic_groups.len(), 1);
    b.apply(&half, &mut ());
    assert!(b.context().contains(Dot::new(replica(1), 1)));
    assert!(!b.context().contains(Dot::new(replica(1), 2)));
    assert_eq!(b.collect_atomic_groups(|_| true), 0, "an event is missing");
    assert_eq!(atomic_groups(&b), atomic_groups(&a));
    // Once all its events have arrived, the group can be collected, and it is not stored again.
    b.apply(&all_for(&a, b.context(), &[&["l"]]), &mut ());
    assert_eq!(b.collect_atomic_groups(|_| false), 0);
    assert_eq!(b.collect_atomic_groups(|_| true), 1);
    assert_eq!(b.floor().get(replica(1)), 2);
    assert!(b.is_behind_floor(&half.dots().collect()));
    b.apply(&half, &mut ());
    assert_eq!(atomic_groups(&b), []);
    let mut comparison = Comparison::default();
    a.compare(&Context::new())
        .for_each(|part| comparison.stage(part));
    commit(&mut b, &comparison, &a, &mut ());
    assert_eq!(atomic_groups(&b), []);
}

#[test]
fn reconciliation_and_join_transfer_atomic_groups() {
    let mut a = DotStore::new();
    add_at(&mut a, 1, &[&["k"], &["l"]]);
    let mut b = DotStore::new();
    let mut comparison = Comparison::default();
    a.compare(b.context())
        .for_each(|part| comparison.stage(part));
    commit(&mut b, &comparison, &a, &mut ());
    assert_eq!(b, a);
    let mut c = DotStore::new();
    c.join(&a);
    assert_eq!(c, a);
}

#[test]
fn finds_the_atomic_groups_that_a_peer_is_missing() {
    let mut store = DotStore::new();
    for _ in 0..3 {
        add_at(&mut store, 1, &[&["k"], &["l"]]);
    }
    add_at(&mut store, 2, &[&["k"], &["l"]]);
    let lacked = |peer: &[(u64, u64, u64)]| -> Vec<(u64, u64)> {
        let mut context = Context::new();
        for (origin, first, last) in peer {
            context.insert_range(replica(*origin), *first, *last);
        }
        let atomic_groups = store.atomic_groups_missing_from(&context);
        atomic_groups.map(|l| (l.replica.node(), l.last)).collect()
    };
    let all = [(1, 2), (1, 4), (1, 6), (2, 2)].map(|(n, last)| (replica(n).node(), last));
    assert_eq!(lacked(&[]), all);
    assert_eq!(lacked(&[(1, 1, 2)]), all[1..]);
    assert_eq!(lacked(&[(1, 1, 3)]), all[1..]);
    assert_eq!(
        lacked(&[(1, 1, 1), (1, 3, 4), (1, 6, 6), (2, 1, 1)]),
        [all[0], all[2], all[3]]
    );
    assert_eq!(lacked(&[(1, 1, 6), (2, 2, 9)]), [all[3]]);
    assert_eq!(lacked(&[(1, 1, 6), (2, 1, 2)]), []);
    let group = group(1, (3, 5), &[&["k"], &["l"]]);
    let of = |ranges: &[(u64, u64)]| {
        let mut context = Context::new();
        for (first, last) in ranges {
            context.insert_range(replica(1), *first, *last);
        }
        context
    };
    assert!(group.is_in(&of(&[(3, 5)])) && !group.is_in(&of(&[(1, 4)])));
    assert!(group.is_news(&of(&[(5, 9)]), &of(&[(1, 4)])));
    assert!(!group.is_news(&of(&[(1, 2), (6, 9)]), &of(&[])));
    assert!(!group.is_news(&of(&[(3, 3)]), &of(&[(3, 3)])));
}

#[test]
fn a_saved_store_keeps_its_atomic_groups() {
    let mut store = DotStore::new();
    add_at(&mut store, 1, &[&["k", "x"], &["l", "x"]]);
    let mut w = Writer::new();
    store.encode_whole(&mut w);
    let bytes = w.finish();
    let mut r = Reader::new(&bytes);
    let (context, floor) = (store.context().clone(), store.floor().clone());
    let loaded = DotStore::decode_whole(&mut r, &Limits::default(), context, floor);
    assert_eq!(loaded, Ok(store));
}

#[test]
fn golden_bytes_of_an_atomic_group() {
    let mut store = DotStore::new();
    add_at(&mut store, 1, &[&["k", "x"], &["l", "x"], &["l", "y"]]);
    let mut w = Writer::new();
    let unit = all_for(
        &store,
        &Context::new(),
        &[&["k", "x"], &["l", "x"], &["l", "y"]],
    );
    unit.encode(&mut w);
    let hex: String = w.finish().iter().map(|b| format!("{b:02x}")).collect();
    assert_eq!(
        hex,
        "01000000000000000100000000000000010101000602030002026b02780002026c0001010279030002026b0278010003000002026c00010002000101027901000200"
    );
}
