//! Empty nodes don't catch up from each other while a member that may have the data is out of reach.

use crdt_core::LwwRegister;
use dd_gossip::MemberState::{Down, Removed, Up};
use dd_gossip::{Config, Member, MemberState, Replica, Swim, SwimTiming};

use crate::support::net::Net;
use crate::support::{config, node, restarted};

const MINUTE: u64 = 60_000;
const FIVE: [&str; 5] = ["a", "b", "c", "d", "e"];
const SIX: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

fn members(all: &[&str], state: impl Fn(&str) -> MemberState) -> Vec<Member> {
    let member = |name: &&str| Member::new(node(name), String::new(), 1, state(name));
    all.iter().map(member).collect()
}

/// Tells the nodes in `side` that they are up, and that the rest of `all` are in `state`.
fn set_members(net: &mut Net, all: &[&str], side: &[&str], state: MemberState) {
    let members = members(all, |name| if side.contains(&name) { Up } else { state });
    for name in side {
        let now = net.now;
        net[*name].set_members(now, &members);
    }
}

fn connect(net: &mut Net, side: &[&str]) {
    for (index, name) in side.iter().enumerate() {
        side[..index].iter().for_each(|to| net.connect(name, to));
    }
}

fn are_ready<const N: usize>(net: &Net, names: [&str; N]) -> [bool; N] {
    names.map(|name| net[name].is_caught_up())
}

/// Returns five members, of which the empty `d` and `e` have only reached each other for a minute.
fn cut_off_pair() -> Net {
    let mut net = Net::of(&FIVE);
    let bootstrap = Config {
        bootstrap: true,
        ..config("a", &FIVE)
    };
    net.put(Replica::new(bootstrap, net.now));
    net.write::<LwwRegister<u8>>("a", "price", |price| price.set(&7));
    set_members(&mut net, &FIVE, &["d", "e"], Down);
    net.connect("d", "e");
    net.run_millis(MINUTE);
    assert_eq!(are_ready(&net, ["d", "e"]), [false; 2]);
    net
}

#[test]
fn an_empty_minority_waits_until_one_of_its_nodes_reaches_a_source() {
    let mut net = cut_off_pair();
    assert_eq!(net["e"].status().lost_with_data, ["a", "b", "c"].map(node));
    net.connect("a", "d");
    net.run_millis(100);
    for name in ["d", "e"] {
        let status = net[name].status();
        assert_eq!((status.caught_up, status.keys), (true, 1));
        assert_eq!(status.lost_with_data, []);
    }
}

#[test]
fn removing_the_lost_members_ends_the_wait() {
    let mut net = cut_off_pair();
    set_members(&mut net, &FIVE, &["d", "e"], Removed);
    assert_eq!(are_ready(&net, ["d", "e"]), [true; 2]);
}

#[test]
fn empty_nodes_start_without_a_source_once_all_members_have_answered() {
    let mut net = cut_off_pair();
    set_members(&mut net, &FIVE, &["b", "c", "d", "e"], Down);
    connect(&mut net, &["b", "c", "d", "e"]);
    net.run_millis(MINUTE);
    assert_eq!(are_ready(&net, ["b", "c", "d", "e"]), [false; 4]);
    assert_eq!(net["e"].status().lost_with_data, [node("a")]);

    net.put(Replica::new(restarted("a", 2, &FIVE), net.now));
    set_members(&mut net, &FIVE, &FIVE, Down);
    net.connect_all();
    assert_eq!(are_ready(&net, FIVE), [true; 5]);
}

#[test]
fn a_member_that_has_just_connected_has_yet_to_answer() {
    let mut net = cut_off_pair();
    set_members(&mut net, &FIVE, &["a", "d", "e"], Down);
    net.connect("a", "d");
    net.pause_link("a", "d");
    net.run_millis(4_000);
    assert_eq!(are_ready(&net, ["d", "e"]), [false; 2]);
}

#[test]
fn a_member_that_runs_no_store_has_not_answered() {
    let mut net = Net::of(&FIVE);
    set_members(&mut net, &FIVE, &["d", "e"], Up);
    net.connect("d", "e");
    for (name, silent) in [("d", "a"), ("e", "a")] {
        net.connect(name, silent);
        net.pause_link(silent, name);
    }
    net.run_millis(MINUTE);
    assert_eq!(are_ready(&net, ["d", "e"]), [false; 2]);
    assert!(net["d"].status().lost_with_data.contains(&node("a")));
}

#[test]
fn a_node_that_has_not_joined_is_no_source_however_few_peers_it_knows() {
    let mut net = Net::of(&FIVE);
    net.put(Replica::joining(config("d", &[]), None, net.now));
    set_members(&mut net, &FIVE, &["e"], Down);
    let now = net.now;
    let list = members(&FIVE, |name| if name < "d" { Down } else { Up });
    net["e"].set_members(now, &list);
    net.connect("d", "e");
    net.run_millis(MINUTE);
    assert!(!net["e"].is_caught_up());
}

#[test]
fn an_empty_member_of_a_small_cluster_is_no_source() {
    let mut net = Net::of(&FIVE);
    net.put(Replica::new(config("d", &["d", "e"]), net.now));
    let (now, list) = (
        net.now,
        members(&FIVE, |it| if it < "d" { Down } else { Up }),
    );
    net["e"].set_members(now, &list);
    net.connect("d", "e");
    net.pause_link("e", "d");
    net.run_millis(MINUTE);
    assert!(!net["e"].is_caught_up());
}

/// Returns the membership service of `name`, which has met all of [`SIX`] in a cluster of three.
fn swim(name: &str, bootstraps: bool) -> Swim {
    let timing = SwimTiming::default();
    let swim = Swim::new(node(name), String::new(), 1, bootstraps, timing, 1);
    swim.of_nodes(3).resume(&members(&SIX, |_| Down))
}

/// Runs the last three of [`SIX`] for a minute, and returns which are ready.
fn start_beside_dead_names(net: &mut Net, swim: impl Fn(&str) -> Swim) -> [bool; 3] {
    let side = ["d", "e", "f"];
    for name in side {
        let now = net.now;
        net[name].handle_membership(now, &swim(name));
    }
    connect(net, &side);
    net.run_millis(MINUTE);
    are_ready(net, side)
}

#[test]
fn a_node_that_bootstraps_is_a_source_until_it_is_reset() {
    let mut net = Net::of(&SIX);
    net.put(Replica::joining(config("d", &SIX), None, net.now));
    let first_is_founder = |name: &str| swim(name, name == "d");
    assert_eq!(
        start_beside_dead_names(&mut net, first_is_founder),
        [true; 3]
    );

    let next = restarted("d", 2, &SIX);
    net.put(net["d"].reset(next.replica, next.nonce, net.now));
    for name in ["e", "f"] {
        net.put(Replica::new(restarted(name, 2, &SIX), net.now));
    }
    assert_eq!(
        start_beside_dead_names(&mut net, first_is_founder),
        [false; 3]
    );
}

#[test]
fn enough_empty_members_for_a_cluster_still_wait_for_the_others() {
    let ready = start_beside_dead_names(&mut Net::of(&SIX), |name| swim(name, false));
    assert_eq!(ready, [false; 3]);
}

/// A static list does not say whether `a` has ever run, or has got data since it last answered.
#[test]
fn an_empty_majority_of_a_static_list_waits_for_the_last_member() {
    for has_met in [false, true] {
        let mut net = Net::of(&["a", "b", "c"]);
        for name in ["a", "b", "c"] {
            net[name].assume_fixed_members();
        }
        if has_met {
            net.connect("a", "b");
            net.settle();
            net.disconnect("a", "b");
        }
        net.write::<LwwRegister<u8>>("a", "price", |price| price.set(&7));
        net.connect("b", "c");
        net.run_millis(MINUTE);
        assert_eq!(are_ready(&net, ["b", "c"]), [false; 2]);
        net.connect_all();
        assert_eq!(are_ready(&net, ["b", "c"]), [true; 2]);
        assert_eq!(net["c"].status().keys, 1);
    }
}
