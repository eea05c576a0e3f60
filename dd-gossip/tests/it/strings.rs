//! Replacing a string in one step has the same effect as an edit followed by the start of a life.

use crdt_core::{CountedRegister, OrSet};
use dd_gossip::{Transaction, UpdateError};

use crate::memory_pressure::{SECOND, THREE, adjust, cluster, isolate, run, wall};
use crate::support::net::Net;
use crate::support::{Rng, assert_invariants};

type Text = CountedRegister<Vec<u8>>;

/// Runs a random command on one of two keys. Returns whether it replaced a string in one step.
fn command(tx: &mut Transaction<'_>, wall: u64, rng: &mut Rng, is_fast: bool) -> bool {
    let key: &[u8] = [&b"short"[..], b"a key that is not stored inline"][rng.below(2)];
    let deadline = [None, None, Some(wall + 300), Some(wall + 90 * SECOND)][rng.below(4)];
    match rng.below(16) {
        0 => drop(tx.delete(key)),
        1 => drop(tx.expire_at(key, deadline)),
        2 => tx.edit::<Text>(key).add(1),
        3 if rng.below(4) == 0 => drop(tx.edit::<OrSet<u8>>(key).insert(&1)),
        _ => {
            let len = [0, 100, 100, 4000, 9000][rng.below(5)];
            let (value, is_endless) = (rng.bytes(len), rng.below(2) == 0);
            if is_fast && tx.try_replace_string(key, &[&value], deadline, is_endless) {
                return true;
            }
            tx.edit::<Text>(key).set_parts(&[&value]);
            match deadline {
                None if is_endless => tx.begin_endless_life(key),
                _ => tx.begin_life(key, deadline),
            }
        }
    }
    false
}

/// Connects all replicas anew. They exchange their features, and so push event logs.
fn reconnect(net: &mut Net) {
    for name in THREE {
        net[name].advertise_app_feature();
        isolate(net, name);
    }
    net.connect_all();
}

/// Takes a random step, and returns the number of strings that were replaced in one step.
fn step(net: &mut Net, seed: u64, is_fast: bool) -> usize {
    let (mut rng, mut replaced) = (Rng(seed), 0);
    let name = THREE[rng.below(5) / 2];
    match rng.below(20) {
        0 => isolate(net, name),
        1 | 2 => reconnect(net),
        3..=8 => net.run_millis([5, 400, 400, 4 * SECOND][rng.below(4)]),
        9 => {
            let (now, wall) = (net.now, wall(net));
            let failed = net[name].update_keys(now, wall, |tx| {
                command(tx, wall, &mut rng, is_fast);
                Err::<(), _>(UpdateError::ReadOnly)
            });
            assert!(failed.is_err());
        }
        _ => run(net, name, |tx, wall| {
            for _ in 0..=rng.below(3) {
                replaced += usize::from(command(tx, wall, &mut rng, is_fast));
                assert_eq!(tx.values().len(), tx.values().page(b"", None, 9).len());
            }
        }),
    }
    replaced
}

#[test]
fn replacing_a_string_in_one_step_creates_the_same_events() {
    let mut replaced = 0;
    for seed in 1..=12 {
        let [mut fast, mut general] = [(); 2].map(|()| cluster(&THREE));
        for net in [&mut fast, &mut general] {
            reconnect(net);
            adjust(net, "a", |it| it.max_never_bytes = Some(seed % 3 * 40));
        }
        let mut rng = Rng(seed);
        for _ in 0..100 {
            let step_seed = rng.next();
            replaced += step(&mut fast, step_seed, true);
            step(&mut general, step_seed, false);
            for name in THREE {
                assert!(fast[name].state() == general[name].state(), "{seed} {name}");
                let indexes = |net: &mut Net| {
                    let ended = net[name].ended_keys().count();
                    (
                        net[name].status().fingerprint,
                        net[name].expiring_key_count(),
                        ended,
                    )
                };
                assert_eq!(indexes(&mut fast), indexes(&mut general), "{seed} {name}");
                assert_invariants(&mut fast[name]);
            }
        }
        reconnect(&mut fast);
        fast.converge();
    }
    assert!(replaced > 100, "{replaced}");
}
