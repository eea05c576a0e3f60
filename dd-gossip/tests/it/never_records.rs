//! "Never" records: the cap on those that are only written in case of a deadline that we have not
//! seen, and when they are cleared.

use crdt_core::{LwwRegister, OrSet};
use dd_gossip::UpdateError;

use crate::memory_pressure::{
    SECOND, THREE, adjust, cluster, isolate, press, run, set, stores, wall,
};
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
    assert!(net["a"].data_bytes() > before + 20);
}

/// Starts a cluster that has had a TTL, and in which 200 records are half of the quota.
fn with_quota() -> Net {
    let mut net = cluster(&THREE);
    for name in THREE {
        adjust(&mut net, name, |it| it.max_never_bytes = Some(400 * 32));
    }
    set(&mut net, "a", "lock", 1, Some(SECOND));
    net.run_millis(20 * SECOND);
    net
}

/// Counts the expiry records on c, apart from the one that marks the first use of a TTL.
fn records(net: &mut Net) -> usize {
    let state = net["c"].state();
    let keys = state.root().children().iter();
    keys.filter(|(_, key)| key.children().contains(b"deadline"))
        .count()
        - 1
}

#[test]
fn records_are_only_cleared_beyond_half_of_their_quota() {
    let mut net = with_quota();
    for round in 0..2 {
        let before = net["a"].state().context().len();
        (0..200).for_each(|n| replace(&mut net, "a", &format!("{round}:{n}")));
        net.run_millis(30 * SECOND);
        assert_eq!(records(&mut net), 200);
        assert_eq!(net["a"].state().context().len(), before + 400);

        replace(&mut net, "b", "one more");
        net.run_millis(30 * SECOND);
        assert_eq!(records(&mut net), 0);
        // Only one member has cleared them.
        assert_eq!(net["a"].state().context().len(), before + 3 * 201);
    }
}

#[test]
fn a_node_that_needs_the_room_clears_all_records() {
    let mut net = with_quota();
    (0..50).for_each(|n| replace(&mut net, "a", &format!("user:{n}")));
    net.run_millis(30 * SECOND);
    press(&mut net, "b");
    net.run_millis(3 * SECOND);
    assert_eq!(records(&mut net), 0);
    assert_eq!(net["c"].keys(b"", None, 99).len(), 50);
}

#[test]
fn a_record_that_is_newer_than_the_barrier_stays() {
    let mut net = cluster(&["a", "c"]);
    set(&mut net, "a", "lock", 1, Some(SECOND));
    net.run_millis(20 * SECOND);
    replace(&mut net, "a", "first");
    // Hold up the barrier's request and then the response, after which c sets a deadline.
    net.run_millis(SECOND);
    net.pause_link("c", "a");
    net.run_millis(2 * SECOND);
    let response: Vec<_> = std::iter::from_fn(|| net.poll("c", "a")).collect();
    set(&mut net, "c", "key", 1, Some(5 * SECOND));
    net.run_millis(10);
    replace(&mut net, "a", "key");
    response
        .iter()
        .for_each(|frame| net.deliver("c", "a", frame));
    net.run_millis(SECOND + SECOND / 2);
    assert_eq!(
        records(&mut net),
        1,
        "the pass has cleared the first record"
    );
    net.release("c", "a");
    net.run_millis(30 * SECOND);
    assert!(stores(&net, "c", "key"));
    assert_eq!(records(&mut net), 0);
}

#[test]
fn a_delete_of_a_large_value_that_is_rolled_back_leaves_its_record_counted() {
    let mut net = with_quota();
    run(&mut net, "a", |tx, _| {
        (0..500).for_each(|n| _ = tx.edit::<OrSet<u32>>(b"large").insert(&n));
        tx.begin_endless_life(b"large");
    });
    for _ in 0..5 {
        let (now, wall) = (net.now, wall(&net));
        let failed = net["a"].update_keys(now, wall, |tx| {
            assert!(tx.delete(b"large"));
            Err::<(), _>(UpdateError::ReadOnly)
        });
        assert!(failed.is_err());
    }
    (0..200).for_each(|n| replace(&mut net, "a", &format!("user:{n}")));
    // The other members would wait for longer than this.
    net.run_millis(5 * SECOND);
    assert_eq!(records(&mut net), 0);
}
