//! Tests that lookups and writes stay correct when the tree reuses the position at which it found
//! the previous key.

use std::collections::BTreeSet;

use crdt_core::kernel::{DotStore, EditError, Transaction, Value};
use crdt_core::{Limits, Name, ReplicaId, Timestamp};

/// Number of keys, which is enough for a B+tree with two levels of inner nodes.
const KEYS: u32 = 6_000;

/// Returns the `n`-th key. The tree only tries the position of the previous key if both keys end in
/// the same byte, so all of these keys do.
fn key(n: u32) -> Name {
    Name::from(format!("{n:05}.").as_str())
}

fn transact(store: &mut DotStore, change: impl FnOnce(&mut Transaction<'_>)) {
    let done = store.transact(
        ReplicaId::new(1, 1),
        Timestamp::ZERO,
        Limits::default(),
        |tx| {
            change(tx);
            Ok::<_, EditError>(())
        },
    );
    assert!(done.is_ok());
}

/// Looks up each of `numbers` after each of its neighbours, and compares with a full search.
fn assert_lookups(store: &DotStore, numbers: impl Iterator<Item = u32>) {
    for n in numbers {
        for other in [n.saturating_sub(1), n + 1, n + 64] {
            for key in [key(other), key(n)] {
                let expected = store.root().children().get(&key);
                assert_eq!(store.key(&key), expected, "{key:?}");
            }
        }
    }
}

#[test]
fn a_stale_position_never_misplaces_a_key() {
    let (mut store, mut model) = (DotStore::new(), BTreeSet::new());
    let ascending = (0..KEYS).step_by(3);
    let descending = (0..KEYS).rev().step_by(3);
    transact(&mut store, |tx| {
        for (turn, n) in ascending
            .chain(descending)
            .chain((1..KEYS).step_by(3))
            .enumerate()
        {
            // Look up a nearby key first, so that the tree remembers its position. That key may be
            // missing, or belong in another block.
            let neighbour = [n.saturating_sub(2), n, n + 2][turn % 3];
            assert_eq!(
                tx.node(&[key(neighbour)]).is_some(),
                model.contains(&neighbour)
            );
            tx.at(&[key(n)]).add(Value::Unit);
            model.insert(n);
        }
        assert!(
            model
                .iter()
                .all(|n| tx.store().root().children().contains(&key(*n)))
        );
    });
    assert_lookups(&store, (0..KEYS).step_by(5));

    // Rolling back insertions removes and merges blocks, which invalidates the position that the
    // tree remembers from its last lookup.
    transact(&mut store, |tx| {
        let before = tx.savepoint();
        (KEYS..KEYS + 500).for_each(|n| tx.at(&[key(n)]).add(Value::Unit));
        tx.go_back(&before);
    });
    assert_lookups(&store, KEYS - 100..KEYS + 500);
    let stored = store
        .root()
        .children()
        .iter()
        .map(|(name, _)| Name::new(name));
    assert!(stored.eq(model.into_iter().map(key)));
}
