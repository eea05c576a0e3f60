//! Processes and member lists that are stale, and must not count in quorums.

use std::time::Duration;

use crdt_core::PnCounter;
use dd_gossip::{Config, Consistency, Member, MemberState, Replica, Vote};

use crate::memory_pressure::{SECOND, THREE, isolate, set, stores};
use crate::support::net::Net;
use crate::support::{craft, node, restarted};

const FIVE: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Returns `up` as members, and `removed` as removed in their first generation.
fn members(up: &[&str], removed: &[&str]) -> Vec<Member> {
    let member =
        |name, generation, state| Member::new(node(name), String::new(), generation, state);
    let up = up.iter().map(|name| member(name, 2, MemberState::Up));
    let removed = removed
        .iter()
        .map(|name| member(name, 1, MemberState::Removed));
    up.chain(removed).collect()
}

fn tell(net: &mut Net, names: &[&str], members: &[Member]) {
    let now = net.now;
    for name in names {
        net[*name].set_members(now, members);
    }
}

fn cluster(names: &[&str]) -> Net {
    let mut net = Net::mesh(names);
    tell(&mut net, names, &members(names, &[]));
    net.run_millis(SECOND);
    net
}

/// Starts the `n`-th process of `name`, empty and disconnected.
fn start(net: &mut Net, name: &str, n: u64, all: &[&str]) {
    net.put(Replica::new(restarted(name, n, all), net.now));
    tell(net, &[name], &members(all, &[]));
}

/// Returns whether a majority write and a majority read on `name` succeed within a second.
fn quorums(net: &mut Net, name: &str) -> (bool, bool) {
    net.write::<PnCounter>(name, "id", |id| id.add(1));
    let confirm = net[name].begin_confirm_at(Consistency::majority());
    let confirm = confirm.expect("below the barrier limit");
    let refresh = net[name].begin_refresh().expect("below the barrier limit");
    net.run_millis(SECOND);
    let replica = &mut net[name];
    let needed = Consistency::majority().needed(replica.nodes());
    let is_confirmed = replica.confirmed_by(confirm).len() >= needed;
    let is_refreshed = replica.refreshed_by(refresh).len() >= needed;
    replica.end_confirm(confirm);
    replica.end_refresh(refresh);
    (is_confirmed, is_refreshed)
}

/// Removes d and e without their knowledge, and brings them back next to c, which is cut off.
fn return_next_to_minority() -> Net {
    let mut net = cluster(&FIVE);
    for name in ["c", "d", "e"] {
        isolate(&mut net, name);
    }
    tell(&mut net, &THREE, &members(&THREE, &["d", "e"]));
    tell(&mut net, &["c"], &members(&FIVE, &[]));
    for (one, other) in [("c", "d"), ("c", "e"), ("d", "e")] {
        net.connect(one, other);
    }
    net
}

#[test]
fn removed_nodes_return_without_their_votes() {
    let mut net = return_next_to_minority();
    for name in ["c", "d", "e"] {
        assert_eq!(quorums(&mut net, name), (false, false), "{name}");
    }
    assert_eq!(quorums(&mut net, "a"), (true, true));
    let departed = ["d", "e"].map(|name| (node(name), Vote::Departed));
    assert_eq!(net["c"].status().without_vote, departed);

    tell(&mut net, &FIVE, &members(&FIVE, &[]));
    net.connect_all();
    net.run_millis(SECOND);
    isolate(&mut net, "a");
    isolate(&mut net, "b");
    assert_eq!(quorums(&mut net, "d"), (true, true));
}

#[test]
fn a_vote_ends_although_the_frame_that_says_so_is_lost() {
    let mut net = return_next_to_minority();
    net.pause_link("c", "d");
    for _ in 0..10 {
        net.settle();
        while let Some(frame) = net.poll("c", "d") {
            if craft::kind(&frame) != craft::STANDING {
                net.deliver("c", "d", &frame);
            }
        }
    }
    assert!(net["d"].votes());
    let status = net["c"].status();
    assert!(status.without_vote.contains(&(node("d"), Vote::Departed)));
    net.release("c", "d");
    net.run_millis(15 * SECOND);
    assert!(!net["d"].votes());
}

#[test]
fn one_removal_ends_a_vote_only_once() {
    let mut net = cluster(&FIVE);
    isolate(&mut net, "e");
    tell(&mut net, &FIVE[..4], &members(&FIVE[..4], &["e"]));
    tell(&mut net, &FIVE, &members(&FIVE, &[]));
    for name in THREE {
        net.connect(name, "e");
    }
    net.run_millis(SECOND);
    isolate(&mut net, "e");
    net.connect("d", "e");
    net.run_millis(SECOND);
    assert!(net["e"].votes());
}

#[test]
fn departures_from_before_a_restart_end_votes() {
    let mut net = cluster(&THREE);
    let config = Config {
        bootstrap: true,
        ..restarted("a", 2, &THREE)
    };
    isolate(&mut net, "c");
    net.put(Replica::new(config, net.now));
    net["a"].recall_departures(&members(&["b"], &["a", "c"]));
    assert!(!net["a"].votes());
    tell(&mut net, &["a"], &members(&THREE, &[]));
    net.connect("a", "c");
    net.settle();
    assert!(!net["c"].votes());
}

#[test]
fn a_superseded_process_loses_its_vote() {
    let mut net = cluster(&THREE);
    let old = net.take("c");
    start(&mut net, "c", 2, &THREE);
    net.connect_all();
    net.run_millis(SECOND);
    net.put(old);
    isolate(&mut net, "b");
    net.connect("b", "c");
    assert_eq!(quorums(&mut net, "b"), (false, false));
    assert_eq!(quorums(&mut net, "c"), (false, false));

    net.connect("a", "c");
    net.run_millis(SECOND);
    assert_eq!(quorums(&mut net, "b"), (true, true));
}

#[test]
fn the_writes_of_a_successor_end_a_vote_on_nodes_that_never_met_it() {
    let mut net = cluster(&FIVE);
    isolate(&mut net, "a");
    let old = net.take("e");
    start(&mut net, "e", 2, &FIVE);
    net.connect("b", "e");
    net.write::<PnCounter>("e", "id", |id| id.add(1));
    net.run_millis(SECOND);
    net.put(old);
    net.connect("a", "e");
    net.settle();
    net.connect("a", "b");
    assert_eq!(quorums(&mut net, "a"), (false, false));
}

#[test]
fn a_peer_with_other_members_counts_once_the_rosters_have_merged() {
    let four = members(&FIVE[..4], &[]);
    for (first, later) in [(&THREE[1..], &THREE[..1]), (&THREE[..1], &THREE[1..])] {
        let mut net = cluster(&THREE);
        tell(&mut net, first, &four);
        assert_eq!(quorums(&mut net, "a"), (false, false));

        let refresh = net["a"].begin_refresh().expect("below the barrier limit");
        net.settle();
        tell(&mut net, later, &four);
        net.settle();
        assert_eq!(net["a"].refreshed_by(refresh).len(), 3);
    }
}

#[test]
fn a_confirmation_needs_no_timer_after_the_members_have_changed() {
    let mut net = cluster(&FIVE[..4]);
    isolate(&mut net, "d");
    tell(&mut net, &THREE, &members(&THREE, &["d"]));
    net.settle();
    let confirm = net["a"].begin_confirm_at(Consistency::majority());
    let confirm = confirm.expect("below the barrier limit");
    net.settle();
    assert_eq!(net["a"].confirmed_by(confirm).len(), 3);
}

#[test]
fn a_peer_with_other_members_does_not_stop_expiry() {
    let mut net = crate::memory_pressure::cluster(&THREE);
    tell(&mut net, &THREE, &members(&THREE, &[]));
    tell(&mut net, &["c"], &members(&FIVE, &[]));
    set(&mut net, "a", "token", 100, Some(SECOND));
    net.run_millis(10 * SECOND);
    assert!(!stores(&net, "a", "token"));
}

#[test]
fn static_lists_may_differ() {
    let listed = |name| Member::new(node(name), String::new(), 0, MemberState::Up);
    let mut net = Net::mesh(&THREE);
    tell(&mut net, &THREE, &FIVE.map(listed));
    tell(&mut net, &["a"], &THREE.map(listed));
    assert_eq!(quorums(&mut net, "a"), (true, true));
}

#[test]
fn a_member_that_was_up_a_moment_ago_is_expected_to_answer() {
    let mut net = cluster(&["a", "b"]);
    let second = Duration::from_secs(1);
    let reported_at = net.now + 2 * second;
    let mut list = members(&["a", "b"], &[]);
    list[1].state = MemberState::Down;
    net["a"].set_members(reported_at, &list);
    assert!(net["a"].can_reach_quorum(reported_at + second / 2));
    assert!(!net["a"].can_reach_quorum(reported_at + second));
}

#[test]
fn the_quorum_test_predicts_majority_reads() {
    for size in 2..=5 {
        let all = &FIVE[..size];
        for (down, emptied) in (0..size).flat_map(|down| (0..=size - down).map(move |n| (down, n)))
        {
            let mut net = cluster(all);
            for name in &all[..down] {
                drop(net.take(name));
            }
            for name in &all[down..down + emptied] {
                start(&mut net, name, 2, all);
            }
            net.connect_all();
            net.run_millis(2 * SECOND);
            for name in &all[down..] {
                let predicted = net[*name].can_reach_quorum(net.now);
                let case = format!("{name} of {size}, {down} down, {emptied} emptied");
                assert_eq!(predicted, quorums(&mut net, name).1, "{case}");
            }
        }
    }
}
