//! Key expiry with absolute deadlines (TTL).

use std::time::Duration;

use crdt_core::{LwwRegister, PnCounter};
use dd_gossip::{Member, MemberState, Replica, Time, Transaction, UpdateError};

use crate::support::net::Net;
use crate::support::{config, node, restarted, write};

const NAMES: [&str; 3] = ["a", "b", "c"];
const START: u64 = 1_700_000_000_000;
const SECOND: u64 = 1_000;

/// Creates a mesh whose wall clocks are offset by `ahead` milliseconds.
fn with_clocks(ahead: [i64; 3]) -> Net {
    let mut net = Net::mesh(&NAMES);
    for (name, ahead) in NAMES.into_iter().zip(ahead) {
        let now = net.now;
        let passed = now.since_start().as_millis() as u64;
        net[name].set_wall(now, (START + passed).saturating_add_signed(ahead));
    }
    net.run_millis(20 * SECOND);
    net
}

fn wall(net: &Net) -> u64 {
    START + net.now.since_start().as_millis() as u64
}

fn expire(net: &mut Net, name: &str, key: &str, deadline: Option<u64>) -> bool {
    let (now, wall) = (net.now, wall(net));
    net[name]
        .expire_at(now, wall, key.as_bytes(), deadline)
        .expect("valid key")
}

fn hits(net: &mut Net, name: &str, n: i64) {
    let now = net.now;
    write::<PnCounter>(&mut net[name], now, "hits", |hits| hits.add(n));
}

fn has(net: &Net, name: &str, key: &str) -> bool {
    !net[name].keys(key.as_bytes(), None, 1).is_empty()
}

#[test]
fn expired_key_is_hidden_and_then_deleted_everywhere() {
    let mut net = with_clocks([0, 0, 0]);
    assert!(
        !expire(&mut net, "a", "hits", Some(START)),
        "the key does not exist"
    );
    hits(&mut net, "a", 3);
    let at = wall(&net) + 60 * SECOND;
    assert!(expire(&mut net, "a", "hits", Some(at)));
    net.settle();
    net.run_millis(50 * SECOND);
    for name in NAMES {
        assert_eq!(net[name].deadline(b"hits"), Some(at));
        assert!(!net[name].is_expired(b"hits", at - 1) && net[name].is_expired(b"hits", at));
        assert_eq!(
            net[name].shapes(b"hits").len(),
            1,
            "a deadline does not count as a value"
        );
    }
    hits(&mut net, "b", 1);
    net.run_millis(20 * SECOND);
    for name in NAMES {
        assert!(!has(&net, name, "hits"), "{name}");
        assert_eq!(net[name].deadline(b"hits"), None);
    }
    // Only one node deleted the key, and later writes to it survive.
    let events: u64 = NAMES.map(|name| net[name].context().len()).iter().sum();
    assert_eq!(
        events,
        3 * 5,
        "two additions, a deadline with its marker key, and a delete"
    );
    hits(&mut net, "c", 7);
    net.run_millis(100 * SECOND);
    assert_eq!(net["a"].view::<PnCounter>(b"hits").value(), 7);
    net.assert_equal();
}

#[test]
fn deadline_can_be_changed_and_cleared() {
    let mut net = with_clocks([0, 0, 0]);
    for key in ["moved", "taken back", "deleted"] {
        let now = net.now;
        write::<LwwRegister<String>>(&mut net["a"], now, key, |r| r.set("x"));
        let at = wall(&net) + 10 * SECOND;
        expire(&mut net, "a", key, Some(at));
    }
    net.settle();
    let later = wall(&net) + 100 * SECOND;
    expire(&mut net, "b", "moved", Some(later));
    expire(&mut net, "c", "taken back", None);
    let now = net.now;
    net["c"].delete(now, b"deleted").unwrap();
    write::<LwwRegister<String>>(&mut net["c"], now, "deleted", |r| r.set("new"));
    net.run_millis(60 * SECOND);
    assert!(has(&net, "a", "moved") && has(&net, "a", "taken back"));
    assert!(
        has(&net, "b", "deleted"),
        "a delete also clears the deadline"
    );
    net.run_millis(60 * SECOND);
    assert!(!has(&net, "a", "moved") && has(&net, "b", "taken back"));
    net.assert_equal();
}

#[test]
fn updating_an_expired_key_starts_from_empty() {
    let mut net = with_clocks([0, 0, 0]);
    hits(&mut net, "a", 3);
    let at = wall(&net) + SECOND;
    expire(&mut net, "a", "hits", Some(at));
    net.settle();
    let now = net.now;
    net["b"]
        .update::<PnCounter, _, UpdateError>(now, at, b"hits", |hits| {
            hits.add(5);
            Ok(())
        })
        .unwrap();
    net.run_millis(100 * SECOND);
    for name in NAMES {
        assert_eq!(net[name].view::<PnCounter>(b"hits").value(), 5, "{name}");
        assert_eq!(net[name].deadline(b"hits"), None);
    }
}

#[test]
fn delayed_deadline_does_not_expire_a_recreated_key() {
    let mut net = with_clocks([0, 0, 0]);
    hits(&mut net, "a", 3);
    let at = wall(&net) + 60 * SECOND;
    expire(&mut net, "a", "hits", Some(at));
    net.settle();
    expire(&mut net, "b", "hits", Some(at + SECOND));
    // No other node has received the new deadline yet.
    net.now = net.now + Duration::from_secs(1);
    net.delete("a", "hits");
    let (now, later) = (net.now, wall(&net));
    net["a"]
        .update::<PnCounter, _, UpdateError>(now, later, b"hits", |hits| {
            hits.add(7);
            Ok(())
        })
        .unwrap();
    net.run_millis(100 * SECOND);
    for name in NAMES {
        assert_eq!(net[name].view::<PnCounter>(b"hits").value(), 7, "{name}");
        assert_eq!(net[name].deadline(b"hits"), None);
    }
}

/// Checks that a transaction sees expired keys as empty while they are still stored. The node is
/// partitioned, so that they are not deleted in the background.
#[test]
fn transaction_treats_expired_keys_as_empty() {
    let mut net = with_clocks([0, 0, 0]);
    for key in ["hits", "deleted", "untouched"] {
        let now = net.now;
        write::<PnCounter>(&mut net["a"], now, key, |hits| hits.add(3));
        let at = wall(&net) + SECOND;
        expire(&mut net, "a", key, Some(at));
    }
    net.settle();
    net.disconnect("a", "b");
    net.disconnect("a", "c");
    net.run_millis(20 * SECOND);
    let (now, late) = (net.now, wall(&net));
    assert!(net["a"].is_expired(b"hits", late) && has(&net, "a", "hits"));
    let seen = net["a"].transaction::<_, UpdateError>(now, late, |tx| {
        let seen = tx.view::<PnCounter>(b"hits").value();
        assert!(!tx.delete(b"deleted"), "the key was already hidden");
        tx.edit::<PnCounter>(b"hits").add(5);
        tx.edit::<PnCounter>(b"hits").add(1);
        tx.edit::<PnCounter>(b"new").add(1);
        let untouched = tx.view::<PnCounter>(b"untouched").value();
        Ok((seen, tx.view::<PnCounter>(b"hits").value(), untouched))
    });
    assert_eq!(seen, Ok((0, 6, 0)));
    assert_eq!(net["a"].deadline(b"hits"), None);
    assert!(!net["a"].is_expired(b"hits", late));
    // A failed transaction has no effect. It doesn't even delete the expired value.
    let failed = net["a"].transaction::<(), UpdateError>(now, late, |tx| {
        tx.edit::<PnCounter>(b"untouched").add(1);
        Err(UpdateError::Reserved)
    });
    assert_eq!(failed, Err(UpdateError::Reserved));
    assert_eq!(net["a"].view::<PnCounter>(b"untouched").value(), 3);
    net.connect("a", "b");
    net.connect("a", "c");
    net.run_millis(100 * SECOND);
    for name in NAMES {
        assert_eq!(net[name].view::<PnCounter>(b"hits").value(), 6, "{name}");
        assert!(
            !has(&net, name, "untouched") && !has(&net, name, "deleted"),
            "{name}"
        );
    }
    net.assert_equal();
}

#[test]
fn a_transaction_writes_a_value_with_its_deadline() {
    let mut net = with_clocks([0, 0, 0]);
    hits(&mut net, "a", 3);
    net.settle();
    let (now, late) = (net.now, wall(&net));
    let at = late + SECOND;
    let set = net["a"].transaction::<_, UpdateError>(now, late, |tx| {
        assert!(!tx.expire_at(b"token", Some(at)), "the key does not exist");
        tx.edit::<LwwRegister<u64>>(b"token").set(&7);
        assert!(tx.expire_at(b"token", Some(at)));
        assert!(tx.expire_at(b"hits", Some(at)) && tx.expire_at(b"hits", None));
        tx.edit::<PnCounter>(b"deleted").add(1);
        assert!(tx.delete(b"deleted") && !tx.expire_at(b"deleted", Some(at)));
        Ok(())
    });
    assert_eq!(set, Ok(()));
    let refused = net["a"].transaction::<_, UpdateError>(now, late, |tx| {
        assert!(!tx.expire_at(b"", Some(at)));
        Ok(())
    });
    assert_eq!(refused, Err(UpdateError::Key(0)));
    net.run_millis(SECOND / 2);
    for name in NAMES {
        assert_eq!(net[name].deadline(b"token"), Some(at), "{name}");
        assert_eq!(net[name].deadline(b"hits"), None, "{name}");
        assert!(has(&net, name, "token") && !has(&net, name, "deleted"));
    }
    net.run_millis(20 * SECOND);
    for name in NAMES {
        assert!(
            !has(&net, name, "token") && has(&net, name, "hits"),
            "{name}"
        );
    }
    net.assert_equal();
}

#[test]
fn one_fast_clock_expires_nothing_early() {
    let day = 24 * 3600 * 1000;
    let mut net = with_clocks([day, 0, 0]);
    hits(&mut net, "b", 3);
    let at = wall(&net) + 60 * SECOND;
    expire(&mut net, "b", "hits", Some(at));
    net.run_millis(40 * SECOND);
    assert!(NAMES.iter().all(|name| has(&net, name, "hits")));
    let skew = |net: &mut Net, at: &str, of: &str| {
        let peers = net[at].status().peers;
        let peer = peers.into_iter().find(|p| p.node.as_str() == of);
        peer.unwrap().skew.unwrap()
    };
    assert_eq!(skew(&mut net, "b", "a"), day);
    assert_eq!(skew(&mut net, "a", "b"), -day);
    net.run_millis(60 * SECOND);
    assert!(NAMES.iter().all(|name| !has(&net, name, "hits")));
}

/// Checks that keys don't expire early when one node's clock jumps forward. The jump must not shift
/// that node's estimates of its peers' clocks.
#[test]
fn one_clock_jumping_forward_expires_nothing_early() {
    let mut net = with_clocks([0, 0, 0]);
    hits(&mut net, "a", 3);
    let at = wall(&net) + 3_600 * SECOND;
    assert!(expire(&mut net, "a", "hits", Some(at)));
    net.settle();
    let (now, year) = (net.now, 365 * 24 * 3_600 * SECOND);
    let ahead = wall(&net) + year;
    net["a"].set_wall(now, ahead);
    net.run_millis(60 * SECOND);
    for name in NAMES {
        assert!(has(&net, name, "hits"), "{name}");
    }
}

#[test]
fn partitioned_node_deletes_no_expired_keys() {
    let mut net = with_clocks([0, 0, 0]);
    hits(&mut net, "a", 3);
    let at = wall(&net) + 30 * SECOND;
    expire(&mut net, "a", "hits", Some(at));
    net.settle();
    net.disconnect("c", "a");
    net.disconnect("c", "b");
    net.run_millis(100 * SECOND);
    assert!(NAMES.iter().all(|name| has(&net, name, "hits")));
    net.connect_all();
    net.converge();
    assert!(NAMES.iter().all(|name| !has(&net, name, "hits")));
}

#[test]
fn expired_owned_key_is_not_rewritten_by_its_owner() {
    let mut net = with_clocks([0, 0, 0]);
    let now = net.now;
    net["c"].own(now, b"session/").unwrap();
    net.write::<PnCounter>("c", "session/c/ann", |hits| hits.add(1));
    let at = wall(&net) + 20 * SECOND;
    assert!(expire(&mut net, "c", "session/c/ann", Some(at)));
    net.run_millis(60 * SECOND);
    let before = net["a"].context().len();
    assert!(NAMES.iter().all(|name| !has(&net, name, "session/c/ann")));
    net.run_millis(100 * SECOND);
    assert_eq!(
        net["a"].context().len(),
        before,
        "no further writes are made"
    );
    net.assert_equal();
}

/// Restarts a node with its previous state and a clock offset of `ahead` milliseconds.
fn restart(net: &mut Net, name: &str, ahead: i64) {
    let state = net[name].state();
    let replica = Replica::restore(restarted(name, 2, &NAMES), state, net.now);
    net.put(replica);
    let (now, wall) = (net.now, wall(net));
    net[name].set_wall(now, wall.saturating_add_signed(ahead));
}

const MINUTE: u64 = 60 * SECOND;
const DAY: u64 = 24 * 60 * MINUTE;

#[test]
fn sessions_of_a_node_starting_with_a_slow_clock_survive() {
    let mut net = with_clocks([0, 0, 0]);
    let behind = 50 * MINUTE;
    restart(&mut net, "a", -(behind as i64));
    let begin = |net: &mut Net, n: u64| {
        let key = format!("session {n}");
        net.write::<PnCounter>("a", &key, |hits| hits.add(1));
        let (now, own) = (net.now, wall(net) - behind);
        let ends = Some(own + 30 * MINUTE);
        let began = net["a"].expire_at(now, own, key.as_bytes(), ends);
        assert_eq!(began, Ok(true));
    };
    // The first session starts before a has heard from any peer.
    begin(&mut net, 0);
    net.connect_all();
    for n in 1..=60 {
        begin(&mut net, n);
        net.run_millis(SECOND);
    }
    for name in NAMES {
        assert_eq!(net[name].keys(b"session", None, 100).len(), 61, "{name}");
    }
    net.run_millis(31 * MINUTE);
    assert!(NAMES.iter().all(|name| !has(&net, name, "session")));
    net.assert_equal();
}

#[test]
fn delayed_clock_reading_does_not_slow_the_cluster_clock() {
    let mut net = with_clocks([0, 0, 0]);
    net.run_millis(20 * SECOND);
    // Digests from both peers queue up while a runs a long script.
    for from in ["b", "c"] {
        net[from].push_now(Time::ZERO);
        net.pause_link(from, "a");
    }
    net.run_millis(2 * MINUTE);
    let mut waited = Vec::new();
    for from in ["b", "c"] {
        while let Some(frame) = net.poll(from, "a") {
            waited.push((from, frame));
        }
        let digests = waited
            .iter()
            .filter(|(of, frame)| *of == from && frame[1] == 2);
        assert!(digests.count() > 0, "a digest of {from}");
    }
    net.now = net.now + Duration::from_secs(3);
    for (from, frame) in &waited {
        net.deliver(from, "a", frame);
    }
    hits(&mut net, "a", 1);
    let ends = wall(&net) + 3 * SECOND;
    expire(&mut net, "a", "hits", Some(ends));
    for from in ["b", "c"] {
        net.release(from, "a");
    }
    net.settle();
    assert_eq!(net["b"].deadline(b"hits"), Some(ends));
}

/// Marks c as removed on the other nodes, or as a member again.
fn remove_c(net: &mut Net, is_removed: bool) {
    for name in ["a", "b"] {
        let members = NAMES.map(|of| {
            let is_gone = of == "c" && is_removed;
            let state = match is_gone {
                true => MemberState::Removed,
                false => MemberState::Up,
            };
            let mut member = Member::new(node(of), String::new(), 1, state);
            member.may_return = is_gone;
            member
        });
        let now = net.now;
        net[name].set_members(now, &members);
    }
}

#[test]
fn expiry_waits_for_a_removed_node_that_may_have_extended_the_key() {
    let mut net = with_clocks([0, 0, 0]);
    hits(&mut net, "a", 1);
    let ends = wall(&net) + 40 * SECOND;
    expire(&mut net, "a", "hits", Some(ends));
    net.settle();
    net.disconnect("a", "c");
    net.disconnect("b", "c");
    let later = wall(&net) + 120 * MINUTE;
    expire(&mut net, "c", "hits", Some(later));
    remove_c(&mut net, true);
    net.run_millis(60 * MINUTE);
    assert!(net["a"].is_expired(b"hits", wall(&net)));
    remove_c(&mut net, false);
    net.connect_all();
    net.converge();
    for name in NAMES {
        assert_eq!(net[name].view::<PnCounter>(b"hits").value(), 1, "{name}");
        assert_eq!(net[name].deadline(b"hits"), Some(later));
    }
}

#[test]
fn update_of_an_expired_key_wins_over_an_extension_that_it_missed() {
    let mut net = with_clocks([0, 0, 0]);
    hits(&mut net, "a", 100);
    let ends = wall(&net) + 40 * SECOND;
    expire(&mut net, "a", "hits", Some(ends));
    net.settle();
    net.disconnect("a", "c");
    net.disconnect("b", "c");
    expire(&mut net, "a", "hits", Some(ends + 120 * MINUTE));
    hits(&mut net, "a", 10);
    net.run_millis(MINUTE);
    let (now, wall) = (net.now, wall(&net));
    net["c"]
        .update::<PnCounter, _, UpdateError>(now, wall, b"hits", |hits| {
            hits.add(1);
            Ok(())
        })
        .unwrap();
    net.connect_all();
    net.converge();
    for name in NAMES {
        // Only the increments that `c` had seen are gone.
        assert_eq!(net[name].view::<PnCounter>(b"hits").value(), 11, "{name}");
        assert_eq!(net[name].deadline(b"hits"), None);
    }
}

#[test]
fn expiry_record_is_deleted_with_its_key() {
    let mut net = with_clocks([0, 0, 0]);
    hits(&mut net, "a", 1);
    net.settle();
    net.disconnect("b", "a");
    net.disconnect("b", "c");
    hits(&mut net, "b", 1);
    let ends = wall(&net) + 60 * SECOND;
    expire(&mut net, "b", "hits", Some(ends));
    net.run_millis(SECOND);
    let later = wall(&net) + 120 * SECOND;
    expire(&mut net, "a", "hits", Some(later));
    expire(&mut net, "a", "hits", None);
    assert!(net.delete("a", "hits"));
    net.connect_all();
    net.settle();
    for name in NAMES {
        assert_eq!(net[name].deadline(b"hits"), Some(ends), "{name}");
    }
}

#[test]
fn key_that_expires_after_the_delete_barrier_waits_for_the_next() {
    let mut net = with_clocks([0, 0, 0]);
    let first = wall(&net) + 20 * SECOND;
    for (key, ends) in [("first", first), ("second", first + 4 * SECOND)] {
        net.write::<PnCounter>("a", key, |hits| hits.add(1));
        expire(&mut net, "a", key, Some(ends));
    }
    net.run_millis(20 * SECOND + SECOND);
    // Delay b's response to the poll that a sends two seconds after the first key expires, before
    // deleting it.
    net.pause_link("b", "a");
    net.run_millis(2 * SECOND);
    for other in ["a", "b"] {
        net.pause_link("c", other);
    }
    let later = wall(&net) + 3_600 * SECOND;
    assert!(expire(&mut net, "c", "second", Some(later)));
    net.run_millis(2 * SECOND);
    assert!(net["a"].is_expired(b"second", wall(&net)));
    net.release("b", "a");
    net.run_millis(SECOND);
    assert!(!has(&net, "a", "first"), "all have answered");
    for other in ["a", "b"] {
        net.release("c", other);
    }
    net.settle();
    for name in NAMES {
        assert_eq!(net[name].view::<PnCounter>(b"second").value(), 1, "{name}");
    }
}

#[test]
fn increments_by_a_new_process_expire_with_the_key() {
    let mut net = with_clocks([0, 0, 0]);
    hits(&mut net, "a", 1);
    let ends = wall(&net) + 10 * SECOND;
    expire(&mut net, "a", "hits", Some(ends));
    net.settle();
    net.take("c");
    let state = net["a"].state();
    // The others no longer consider c a member, so they can delete the key without it.
    for name in ["a", "b"] {
        let now = net.now;
        let members = ["a", "b"].map(|of| Member::new(node(of), String::new(), 1, MemberState::Up));
        net[name].set_members(now, &members);
    }
    net.run_millis(MINUTE);
    assert!(!has(&net, "a", "hits"));
    net.put(Replica::restore(restarted("c", 2, &NAMES), state, net.now));
    let (now, late) = (net.now, wall(&net));
    net["c"].set_wall(now, late);
    hits(&mut net, "c", 1);
    remove_c(&mut net, false);
    net.connect_all();
    net.run_millis(MINUTE);
    assert!(NAMES.iter().all(|name| !has(&net, name, "hits")));
}

/// Starts a 30-minute session on a, using a's clock, which is offset by `ahead` milliseconds.
fn begin_session(net: &mut Net, key: &str, ahead: i64) {
    net.write::<PnCounter>("a", key, |hits| hits.add(1));
    let (now, own) = (net.now, wall(net).saturating_add_signed(ahead));
    let ends = Some(own + 30 * MINUTE);
    let began = net["a"].expire_at(now, own, key.as_bytes(), ends);
    assert_eq!(began, Ok(true));
}

fn assert_lasts_half_an_hour(net: &mut Net, what: &str) {
    net.run_millis(28 * MINUTE);
    assert!(NAMES.iter().all(|name| has(net, name, "session")), "{what}");
    net.run_millis(4 * MINUTE);
    let is_there = NAMES.iter().any(|name| has(net, name, "session"));
    assert!(!is_there, "{what}");
}

#[test]
fn sessions_survive_the_correction_of_a_wrong_clock() {
    let behind = -(50 * MINUTE as i64);
    for heard_others in [false, true] {
        let mut net = with_clocks([0, 0, 0]);
        restart(&mut net, "a", behind);
        begin_session(&mut net, "session", behind);
        if heard_others {
            net.connect_all();
            net.run_millis(5 * SECOND);
        }
        let (now, right) = (net.now, wall(&net));
        net["a"].set_wall(now, right);
        net.connect_all();
        assert_lasts_half_an_hour(&mut net, &format!("{heard_others}"));
    }
}

#[test]
fn session_from_a_wrong_clock_survives_members_leaving_and_returning() {
    for behind in [-(27 * 60 * MINUTE as i64), -(50 * MINUTE as i64)] {
        let mut net = with_clocks([behind, 0, 0]);
        begin_session(&mut net, "session", behind);
        // With only two clocks, there is no way to tell which one is right.
        net.disconnect("a", "c");
        net.disconnect("b", "c");
        net.run_millis(MINUTE);
        net.disconnect("a", "b");
        net.run_millis(MINUTE);
        begin_session(&mut net, "session", behind);
        net.connect_all();
        assert_lasts_half_an_hour(&mut net, &format!("{behind}"));
    }
}

#[test]
fn session_survives_when_the_only_peer_has_a_wrong_clock() {
    let mut net = with_clocks([0, -(50 * MINUTE as i64), 0]);
    net.disconnect("a", "c");
    net.disconnect("b", "c");
    net.run_millis(MINUTE);
    begin_session(&mut net, "session", 0);
    net.run_millis(SECOND);
    // Restart a, so that the process that wrote the deadline can no longer correct it.
    restart(&mut net, "a", 0);
    net.connect_all();
    assert_lasts_half_an_hour(&mut net, "one wrong clock");
}

#[test]
fn session_survives_when_started_after_a_single_clock_reading() {
    let behind = -(DAY as i64);
    let mut net = with_clocks([0, 0, 0]);
    restart(&mut net, "a", behind);
    net.connect("a", "b");
    net.run_millis(MINUTE);
    net.disconnect("a", "b");
    begin_session(&mut net, "session", behind);
    net.connect_all();
    assert_lasts_half_an_hour(&mut net, "one other clock");
}

#[test]
fn setting_the_clock_while_isolated_moves_no_deadline() {
    for ahead in [-(DAY as i64), DAY as i64] {
        let mut net = with_clocks([0, 0, 0]);
        net.disconnect("a", "b");
        net.disconnect("a", "c");
        let (now, wrong) = (net.now, wall(&net).saturating_add_signed(ahead));
        net["a"].set_wall(now, wrong);
        begin_session(&mut net, "session", ahead);
        net.run_millis(29 * MINUTE);
        assert_eq!(net["a"].expiring_key_count(), 1, "{ahead}");
        net.run_millis(2 * MINUTE);
        assert_eq!(net["a"].expiring_key_count(), 0, "{ahead}");
    }
}

#[test]
fn writes_from_a_corrected_clock_do_not_override_later_writes() {
    let mut net = with_clocks([0, 0, 0]);
    restart(&mut net, "a", DAY as i64);
    let set = |net: &mut Net, name: &str, own: u64, value: u64| {
        let now = net.now;
        let written = net[name].update::<LwwRegister<u64>, _, UpdateError>(now, own, b"x", |x| {
            x.set(&value);
            Ok(())
        });
        written.expect("a small value");
    };
    let wrong = wall(&net) + DAY;
    set(&mut net, "a", wrong, 1);
    let (now, right) = (net.now, wall(&net));
    net["a"].set_wall(now, right);
    net["a"].delete(now, b"x").unwrap();
    set(&mut net, "a", right, 2);
    net.run_millis(MINUTE);
    let later = wall(&net);
    set(&mut net, "b", later, 3);
    net.connect_all();
    net.settle();
    assert!(NAMES.iter().all(|name| {
        let shown = net[*name].view::<LwwRegister<u64>>(b"x").get();
        shown == Ok(Some(3))
    }));
}

#[test]
fn isolated_node_falls_back_to_its_local_clock_after_startup() {
    let mut net = with_clocks([0, 0, 0]);
    hits(&mut net, "b", 5);
    let ends = wall(&net) + 10 * SECOND;
    expire(&mut net, "b", "hits", Some(ends));
    net.settle();
    restart(&mut net, "a", 0);
    net.run_millis(20 * SECOND);
    // The expired counter restarts from zero on a, and the new increment survives.
    let (now, late) = (net.now, wall(&net));
    net["a"]
        .update::<PnCounter, _, UpdateError>(now, late, b"hits", |hits| {
            hits.add(1);
            Ok(())
        })
        .unwrap();
    assert_eq!(net["a"].view::<PnCounter>(b"hits").value(), 1);
    net.connect_all();
    net.run_millis(MINUTE);
    for name in NAMES {
        assert_eq!(net[name].view::<PnCounter>(b"hits").value(), 1, "{name}");
    }
}

#[test]
fn writes_of_a_new_process_do_not_override_other_expiry_records() {
    let mut net = with_clocks([0, 0, 0]);
    begin_session(&mut net, "session", 0);
    net.settle();
    restart(&mut net, "c", 0);
    net.run_millis(SECOND);
    assert!(expire(&mut net, "a", "session", None));
    net.run_millis(SECOND);
    net.write::<PnCounter>("c", "session", |hits| hits.add(1));
    net.connect_all();
    net.run_millis(31 * MINUTE);
    for name in NAMES {
        assert_eq!(net[name].view::<PnCounter>(b"session").value(), 2, "{name}");
    }
}

#[test]
fn rewritten_deadline_does_not_override_other_expiry_records() {
    let behind = -(50 * MINUTE as i64);
    let mut net = with_clocks([0, 0, 0]);
    begin_session(&mut net, "session", 0);
    net.settle();
    restart(&mut net, "a", behind);
    begin_session(&mut net, "session", behind);
    net.run_millis(SECOND);
    assert!(expire(&mut net, "b", "session", None));
    net.connect_all();
    net.run_millis(31 * MINUTE);
    for name in NAMES {
        assert_eq!(net[name].view::<PnCounter>(b"session").value(), 2, "{name}");
    }
}

#[test]
fn session_that_a_wrong_clock_hides_can_be_deleted() {
    let mut net = with_clocks([0, 0, 0]);
    begin_session(&mut net, "session", 0);
    net.settle();
    restart(&mut net, "a", DAY as i64);
    let (now, late) = (net.now, wall(&net) + DAY);
    let delete = |tx: &mut Transaction<'_>| Ok::<_, UpdateError>(tx.delete(b"session"));
    assert_eq!(net["a"].update_keys(now, late, delete), Ok(false));
    net.connect_all();
    net.run_millis(MINUTE);
    assert!(!NAMES.iter().any(|name| has(&net, name, "session")));
}

#[test]
fn session_started_right_after_suspend_survives() {
    let mut net = with_clocks([0, 0, 0]);
    // Simulate a one-hour suspend: the wall clock advances on all nodes, but the monotonic clock
    // does not.
    let slept = 60 * MINUTE;
    let (now, wall) = (net.now, wall(&net) + slept);
    for name in NAMES {
        net[name].set_wall(now, wall);
    }
    net.disconnect("a", "b");
    net.disconnect("a", "c");
    begin_session(&mut net, "session", slept as i64);
    net.connect_all();
    assert_lasts_half_an_hour(&mut net, "slept");
}

#[test]
fn key_written_without_a_majority_leaves_only_its_deadline() {
    let mut net = with_clocks([0, 0, 0]);
    restart(&mut net, "a", 0);
    // Let a first session expire, so that a records which events the absent nodes may have.
    begin_session(&mut net, "first", 0);
    net.run_millis(31 * MINUTE);
    begin_session(&mut net, "second", 0);
    net.run_millis(29 * MINUTE);
    assert_eq!(net["a"].expiring_key_count(), 1);
    let before = net["a"].context().len();
    net.run_millis(2 * MINUTE);
    assert_eq!(net["a"].expiring_key_count(), 0);
    assert_eq!(
        net["a"].context().len(),
        before + 1,
        "its value was removed"
    );
}

#[test]
fn transient_read_replicas_do_not_delay_expiry() {
    let mut net = with_clocks([0, 0, 0]);
    let fill = |net: &mut Net, key| {
        net.write::<PnCounter>("b", key, |cart| cart.add(1));
        let at = wall(net) + 15 * SECOND;
        expire(net, "b", key, Some(at));
    };
    net.disconnect("a", "c");
    net.disconnect("b", "c");
    // Let this key expire first, so that the nodes record which events c may have.
    fill(&mut net, "cart 1");
    net.run_millis(30 * SECOND);
    fill(&mut net, "cart 2");
    net.put(Replica::reader(config("r", &[]), None, net.now));
    for _ in 0..20 {
        for name in ["a", "b"] {
            net.connect(name, "r");
            net.run_millis(SECOND);
            net.disconnect(name, "r");
        }
    }
    let state = net["a"].state();
    let has_value = |key: &[u8]| state.key(key).unwrap().children().contains(b"pn_counter");
    assert!(has_value(b"cart 1") && !has_value(b"cart 2"));
}

mod slow {
    use super::*;

    #[test]
    fn node_starting_with_a_fast_clock_expires_nothing() {
        for (ahead, lasts) in [(2 * DAY, DAY), (50 * MINUTE, 30 * MINUTE)] {
            let mut net = with_clocks([0, 0, 0]);
            let ends = wall(&net) + lasts;
            for n in 0..10 {
                let key = format!("session {n}");
                net.write::<PnCounter>("b", &key, |hits| hits.add(1));
                expire(&mut net, "b", &key, Some(ends));
            }
            net.settle();
            restart(&mut net, "a", ahead as i64);
            // Node a has not heard from any peer yet. Its write must not remove a value that has
            // expired only by its own clock.
            let (now, late) = (net.now, wall(&net) + ahead);
            net["a"]
                .update::<PnCounter, _, UpdateError>(now, late, b"session 0", |hits| {
                    hits.add(1);
                    Ok(())
                })
                .unwrap();
            net.connect_all();
            net.run_millis(MINUTE);
            for name in NAMES {
                assert_eq!(net[name].keys(b"session", None, 20).len(), 10, "{name}");
                assert_eq!(net[name].view::<PnCounter>(b"session 0").value(), 2);
            }
            net.run_millis(lasts);
            assert!(NAMES.iter().all(|name| !has(&net, name, "session")));
        }
    }
}
