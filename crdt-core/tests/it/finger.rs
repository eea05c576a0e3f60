//! Lookups and writes that reuse the position of the previous key.

use std::collections::BTreeSet;

use crdt_core::kernel::{DotStore, EditError, Transaction, Value};
use crdt_core::{Limits, Name, ReplicaId, Timestamp};

/// Enough keys for two levels of inner nodes.
const KEYS: u32 = 6_000;

/// All keys end in the same byte, so that the remembered position is always tried.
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
            // Leave the position at a missing neighbour, which may belong in another block.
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

    // Rolling back insertions removes and merges blocks under the remembered position.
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
