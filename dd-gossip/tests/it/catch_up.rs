//! When a starting replica counts as caught up.

use crdt_core::LwwRegister;
use dd_gossip::MemberState::{Down, Removed, Up};
use dd_gossip::{Member, MemberState, Replica};
use dd_testkit::FaultyDisk;

use crate::disk::open;
use crate::support::net::Net;
use crate::support::{craft, node, restarted};

const MINUTE: u64 = 60_000;

fn set_members(net: &mut Net, name: &str, members: &[(&str, MemberState)]) {
    let member = |&(name, state)| Member::new(node(name), String::new(), 1, state);
    let (now, members) = (net.now, members.iter().map(member).collect::<Vec<_>>());
    net[name].set_members(now, &members);
}

/// Writes enough to node `name` for a sync of many frames.
fn fill(net: &mut Net, name: &str) {
    for n in 0..1500 {
        let key = format!("user:{n}");
        net.write::<LwwRegister<Vec<u8>>>(name, &key, |value| value.set(&vec![7; 4000]));
    }
}

/// Connects `to` with `from`, and stalls the link after the first frames of the sync.
fn begin_sync(net: &mut Net, from: &str, to: &str) {
    net.connect(from, to);
    for _ in 0..40 {
        assert!(net.deliver_one().is_some());
    }
    net.pause_link(from, to);
}

/// Restarts node `a` from its disk, without connections.
pub(crate) fn resume(net: &mut Net, names: &[&str]) {
    let disk = FaultyDisk::new();
    let committed = open(&disk).log.commit(&net["a"].disk_snapshot());
    committed.expect("the disk works");
    let restored = open(&disk).restored.expect("there is a data file");
    net.put(Replica::resume(restarted("a", 2, names), restored, net.now));
}

#[test]
fn new_nodes_are_not_ready_while_their_source_is_slow() {
    let mut net = Net::of(&["a", "d", "e"]);
    fill(&mut net, "a");
    for name in ["d", "e"] {
        set_members(&mut net, name, &[("a", Up), ("d", Up), ("e", Up)]);
        begin_sync(&mut net, "a", name);
    }
    net.connect("d", "e");
    net.run_millis(MINUTE);
    assert!(!net["d"].is_caught_up() && !net["e"].is_caught_up());

    // The source still counts while it is up, even if its connections break.
    net.disconnect("a", "d");
    net.disconnect("a", "e");
    net.run_millis(MINUTE);
    assert!(!net["d"].is_caught_up() && !net["e"].is_caught_up());

    net.release("a", "d");
    net.connect("a", "d");
    net.run_millis(MINUTE);
    for name in ["d", "e"] {
        assert!(net[name].is_caught_up());
        assert_eq!(net[name].status().keys, 1500);
    }
}

#[test]
fn an_empty_node_on_a_slow_link_loads_from_one_member() {
    let mut net = Net::of(&["a", "b", "d", "e"]);
    fill(&mut net, "a");
    net.connect("a", "b");
    for name in ["d", "e"] {
        set_members(
            &mut net,
            name,
            &[("a", Up), ("b", Up), ("d", Up), ("e", Up)],
        );
    }
    // Its first sync only brings the early write of another new node.
    net.write::<LwwRegister<u64>>("e", "early", |value| value.set(&1));
    net.connect("d", "e");
    net.run_millis(1000);
    assert_eq!(net["d"].status().keys, 1);

    net.connect("a", "d");
    while !net["a"].memory_readings().is_sending {
        net.deliver_one().expect("d sends a request");
    }
    net.pause_link("a", "d");
    net.connect("b", "d");
    net.run_millis(1000);
    // Lost packets make the sync pause for longer than `hold`, while the writes continue.
    for n in 0..10 {
        net.write::<LwwRegister<u64>>("b", "busy", |value| value.set(&n));
        loop {
            let frame = net.poll("a", "d").expect("a has more data");
            net.deliver("a", "d", &frame);
            if craft::kind(&frame) == craft::DATA {
                break;
            }
        }
        net.run_millis(1000);
    }
    let keys = net["d"].status().keys;
    assert!(keys < 1500, "b has sent the data too: {keys}");

    // It still gives up a source that stays silent.
    net.run_millis(7000);
    assert_eq!(net["d"].status().keys, 1502);
}

#[test]
fn a_loading_node_only_relies_on_a_member_that_stays_and_has_more() {
    let mut net = Net::of(&["a", "d", "e"]);
    fill(&mut net, "a");
    for name in ["d", "e"] {
        set_members(&mut net, name, &[("a", Up), ("d", Up), ("e", Up)]);
        net[name].set_transport_reliable(true);
    }
    begin_sync(&mut net, "a", "d");
    net.connect("d", "e");
    net.run_millis(MINUTE);
    let (events, since) = (net["d"].context().clone(), net.now);
    assert!(!events.is_empty() && *net["e"].context() == events);
    net["d"].set_leaving(true);
    net.run_millis(MINUTE);
    assert!(!net["d"].is_loading_from_a_member(&events, since));

    net.release("a", "d");
    while *net["d"].context() == events {
        net.deliver_one().expect("a has more data");
    }
    assert!(net["d"].is_loading_from_a_member(&events, since));
    let now = net.now;
    assert!(
        !net["d"].is_loading_from_a_member(&events, now),
        "a may have crashed"
    );

    net["d"].set_transport_reliable(false);
    assert!(!net["d"].is_loading_from_a_member(&events, since));
    net["d"].set_transport_reliable(true);

    // The source lacks an event of another node.
    net.write::<LwwRegister<u64>>("e", "early", |value| value.set(&1));
    let more = net["e"].context().clone();
    assert!(!net["d"].is_loading_from_a_member(&more, since));

    net["a"].set_leaving(true);
    let announcement = net.poll("a", "d").expect("a announces that it leaves");
    net.deliver("a", "d", &announcement);
    assert!(!net["d"].is_loading_from_a_member(&events, since));
}

/// Lets `d` load part of the data of `a` and announce that it leaves. Returns whether it may then
/// rely on `a`, after `frames` further frames.
fn relies_on_source(prepare: fn(&mut Net), frames: usize) -> bool {
    let mut net = Net::of(&["a", "d"]);
    fill(&mut net, "a");
    set_members(&mut net, "d", &[("a", Up), ("d", Up)]);
    net["d"].set_transport_reliable(true);
    prepare(&mut net);
    begin_sync(&mut net, "a", "d");
    net["d"].set_leaving(true);
    let (events, since) = (net["d"].context().clone(), net.now);
    let _query = net["d"].begin_refresh().expect("no other query is open");
    net.run_millis(10);
    net.release("a", "d");
    for _ in 0..frames {
        net.deliver_one();
    }
    net["d"].is_loading_from_a_member(&events, since)
}

#[test]
fn a_node_that_has_loaded_or_written_needs_a_response_to_leave() {
    assert!(relies_on_source(|_| {}, 20));
    assert!(!relies_on_source(|_| {}, 1000), "it has loaded");
    let write = |net: &mut Net| {
        net.write::<LwwRegister<u64>>("d", "early", |value| value.set(&1));
    };
    assert!(!relies_on_source(write, 20));
}

#[test]
fn a_loading_node_does_not_rely_on_a_disk_that_lacks_its_events() {
    let add_empty_disk = |net: &mut Net| {
        let (now, kept) = (net.now, open(&FaultyDisk::new()).log.kept());
        net["a"].handle_kept(now, &kept);
    };
    assert!(!relies_on_source(add_empty_disk, 20));
}

#[test]
fn empty_node_waits_for_its_lost_source_until_that_is_removed() {
    let mut net = Net::of(&["a", "b"]);
    fill(&mut net, "a");
    begin_sync(&mut net, "a", "b");
    net.disconnect("a", "b");
    set_members(&mut net, "b", &[("a", Down), ("b", Up)]);
    net.run_millis(MINUTE);
    assert!(!net["b"].is_caught_up());
    set_members(&mut net, "b", &[("a", Removed), ("b", Up)]);
    assert!(net["b"].is_caught_up());
}

#[test]
fn restarted_node_waits_for_every_connected_member_until_it_goes_down() {
    let names = ["a", "b", "c"];
    let mut net = Net::mesh(&names);
    net.write::<LwwRegister<u8>>("a", "old", |value| value.set(&1));
    net.run_millis(1_000);
    resume(&mut net, &names);
    net.disconnect("b", "c");
    fill(&mut net, "c");
    begin_sync(&mut net, "c", "a");
    net.connect("a", "b");
    net.run_millis(MINUTE);
    assert!(!net["a"].is_caught_up());

    net.disconnect("a", "c");
    set_members(&mut net, "a", &[("a", Up), ("b", Up), ("c", Down)]);
    net.run_millis(10_000);
    assert!(net["a"].is_caught_up());
}

#[test]
fn node_starts_alone_only_with_data() {
    for has_data in [false, true] {
        let mut net = Net::of(&["a", "b"]);
        if has_data {
            net.write::<LwwRegister<u8>>("a", "old", |value| value.set(&1));
        }
        resume(&mut net, &["a", "b"]);
        set_members(&mut net, "a", &[("a", Up), ("b", Down)]);
        net.run_millis(9_000);
        assert!(!net["a"].is_caught_up());
        net.run_millis(2_000);
        assert_eq!(net["a"].is_caught_up(), has_data);
    }
}

#[test]
fn refused_node_does_not_start_alone_but_a_ready_one_stays_ready() {
    let mut net = Net::of(&["a", "b"]);
    net.write::<LwwRegister<u8>>("a", "old", |value| value.set(&1));
    resume(&mut net, &["a", "b"]);
    let now = net.now;
    net["a"].set_refused(now, true);
    net.run_millis(MINUTE);
    assert!(!net["a"].is_caught_up() && net["a"].status().refused);

    let now = net.now;
    net["a"].set_refused(now, false);
    assert!(net["a"].is_caught_up());
    net["a"].set_refused(now, true);
    assert!(net["a"].is_caught_up() && !net["a"].status().refused);
}
