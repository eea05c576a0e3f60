//! Nodes that know the size of their cluster: bootstrapping it, and replacing lost members.

use std::time::Duration;

use dd_gossip::{Member, MemberState, Membership, NodeState, SwimTiming, Time};
use dd_testkit::members::Members;

use crate::membership::{SECOND, states};

/// Returns the nodes that bootstrapped a cluster, and whether every running node has joined one.
fn begun(members: &mut Members, count: usize) -> (Vec<usize>, bool) {
    let state = |at| Some((at, members.with(at, |swim, _| swim.state())?));
    let states: Vec<(usize, NodeState)> = (0..count).filter_map(state).collect();
    let begun = states.iter().filter(|(_, state)| state.has_bootstrapped);
    let joined = states.iter().all(|(_, state)| state.stage.has_joined());
    (begun.map(|(at, _)| *at).collect(), joined)
}

#[test]
fn a_majority_bootstraps_a_cluster_while_that_is_allowed() {
    let mut members = Members::new(3, SwimTiming::default(), 1);
    members.configure = |swim| swim.bootstrap_with_majority(Time::ZERO..Time::ZERO + 600 * SECOND);
    members.of_nodes = Some(3);
    members.start(2, false);
    members.pass(60 * SECOND);
    assert_eq!(begun(&mut members, 3), (vec![], false), "alone");
    members.start(1, false);
    members.connect(1, 2);
    members.pass(9 * SECOND);
    assert_eq!(
        begun(&mut members, 3),
        (vec![], false),
        "the third may answer"
    );
    members.pass(3 * SECOND);
    assert_eq!(begun(&mut members, 3), (vec![1], true));
    // The third node joins the existing cluster, even though it has the lowest name.
    members.start(0, false);
    members.connect(0, 2);
    members.pass(SECOND);
    members.connect_known();
    members.pass(20 * SECOND);
    assert_eq!(begun(&mut members, 3), (vec![1], true));
    // As long as one node keeps running, the others rejoin its cluster.
    members.kill(1);
    members.kill(2);
    members.start(1, false);
    members.start(2, false);
    members.connect(1, 2);
    members.pass(SECOND / 2);
    members.connect(0, 2);
    members.pass(20 * SECOND);
    assert_eq!(begun(&mut members, 3), (vec![], true));
}

#[test]
fn nodes_that_cannot_check_their_seeds_bootstrap_once_enough_have_met() {
    let mut members = Members::new(3, SwimTiming::default(), 1);
    members.of_nodes = Some(3);
    for (at, expected) in [
        (2, (vec![], false)),
        (1, (vec![], false)),
        (0, (vec![0], true)),
    ] {
        members.start(at, false);
        (at..3).for_each(|other| members.connect(other, at));
        members.pass(60 * SECOND);
        assert_eq!(begun(&mut members, 3), expected);
    }
}

#[test]
fn nodes_with_new_names_replace_lost_members() {
    let mut members = Members::new(8, SwimTiming::default(), 1);
    members.of_nodes = Some(3);
    (0..3).for_each(|at| members.start(at, false));
    members.connect(0, 1);
    members.connect(1, 2);
    members.connect(0, 2);
    members.pass(5 * SECOND);
    for new in 3..8 {
        members.kill(new - 3);
        members.start(new, false);
        members.connect(new, new - 1);
        members.pass(SECOND);
        members.connect_known();
        members.pass(20 * SECOND);
        // The member may only be restarting.
        assert_eq!(members.state(new, new - 3), Some(MemberState::Down));
        members.pass(55 * SECOND);
        let counted = members.members(new).into_iter();
        let counted = counted.filter(|member| member.state.is_member());
        assert_eq!(counted.count(), 3, "{new}");
    }
    // The cluster still waits for the replaced members' writes, in case they are only partitioned.
    let gone = members.members(7).into_iter();
    let gone: Vec<Member> = gone.filter(|member| !member.state.is_member()).collect();
    assert!(gone.len() == 5 && gone.iter().all(|member| member.may_return));
    // A down member is kept until another node replaces it.
    members.kill(7);
    members.pass(120 * SECOND);
    assert_eq!(members.state(6, 7), Some(MemberState::Down));
}

#[test]
fn members_of_an_unreachable_region_are_not_replaced() {
    let mut members = Members::new(6, SwimTiming::default(), 1);
    members.of_nodes = Some(4);
    members.region_of = |at| {
        ["east", "east", "east", "west", "west", "east"][at]
            .parse()
            .ok()
    };
    (0..5).for_each(|at| members.start(at, at == 0));
    (0..5).for_each(|a| (0..a).for_each(|b| members.connect(a, b)));
    members.pass(5 * SECOND);
    let regions = members.members(0).into_iter().map(|member| member.region);
    let regions: Vec<String> = regions.map(|region| region.unwrap().to_string()).collect();
    assert_eq!(regions, ["east", "east", "east", "west", "west"]);

    members.start(5, false);
    (0..5).for_each(|b| members.connect(5, b));
    members.pass(5 * SECOND);
    for (east, west) in [0, 1, 2, 5].iter().flat_map(|a| [(*a, 3), (*a, 4)]) {
        members.disconnect(east, west);
    }
    members.pass(120 * SECOND);
    let state = |members: &Members, of| members.state(0, of);
    assert_eq!(state(&members, 3), Some(MemberState::Down));
    assert_eq!(state(&members, 4), Some(MemberState::Down));
    // One node of the unreachable region responds again, so the other one is considered lost and is
    // removed.
    members.kill(4);
    [0, 1, 2, 5].iter().for_each(|a| members.connect(*a, 3));
    members.pass(70 * SECOND);
    assert_eq!(state(&members, 3), Some(MemberState::Up));
    assert_eq!(state(&members, 4), Some(MemberState::Removed));
}

#[test]
fn a_node_that_starts_without_its_region_has_none() {
    let mut members = Members::new(2, SwimTiming::default(), 1);
    members.region_of = |_| "east".parse().ok();
    (0..2).for_each(|at| members.start(at, at == 0));
    members.connect(0, 1);
    members.pass(5 * SECOND);
    let region = |members: &Members| members.members(0)[1].region.clone();
    assert!(region(&members).is_some());
    // Reconnecting does not change the region, not even briefly.
    members.disconnect(0, 1);
    members.connect(0, 1);
    assert!(region(&members).is_some());
    members.pass(5 * SECOND);
    assert!(region(&members).is_some());
    members.kill(1);
    members.region_of = |_| None;
    members.start(1, false);
    members.connect(0, 1);
    members.pass(5 * SECOND);
    assert_eq!(region(&members), None);
}

/// Cuts node 2 off from nodes 0 and 1 for two minutes, during which two new nodes join it.
fn minority_with_new_nodes() -> Members {
    let mut members = Members::new(5, SwimTiming::default(), 1);
    members.of_nodes = Some(3);
    (0..3).for_each(|at| members.start(at, false));
    members.connect(0, 1);
    members.connect(1, 2);
    members.connect(0, 2);
    members.pass(5 * SECOND);
    // The new nodes join before the connections across the partition time out.
    members.silent.extend([(0, 2), (2, 0), (1, 2), (2, 1)]);
    members.pass(SECOND);
    for new in [3, 4] {
        members.start(new, false);
        members.connect(new, 2);
    }
    members.connect(3, 4);
    members.pass(3 * SECOND);
    members.disconnect(0, 2);
    members.disconnect(1, 2);
    members.pass(120 * SECOND);
    members
}

#[test]
fn a_partition_that_heals_link_by_link_removes_no_member() {
    let mut members = minority_with_new_nodes();
    members.silent.clear();
    members.disconnect(0, 1);
    members.pass(20 * SECOND);
    members.connect(0, 2);
    for _ in 0..300 {
        members.pass(SECOND / 10);
        let states = states(&members, 2);
        assert!(states.iter().all(|state| state.is_member()), "{states:?}");
    }
    assert_eq!(members.state(2, 0), Some(MemberState::Up));
}

#[test]
fn a_member_that_reconnects_is_not_removed_before_its_probes_arrive() {
    let mut members = minority_with_new_nodes();
    members.silent.clear();
    members.loss = 100;
    members.connect_known();
    let generations = |members: &Members| [0, 1].map(|at| members.members(at)[at].generation);
    let before = generations(&members);
    members.pass(3 * SECOND);
    assert_eq!(members.state(3, 0), Some(MemberState::Down));
    assert_eq!(generations(&members), before, "a member had to rejoin");
}

#[test]
fn a_member_that_answers_no_probe_is_not_removed_while_it_is_connected() {
    let mut members = Members::new(4, SwimTiming::default(), 1);
    members.of_nodes = Some(3);
    (0..4).for_each(|at| members.start(at, false));
    (0..4).for_each(|a| (0..a).for_each(|b| members.connect(a, b)));
    members.pass(5 * SECOND);
    members.silent.extend((0..3).map(|other| (3, other)));
    members.pass(120 * SECOND);
    assert_eq!(members.state(0, 3), Some(MemberState::Down));
    members.kill(3);
    members.pass(5 * SECOND);
    assert_eq!(members.state(0, 3), Some(MemberState::Removed));
}

#[test]
fn new_nodes_on_one_side_of_a_partition_do_not_remove_the_other_side() {
    let members = minority_with_new_nodes();
    for lost in [0, 1] {
        assert_eq!(members.state(2, lost), Some(MemberState::Down));
    }
    assert_eq!(members.state(0, 2), Some(MemberState::Down));
}

mod slow {
    use super::*;

    #[test]
    fn identically_configured_nodes_bootstrap_one_cluster() {
        // Try every start order, with various delays between the starts and before connecting.
        let times = [0, 900, 1_100, 9_800, 10_100];
        for at in 0..5 * 5 * 5 {
            for slow in [0, 1, 2] {
                let starts = [times[at % 5], times[at / 5 % 5], times[at / 25]];
                let mut steps: Vec<(u64, Option<usize>, usize)> = Vec::new();
                steps.extend((0..3).map(|node| (starts[node], None, node)));
                for (pair, (a, b)) in [(0, 1), (0, 2), (1, 2)].into_iter().enumerate() {
                    let later = if pair == slow { 700 } else { 3 };
                    steps.push((starts[a].max(starts[b]) + later, Some(a), b));
                }
                steps.sort_unstable();
                let mut members = Members::new(3, SwimTiming::default(), 1);
                members.of_nodes = Some(3);
                let mut before = 0;
                for (at, with, node) in steps {
                    members.pass(Duration::from_millis(at - before));
                    before = at;
                    match with {
                        None => members.start(node, false),
                        Some(with) => members.connect(with, node),
                    }
                }
                members.pass(15 * SECOND);
                let (begun, joined) = begun(&mut members, 3);
                assert_eq!(begun.len(), 1, "{starts:?} {slow}: {begun:?}");
                assert!(joined, "{starts:?} {slow}");
            }
        }
    }
}
