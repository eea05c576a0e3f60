//! Tests values that span multiple tree blocks against a model, using every way to sync.

use std::collections::BTreeSet;

use crdt_core::kernel::codec::Writer;
use crdt_core::kernel::{
    Dot, DotStore, EditError, Entry, EntryRef, NextPart, StoreParts, Transaction, Unit, Value,
};
use crdt_core::limits::MAX_CUT_NAMES;
use crdt_core::{Causal, Limits, MAX_SEQ, Name, OrMap, OrSet, Path, PnCounter, Timestamp};
use proptest::prelude::*;

use crate::support::{copy, empty, kernel_state, property, replica, store_of, update};

type Set = OrSet<Vec<u8>>;

/// Returns the `n`-th test name. Lengths vary, some names share their first eight bytes, and a few
/// are longer than a block.
fn name(n: u16) -> Vec<u8> {
    let text = format!("{:05}", n.wrapping_mul(40_503));
    match n % 7 {
        0 => text.into_bytes(),
        1 => format!("prefix--{text}").into_bytes(),
        2 => text.as_bytes()[..2].to_vec(),
        3 => vec![0; usize::from(n % 20)],
        4 if n % 50 == 4 => [text.as_bytes(), &[7; 3000]].concat(),
        _ => u64::from(n)
            .wrapping_mul(0x9E37_79B9_7F4A_7C15)
            .to_be_bytes()
            .to_vec(),
    }
}

#[derive(Clone, Debug)]
enum Op {
    Insert(u16),
    Remove(u16),
    /// Inserts `STRETCH` names, to fill blocks. `RemoveFrom` removes as many, to empty them.
    InsertFrom(u16),
    RemoveFrom(u16),
}

const STRETCH: u16 = 150;

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let n = || 0..600u16;
    let op = prop_oneof![
        6 => n().prop_map(Op::Insert),
        3 => n().prop_map(Op::Remove),
        2 => n().prop_map(Op::InsertFrom),
        2 => n().prop_map(Op::RemoveFrom),
    ];
    prop::collection::vec(op, 1..60)
}

fn run(set: &mut Causal<Set>, model: &mut BTreeSet<Vec<u8>>, op: &Op) {
    let (from, to, insert) = match *op {
        Op::Insert(n) => (n, n + 1, true),
        Op::Remove(n) => (n, n + 1, false),
        Op::InsertFrom(n) => (n, n + STRETCH, true),
        Op::RemoveFrom(n) => (n, n + STRETCH, false),
    };
    update(set, |edit| {
        for n in from..to {
            let name = name(n);
            if insert {
                assert_eq!(edit.insert(&name), model.insert(name));
            } else {
                assert_eq!(edit.remove(&name), model.remove(&name));
            }
        }
    });
}

fn check(set: &Causal<Set>, model: &BTreeSet<Vec<u8>>) -> Result<(), TestCaseError> {
    let view = set.view();
    prop_assert_eq!(view.len(), model.len());
    prop_assert!(view.iter().eq(model.iter().cloned()));
    for n in 0..600 {
        let name = name(n);
        prop_assert_eq!(view.contains(&name), model.contains(&name));
    }
    let loaded = Causal::<Set>::load(&set.encode(), replica(99)).expect("a valid encoding");
    prop_assert_eq!(kernel_state(&loaded), kernel_state(set));
    prop_assert!(loaded.view().iter().eq(model.iter().cloned()));
    Ok(())
}

#[test]
fn a_large_counter_map_syncs_in_both_directions() {
    type Map = OrMap<u64, PnCounter>;
    let mut a = empty::<Map>(1);
    update(&mut a, |map| {
        (0..1000u64).for_each(|k| map.entry(&k).add(1))
    });
    let mut b = a.fork(replica(2)).expect("the replica ids are distinct");
    update(&mut a, |map| {
        (0..1000u64).step_by(3).for_each(|k| map.entry(&k).add(10))
    });
    update(&mut b, |map| {
        for k in (0..1000u64).step_by(2) {
            map.remove(&k);
        }
    });
    update(&mut b, |map| {
        (1000..1500u64).for_each(|k| map.entry(&k).add(5))
    });
    let mut ba = copy(&b);
    ba.merge(&a).expect("the replica ids are distinct");
    a.merge(&b).expect("the replica ids are distinct");
    assert_eq!(kernel_state(&a), kernel_state(&ba));
    for k in 0..1500 {
        let expected = match k {
            1000.. => Some(5),
            _ if k % 6 == 0 => Some(10), // removed at b, concurrently incremented at a
            _ if k % 2 == 0 => None,
            _ if k % 3 == 0 => Some(11),
            _ => Some(1),
        };
        assert_eq!(a.view().get(&k).map(|c| c.value()), expected, "{k}");
    }
}

/// Checks that entries with the maximum sequence number are stored and read back unchanged.
#[test]
fn the_maximum_sequence_number_fits_in_a_block() {
    let path: Path = [Name::from("k"), Name::from("x")].as_slice().into();
    let entry = |origin, seq| Entry {
        dot: Dot::new(replica(origin), seq),
        value: Value::Unit,
    };
    let entries = [entry(1, MAX_SEQ), entry(2, 1), entry(2, MAX_SEQ)];
    for entries in (1..=3).map(|n| &entries[..n]) {
        let mut store = DotStore::new();
        let unit = Unit {
            adds: vec![(path.clone(), entries.to_vec())],
            ..Unit::default()
        };
        store.apply(&unit, &mut ());
        let place = store.root().get(&path).expect("the path is live");
        assert!(place.entries().eq(entries.iter().map(EntryRef::from)));
    }
}

/// Replaces the only element of a set 600 times, by inserting a new element and removing the old
/// one, so that the set's tree node alternates between one and two children. The test runs once
/// with that node alone in its storage block, and once next to a node with several children.
#[test]
fn keys_can_have_differently_named_children() {
    for beside in [false, true] {
        let mut map = empty::<OrMap<u8, OrSet<u16>>>(1);
        if beside {
            update(&mut map, |map| map.entry(&0).insert(&1));
            update(&mut map, |map| map.entry(&0).insert(&2));
        }
        update(&mut map, |map| map.entry(&7).insert(&0));
        for n in 0..600 {
            update(&mut map, |map| map.entry(&7).insert(&(n + 1)));
            update(&mut map, |map| map.entry(&7).remove(&n));
            let elements: Vec<u16> = map.view().get(&7).into_iter().flatten().collect();
            assert_eq!(elements, [n + 1]);
        }
        assert_eq!(map.view().len(), 1 + usize::from(beside));
    }
}

#[test]
fn a_value_is_visited_in_parts_of_any_size() {
    let mut store = DotStore::new();
    let mut add = |names: &[&str], dots: usize| {
        let path: Vec<Name> = names.iter().map(|name| Name::from(*name)).collect();
        let add = |tx: &mut Transaction<'_>| {
            (0..dots).for_each(|_| tx.at(&path).add(Value::Unit));
            Ok::<_, EditError>(())
        };
        store
            .transact(replica(1), Timestamp::ZERO, Limits::default(), add)
            .unwrap();
    };
    for n in 0..300 {
        add(&["set", "or_set<str>", &format!("{n}")], 1 + n % 3);
    }
    add(&["map", "or_map<str, gset<str>>"], 2);
    add(&["map", "or_map<str, gset<str>>", "a", "b", "c"], 1);
    add(&["map", "or_map<str, gset<str>>", "a", "b"], 1);
    let mut all = Vec::new();
    let root = store.root().as_ref();
    root.visit(&mut Vec::new(), &mut |path, entry| {
        all.push((path.to_vec(), entry.dot));
    });
    assert_eq!(all.len(), 604);
    for many in [1, 2, 7, 64, 603, 604, 10_000] {
        let (mut found, mut after) = (Vec::new(), None::<Path>);
        loop {
            let before = found.len();
            after = root.visit_some(after.as_deref(), many, &mut |path, entry| {
                found.push((path.to_vec(), entry.dot));
            });
            assert!(
                found.len() - before < many + 3,
                "exceeded the limit by more than one node"
            );
            if after.is_none() {
                break;
            }
        }
        assert_eq!(found, all, "{many}");
    }
    for most in [1, 2, 300, 603, 604, 605, 10_000] {
        assert_eq!(root.count_up_to(most), most.min(604));
    }
    // Resume after a path that does not exist.
    let gone = [Name::from("map"), Name::from("z"), Name::from("y")];
    let mut found = 0;
    let end = root.visit_some(Some(&gone), 1_000, &mut |path, _| {
        assert_eq!(path[0].as_bytes(), b"set");
        found += 1;
    });
    assert_eq!((found, end), (600, None));
}

#[test]
fn encoding_in_parts_of_weight_zero_keeps_every_key() {
    let mut set: Causal<crdt_core::OrSet<u8>> = empty(1);
    update(&mut set, |set| (0..3).for_each(|n| _ = set.insert(&n)));
    let store = store_of(&set);
    let mut parts = StoreParts::new(store.context().clone(), store.floor().clone());
    let mut next = Some(NextPart::default());
    while let Some(part) = next {
        let mut w = Writer::new();
        next = store.encode_part(&part, 0, &mut w);
        parts
            .take(&w.finish(), &Limits::default())
            .expect("a valid part");
    }
    assert_eq!(parts.finish(), Ok(store));
}

mod slow {
    use crdt_core::Delta;
    use crdt_core::kernel::MAX_ITEMS;

    use super::*;

    #[test]
    fn a_delta_knows_when_it_is_too_large_to_load() {
        let mut set = empty::<OrSet<u32>>(1);
        update(&mut set, |set| set.insert(&(u32::MAX - 1)));
        let known = set.context().clone();
        // The tombstone takes the place of its element.
        update(&mut set, |set| {
            (0..MAX_ITEMS as u32).for_each(|n| _ = set.insert(&n));
            set.remove(&7);
        });
        let all = |set: &Causal<_>| set.delta_since(&known).expect("nothing is collected");
        assert!(!all(&set).is_too_large());

        update(&mut set, |set| set.insert(&u32::MAX));
        let delta: Delta<OrSet<u32>> = all(&set);
        assert!(delta.is_too_large());
        let error = Delta::<OrSet<u32>>::load(&delta.encode()).expect_err("it is too large");
        assert!(error.to_string().contains("whole value"), "{error}");
        let mut other = empty::<OrSet<u32>>(2);
        assert_eq!(other.merge_encoded(&set.encode()), Ok(()));
        assert_eq!(other.view().len(), MAX_ITEMS + 1);
    }

    #[test]
    fn a_large_set_matches_the_model() {
        property(60, ops(), |ops| {
            let (mut set, mut model) = (empty::<Set>(1), BTreeSet::new());
            for op in &ops {
                let (before, was) = (copy(&set), model.clone());
                run(&mut set, &mut model, op);
                // The update must not affect an earlier copy.
                prop_assert!(before.view().iter().eq(was.iter().cloned()));
                let (added, removed) = (set.view(), before.view());
                prop_assert!(
                    added
                        .difference(&removed)
                        .eq(model.difference(&was).cloned())
                );
                prop_assert!(
                    removed
                        .difference(&added)
                        .eq(was.difference(&model).cloned())
                );
            }
            check(&set, &model)
        });
    }

    #[test]
    fn merging_forks_equals_applying_their_deltas() {
        property(60, (ops(), ops(), ops()), |(common, ours, theirs)| {
            let (mut a, mut model) = (empty::<Set>(1), BTreeSet::new());
            common.iter().for_each(|op| run(&mut a, &mut model, op));
            let mut b = a.fork(replica(2)).expect("the replica ids are distinct");
            let (mut model_b, base) = (model.clone(), a.context().clone());
            ours.iter().for_each(|op| run(&mut a, &mut model, op));
            theirs.iter().for_each(|op| run(&mut b, &mut model_b, op));
            let (mut ab, mut ba) = (copy(&a), copy(&b));
            ab.merge(&b).expect("the replica ids are distinct");
            ba.merge(&a).expect("the replica ids are distinct");
            prop_assert_eq!(kernel_state(&ab), kernel_state(&ba));
            if let Ok(delta) = b.delta_since(&base) {
                let mut by_delta = copy(&a);
                by_delta
                    .apply(&delta)
                    .expect("the receiver has the base state");
                prop_assert_eq!(kernel_state(&by_delta), kernel_state(&ab));
            }
            // The merge contains every element that both sides have, and none that neither has.
            let both: BTreeSet<_> = model.intersection(&model_b).cloned().collect();
            let all: BTreeSet<_> = model.union(&model_b).cloned().collect();
            let merged: BTreeSet<_> = ab.view().iter().collect();
            prop_assert!(merged.is_subset(&all), "no removed element is resurrected");
            let untouched = both.iter().filter(|name| !merged.contains(*name)).count();
            prop_assert_eq!(untouched, 0, "nothing is lost");
            check(&ab, &merged)
        });
    }

    /// Checks a set that 700 replicas write to, which is more than a one-byte origin index could
    /// distinguish.
    #[test]
    fn more_replicas_than_a_block_has_room_for() {
        let mut all = empty::<OrSet<u64>>(0);
        for n in 1..=700u64 {
            let mut one = all.fork(replica(n)).expect("the replica ids are distinct");
            // Each new replica overwrites one of five elements, so the same storage block keeps gaining
            // and losing writers.
            update(&mut one, |set| set.insert(&(n % 5)));
            all.merge(&one).expect("the replica ids are distinct");
            assert_eq!(all.view().len(), n.min(5) as usize);
        }
        let mut concurrent = empty::<OrSet<u64>>(0);
        for n in 1..=700u64 {
            let mut one = empty::<OrSet<u64>>(n);
            update(&mut one, |set| {
                set.insert(&1);
                set.insert(&n);
            });
            concurrent
                .merge(&one)
                .expect("the replica ids are distinct");
        }
        assert_eq!(concurrent.view().len(), 700);
        let loaded =
            Causal::<OrSet<u64>>::load(&concurrent.encode(), replica(9999)).expect("bytes");
        assert_eq!(kernel_state(&loaded), kernel_state(&concurrent));
        update(&mut concurrent, |set| set.remove(&1));
        assert!(
            !concurrent.view().contains(&1),
            "all seven hundred dots of it are gone"
        );
        assert_eq!(concurrent.view().len(), 699);
    }

    /// Checks that two storage blocks with different writers can be merged when one of them becomes
    /// sparse, after about 256 replicas have written to the first block.
    #[test]
    fn blocks_with_different_origins_can_be_merged() {
        for gone in 248..260u64 {
            let mut set = empty::<OrSet<u64>>(0);
            update(&mut set, |set| {
                for n in 0..80u64 {
                    set.insert(&n);
                }
            });
            // Two new replicas concurrently insert the elements at the start of the second storage
            // block.
            let (mut one, mut other) = (
                set.fork(replica(1001))
                    .expect("the replica ids are distinct"),
                set.fork(replica(1002))
                    .expect("the replica ids are distinct"),
            );
            for n in 60..80u64 {
                update(&mut one, |set| set.insert(&n));
                update(&mut other, |set| set.insert(&n));
            }
            set.merge(&one).expect("the replica ids are distinct");
            set.merge(&other).expect("the replica ids are distinct");
            // A series of new replicas each overwrite the same element in the first storage block.
            for n in 1..=gone {
                let mut next = set.fork(replica(n)).expect("the replica ids are distinct");
                update(&mut next, |set| set.insert(&5));
                set = next;
            }
            let mut set = set
                .fork(replica(1003))
                .expect("the replica ids are distinct");
            update(&mut set, |set| {
                for n in 0..58u64 {
                    set.remove(&n);
                }
            });
            let expected: Vec<u64> = (58..80).collect();
            assert!(
                set.view().iter().eq(expected.iter().copied()),
                "after {gone}"
            );
            let loaded =
                Causal::<OrSet<u64>>::load(&set.encode(), replica(9999)).expect("a valid encoding");
            assert_eq!(kernel_state(&loaded), kernel_state(&set));
            update(&mut set, |set| {
                for n in 58..80u64 {
                    assert!(set.remove(&n));
                }
            });
            assert!(set.view().is_empty());
        }
    }

    #[test]
    fn earlier_tombstones_count_towards_the_limit_of_a_standalone_removal() {
        let len = Limits::default().element;
        let mut views = Causal::<OrMap<String, PnCounter>>::new(replica(0));
        let mut fill_and_clear = |id| {
            for n in 0..=MAX_CUT_NAMES / 2 / len {
                let name = format!("{n:0>3}{}", "x".repeat(len - 3));
                assert!(views.update(|views| views.entry(&name).add(1)).is_ok());
            }
            // Under the same id, the tombstone would be collected for its size.
            views = views.fork(replica(id)).expect("the id is new");
            views.update(|views| views.clear()).err()
        };
        assert_eq!(fill_and_clear(1), None);
        let error = fill_and_clear(2);
        assert!(matches!(error, Some(EditError::CounterNamesTooLong { .. })));
    }
}
