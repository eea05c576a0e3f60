//! The traffic of a cluster with thousands of seals, each of which crosses a connection once.

use bytes::Bytes;
use crdt_core::kernel::codec::Reader;
use crdt_core::kernel::{DotStore, VersionVector};
use crdt_core::{Context, PnCounter, ReplicaId};
use dd_gossip::{Damage, Event, Replica, Time};

use crate::support::net::Net;
use crate::support::{count, craft, incarnation, restarted};

const NAMES: [&str; 3] = ["a", "b", "c"];
const OLD_NAMES: u64 = 3000;
/// The encoded size of their seals in bytes.
const ALL_SEALS: usize = 26 * OLD_NAMES as usize;
/// The feature bit that 0.1.4 lacks.
const RECALLS_SEALS: u64 = 256;

fn unconnected(names: &[&str], old_names: u64) -> Net {
    let mut state = DotStore::new();
    (0..old_names).for_each(|name| state.seal(ReplicaId::new(1000 + name, 1), name));
    let mut net = Net::default();
    for name in names {
        net.put(Replica::restore(
            restarted(name, 1, names),
            state.clone(),
            net.now,
        ));
        count(&mut net, name, 1);
    }
    net
}

fn aged(old_names: u64) -> Net {
    let mut net = unconnected(&NAMES, old_names);
    net.connect_all();
    net.run_millis(3000);
    net
}

/// Returns the bytes that are delivered during `action`, after which the replicas must be equal.
fn bytes_of(net: &mut Net, action: impl FnOnce(&mut Net)) -> usize {
    let before = net.sent.len();
    action(net);
    net.assert_equal();
    net.sent[before..].iter().map(|it| it.frame.len()).sum()
}

fn repair_a_push(net: &mut Net, from: &str, to: &str) {
    count(net, from, 1);
    let lost = net.poll(from, to).expect("a push is due");
    assert_eq!(craft::kind(&lost), craft::DATA);
    count(net, from, 1);
    net.run_millis(1000);
}

/// Restarts c, which misses a write and makes one.
fn restart(net: &mut Net) {
    let state = net.take("c").state();
    count(net, "a", 1);
    net.put(Replica::restore(restarted("c", 2, &NAMES), state, net.now));
    count(net, "c", 1);
    net.connect_all();
    net.run_millis(3000);
}

fn seal(net: &mut Net) {
    let is_sealed = |it: &Replica| it.context().is_sealed(incarnation("c", 1));
    assert!(!net.replicas().any(is_sealed));
    net.run_millis(70_000);
    assert!(net.replicas().all(is_sealed));
}

#[test]
fn repairing_pushes_costs_the_same_with_many_names() {
    let [few, many] = [1, OLD_NAMES].map(|names| {
        bytes_of(&mut aged(names), |net| {
            (0..10).for_each(|_| repair_a_push(net, "a", "b"))
        })
    });
    println!("ten repairs: {many} bytes");
    assert_eq!(many, few);
}

#[test]
fn a_new_seal_costs_the_same_with_many_names() {
    let [few, many] = [1, OLD_NAMES].map(|names| {
        let mut net = aged(names);
        restart(&mut net);
        bytes_of(&mut net, seal)
    });
    println!("a new seal: {many} bytes");
    assert!(many <= few * 11 / 10, "{many} against {few}");
}

#[test]
fn a_restart_sends_the_seals_once_per_connection_and_direction() {
    let bytes = bytes_of(&mut aged(OLD_NAMES), restart);
    println!("a restart: {bytes} bytes");
    assert!(bytes < 4 * ALL_SEALS + 5000, "{bytes}");
}

/// Connects `a` and `b`, and passes each frame and its sender through `link`, until none is left.
fn connect_through(
    net: &mut Net,
    [a, b]: [&str; 2],
    mut link: impl FnMut(&str, Bytes) -> Option<Bytes>,
) {
    net.connect(a, b);
    for _ in 0..1000 {
        let mut is_quiet = true;
        for (from, to) in [(a, b), (b, a)] {
            if let Some(frame) = net.poll(from, to) {
                is_quiet = false;
                if let Some(frame) = link(from, frame) {
                    net.deliver(from, to, &frame);
                }
            }
        }
        if is_quiet {
            return;
        }
    }
    panic!("the replicas never settled");
}

#[test]
fn a_sync_has_all_seals_after_two_that_the_peer_could_not_restore() {
    let mut net = unconnected(&["a", "b"], OLD_NAMES);
    let mut is_lost = false;
    connect_through(&mut net, ["a", "b"], |from, frame| {
        let loses = from == "b" && craft::kind(&frame) == craft::WANT && !is_lost;
        is_lost |= loses;
        // A response to a query would also tell a which seals b has.
        let is_response = [craft::ANSWER, craft::REPLY].contains(&craft::kind(&frame));
        (!loses && !is_response).then_some(frame)
    });
    net.assert_equal();
    assert_eq!(net["a"].counts().sessions_broken, 2);
    assert!(bytes_of(&mut net, |net| repair_a_push(net, "b", "a")) < 2000);
}

/// The side with the greatest seal that the other lacks keeps its data. An omitted seal must not
/// count as one that the sender lacks.
#[test]
fn a_conflict_is_decided_by_all_reported_seals() {
    let shared = ReplicaId::new(9000, 1);
    let sealing = |ids: &[ReplicaId]| {
        let mut context = Context::new();
        ids.iter().for_each(|id| context.seal(*id, 7));
        context
    };
    let state = DotStore::with(
        sealing(&[shared, incarnation("b", 1)]),
        VersionVector::new(),
    );
    let config = restarted("a", 1, &["a", "b"]);
    let nonce = config.nonce;
    let mut a = Replica::restore(config, state, Time::ZERO);
    let b = craft::ScriptedPeer::connect("b", &mut a, nonce);
    for report in [
        sealing(&[shared]),
        sealing(&[incarnation("a", 1), ReplicaId::new(500, 1)]),
    ] {
        a.handle_frame(Time::ZERO, &b.node, &b.want(false, &report))
            .unwrap();
    }
    let mut events = std::iter::from_fn(|| a.poll_event());
    assert!(events.any(|it| it == Event::Damaged(Damage::Sealed)));
}

/// Rewrites a features frame as 0.1.4 would send it.
fn without_the_feature(frame: Bytes) -> Bytes {
    match craft::kind(&frame) {
        craft::FEATURES => {
            craft::with_features(&frame, craft::number(&frame) & (RECALLS_SEALS - 1))
        }
        _ => frame,
    }
}

/// Returns the context of a report or of the end of a sync, decoded as strictly as 0.1.4 does.
fn context_in(frame: &Bytes) -> Option<Context> {
    const END: u8 = 2;
    if craft::kind(frame) == craft::WANT {
        let body = Reader::new(&frame[2..]).bytes().expect("a body");
        return Some(Context::decode(&mut Reader::new(&body[9..])).expect("a context"));
    }
    let data = craft::data_frame(frame)?;
    let mut r = Reader::new(data.chunk.strip_prefix(&[END])?);
    VersionVector::decode(&mut r).expect("a floor");
    let context = Context::decode(&mut r).expect("a context");
    assert_eq!(r.remaining(), 0, "0.1.4 rejects the sum of the seals");
    Some(context)
}

#[test]
fn an_older_peer_gets_all_seals_and_takes_part_in_sealing() {
    // The older node is the coordinator, a bystander, and the node that is sealed.
    for older in NAMES {
        let mut net = aged(20);
        restart(&mut net);
        let since = net.sent.len();
        let others = || NAMES.into_iter().filter(|name| *name != older);
        for other in others() {
            net.disconnect(older, other);
            connect_through(&mut net, [older, other], |_, frame| {
                Some(without_the_feature(frame))
            });
        }
        seal(&mut net);
        for other in others() {
            repair_a_push(&mut net, other, older);
            repair_a_push(&mut net, older, other);
            let frames = net.frames(since, other, older);
            let seals = frames
                .iter()
                .filter_map(context_in)
                .map(|it| it.seals().len());
            let fewest = seals.filter(|count| *count > 0).min();
            assert!(fewest >= Some(20), "{other} to {older}: {fewest:?}");
        }
        net.assert_equal();
        assert_eq!(net[older].view::<PnCounter>(b"counter").value(), 13);
    }
}
