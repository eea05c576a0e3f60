//! Counts how often a write searches the tree of keys from its root.

use crdt_core::{LwwMap, LwwRegister, Name, PnCounter};
use dd_gossip::{Transaction, UpdateError};

use crate::memory_pressure::{DAY, SECOND, cluster, run, set, wall};
use crate::support::net::Net;

type Text = LwwRegister<Vec<u8>>;
type Fields = LwwMap<u64, u64>;
/// A function that writes to a key in a transaction. Its last argument is the wall-clock time.
type Write = fn(&mut Transaction<'_>, &[u8], u64);

/// Named writes that don't give their key a deadline.
const PLAIN_WRITES: [(&str, Write); 3] = [
    ("set", |tx, key, _| {
        tx.edit::<Text>(key).set(b"value");
        tx.begin_life(key, None);
    }),
    ("read and add", |tx, key, _| {
        assert!(tx.values().view::<PnCounter>(key).value() >= 0);
        tx.edit::<PnCounter>(key).add(1);
    }),
    ("fill a large map", |tx, key, wall| {
        let mut fields = tx.edit::<Fields>(key);
        (0..50).for_each(|field| fields.insert(&field, &wall));
    }),
];

const EXPIRY_WRITES: [(&str, Write); 5] = [
    ("set with a TTL", |tx, key, wall| {
        tx.edit::<Text>(key).set(b"value");
        tx.begin_life(key, Some(wall + DAY));
    }),
    ("keep the TTL", |tx, key, _| {
        tx.edit::<Text>(key).set(b"other");
    }),
    ("extend", |tx, key, wall| {
        assert!(tx.expire_at(key, Some(wall + 2 * DAY)));
    }),
    ("delete", |tx, key, _| assert!(tx.delete(key))),
    ("set again", PLAIN_WRITES[0].1),
];

/// Starts a single node that has several blocks of keys with deadlines.
fn node_with_deadlines() -> Net {
    let mut net = cluster(&["a"]);
    for n in 0..200 {
        set(&mut net, "a", &format!("key{n:03}"), 1, Some(DAY));
    }
    net
}

/// Returns the number of tree searches that `write` takes, when it follows a write to an unrelated
/// key.
fn searches(net: &mut Net, write: impl FnOnce(&mut Net)) -> usize {
    set(net, "a", "elsewhere", 1, None);
    let before = net["a"].state().finger().searches();
    write(net);
    net["a"].state().finger().searches() - before
}

#[test]
fn a_write_searches_once_for_its_key() {
    let mut net = node_with_deadlines();
    // The new keys are before, between and after the existing ones.
    for prefix in ["a", "key100", "z"] {
        for (name, write) in PLAIN_WRITES.into_iter().chain(PLAIN_WRITES) {
            let key = format!("{prefix} {name}");
            let write = |net: &mut Net| run(net, "a", |tx, wall| write(tx, key.as_bytes(), wall));
            assert_eq!(searches(&mut net, write), 1, "{key}");
        }
        for (name, write) in EXPIRY_WRITES {
            let key = format!("{prefix} session");
            let write = |net: &mut Net| run(net, "a", |tx, wall| write(tx, key.as_bytes(), wall));
            assert_eq!(searches(&mut net, write), 1, "{key}: {name}");
        }
    }
}

#[test]
fn an_update_searches_once_for_its_key() {
    let mut net = node_with_deadlines();
    for key in ["new", "new", "key100"] {
        let update = |net: &mut Net| {
            let (now, wall) = (net.now, wall(net));
            let updated =
                net["a"].update::<Text, _, UpdateError>(now, wall, key.as_bytes(), |text| {
                    text.set(b"value");
                    Ok(())
                });
            assert_eq!(updated, Ok(()));
        };
        assert_eq!(searches(&mut net, update), 1, "{key}");
    }
}

#[test]
fn a_batch_searches_again_only_for_keys_with_a_deadline() {
    let mut net = node_with_deadlines();
    let with_ttl = [(EXPIRY_WRITES[0], 2)];
    for ((name, write), per_key) in PLAIN_WRITES
        .map(|write| (write, 1))
        .into_iter()
        .chain(with_ttl)
    {
        let keys: Vec<String> = (0..8).map(|n| format!("key{n:02}0 {name} {n}")).collect();
        let batch = |net: &mut Net| {
            run(net, "a", |tx, wall| {
                keys.iter().for_each(|key| write(tx, key.as_bytes(), wall));
            });
        };
        assert_eq!(searches(&mut net, batch), per_key * keys.len(), "{name}");
    }
}

#[test]
fn a_second_shape_is_noticed_in_small_and_large_keys() {
    let mut net = node_with_deadlines();
    for (name, write) in [PLAIN_WRITES[0], PLAIN_WRITES[2], EXPIRY_WRITES[0]] {
        run(&mut net, "a", |tx, wall| write(tx, name.as_bytes(), wall));
        assert!(net["a"].take_conflicts().is_empty(), "{name}");
        run(&mut net, "a", |tx, _| {
            tx.edit::<PnCounter>(name.as_bytes()).add(1)
        });
        assert_eq!(net["a"].take_conflicts(), [Name::from(name)].into());
    }
}

#[test]
fn a_new_life_clears_a_deadline_after_an_edit_that_saw_none() {
    let mut net = node_with_deadlines();
    run(&mut net, "a", |tx, wall| {
        tx.edit::<Text>(b"key").set(b"value");
        assert!(tx.expire_at(b"key", Some(wall + SECOND)));
        tx.begin_life(b"key", None);
        assert_eq!(tx.values().deadline(b"key"), None);

        // Edit a key without a deadline first. That must not keep `begin_life` from clearing the
        // deadline of a different key.
        tx.edit::<Text>(b"plain").set(b"value");
        tx.begin_life(b"key100", None);
        assert_eq!(tx.values().deadline(b"key100"), None);
    });
}
