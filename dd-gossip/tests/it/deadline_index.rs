//! Compares the deadline index with the stored expiry records during random histories.

use std::ops::Bound;

use crdt_core::{Name, OrSet, PnCounter};
use dd_gossip::{Database, Replica, Transaction, UpdateError};

use crate::memory_pressure::{DAY, SECOND, THREE, cluster, isolate, run, set, wall};
use crate::support::Rng;

const KEYS: [&str; 5] = [
    "a",
    "b",
    "\x01db00:c",
    "\x01db00:d",
    "a name that is too long to be inline",
];

/// Makes a random change to a random key.
fn change(tx: &mut Transaction<'_>, wall: u64, rng: &mut Rng) {
    let key = KEYS[rng.below(KEYS.len())].as_bytes();
    // Some deadlines have already passed. None equals a time at which the test checks the index.
    let deadline = wall - 295 + 100 * rng.below(40) as u64;
    match rng.below(9) {
        0 => tx.edit::<PnCounter>(key).add(1),
        1 => _ = tx.edit::<OrSet<u64>>(key).remove(&0),
        2 | 3 => {
            // A set of 80 elements is too large to be stored inline with its key.
            let elements = [1, 80][rng.below(2)];
            let mut set = tx.edit::<OrSet<u64>>(key);
            (0..elements).for_each(|element| _ = set.insert(&element));
            tx.begin_life(key, (rng.below(4) > 0).then_some(deadline));
        }
        4 | 5 => _ = tx.expire_at(key, Some(deadline)),
        6 => _ = tx.expire_at(key, None),
        7 => _ = tx.delete(key),
        _ => {
            let failed = tx.attempt(|tx| {
                change(tx, wall, rng);
                change(tx, wall, rng);
                Err::<(), _>(UpdateError::ReadOnly)
            });
            assert_eq!(failed, Err(UpdateError::ReadOnly));
        }
    }
}

fn assert_index_matches(replica: &Replica, wall: u64, case: &str) {
    let values = replica.values(wall);
    assert_eq!(
        values.len(),
        values.keys(Bound::Unbounded).count(),
        "{case}"
    );
    let deadlines = KEYS.map(|key| values.deadline(key.as_bytes()));
    assert_eq!(
        KEYS.map(|key| replica.deadline(key.as_bytes())),
        deadlines,
        "{case}"
    );
    let expiring = deadlines.iter().flatten().count();
    assert_eq!(replica.expiring_key_count(), expiring, "{case}");
    let in_database = |key: &&[u8]| Database::split(key).is_some();
    let keys: Vec<&[u8]> = values.keys(Bound::Unbounded).filter(in_database).collect();
    assert_eq!(values.len_in(Database::ZERO), keys.len(), "{case}");
    let with_deadline = keys.iter().filter_map(|key| values.deadline(key)).count();
    assert_eq!(
        replica.expiring_key_count_in(Database::ZERO),
        with_deadline,
        "{case}"
    );
    assert!(replica.can_evict() || expiring == 0, "{case}");
}

mod slow {
    use super::*;

    #[test]
    fn the_index_follows_concurrent_and_rolled_back_changes() {
        for seed in 0..4 {
            let (mut net, mut rng) = (cluster(&THREE), Rng(seed));
            set(&mut net, "a", "first", 1, Some(SECOND));
            net.run_millis(30 * SECOND);
            let empty = net["a"].data_bytes();
            for name in THREE {
                let now = net.now;
                net[name].set_eviction(now, vec![Name::from("")], 10_000_000);
            }
            for step in 0..200 {
                let name = THREE[rng.below(THREE.len())];
                match rng.below(20) {
                    0 => isolate(&mut net, name),
                    1 => {
                        THREE.iter().for_each(|name| isolate(&mut net, name));
                        net.connect_all();
                    }
                    2..6 => net.run_millis(100 * rng.below(10) as u64),
                    _ => run(&mut net, name, |tx, wall| {
                        (0..=rng.below(3)).for_each(|_| change(tx, wall, &mut rng));
                        let values = tx.values();
                        assert_eq!(values.len(), values.keys(Bound::Unbounded).count());
                    }),
                }
                for name in THREE {
                    let case = format!("seed {seed}, step {step}, node {name}");
                    assert_index_matches(&net[name], wall(&net), &case);
                }
            }
            THREE.iter().for_each(|name| isolate(&mut net, name));
            net.connect_all();
            net.converge();
            // Give each key a distant deadline and delete it, so that a leaked index entry would still
            // be there at the end.
            run(&mut net, "a", |tx, wall| {
                for key in KEYS.map(str::as_bytes) {
                    tx.expire_at(key, Some(wall + DAY));
                    tx.delete(key);
                }
            });
            net.run_millis(120 * SECOND);
            for name in THREE {
                assert_index_matches(&net[name], wall(&net), name);
                assert_eq!(net[name].ended_keys().count(), 0, "{seed} {name}");
                assert!(!net[name].can_evict(), "{seed} {name}");
                let bytes = net[name].data_bytes();
                assert!(bytes < empty + 30, "{seed} {name}: {bytes} after {empty}");
            }
        }
    }
}
