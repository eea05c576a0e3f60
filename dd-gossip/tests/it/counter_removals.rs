//! Removals of counters: their tombstones stay small and few, however often a counter is reset and
//! however many counters a key holds.

use crdt_core::kernel::EditError;
use crdt_core::{PnCounter, PnCounterMap};
use dd_gossip::{Replica, UpdateError};

use crate::support::net::Net;
use crate::support::{WALL, visible};

type Board = PnCounterMap<String>;

const NAMES: [&str; 3] = ["a", "b", "c"];
/// The greatest number of counters that one tombstone removes.
const UNSPLIT: usize = 1024;

fn add(net: &mut Net, name: &str, member: &str, n: i64) {
    net.write::<Board>(name, "board", |board| board.entry(member).add(n));
}

/// Creates a cluster with a map of `members` counters, each at 5.
fn with_board(members: usize) -> Net {
    let mut net = Net::mesh(&NAMES);
    net.write::<Board>("a", "board", |board| {
        (0..members).for_each(|n| board.entry(&format!("user:{n}")).add(5));
    });
    net.run_millis(1_000);
    net
}

fn members(replica: &Replica) -> usize {
    replica.view::<Board>(b"board").len()
}

/// Returns the number of cuts in each tombstone.
fn cuts(replica: &Replica) -> Vec<usize> {
    let state = replica.state();
    let tombstones = state.tombstones();
    tombstones.map(|(_, removal)| removal.cuts.len()).collect()
}

fn reset(net: &mut Net, name: &str) {
    net.write::<PnCounter>(name, "busy", |busy| busy.add(1));
    assert!(net.delete(name, "busy"));
}

#[test]
fn each_reset_of_a_counter_leaves_one_cut() {
    let mut net = Net::mesh(&NAMES);
    (0..10).for_each(|_| reset(&mut net, "a"));
    assert_eq!(cuts(&net["a"]), [1; 10]);
    net.converge();
    assert_eq!(cuts(&net["b"]), [0; 0]);
}

#[test]
fn increment_concurrent_with_two_resets_keeps_only_its_own_amount() {
    let mut net = Net::mesh(&NAMES);
    net.write::<PnCounter>("b", "busy", |busy| busy.add(100));
    net.run_millis(1_000);
    net.take("c");
    net.disconnect("a", "b");
    reset(&mut net, "a");
    reset(&mut net, "a");
    net.write::<PnCounter>("b", "busy", |busy| busy.add(7));
    net.connect_all();
    net.converge();
    assert_eq!(net["a"].view::<PnCounter>(b"busy").value(), 7);
}

#[test]
fn removal_of_many_counters_leaves_small_tombstones() {
    for (count, expected) in [
        (UNSPLIT, vec![UNSPLIT]),
        (UNSPLIT + 1, vec![1; UNSPLIT + 1]),
    ] {
        let mut net = with_board(count);
        assert!(net.delete("a", "board"));
        assert_eq!(cuts(&net["a"]), expected);
        add(&mut net, "b", "user:3", 2);
        net.converge();
        let board = net["c"].view::<Board>(b"board");
        let left = board.get("user:3").map(|score| score.value());
        assert_eq!((board.len(), left), (1, Some(2)));
        assert_eq!(cuts(&net["c"]), [0; 0]);
    }
}

#[test]
fn earlier_tombstones_count_towards_a_split() {
    let mut net = with_board(UNSPLIT - 100);
    net.delete("a", "board");
    (0..101).for_each(|n| add(&mut net, "a", &format!("user:{n}"), 1));
    net.delete("a", "board");
    assert_eq!(cuts(&net["a"])[..2], [UNSPLIT - 100, 1]);
}

#[test]
fn split_removal_does_not_overtake_earlier_removals_below_it() {
    let mut net = with_board(2 * UNSPLIT);
    net.disconnect("b", "c");
    // Leave a single member, so that the split removal has only one part.
    net.write::<Board>("b", "board", |board| {
        (1..2 * UNSPLIT).for_each(|n| assert!(board.remove(&format!("user:{n}"))));
    });
    net.settle();
    assert_eq!((members(&net["a"]), members(&net["c"])), (1, 2 * UNSPLIT));
    assert!(net.delete("a", "board"));
    for _ in 0..1_000 {
        if members(&net["c"]) == 2 * UNSPLIT {
            net.run_millis(10);
        }
    }
    assert_eq!(members(&net["c"]), 0);
    net.connect_all();
    net.converge();
}

#[test]
fn split_removal_is_rolled_back_with_its_transaction() {
    let mut net = with_board(2 * UNSPLIT);
    let (now, before) = (net.now, visible(&mut net["a"]));
    let failure = UpdateError::Edit(EditError::Exhausted);
    let done = net["a"].update_keys(now, WALL, |tx| {
        tx.attempt(|tx| {
            assert!(tx.delete(b"board"));
            Err::<(), _>(failure.clone())
        })
        .expect_err("the closure fails");
        Ok::<_, UpdateError>(())
    });
    assert_eq!(done, Ok(()));
    assert_eq!(visible(&mut net["a"]), before);
}

mod slow {
    use super::*;

    #[test]
    fn resets_do_not_pile_up_while_a_member_is_down() {
        let mut net = Net::mesh(&NAMES);
        net.write::<PnCounter>("c", "busy", |busy| busy.add(100));
        net.write::<PnCounter>("a", "other", |other| other.add(1));
        net.run_millis(1_000);
        let c = net.take("c");
        net.delete("a", "other");
        for round in 0..700 {
            reset(&mut net, NAMES[round % 2]);
            net.run_millis(50);
            let kept = net["a"].status().records;
            assert!(kept < 300, "{kept} tombstones after {round} resets");
        }
        let state = net["a"].state();
        assert_eq!(state.tombstones_at(&["other".into()]).len(), 1);

        // The tombstone that cut the absent member's run is still there for its late increment.
        net.put(c);
        net.write::<PnCounter>("c", "busy", |busy| busy.add(7));
        net.connect_all();
        net.converge();
        assert_eq!(net["b"].view::<PnCounter>(b"busy").value(), 7);
    }

    #[test]
    fn split_removal_becomes_visible_in_one_step() {
        // Large enough for a sync that is applied frame by frame.
        const MEMBERS: usize = 20_000;
        let mut net = with_board(MEMBERS);
        net.write::<Board>("a", "board", |board| assert!(board.clear()));
        net.now = net.now + std::time::Duration::from_millis(100);
        while net.deliver_one().is_some() {
            let left = members(&net["b"]);
            assert!(left == 0 || left == MEMBERS, "{left} members are visible");
        }
        assert_eq!(members(&net["b"]), 0);
    }
}
