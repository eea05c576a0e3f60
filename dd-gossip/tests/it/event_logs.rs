//! Pushes that carry the sender's log of events, and the peers and cases that need a delta instead.

use crdt_core::{LwwRegister, PnCounter};
use dd_gossip::UpdateError;

use crate::memory_pressure::{DAY, run};
use crate::support::net::Net;
use crate::support::{craft, hex};

type Blob = LwwRegister<Vec<u8>>;

/// The kind of the message that ends a push with a log, and of one that ends a push with a delta.
const LOGGED: u8 = 13;
const COMPACT: u8 = 8;

/// Connects a, b and c, of which c acts as an older version. Then a and c push once.
fn mixed() -> Net {
    let mut net = Net::of(&["a", "b", "c"]);
    net["c"].disable_event_logs();
    // Without this, the replicas of a small cluster don't exchange their features.
    for name in ["a", "b", "c"] {
        net[name].advertise_app_feature();
    }
    net.connect_all();
    net.run_millis(5_000);
    for name in ["a", "c"] {
        net.write::<PnCounter>(name, "first", |it| it.add(1));
        net.run_millis(100);
    }
    net
}

/// Runs `write`, and returns the chunks that `from` then sends to `to`.
fn pushed(net: &mut Net, (from, to): (&str, &str), write: impl FnOnce(&mut Net)) -> Vec<Vec<u8>> {
    let since = net.sent.len();
    write(net);
    net.run_millis(100);
    net.assert_equal();
    let frames = net.frames(since, from, to);
    let data = frames.iter().filter_map(|frame| craft::data_frame(frame));
    data.map(|data| data.chunk.to_vec()).collect()
}

#[test]
fn only_peers_that_accept_logs_get_one() {
    for (from, to, kind) in [("a", "b", LOGGED), ("a", "c", COMPACT), ("c", "a", COMPACT)] {
        let chunks = pushed(&mut mixed(), (from, to), |net| {
            net.write::<PnCounter>(from, "key", |it| it.add(1));
        });
        assert_eq!(chunks.iter().map(|it| it[0]).collect::<Vec<_>>(), [kind]);
    }
}

#[test]
fn the_encoding_of_a_log_is_stable() {
    let chunks = pushed(&mut mixed(), ("a", "b"), |net| {
        net.write::<PnCounter>("a", "hits", |it| it.add(-4));
        net.write::<Blob>("a", "hits", |it| it.set(&vec![1, 2]));
        net.write::<PnCounter>("a", "other", |it| it.add(3));
        assert!(net.delete("a", "first"));
    });
    assert_eq!(
        hex(&chunks.concat()),
        "0d0103010000000000000063000000000000000101004a4d11fa27c4afd10000000002000000000000006100\
         00000000000001000000000000006300000000000000010403010206686974730c706e5f636f756e74657202\
         070000020002000e6c77775f72656769737465720b0000000003e80002020102030002076f74686572010406\
         00000400010766697273740200040001010002010a706e5f636f756e74657200010102010a706e5f636f756e\
         74657201010102"
    );
}

#[test]
fn a_push_leaves_out_what_was_overwritten() {
    let chunks = pushed(&mut mixed(), ("a", "b"), |net| {
        for n in 0..200 {
            net.write::<Blob>("a", "value", |it| it.set(&vec![n; 1000]));
            net.write::<PnCounter>("a", "hits", |it| it.add(1));
        }
    });
    assert_eq!(chunks[0][0], LOGGED);
    assert!(chunks.concat().len() < 1200);
}

#[test]
fn events_that_the_log_has_dropped_are_found_in_the_tree() {
    // The log holds 512 KiB.
    for (count, len) in [(1, 600_000), (200, 4_000)] {
        let mut net = mixed();
        let chunks = pushed(&mut net, ("a", "b"), |net| {
            for n in 0..count {
                net.write::<Blob>("a", &format!("key{n}"), |it| it.set(&vec![1; len]));
            }
            net.write::<PnCounter>("a", "last", |it| it.add(1));
        });
        assert!(chunks.concat().len() > count * len);
        let chunks = pushed(&mut net, ("a", "b"), |net| {
            net.write::<PnCounter>("a", "next", |it| it.add(1));
        });
        assert_eq!(chunks[0][0], LOGGED);
    }
}

#[test]
fn a_write_that_was_rolled_back_is_not_pushed() {
    let chunks = pushed(&mut mixed(), ("a", "b"), |net| {
        let now = net.now;
        let failed = net["a"].update_keys(now, 0, |tx| {
            tx.edit::<PnCounter>(b"failed").add(1);
            Err::<(), _>(UpdateError::ReadOnly)
        });
        assert!(failed.is_err());
        let written = net["a"].update_keys(now, 0, |tx| {
            let failed = tx.attempt(|tx| {
                tx.edit::<PnCounter>(b"nested").add(1);
                Err::<(), _>(UpdateError::ReadOnly)
            });
            tx.edit::<PnCounter>(b"written").add(1);
            Ok::<_, UpdateError>(failed.is_err())
        });
        assert_eq!(written, Ok(true));
    });
    assert_eq!(chunks[0][0], LOGGED);
}

#[test]
fn concurrent_strings_with_deadlines_are_both_kept() {
    let mut net = mixed();
    let set = |net: &mut Net, name: &str| {
        run(net, name, |tx, wall| {
            tx.edit::<Blob>(b"key").set(&name.as_bytes().to_vec());
            tx.begin_life(b"key", Some(wall + DAY));
        });
    };
    set(&mut net, "a");
    net.run_millis(1_000);
    let chunks = pushed(&mut net, ("a", "b"), |net| {
        set(net, "a");
        set(net, "b");
    });
    assert_eq!(chunks[0][0], LOGGED);
    let state = net["b"].state();
    let leaves = state.root().children().get(b"key").unwrap().children();
    assert!(leaves.iter().all(|(_, leaf)| leaf.entries().count() == 2));
}
