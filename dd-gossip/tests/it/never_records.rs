//! The cap on "never" records that are only written in case of a deadline that we have not seen.

use crdt_core::LwwRegister;

use crate::memory_pressure::{SECOND, THREE, adjust, cluster, isolate, run, set};
use crate::support::net::Net;

const LIMIT: u64 = 500_000;

/// Replaces a value as a plain Redis `SET` does.
fn replace(net: &mut Net, name: &str, key: &str) {
    run(net, name, |tx, _| {
        let key = key.as_bytes();
        tx.edit::<LwwRegister<Vec<u8>>>(key).set(&vec![8_u8; 100]);
        tx.begin_endless_life(key);
    });
}

/// Fills 65 % of the limit with keys that have no TTL, in a store that has had one. Then isolates
/// c. Returns the number of keys.
fn filled_without_c() -> (Net, usize) {
    let (mut net, mut keys) = (cluster(&THREE), 0);
    adjust(&mut net, "a", |it| {
        it.max_never_bytes = Some(LIMIT / 100 * 5)
    });
    while net["a"].data_bytes() < LIMIT * 65 / 100 {
        set(&mut net, "a", &format!("user:{keys}"), 100, None);
        keys += 1;
    }
    set(&mut net, "a", "lock", 1, Some(SECOND));
    net.run_millis(20 * SECOND);
    isolate(&mut net, "c");
    (net, keys)
}

#[test]
fn overwrites_do_not_fill_the_store_while_a_member_is_down() {
    let ways: [fn(&mut Net, &str); 2] = [
        |net, key| replace(net, "a", key),
        |net, key| set(net, "a", key, 100, None),
    ];
    for overwrite in ways {
        let (mut net, keys) = filled_without_c();
        (0..keys).for_each(|n| overwrite(&mut net, &format!("user:{n}")));
        net.run_millis(10 * SECOND);
        for name in ["a", "b"] {
            let percent = net[name].data_bytes() * 100 / LIMIT;
            assert!((68..75).contains(&percent), "{name} is at {percent} %");
        }
    }
}

#[test]
fn a_write_that_clears_a_record_writes_never_beyond_the_cap() {
    let (mut net, keys) = filled_without_c();
    net.connect_all();
    set(&mut net, "a", "visible", 100, Some(60 * SECOND));
    set(&mut net, "a", "expired", 100, Some(2 * SECOND));
    net.run_millis(SECOND);
    isolate(&mut net, "c");
    run(&mut net, "c", |tx, wall| {
        for key in [b"visible", b"expired"] {
            assert!(tx.expire_at(key, Some(wall + 90 * SECOND)));
        }
    });
    net.run_millis(2 * SECOND);
    (0..keys).for_each(|n| replace(&mut net, "a", &format!("user:{n}")));
    replace(&mut net, "a", "visible");
    replace(&mut net, "a", "expired");
    net.connect_all();
    net.converge();
    for key in [b"visible", b"expired"] {
        assert!(!net["c"].shapes(key).is_empty(), "{key:?} has expired");
    }
    // The records have been collected, so that there is room for new ones.
    let before = net["a"].data_bytes();
    replace(&mut net, "a", "user:0");
    assert!(net["a"].data_bytes() > before + 50);
}
