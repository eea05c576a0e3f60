//! Regions: each change is sent between two regions once and then spreads within the receiving
//! region.

mod stalls;

use std::iter::from_fn;
use std::time::Duration;

use bytes::Bytes;
use crdt_core::{OrSet, PnCounter};
use dd_gossip::{Config, Consistency, Damage, Event, Member, MemberState, Replica, Timing};
use dd_gossip_sync::wire::frame::{Body, Frame};

use crate::support::count;
use crate::support::insert;
use crate::support::net::Net;
use crate::support::{config, craft, node, restarted};

/// Returns a node's region, based on the first letter of its name.
fn region(name: &str) -> &'static str {
    match name.as_bytes()[0] {
        b'a'..=b'f' => "east",
        b'g'..=b'm' => "north",
        _ => "west",
    }
}

fn set_members(net: &mut Net, names: &[&str]) {
    set_member_states(net, names, |_| MemberState::Up);
}

fn set_member_states(net: &mut Net, names: &[&str], state: impl Fn(&str) -> MemberState) {
    let now = net.now;
    let member = |name: &&str| {
        let member = Member::new(node(name), String::new(), 1, state(name));
        member.in_region(region(name).parse().ok())
    };
    let members: Vec<Member> = names.iter().map(member).collect();
    for name in names {
        net[*name].set_members(now, &members);
    }
}

const ALL: [&str; 6] = ["a", "b", "c", "x", "y", "z"];

/// Creates a mesh with the given `timing` whose members know each other's regions.
fn in_regions(names: &[&str], timing: Timing) -> Net {
    let configs = names.iter().map(|name| Config {
        replica: node(name).incarnation(1, 0),
        timing,
        ..config(name, names)
    });
    let mut net = Net::with(configs.collect());
    set_members(&mut net, names);
    net.connect_all();
    net.run_millis(30_000);
    net.assert_equal();
    net
}

/// Creates two regions that are in sync and have one gateway each.
fn two_regions() -> Net {
    in_regions(&ALL, Timing::default())
}

/// Returns the Cartesian product of `near` and `far`.
fn pairs(near: &[&'static str], far: &[&'static str]) -> Vec<(&'static str, &'static str)> {
    let pairs = near.iter().flat_map(|a| far.iter().map(move |b| (*a, *b)));
    pairs.collect()
}

fn cut(net: &mut Net, pairs: &[(&str, &str)]) {
    pairs.iter().for_each(|(a, b)| net.disconnect(a, b));
}

fn heal(net: &mut Net, pairs: &[(&str, &str)]) {
    pairs.iter().for_each(|(a, b)| net.connect(a, b));
}

/// Returns the sender, receiver and data bytes for each pair of nodes that transferred more than
/// 200 bytes from log index `since` onwards.
fn sent(net: &Net, since: usize) -> Vec<(&'static str, &'static str, usize)> {
    let sent = pairs(&ALL, &ALL).into_iter();
    let sent = sent.map(|(from, to)| (from, to, craft::data_bytes(&net.frames(since, from, to))));
    sent.filter(|(.., bytes)| *bytes > 200).collect()
}

#[test]
fn a_change_crosses_between_two_regions_once() {
    let mut net = two_regions();
    let since = net.sent.len();
    insert(&mut net, "b", "key", &"b".repeat(1_000));
    net.run_millis(5);
    net.assert_equal();
    let sent = sent(&net, since);
    let crossing = |(from, to, _): &&(&str, &str, usize)| region(from) != region(to);
    assert_eq!(sent.iter().filter(crossing).count(), 1, "{sent:?}");
    assert_eq!(sent.len(), 5, "each node gets it once: {sent:?}");
}

/// Writes in both regions, and returns each sender and receiver that carried the data between them.
fn gateways(net: &mut Net) -> Vec<(&'static str, &'static str)> {
    let since = net.sent.len();
    insert(net, "a", "probe", &"a".repeat(1_000));
    insert(net, "x", "probe", &"x".repeat(1_000));
    net.run_millis(5);
    net.assert_equal();
    let sent = sent(net, since).into_iter();
    let crossing = sent.filter(|(from, to, _)| region(from) != region(to));
    crossing.map(|(from, to, _)| (from, to)).collect()
}

#[test]
fn another_member_replaces_a_gateway_or_its_source() {
    let mut net = two_regions();
    for _ in 0..2 {
        let crossing = gateways(&mut net);
        assert_eq!(crossing.len(), 2, "{crossing:?}");
        let (source, gateway) = crossing[0];
        for lost in [source, gateway] {
            let others = ALL.iter().filter(|other| **other != lost);
            others.clone().for_each(|other| net.disconnect(lost, other));
            net.run_millis(10_000);
            // New writes reach all other nodes while the lost node is still absent.
            let writer = ALL.iter().find(|name| ![source, gateway].contains(name));
            insert(&mut net, writer.unwrap(), "key", lost);
            net.run_millis(20);
            let has = |name: &str| net[name].context().clone();
            let rest: Vec<_> = others.clone().map(|name| has(name)).collect();
            assert!(
                rest.iter().all(|context| *context == rest[0]),
                "without {lost}"
            );
            others.for_each(|other| net.connect(lost, other));
            net.run_millis(30_000);
            net.assert_equal();
        }
    }
}

#[test]
fn a_restarted_gateway_takes_over_as_soon_as_it_has_caught_up() {
    let mut net = two_regions();
    let (source, gateway) = gateways(&mut net)[0];
    net.put(Replica::new(restarted(gateway, 2, &ALL), net.now));
    set_members(&mut net, &ALL);
    // One member answers after the gateway has first looked for a source.
    for other in ALL.into_iter().filter(|it| *it != gateway) {
        net.connect(gateway, other);
    }
    while net[gateway].connected_members() < ALL.len() - 1 {
        net.deliver_one().expect("the handshakes go on");
    }
    net.pause_link(source, gateway);
    net.run_millis(60);
    assert!(!net[gateway].is_caught_up());
    net.release(source, gateway);
    net.run_millis(60);
    insert(&mut net, source, "key", "x");
    net.run_millis(5);
    net.assert_equal();
}

#[test]
fn a_gateway_does_not_wait_for_a_source_that_has_just_reconnected() {
    let mut net = in_regions(&["a", "x"], Timing::default());
    for element in ["first", "second"] {
        net.disconnect("a", "x");
        net.connect("a", "x");
        net.run_millis(200);
        insert(&mut net, "x", "key", element);
        net.run_millis(5);
        net.assert_equal();
    }
}

#[test]
fn a_gateway_asks_its_source_as_soon_as_another_sync_has_ended() {
    let mut net = in_regions(&["a", "b", "x"], Timing::default());
    assert_eq!(net["a"].regions(net.now)[0].gateway, Some(node("b")));
    let long_links = pairs(&["a", "b"], &["x"]);
    cut(&mut net, &long_links);
    net.disconnect("a", "b");
    insert(&mut net, "a", "key", "near");
    insert(&mut net, "x", "key", "far");
    net.run_millis(1_000);

    // The gateway has asked its neighbour for a sync when it hears from its source.
    net.connect("a", "b");
    net.pause_link("a", "b");
    let first_data = loop {
        net.settle();
        match net.poll("a", "b").expect("a sync follows") {
            frame if craft::kind(&frame) == craft::DATA => break frame,
            frame => net.deliver("a", "b", &frame),
        }
    };
    let since = net.sent.len();
    heal(&mut net, &long_links);
    net.run_millis(60);

    // A routine comparison comes in between.
    let last = net.frames(since, "x", "b").pop().unwrap();
    let Ok(Frame::Bound { bind, .. }) = Frame::decode(&last) else {
        panic!("the handshake is over");
    };
    let body = Body::Digest {
        hash: 1,
        fingerprint: 1,
        wall: 0,
    };
    net.deliver("x", "b", &Frame::Bound { bind, body }.encode());

    net.deliver("a", "b", &first_data);
    net.release("a", "b");
    net.run_millis(5);
    net.pause_link("a", "b");
    insert(&mut net, "x", "new", "far");
    net.run_millis(5);
    assert!(!net["b"].view::<OrSet<String>>(b"new").is_empty());
}

#[test]
fn votes_are_earned_as_soon_as_the_last_links_between_regions_work() {
    // Empty nodes would not catch up before all members have answered.
    let mut net = Net::of(&ALL);
    insert(&mut net, "a", "old", "data");
    let state = net["a"].state();
    for name in ALL {
        net.put(Replica::restore(
            restarted(name, 2, &ALL),
            state.clone(),
            net.now,
        ));
    }
    set_members(&mut net, &ALL);
    let late = [("a", "x"), ("b", "y"), ("c", "z")];
    let mut links = pairs(&ALL, &ALL);
    links.retain(|link| link.0 < link.1 && !late.contains(link));
    heal(&mut net, &links);
    net.run_millis(11_000);
    assert!(net.replicas().all(|it| it.is_caught_up() && !it.votes()));
    heal(&mut net, &late);
    net.run_millis(5);
    assert!(net.replicas().all(Replica::votes));
}

#[test]
fn a_source_that_learns_the_regions_late_feeds_its_gateway() {
    let mut net = two_regions();
    let (source, gateway) = gateways(&mut net)[0];
    // The gateway asks for the region's events while the source takes it for a neighbour.
    let member = |name| Member::new(node(name), String::new(), 1, MemberState::Up);
    let now = net.now;
    net[source].set_members(now, &ALL.map(member));
    net.disconnect(source, gateway);
    net.connect(source, gateway);
    net.run_millis(1000);
    set_members(&mut net, &ALL);
    net.run_millis(1000);
    let is_neighbour = |name: &&str| *name != source && region(name) == region(source);
    let writer = ALL.into_iter().find(is_neighbour).unwrap();
    let since = net.sent.len();
    insert(&mut net, writer, "key", &"w".repeat(1_000));
    net.run_millis(5);
    net.assert_equal();
    let sent = sent(&net, since);
    let is_feed = |(from, to, _): &(&str, &str, usize)| (*from, *to) == (source, gateway);
    assert!(sent.iter().any(is_feed), "{sent:?}");
}

#[test]
fn gateway_that_is_ahead_of_its_new_source_gets_pushes() {
    // In the second cluster, "a" is the gateway for two regions, and asks one source at a time.
    for names in [&ALL[..], &["a", "g", "h", "i", "x", "y", "z"]] {
        let mut links = pairs(names, names);
        links.retain(|(one, other)| region(one) < region(other));
        for busy in ["a", "x"] {
            let mut net = in_regions(names, Timing::default());
            cut(&mut net, &links);
            insert(&mut net, busy, "key", "during the partition");
            net.run_millis(1_000);
            heal(&mut net, &links);
            net.run_millis(200);
            net.assert_equal();

            for writer in names {
                insert(&mut net, writer, "key", writer);
                net.run_millis(5);
                net.assert_equal();
            }
        }
    }
}

/// Checks that a write forwarded by a region's gateway stays invisible until the writes it depends
/// on have arrived from other nodes. A client could otherwise see an effect without its cause.
#[test]
fn gateway_push_waits_for_dependencies_from_other_nodes() {
    let mut net = two_regions();
    let crossing = gateways(&mut net);
    let to_east = crossing.iter().find(|(_, to)| region(to) == "east");
    let to_west = crossing.iter().find(|(from, _)| region(from) == "east");
    let ((far, gateway), (source, _)) = (*to_east.unwrap(), *to_west.unwrap());
    let mut others = ALL[..3].iter().filter(|name| **name != gateway);
    // The "question" write is withheld from `reader`. That node must therefore not be `source`,
    // which has to pass the write on to the other region.
    let reader = *others.find(|name| **name != source).unwrap();
    let asker = ALL[..3]
        .iter()
        .find(|name| ![gateway, reader].contains(name));
    let asker = *asker.unwrap();
    net.pause_link(asker, reader);
    insert(&mut net, asker, "question", "x");
    net.run_millis(5);
    insert(&mut net, far, "answer", "x");
    net.run_millis(5);
    let has = |net: &Net, name: &str| {
        ["question", "answer"]
            .map(|key| !net[name].view::<OrSet<String>>(key.as_bytes()).is_empty())
    };
    assert_eq!(has(&net, gateway), [true, true]);
    assert_eq!(has(&net, reader), [false, false]);
    net.release(asker, reader);
    net.run_millis(5);
    assert_eq!(has(&net, reader), [true, true]);
}

/// A gateway only names the first write of `x`, because it has just given up `x` as its source. Its
/// next push carries the second write. That must not count as delivering both.
#[test]
fn a_forwarded_write_does_not_cover_one_that_was_only_named() {
    // We need two members of one region that are the gateways for different regions.
    let east = ["a", "b", "c", "d", "e", "f"];
    let with_two_gateways = |(reader, gateway): (&'static str, &'static str)| {
        let names = [reader, gateway, "g", "x"];
        let net = in_regions(&names, Timing::default());
        let regions = net[reader].regions(net.now).into_iter();
        let expected = [reader, gateway].map(|it| Some(node(it)));
        regions
            .map(|it| it.gateway)
            .eq(expected)
            .then_some((net, names))
    };
    let mut candidates = pairs(&east, &east).into_iter().filter(|(a, b)| a != b);
    let (mut net, names) = candidates.find_map(with_two_gateways).unwrap();
    let [reader, gateway, ..] = names;
    let set_state_of_x = |net: &mut Net, state| {
        let member = |name: &str| {
            let state = if name == "x" { state } else { MemberState::Up };
            Member::new(node(name), String::new(), 1, state).in_region(region(name).parse().ok())
        };
        let now = net.now;
        net[gateway].set_members(now, &names.map(member));
        net.run_millis(60);
    };
    for from in names.into_iter().filter(|it| *it != reader) {
        net.pause_link(from, reader);
    }
    let take_frames = |net: &mut Net, from, to| Vec::from_iter(from_fn(|| net.poll(from, to)));
    net.pause_link("x", gateway);
    insert(&mut net, "x", "first", "x");
    net.run_millis(5);
    let first = take_frames(&mut net, "x", gateway);
    set_state_of_x(&mut net, MemberState::Suspect);
    first.iter().for_each(|it| net.deliver("x", gateway, it));
    net.release("x", gateway);
    insert(&mut net, gateway, "names the first", "x");
    net.run_millis(5);
    let in_flight = take_frames(&mut net, gateway, reader);
    set_state_of_x(&mut net, MemberState::Up);
    insert(&mut net, "x", "second", "x");
    net.run_millis(5);
    // Buffered pushes are applied together if at least two nodes have sent some.
    insert(&mut net, "g", "follows the second", "x");
    net.run_millis(5);
    for frame in &in_flight {
        net.deliver(gateway, reader, frame);
    }
    for from in [gateway, "g"] {
        net.release(from, reader);
    }
    net.run_millis(5_000);
    assert!(!net[reader].view::<OrSet<String>>(b"first").is_empty());
    assert!(!net[reader].is_damaged());
}

#[test]
fn a_majority_of_two_regions_confirms_a_write_as_soon_as_it_has_it() {
    let mut net = two_regions();
    insert(&mut net, "b", "key", "x");
    let confirm = net["b"].begin_confirm(6).unwrap();
    net.run_millis(5);
    assert_eq!(net["b"].confirmed_by(confirm).len(), 6);
}

#[test]
fn a_quorum_read_waits_for_a_gateway_to_push_the_writes_of_a_disconnected_node() {
    let mut net = two_regions();
    let (sender, receiver) = gateways(&mut net)[0];
    let neighbour = |gateway: &str| {
        let is_neighbour = |name: &&str| *name != gateway && region(name) == region(gateway);
        ALL.into_iter().find(is_neighbour).unwrap()
    };
    let (writer, reader) = (neighbour(sender), neighbour(receiver));
    net.disconnect(writer, reader);
    net.pause_link(receiver, reader);
    count(&mut net, writer, 1);
    net.run_millis(50);
    let read = net[reader].begin_refresh().unwrap();
    net.settle();
    assert_eq!(net[reader].refreshed_by(read).len(), 1);
    net.release(receiver, reader);
    net.settle();
    assert_eq!(net[reader].refreshed_by(read).len(), 5);
}

const REMOTE: [&str; 12] = ["n", "o", "p", "q", "r", "s", "t", "u", "v", "w", "x", "y"];

/// Creates a cluster with two nodes in one region and twelve in another, and returns it with all
/// node names. `idle` is the anti-entropy interval between idle peers.
fn two_and_twelve(idle: Duration) -> (Net, Vec<&'static str>) {
    let all = [&["a", "b"], &REMOTE[..]].concat();
    let timing = Timing {
        exchange_idle: idle,
        ..Timing::default()
    };
    let mut net = in_regions(&all, timing);
    net.run_millis(60_000);
    (net, all)
}

/// Runs the network for `seconds`, while node `a` increments a counter once per second.
fn write_on(net: &mut Net, seconds: u64) {
    for _ in 0..seconds {
        count(net, "a", 1);
        net.run_millis(1_000);
    }
}

/// Checks that a stopping node waits until another region has its writes. Its whole region may shut
/// down with it, before any node there has forwarded them.
#[test]
fn stopping_node_waits_until_another_region_has_its_writes() {
    let mut net = two_regions();
    let crossing = gateways(&mut net);
    let (source, gateway) = *crossing
        .iter()
        .find(|(from, _)| region(from) == "east")
        .unwrap();
    let writer = ["a", "b", "c"]
        .into_iter()
        .find(|name| *name != source)
        .unwrap();
    net.pause_link(source, gateway);
    insert(&mut net, writer, "key", "x");
    let far = ["x", "y", "z"];
    let has_sent = |net: &mut Net| far.iter().all(|far| net[writer].has_sent_all(&node(far)));
    for _ in 0..100 {
        let now = net.now;
        net[writer].push_now(now);
        net.run_millis(1);
    }
    assert!(!has_sent(&mut net));
    net.release(source, gateway);
    net.run_millis(5);
    assert!(has_sent(&mut net));
    assert!(net[writer].has_received_all(&node(far[0])));
}

#[test]
fn a_gateway_that_falls_silent_is_replaced_before_its_connections_end() {
    let mut net = two_regions();
    let (source, gateway) = gateways(&mut net)[0];
    let others = || ALL.into_iter().filter(|other| *other != gateway);
    for other in others() {
        net.pause_link(gateway, other);
        net.pause_link(other, gateway);
    }
    set_member_states(&mut net, &ALL, |name| match name == gateway {
        true => MemberState::Suspect,
        false => MemberState::Up,
    });
    net.run_millis(500);
    insert(&mut net, source, "key", "x");
    net.run_millis(5);
    let all = net[source].context().clone();
    assert!(others().all(|other| *net[other].context() == all));
}

#[test]
fn region_lag_grows_while_the_region_is_unreachable() {
    let mut net = two_regions();
    let lag = |net: &mut Net| {
        let now = net.now;
        let regions = net["a"].regions(now);
        assert_eq!(regions.len(), 1);
        assert_eq!(regions[0].region.as_str(), "west");
        (regions[0].up, regions[0].lag.unwrap().as_secs())
    };
    assert_eq!(lag(&mut net), (3, 0));
    cut(&mut net, &pairs(&ALL[..3], &ALL[3..]));
    // Setting the same member list again must not restart the lag measurement.
    for _ in 0..6 {
        set_members(&mut net, &ALL);
        net.run_millis(10_000);
    }
    let (up, seconds) = lag(&mut net);
    assert!(up == 0 && (50..=60).contains(&seconds), "{up} {seconds}");
    let now = net.now;
    let left = |name: &str| match region(name) {
        "west" => MemberState::Left,
        _ => MemberState::Up,
    };
    set_member_states(&mut net, &ALL, left);
    assert_eq!(net["a"].regions(now), []);
}

#[test]
fn anti_entropy_continues_within_an_isolated_region() {
    let mut net = two_regions();
    let (near, far) = ALL.split_at(3);
    cut(&mut net, &pairs(near, far));
    net.run_millis(60_000);
    insert(&mut net, "a", "key", "x");
    for to in ["b", "c"] {
        assert!(net.poll("a", to).is_some(), "a push that gets lost");
        while net.poll("a", to).is_some() {}
    }
    net.run_millis(60_000);
    let all = net["a"].context().clone();
    assert!(["b", "c"].iter().all(|name| *net[*name].context() == all));
}

#[test]
fn writes_are_confirmed_under_continuous_writes() {
    let mut net = two_regions();
    let far = ["x", "y", "z"];
    far.iter().for_each(|far| net.pause_link(far, "a"));
    let (mut under_way, mut open) = (Vec::new(), Vec::new());
    for number in 0..50 {
        insert(&mut net, "a", "key", &number.to_string());
        open.push(net["a"].begin_confirm(6).unwrap());
        net.run_millis(5);
        for (far, frame) in std::mem::take(&mut under_way) {
            net.deliver(far, "a", &frame);
        }
        for far in far {
            let frames = std::iter::from_fn(|| net.poll(far, "a"));
            under_way.extend(frames.map(|frame| (far, frame)));
        }
        open.retain(|confirm| net["a"].confirmed_by(*confirm).len() < 6);
    }
    assert!(open.len() < 10, "{} wait", open.len());
    let now = net.now;
    let lag = net["a"].regions(now)[0].lag;
    assert!(lag.unwrap() < Duration::from_millis(50), "{lag:?}");
}

#[test]
fn hello_with_another_node_id_does_not_change_its_region() {
    let mut net = two_regions();
    let (source, gateway) = gateways(&mut net)[0];
    let one_of = |of: &str, but: &str| {
        let mut all = ALL.into_iter();
        all.find(|name| region(name) == region(of) && *name != but)
            .unwrap()
    };
    let (writer, other) = (one_of(source, source), one_of(gateway, gateway));
    for at in ALL
        .into_iter()
        .filter(|name| region(name) == region(source))
    {
        let hello = craft::hello(77_778, node(writer).incarnation(9, 0), true);
        net.deliver(other, at, &hello);
    }
    insert(&mut net, writer, "key", "x");
    net.run_millis(5);
    net.assert_equal();
}

/// Sets up x and y to rejoin a cluster that had removed their region. They have seen z remove an
/// element, but the cluster has since declared z ended without having seen that removal.
fn after_a_removal() -> (Net, Vec<Member>) {
    let mut net = two_regions();
    insert(&mut net, "z", "set", "kept");
    net.converge();
    let (near, far) = ALL.split_at(3);
    cut(&mut net, &pairs(near, far));
    net.write::<OrSet<String>>("z", "set", |set| {
        set.remove("kept");
    });
    net.run_millis(1_000);
    net.take("z");
    let members = |west: MemberState, names: &[&str]| -> Vec<Member> {
        let member = |name: &&str| {
            let state = if region(name) == "east" {
                MemberState::Up
            } else {
                west
            };
            let member = Member::new(node(name), String::new(), 1, state);
            member.in_region(region(name).parse().ok())
        };
        names.iter().map(member).collect()
    };
    let now = net.now;
    let removed = members(MemberState::Left, &ALL);
    near.iter()
        .for_each(|name| net[*name].set_members(now, &removed));
    net.run_millis(200_000);
    let rest = ["a", "b", "c", "x", "y"];
    set_members(&mut net, &rest);
    (net, members(MemberState::Up, &rest))
}

/// Resets the replica if it has detected a conflict with a seal. Returns whether it was reset.
fn reset_if_needed(net: &mut Net, name: &str, number: u64, members: &[Member]) -> bool {
    let mut events = std::iter::from_fn(|| net[name].poll_event());
    if !events.any(|event| event == Event::Damaged(Damage::Sealed)) {
        return false;
    }
    let (id, now) = (node(name).incarnation(1 + number, 0), net.now);
    let reborn = net[name].reset(id, 100 + number, now);
    net.reset_to(reborn);
    net[name].set_members(now, members);
    true
}

/// Checks that a replica that was reset resyncs from the node that revealed the conflict. The other
/// nodes in the replica's own region would immediately give it its old state back.
#[test]
fn reset_replica_resyncs_from_the_node_that_revealed_the_conflict() {
    let (mut net, members) = after_a_removal();
    let near = &ALL[..3];
    heal(&mut net, &pairs(near, &["x"]));
    let mut resets = 0;
    for step in 0..3_000 {
        // Node y still has the old state when x is reset.
        if step == 1_500 {
            heal(&mut net, &pairs(near, &["y"]));
        }
        for name in ["x", "y"] {
            if reset_if_needed(&mut net, name, resets + 1, &members) {
                resets += 1;
                // Simulate the latency to the other region.
                near.iter().for_each(|far| net.pause_link(far, name));
                net.run_millis(5);
                near.iter().for_each(|far| net.release(far, name));
            }
        }
        net.run_millis(10);
    }
    assert_eq!(resets, 2);
    net.assert_equal();
    assert!(net["x"].view::<OrSet<String>>(b"set").contains("kept"));
}

#[test]
fn reset_replica_falls_back_to_other_nodes_if_its_source_leaves() {
    let (mut net, members) = after_a_removal();
    net.disconnect("x", "y");
    net.connect("a", "x");
    net.run_millis(10_000);
    assert!(reset_if_needed(&mut net, "x", 1, &members));
    net.connect("b", "x");
    net.pause_link("a", "x");
    net.run_millis(5);
    assert!(net["x"].context().is_empty(), "it waits for a");
    net.disconnect("a", "x");
    net.run_millis(100);
    assert!(net["x"].view::<OrSet<String>>(b"set").contains("kept"));
}

mod slow {
    use super::*;

    #[test]
    fn backlog_crosses_once_per_region() {
        let mut net = two_regions();
        let (near, far) = ALL.split_at(3);
        let between = pairs(near, far);
        cut(&mut net, &between);
        for hour in 0..25 {
            for name in ["a", "b", "x"] {
                insert(&mut net, name, "key", &format!("{name}{hour:0990}"));
                count(&mut net, name, 1);
            }
            net.run_millis(3_600_000);
        }
        let since = net.sent.len();
        heal(&mut net, &between);
        net.run_millis(500);
        net.assert_equal();
        net.run_millis(30_000);
        let crossing = |from: &[&'static str], to: &[&'static str]| -> usize {
            let sent = sent(&net, since).into_iter();
            let sent = sent.filter(|(a, b, _)| from.contains(a) && to.contains(b));
            sent.map(|(.., bytes)| bytes).sum()
        };
        // The two directions carry 50 and 25 elements of 1 kB each.
        let (east, west) = (crossing(near, far), crossing(far, near));
        assert!((49_000..60_000).contains(&east), "{east}");
        assert!((24_000..35_000).contains(&west), "{west}");
        assert_eq!(net["z"].view::<PnCounter>(b"counter").value(), 75);
    }

    #[test]
    fn tombstones_do_not_wait_for_each_member_of_another_region() {
        let (mut net, all) = two_and_twelve(Duration::from_secs(3_600));
        insert(&mut net, "a", "key", "x");
        write_on(&mut net, 1);
        net.delete("b", "key");
        write_on(&mut net, 10);
        let tombstones = |net: &mut Net| net["a"].status().records;
        assert!(
            tombstones(&mut net) > 0,
            "the remote region has a minimum delay"
        );
        // The tombstone is kept while a node of the remote region is absent.
        let others = || all.iter().filter(|other| **other != "n");
        others().for_each(|other| net.disconnect("n", other));
        write_on(&mut net, 150);
        assert!(tombstones(&mut net) > 0);
        others().for_each(|other| net.connect("n", other));
        write_on(&mut net, 130);
        assert_eq!(tombstones(&mut net), 0);
        net.converge();
    }

    #[test]
    fn contributor_to_a_removed_counter_is_queried_promptly() {
        let (mut net, _) = two_and_twelve(Duration::from_secs(8));
        REMOTE.iter().for_each(|name| count(&mut net, name, 1));
        net.run_millis(1_000);
        let since = net.sent.len();
        net.delete("a", "counter");
        net.run_millis(12_000);
        let is_digest = |frame: &Bytes| craft::kind(frame) == craft::DIGEST;
        let asked = REMOTE.map(|name| net.frames(since, "a", name).iter().any(is_digest));
        assert_eq!(asked, [true; 12]);
        net.converge();
        assert_eq!(net["a"].status().records, 0);
    }

    /// Checks that a reconnecting region fetches its backlog only once, although every remote region
    /// has all the events and each has a different local gateway.
    #[test]
    fn backlog_from_several_regions_crosses_once() {
        let (away, others) = (["a", "b", "c", "d"], ["g", "h", "i", "x", "y", "z"]);
        let all = [&away[..], &others].concat();
        let mut net = in_regions(&all, Timing::default());
        let between = pairs(&away, &others);
        cut(&mut net, &between);
        for number in 0..300 {
            for name in ["g", "x"] {
                insert(&mut net, name, "key", &format!("{name}{number:0100}"));
            }
            net.run_millis(10);
        }
        let since = net.sent.len();
        heal(&mut net, &between);
        net.run_millis(5_000);
        net.assert_equal();
        let bytes = between.iter();
        let bytes = bytes.map(|(a, b)| craft::data_bytes(&net.frames(since, b, a)));
        let bytes: usize = bytes.sum();
        assert!((60_000..90_000).contains(&bytes), "{bytes}");
    }
}
