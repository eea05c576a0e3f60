//! Membership with SWIM and the roster, in virtual time.

use std::time::Duration;

use dd_gossip::{
    FrameError, Member, MemberState, Membership, NodeId, Stage, StaticMembers, Swim, SwimTiming,
    Time,
};
use dd_testkit::members::Members;

pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn states(members: &Members, at: usize) -> Vec<MemberState> {
    members.members(at).iter().map(|m| m.state).collect()
}

/// Creates a cluster in which every node joined through the first.
fn cluster(count: usize, loss: usize, seed: u64) -> Members {
    let mut members = Members::new(count, SwimTiming::default(), seed);
    members.loss = loss;
    members.start(0, true);
    for at in 1..count {
        members.start(at, false);
        members.connect(at, 0);
    }
    for _ in 0..33 {
        members.pass(SECOND / 10);
        members.connect_known();
    }
    members
}

#[test]
fn contacting_one_member_reveals_all_members() {
    let mut members = Members::new(4, SwimTiming::default(), 1);
    members.start(0, true);
    members.start(1, false);
    assert!(
        !members
            .with(1, |swim, _| swim.state().stage.has_joined())
            .unwrap()
    );
    members.pass(60 * SECOND);
    assert!(
        !members
            .with(1, |swim, _| swim.state().stage.has_joined())
            .unwrap(),
        "nobody answered"
    );
    assert_eq!(
        states(&members, 1),
        [MemberState::Up],
        "the node knows only itself"
    );

    let members = cluster(4, 0, 1);
    for at in 0..4 {
        assert_eq!(states(&members, at), [MemberState::Up; 4], "at {at}");
    }
    let addresses: Vec<String> = members.members(3).into_iter().map(|m| m.address).collect();
    assert_eq!(
        addresses,
        ["host0:7400", "host1:7400", "host2:7400", "host3:7400"]
    );
}

#[test]
fn newcomers_do_not_join_through_each_other() {
    let mut members = Members::new(3, SwimTiming::default(), 1);
    let joined = |members: &mut Members| {
        [0, 1, 2]
            .map(|at| members.with(at, |swim, _| swim.state().stage.has_joined()) == Some(true))
    };
    members.start(1, false);
    members.start(2, false);
    members.connect(1, 2);
    members.pass(60 * SECOND);
    assert_eq!(joined(&mut members), [false; 3]);
    // A candidate passes on no member list, but a member does.
    members.start(0, true);
    members.connect(0, 2);
    members.pass(3 * SECOND);
    assert_eq!(joined(&mut members), [true; 3]);
    members.connect_known();
    members.pass(SECOND);
    assert_eq!(states(&members, 0), [MemberState::Up; 3]);
}

/// The first release sends its roster without a summary, and says in the message type whether it
/// has joined.
#[test]
fn a_newcomer_of_the_first_release_is_not_the_cluster() {
    const EMPTY_ROSTER_OF_MEMBER: [u8; 2] = [1, 0];
    const EMPTY_ROSTER_OF_NEWCOMER: [u8; 2] = [2, 0];
    let (timing, address) = (SwimTiming::default(), "host0:7400".to_owned());
    let mut swim = Swim::new(Members::name(0), address, 1, false, timing, 1);
    let peer = Members::name(1);
    swim.handle_connected(Time::ZERO, &peer);
    for (message, joins) in [
        (EMPTY_ROSTER_OF_NEWCOMER, false),
        (EMPTY_ROSTER_OF_MEMBER, true),
    ] {
        swim.handle_message(Time::ZERO, &peer, &message).unwrap();
        assert_eq!(swim.state().stage.has_joined(), joins);
    }
}

#[test]
fn resumed_process_knows_its_members() {
    let members = cluster(3, 0, 8);
    let known = members.members(0);
    let (timing, address) = (SwimTiming::default(), "host0:7400".to_owned());
    let again = Swim::new(Members::name(0), address, 77, false, timing, 1).resume(&known);
    assert_eq!(again.state().stage, Stage::Member);
    let states: Vec<MemberState> = again.members().iter().map(|member| member.state).collect();
    use MemberState::{Down, Up};
    assert_eq!(states, [Up, Down, Down], "restored members count as down");
    let others = |of: &[Member]| -> Vec<(NodeId, String)> {
        let others = of.iter().skip(1);
        others
            .map(|of| (of.node.clone(), of.address.clone()))
            .collect()
    };
    assert_eq!(others(&again.members()), others(&known));
    // A node that had left is not revived.
    let gone = [Member::new(
        Members::name(1),
        String::new(),
        1,
        MemberState::Left,
    )];
    let address = "host0:7400".to_owned();
    let again = Swim::new(Members::name(0), address, 77, false, timing, 1).resume(&gone);
    assert_eq!(again.members()[1].state, MemberState::Left);
}

/// Checks that a joining node learns of members that have left. It has to delete their owned keys
/// if no node that knew them remains.
#[test]
fn joining_node_learns_of_departed_members() {
    let mut members = Members::new(4, SwimTiming::default(), 4);
    members.start(0, true);
    for at in 1..3 {
        members.start(at, false);
        members.connect(at, 0);
        members.pass(SECOND);
        members.connect_known();
    }
    members.with(2, |swim, now| swim.leave(now));
    members.pass(SECOND);
    members.kill(2);
    members.start(3, false);
    members.connect(3, 1);
    members.pass(SECOND);
    assert_eq!(
        members.with(3, |swim, _| swim.state().stage.has_joined()),
        Some(true)
    );
    assert_eq!(members.state(3, 2), Some(MemberState::Left));
}

#[test]
fn failed_node_is_down_but_stays_a_member() {
    let mut members = cluster(5, 0, 2);
    let before = members.members(0)[4].generation;
    members.kill(4);
    members.pass(15 * SECOND);
    for at in 0..4 {
        assert_eq!(members.state(at, 4), Some(MemberState::Down), "at {at}");
        assert!(members.state(at, 4).unwrap().is_member());
        assert!((0..4).all(|of| members.state(at, of) == Some(MemberState::Up)));
    }
    members.start(4, false);
    members.connect(4, 2);
    for _ in 0..3 {
        members.pass(SECOND);
        members.connect_known();
    }
    for at in 0..5 {
        assert_eq!(states(&members, at), [MemberState::Up; 5], "at {at}");
    }
    assert!(members.members(0)[4].generation > before);
}

#[test]
fn leaving_is_seen_everywhere_immediately() {
    let mut members = cluster(4, 30, 3);
    members.with(3, |swim, now| swim.leave(now));
    members.pass(SECOND / 10);
    members.kill(3);
    members.pass(20 * SECOND);
    for at in 0..3 {
        assert_eq!(members.state(at, 3), Some(MemberState::Left), "at {at}");
        let ever_down = members.changes.iter().any(|(_, by, of, state)| {
            *by == at && *of == Members::name(3) && *state == MemberState::Down
        });
        assert!(!ever_down, "at {at}");
    }
    // The node can rejoin.
    members.start(3, false);
    members.connect(3, 1);
    for _ in 0..3 {
        members.pass(SECOND);
        members.connect_known();
    }
    assert!((0..4).all(|at| states(&members, at) == [MemberState::Up; 4]));
}

#[test]
fn partition_sides_mark_each_other_down_and_recover() {
    let mut members = cluster(5, 0, 4);
    let cut = |members: &mut Members, cut: bool| {
        for a in 0..2 {
            for b in 2..5 {
                if cut {
                    members.disconnect(a, b);
                } else {
                    members.connect(a, b);
                }
            }
        }
    };
    cut(&mut members, true);
    members.pass(30 * SECOND);
    use MemberState::{Down, Up};
    assert_eq!(states(&members, 0), [Up, Up, Down, Down, Down]);
    assert_eq!(states(&members, 4), [Down, Down, Up, Up, Up]);
    cut(&mut members, false);
    members.pass(15 * SECOND);
    for at in 0..5 {
        assert_eq!(states(&members, at), [Up; 5], "at {at}");
    }
}

#[test]
fn a_suspicion_ends_although_the_node_that_raised_it_has_crashed() {
    for seed in 0..40 {
        let mut members = cluster(5, 0, seed);
        members.silent.extend((0..4).map(|other| (other, 4)));
        members.pass(4 * SECOND);
        members.kill(3);
        members.silent.clear();
        members.pass(20 * SECOND);
        for at in 0..3 {
            assert_eq!(members.state(at, 4), Some(MemberState::Up), "seed {seed}");
        }
        // A real failure is still detected.
        members.kill(4);
        members.pass(15 * SECOND);
        assert_eq!(members.state(0, 4), Some(MemberState::Down), "seed {seed}");
    }
}

#[test]
fn two_nodes_find_each_other_again() {
    let mut members = cluster(2, 0, 5);
    members.disconnect(0, 1);
    members.pass(30 * SECOND);
    assert_eq!(states(&members, 0), [MemberState::Up, MemberState::Down]);
    members.connect(0, 1);
    members.pass(5 * SECOND);
    assert_eq!(states(&members, 0), [MemberState::Up; 2]);
    assert_eq!(states(&members, 1), [MemberState::Up; 2]);
}

#[test]
fn removed_running_node_rejoins_with_a_new_generation() {
    let mut members = cluster(3, 0, 6);
    members.kill(2);
    members.pass(15 * SECOND);
    assert!(
        members
            .with(0, |swim, now| swim.remove(now, &Members::name(2)))
            .unwrap()
    );
    assert!(
        !members
            .with(0, |swim, now| swim.remove(now, &Members::name(2)))
            .unwrap()
    );
    members.pass(SECOND);
    assert_eq!(members.state(1, 2), Some(MemberState::Removed));

    let generation = members.members(0)[1].generation;
    assert!(
        members
            .with(0, |swim, now| swim.remove(now, &Members::name(1)))
            .unwrap()
    );
    assert_eq!(members.state(0, 1), Some(MemberState::Removed));
    members.pass(5 * SECOND);
    assert_eq!(
        members.state(0, 1),
        Some(MemberState::Up),
        "the node learns of its removal and refutes it"
    );
    assert!(members.members(0)[1].generation > generation);
    assert!(
        !members
            .with(0, |swim, now| swim.remove(now, &Members::name(0)))
            .unwrap()
    );
}

/// Checks that a removed node learns of its removal even if all SWIM packets are lost. The removal
/// also spreads through the roster, which is sent over the reliable connection.
#[test]
fn removed_node_is_notified_despite_total_packet_loss() {
    let mut members = cluster(3, 0, 6);
    let generation = members.members(0)[1].generation;
    members.loss = 100;
    members.with(0, |swim, now| swim.remove(now, &Members::name(1)));
    assert_eq!(members.state(0, 1), Some(MemberState::Removed));
    members.pass(SECOND);
    for at in 0..3 {
        let one = &members.members(at)[1];
        assert!(one.state.is_member(), "at {at}: {:?}", one.state);
        assert!(one.generation > generation);
    }
}

/// Creates a cluster that rarely probes, so that simulating days is fast.
fn slow_cluster(count: usize) -> Members {
    let timing = SwimTiming {
        probe: 60 * SECOND,
        answer: 20 * SECOND,
        suspect: 60 * SECOND,
        gossip: 60 * SECOND,
        ..SwimTiming::default()
    };
    let mut members = Members::new(count, timing, 7);
    members.start(0, true);
    for at in 1..count {
        members.start(at, false);
        members.connect(at, 0);
    }
    for _ in 0..3 {
        members.pass(SECOND);
        members.connect_known();
    }
    members
}

#[test]
fn a_clock_that_was_set_back_does_not_keep_a_node_out() {
    let mut members = Members::new(3, SwimTiming::default(), 8);
    members.start_as(0, true, 1_000);
    members.start_as(1, false, 1_000);
    members.start_as(2, false, 1_000);
    for _ in 0..3 {
        members.connect(1, 0);
        members.connect(2, 0);
        members.pass(SECOND);
        members.connect_known();
    }
    members.kill(2);
    members.pass(15 * SECOND);
    members.start_as(2, false, 10);
    members.connect(2, 1);
    members.pass(SECOND);
    members.connect_known();
    members.pass(5 * SECOND);
    for at in 0..3 {
        assert_eq!(states(&members, at), [MemberState::Up; 3], "at {at}");
        assert!(members.members(at)[2].generation > 1_000);
    }
}

#[test]
fn packet_loss_alone_marks_no_member_down() {
    let mut members = cluster(8, 20, 9);
    members.pass(300 * SECOND);
    let down = members.changes.iter().filter(|c| c.3 == MemberState::Down);
    assert_eq!(down.count(), 0);
}

#[test]
fn invalid_membership_messages_are_rejected() {
    let (own, peer): (NodeId, NodeId) = ("a".parse().unwrap(), "b".parse().unwrap());
    let timing = SwimTiming::default();
    let swim = |node: &NodeId| Swim::new(node.clone(), String::new(), 1, true, timing, 1);
    let (mut a, mut c) = (swim(&own), swim(&"c".parse().unwrap()));
    let now = Time::ZERO;
    a.handle_connected(now, &peer);
    a.handle_connected(now, &"c".parse().unwrap());
    c.handle_connected(now, &own);
    // Collect c's messages, to replay them as if they came from b.
    let mut all = Vec::new();
    for second in 0..10 {
        let now = Time::from_start(second * SECOND);
        c.handle_timeout(now);
        a.handle_timeout(now);
        while let Some(message) = c.poll_message() {
            if message.to == own {
                let handled = a.handle_message(now, &"c".parse().unwrap(), &message.bytes);
                handled.unwrap();
                all.push(message);
            }
        }
        while let Some(message) = a.poll_message() {
            if message.to.as_str() == "c" {
                c.handle_message(now, &own, &message.bytes).unwrap();
            }
        }
    }
    let packet = all.iter().find(|message| message.lossy).unwrap();
    let refused = a.handle_message(now, &peer, &packet.bytes);
    assert!(matches!(refused, Err(FrameError::Untrue(_))), "{refused:?}");
    let before = a.members();
    for bad in [
        &[][..],
        &[0],
        &[0, 1, 2, 3],
        &[1],
        &[1, 1],
        &[1, 255, 255, 255, 255, 15],
    ] {
        assert!(a.handle_message(now, &peer, bad).is_err(), "{bad:?}");
    }
    for message in &all {
        for cut in 1..message.bytes.len() {
            // Some prefixes are valid messages. None may cause a panic.
            let _ = a.handle_message(now, &peer, &message.bytes[..cut]);
        }
    }
    assert!(
        a.handle_message(now, &peer, &[99, 9]).is_ok(),
        "a message from a later version"
    );
    assert_eq!(a.members(), before);
}

#[test]
fn static_members_are_up_while_connected() {
    let (a, b): (NodeId, NodeId) = ("a".parse().unwrap(), "b".parse().unwrap());
    let others = [(b.clone(), "host:1".to_owned()), (a.clone(), String::new())];
    let mut list = StaticMembers::new(a.clone(), others);
    let states = |list: &StaticMembers| -> Vec<MemberState> {
        list.members()
            .iter()
            .map(|member: &Member| member.state)
            .collect()
    };
    assert_eq!(states(&list), [MemberState::Up, MemberState::Down]);
    let version = list.version();
    list.handle_connected(Time::ZERO, &b);
    assert_eq!(states(&list), [MemberState::Up; 2]);
    assert_ne!(list.version(), version);
    list.handle_disconnected(Time::ZERO, &b);
    assert_eq!(states(&list), [MemberState::Up, MemberState::Down]);
}

#[test]
fn duplicate_names_do_not_raise_generations_without_limit() {
    // Two processes named n0 are connected to different nodes, which are connected to each other.
    let name = |at: usize| Members::name([0, 1, 2, 0][at]);
    let mut swims: Vec<Swim> = (0..4)
        .map(|at| {
            let timing = SwimTiming::default();
            Swim::new(
                name(at),
                format!("host{at}:7400"),
                at as u64,
                at == 1,
                timing,
                at as u64,
            )
        })
        .collect();
    let pairs = [(0, 1), (1, 2), (2, 3)];
    for (a, b) in pairs.into_iter().flat_map(|(a, b)| [(a, b), (b, a)]) {
        swims[a].handle_connected(Time::ZERO, &name(b));
    }
    let mut sent = 0;
    for tick in 0..1_000 {
        let now = Time::from_start(tick * Duration::from_millis(10));
        let mut arriving = Vec::new();
        for (at, swim) in swims.iter_mut().enumerate() {
            swim.handle_timeout(now);
            while let Some(message) = swim.poll_message() {
                let to = pairs.iter().find_map(|(a, b)| match at {
                    _ if at == *a && message.to == name(*b) => Some(*b),
                    _ if at == *b && message.to == name(*a) => Some(*a),
                    _ => None,
                });
                sent += usize::from(!message.lossy);
                arriving.push((name(at), to.unwrap(), message.bytes));
            }
        }
        for (from, to, bytes) in arriving {
            let _ = swims[to].handle_message(now, &from, &bytes);
        }
    }
    let generation = swims[1].members()[0].generation;
    assert!(generation < 50, "{generation}");
    assert!(sent < 1_000, "{sent}");
}

/// Simulates an outage that is long enough for nodes to be declared down, but too short for the
/// transport to drop its connections.
#[test]
fn mutually_down_nodes_recover_over_existing_connections() {
    for count in 2..=3 {
        let mut members = cluster(count, 0, 9);
        members.loss = 100;
        members.pass(12 * SECOND);
        for at in 0..count {
            let down = states(&members, at).into_iter();
            let down = down.filter(|state| *state == MemberState::Down);
            assert_eq!(down.count(), count - 1, "at {at}");
        }
        members.loss = 0;
        members.pass(2 * SECOND);
        for at in 0..count {
            assert_eq!(states(&members, at), vec![MemberState::Up; count]);
        }
    }
}

/// Like that outage, but no node is alone, so the failure detectors of both sides keep running.
#[test]
fn both_sides_of_a_partition_recover_promptly_over_existing_connections() {
    for seed in 0..10 {
        let mut members = cluster(5, 0, seed);
        let across = (0..2).flat_map(|a| (2..5).flat_map(move |b| [(a, b), (b, a)]));
        members.silent = across.collect();
        members.pass(12 * SECOND);
        assert_eq!(states(&members, 0)[2..], [MemberState::Down; 3]);
        members.silent.clear();
        members.pass(2 * SECOND);
        for at in 0..5 {
            assert_eq!(states(&members, at), [MemberState::Up; 5], "seed {seed}");
        }
    }
}

/// Checks that a new node only counts as joined once it has the whole roster, even if that spans
/// several messages.
#[test]
fn newcomer_joins_only_with_the_full_roster() {
    const COUNT: usize = 150;
    let mut members = Members::new(COUNT + 1, SwimTiming::default(), 3);
    members.start(0, true);
    let known: Vec<Member> = (0..COUNT)
        .map(|at| Member::new(Members::name(at), format!("host{at}"), 1, MemberState::Down))
        .collect();
    members.with(0, |swim, _| {
        let fresh = Swim::new(
            Members::name(0),
            "host0".to_owned(),
            1,
            true,
            SwimTiming::default(),
            1,
        );
        *swim = fresh.resume(&known);
    });
    members.start(COUNT, false);
    members.connect(0, COUNT);
    let mut was = false;
    for _ in 0..1000 {
        members.pass(SECOND / 1000);
        let (joined, met) = members
            .with(COUNT, |swim, _| {
                (swim.state().stage.has_joined(), swim.members().len())
            })
            .unwrap();
        assert!(!joined || met == COUNT + 1, "it knows {met}");
        was |= joined;
    }
    assert!(was);
}

#[test]
fn first_release_peer_gets_the_full_roster() {
    let (own, old): (NodeId, NodeId) = ("a".parse().unwrap(), "old".parse().unwrap());
    let others = ["b", "c"].map(|name| {
        Member::new(
            name.parse().unwrap(),
            "host".to_owned(),
            1,
            MemberState::Down,
        )
    });
    let timing = SwimTiming::default();
    let swim = Swim::new(own, "host".to_owned(), 1, false, timing, 1).resume(&others);
    let mut swim = swim;
    let now = Time::ZERO;
    swim.handle_connected(now, &old);
    let told = |swim: &mut Swim| -> Vec<u8> {
        let messages = std::iter::from_fn(|| swim.poll_message());
        let rosters = messages.filter(|message| message.bytes[0] == 1);
        rosters.map(|message| message.bytes[1]).collect()
    };
    assert_eq!(told(&mut swim), [1], "itself");
    // A roster with one entry: name, generation, presence, address and reachability.
    let entry = b"\x01\x01\x03old\x01\x00\x04host\x01";
    swim.handle_message(now, &old, entry).unwrap();
    assert_eq!(told(&mut swim), [3], "itself, b and c");
    // The old node is also sent every change.
    let new = b"\x01\x01\x03new\x01\x00\x04host\x01";
    swim.handle_connected(now, &"b".parse().unwrap());
    while swim.poll_message().is_some() {}
    swim.handle_message(now, &"b".parse().unwrap(), new)
        .unwrap();
    let to_old = std::iter::from_fn(|| swim.poll_message());
    let to_old = to_old.filter(|message| message.to == old && message.bytes[0] == 1);
    assert_eq!(to_old.count(), 1);
}

#[test]
fn read_replica_with_a_member_name_is_rejected() {
    let mut members = Members::new(2, SwimTiming::default(), 1);
    members.start(0, true);
    members.start(1, false);
    members.connect(0, 1);
    members.pass(5 * SECOND);
    members.kill(1);
    let looks = |members: &mut Members, name: NodeId| {
        let ask = |swim: &mut Swim, now| {
            swim.handle_connected(now, &name);
            swim.handle_message(now, &name, &[3])
        };
        members.with(0, ask).unwrap()
    };
    let named = looks(&mut members, Members::name(1));
    assert_eq!(named, Err(FrameError::ReaderName));
    assert_eq!(looks(&mut members, "reader".parse().unwrap()), Ok(()));
    // A removed node can return as a read replica.
    members.with(0, |swim, now| swim.remove(now, &Members::name(1)));
    assert_eq!(looks(&mut members, Members::name(1)), Ok(()));
}

mod slow {
    use super::*;

    /// Checks that unreachable members are never removed automatically, whether they are a single node
    /// or half of the cluster. They may just be partitioned and still accepting writes.
    #[test]
    fn silence_alone_never_removes_a_member() {
        let day = SwimTiming::default().remove_after;
        for (count, cut) in [(2, 1), (5, 3), (4, 2), (5, 4)] {
            let mut members = slow_cluster(count);
            let before: Vec<u64> = members.members(0).iter().map(|m| m.generation).collect();
            for a in 0..cut {
                (cut..count).for_each(|b| members.disconnect(a, b));
            }
            members.pass(3 * day);
            for at in 0..count {
                for other in 0..count {
                    let expected = match (at < cut) == (other < cut) {
                        true => MemberState::Up,
                        false => MemberState::Down,
                    };
                    let state = members.state(at, other);
                    assert_eq!(state, Some(expected), "{at} of {other}, {count} at {cut}");
                }
            }
            for a in 0..cut {
                (cut..count).for_each(|b| members.connect(a, b));
            }
            members.pass(600 * SECOND);
            for at in 0..count {
                let all = vec![MemberState::Up; count];
                assert_eq!(states(&members, at), all, "at {at}, {count} at {cut}");
            }
            let after: Vec<u64> = members.members(0).iter().map(|m| m.generation).collect();
            assert!(
                after
                    .iter()
                    .zip(&before)
                    .all(|(after, before)| after >= before)
            );
        }
    }

    #[test]
    fn removed_member_may_return_for_a_day_and_is_forgotten_after_two() {
        let day = SwimTiming::default().remove_after;
        let mut members = slow_cluster(3);
        members.kill(2);
        members.pass(600 * SECOND);
        members.with(0, |swim, now| swim.remove(now, &Members::name(2)));
        let seen = |members: &Members, at: usize| {
            let all = members.members(at);
            let third = all.iter().find(|member| member.node == Members::name(2));
            third.map(|member| (member.state, member.may_return))
        };
        members.pass(day - 60 * SECOND);
        for at in [0, 1] {
            assert_eq!(seen(&members, at), Some((MemberState::Removed, true)));
        }
        // A process that restarts from its persisted member list learns from its peers that the removed
        // node may still return.
        let mut known = members.members(1);
        known
            .iter_mut()
            .for_each(|member| member.may_return = false);
        members.kill(1);
        members.start(1, false);
        members.with(1, |swim, _| {
            let timing = SwimTiming::default();
            *swim = Swim::new(
                Members::name(1),
                "host1:7400".to_owned(),
                99,
                false,
                timing,
                1,
            )
            .resume(&known);
        });
        assert_eq!(seen(&members, 1), Some((MemberState::Left, false)));
        members.connect(0, 1);
        members.pass(SECOND);
        assert_eq!(seen(&members, 1), Some((MemberState::Removed, true)));

        members.pass(50 * SECOND);
        let version = members.with(0, |swim, _| swim.version());
        members.pass(20 * SECOND);
        assert_ne!(members.with(0, |swim, _| swim.version()), version);
        for at in [0, 1] {
            assert_eq!(seen(&members, at), Some((MemberState::Removed, false)));
        }
        members.pass(day + 60 * SECOND);
        assert_eq!([seen(&members, 0), seen(&members, 1)], [None, None]);
    }
}

#[test]
fn a_rejected_message_changes_no_region() {
    const MEMBER_REGIONS: u8 = 12;
    const ROSTER: u8 = 1;
    let swim = |at: usize| {
        let (address, timing) = (format!("host{at}:7400"), SwimTiming::default());
        Swim::new(Members::name(at), address, 1, at == 0, timing, 1).in_region("east".parse().ok())
    };
    let (mut founder, mut joiner, now) = (swim(0), swim(1).resume(&[]), Time::ZERO);
    let name = Members::name(1);
    founder.handle_connected(now, &name);
    joiner.handle_connected(now, &Members::name(0));
    while let Some(message) = joiner.poll_message() {
        founder.handle_message(now, &name, &message.bytes).unwrap();
    }
    let before = founder.members();
    assert!(before[1].region.is_some());

    founder.handle_disconnected(now, &name);
    founder.handle_connected(now, &name);
    let rejected = founder.handle_message(now, &name, &[ROSTER, 0xff]);
    assert!(rejected.is_err());
    assert_eq!(founder.members(), before);

    // A node that has not met the joiner learns its region from others, but only from a whole list.
    let mut other = swim(2).resume(
        &before
            .iter()
            .cloned()
            .map(|mut it| {
                it.region = None;
                it
            })
            .collect::<Vec<_>>(),
    );
    let (from, node) = (Members::name(0), name.as_str().as_bytes());
    let list = [&[MEMBER_REGIONS, node.len() as u8], node, b"\x04east"].concat();
    let region = |swim: &Swim| swim.members()[1].region.clone();
    let cut_short = [&list[..], &[9]].concat();
    assert!(other.handle_message(now, &from, &cut_short).is_err());
    assert_eq!(region(&other), None);
    other.handle_message(now, &from, &list).unwrap();
    assert_eq!(region(&other), before[1].region);
}

#[test]
fn a_node_keeps_probing_if_the_last_it_hears_is_that_it_was_gone() {
    let mut members = Members::new(3, SwimTiming::default(), 1);
    (0..3).for_each(|at| members.start(at, at == 0));
    (0..3).for_each(|a| (0..a).for_each(|b| members.connect(a, b)));
    members.pass(Duration::from_secs(10));
    members.loss = 100;
    members.with(0, |swim, now| swim.remove(now, &Members::name(2)));
    members.pass(Duration::from_millis(30));
    (0..2).for_each(|at| members.kill(at));
    members.pass(Duration::from_secs(20));
    for other in 0..2 {
        assert_eq!(members.state(2, other), Some(MemberState::Down));
    }
}
