//! Members that are up but can't keep up, disks that have failed, and reconciliations that don't
//! fit in memory.

use std::time::Duration;

use crdt_core::{LwwRegister, Name};
use dd_gossip::{DiskLog, ExpiredValuesKept, Replica, UpdateError};
use dd_testkit::FaultyDisk;

use crate::catch_up::resume;
use crate::former_names::assert_deprecated_readings_agree;
use crate::memory_pressure::{
    DAY, SECOND, THREE, adjust, cluster, isolate, press, run, set, stores, wall,
};
use crate::support::net::{Net, Sent};
use crate::support::{cluster as cluster_id, craft, node, reconnect_without_logs, restarted};

/// Makes `name` ignore all data, as a member with a hung disk does near its ceiling. It still
/// answers requests and sends its own writes.
fn stall(net: &mut Net, name: &str, is_stalled: bool) {
    adjust(net, name, |it| it.pauses_intake = is_stalled);
}

fn staged_values(replica: &Replica) -> u64 {
    replica.memory_readings().staged.map_or(0, |it| it.values)
}

/// Creates and deletes 20 keys per second on a.
fn churn(net: &mut Net, seconds: usize) {
    for n in 0..20 * seconds {
        let key = format!("job:{n}");
        set(net, "a", &key, 100, None);
        net.delete("a", &key);
        net.run_millis(50);
    }
}

fn tombstones(net: &mut Net) -> usize {
    net["a"].status().records
}

#[test]
fn tombstones_above_their_budget_stop_waiting_but_the_newer_half_stays() {
    let mut net = cluster(&THREE);
    set(&mut net, "a", "deleted", 100, None);
    net.run_millis(SECOND);
    adjust(&mut net, "a", |it| it.tombstone_budget = Some(200));
    stall(&mut net, "c", true);
    net.delete("a", "deleted");
    churn(&mut net, 9);
    assert_eq!(tombstones(&mut net), 181);
    for _ in 0..30 {
        let key = format!("job at {:?}", net.now);
        for n in 0..20 {
            set(&mut net, "a", &format!("{key}/{n}"), 100, None);
            net.delete("a", &format!("{key}/{n}"));
        }
        net.run_millis(SECOND);
        assert!((60..=220).contains(&tombstones(&mut net)));
    }
    assert_eq!(net["b"].counts().comparisons_received, 0);

    stall(&mut net, "c", false);
    net.converge();
    assert!(!stores(&net, "c", "deleted"));
}

#[test]
fn a_burst_of_deletes_is_collected_although_nothing_follows_it() {
    let mut net = cluster(&THREE);
    adjust(&mut net, "a", |it| it.tombstone_budget = Some(200));
    isolate(&mut net, "c");
    for n in 0..1_000 {
        set(&mut net, "a", &format!("job:{n}"), 100, None);
        net.delete("a", &format!("job:{n}"));
    }
    net.run_millis(SECOND);
    assert_eq!(tombstones(&mut net), 1_000, "peers get two seconds");
    net.run_millis(2 * SECOND);
    assert_eq!(tombstones(&mut net), 0);
}

#[test]
fn collection_keeps_up_with_one_step_per_batch_of_deletes() {
    const BATCH: usize = 500;
    let mut net = cluster(&["a"]);
    for batch in 0..40 {
        for n in 0..BATCH {
            let key = format!("job:{n}:{batch}");
            set(&mut net, "a", &key, 100, None);
            net.delete("a", &key);
        }
        net.now = net.now + Duration::from_millis(100);
        let now = net.now;
        net["a"].handle_timeout(now);
        assert!(tombstones(&mut net) < 15 * BATCH, "after batch {batch}");
    }
}

#[test]
fn transaction_records_above_the_budget_stop_waiting_for_a_lagging_member() {
    const BUDGET: u64 = 500_000;
    let mut net = cluster(&THREE);
    adjust(&mut net, "a", |it| it.tombstone_budget = Some(BUDGET / 100));
    stall(&mut net, "c", true);
    let keys = Vec::from_iter((0..25).map(|n| format!("{n:k>200}")));
    for round in 0..400_u32 {
        let (now, wall) = (net.now, wall(&net));
        let written = net["a"].transaction(now, wall, |tx| {
            for key in &keys {
                tx.edit::<LwwRegister<u32>>(key.as_bytes()).set(&round);
            }
            Ok::<_, UpdateError>(())
        });
        assert_eq!(written, Ok(()));
        net.run_millis(100);
        assert!(net["a"].data_bytes() < BUDGET * 3 / 2, "round {round}");
    }
    assert_eq!(net["b"].counts().comparisons_received, 0);
    stall(&mut net, "c", false);
    net.converge();
}

#[test]
fn a_lagging_member_that_keeps_reconnecting_does_not_stop_expiry() {
    let mut net = cluster(&THREE);
    stall(&mut net, "c", true);
    set(&mut net, "a", "token", 100, Some(SECOND));
    press(&mut net, "a");
    for _ in 0..10 {
        net.run_millis(700);
        net.disconnect("a", "c");
        net.connect("a", "c");
    }
    assert!(!stores(&net, "a", "token"));
}

#[test]
fn tombstones_wait_for_a_working_disk_but_not_for_a_sick_one() {
    for is_under_pressure in [false, true] {
        let mut net = cluster(&THREE);
        let opened = DiskLog::open(FaultyDisk::new(), &cluster_id(), &node("a"), 1);
        let mut log = opened.unwrap().log;
        let (now, kept) = (net.now, log.commit(&net["a"].disk_snapshot()).unwrap());
        net["a"].handle_kept(now, &kept);
        match is_under_pressure {
            true => press(&mut net, "a"),
            false => adjust(&mut net, "a", |it| it.tombstone_budget = Some(50)),
        }
        churn(&mut net, 10);
        assert_eq!(tombstones(&mut net), 200);

        let now = net.now;
        net["a"].set_disk_sick(now, true);
        net.run_millis(5 * SECOND);
        assert_eq!(tombstones(&mut net), 0);
        // The log can't record what those tombstones removed, so the disk gets a new file.
        let files = log.files_written();
        log.commit(&net["a"].disk_snapshot()).unwrap();
        assert_eq!(log.files_written(), files + 1);
    }
}

#[test]
fn expiry_needs_the_writes_of_a_lagging_member_but_not_its_progress() {
    let mut net = cluster(&THREE);
    for key in ["extended", "expired"] {
        set(&mut net, "a", key, 100, Some(5 * SECOND));
    }
    net.run_millis(SECOND);
    stall(&mut net, "c", true);
    set(&mut net, "a", "unknown to c", 100, Some(SECOND));
    net.run_millis(20 * SECOND);
    assert!(stores(&net, "a", "expired"), "there is no pressure yet");

    set(&mut net, "c", "late", 100, Some(2 * SECOND));
    net.run_millis(SECOND);
    net.pause_link("c", "a");
    net.pause_link("c", "b");
    run(&mut net, "c", |tx, wall| {
        assert!(tx.expire_at(b"late", Some(wall + DAY)));
    });
    press(&mut net, "a");
    net.run_millis(4 * SECOND);
    assert!(stores(&net, "a", "late"));

    net.release("c", "a");
    net.release("c", "b");
    net.run_millis(10 * SECOND);
    assert!(!stores(&net, "a", "expired") && !stores(&net, "a", "unknown to c"));
    stall(&mut net, "c", false);
    net.converge();
    assert_eq!(net["c"].keys(b"", None, 9), [Name::from("late")]);
}

#[test]
fn a_member_that_answers_no_request_does_not_hold_up_other_writers() {
    let mut net = cluster(&THREE);
    net.disconnect("a", "c");
    set(&mut net, "c", "cause", 100, None);
    net.run_millis(10);
    // Node a asks c for the write that it has missed, and gets no data.
    net.connect("a", "c");
    let is_request = |sent: Sent| sent.from == node("a") && craft::kind(&sent.frame) == craft::WANT;
    while !is_request(net.deliver_one().expect("a sends a request")) {}
    net.pause_link("c", "a");
    net.run_millis(10);

    set(&mut net, "b", "effect", 100, None);
    net.run_millis(400);
    assert!(stores(&net, "a", "cause") && stores(&net, "a", "effect"));
}

#[test]
fn a_member_that_answers_no_request_does_not_hold_up_a_lost_push() {
    let mut net = cluster(&THREE);
    net.disconnect("a", "c");
    set(&mut net, "c", "cause", 100, None);
    net.run_millis(10);
    net.connect("a", "c");
    let is_request = |sent: Sent| sent.from == node("a") && craft::kind(&sent.frame) == craft::WANT;
    while !is_request(net.deliver_one().expect("a sends a request")) {}
    net.pause_link("c", "a");
    net.run_millis(10);

    // Node a ignores a push from b, and wants to fetch it right after its request to c.
    adjust(&mut net, "a", |it| it.pauses_intake = true);
    set(&mut net, "b", "effect", 100, None);
    net.run_millis(10);
    adjust(&mut net, "a", |it| it.pauses_intake = false);
    net.run_millis(300);
    assert!(stores(&net, "a", "cause") && stores(&net, "a", "effect"));
}

/// Lets a request the `count` writes of c that only b has too, and loses what a sends c afterwards.
/// Returns the request.
fn request_from_c(net: &mut Net, count: usize) -> Sent {
    net.disconnect("a", "c");
    net.pause_link("b", "a");
    set(net, "c", "deleted", 100, None);
    net.delete("c", "deleted");
    for n in 0..count {
        set(net, "c", &format!("cause:{n}"), 4000, None);
    }
    net.run_millis(SECOND);
    net.connect("a", "c");
    loop {
        let sent = net.deliver_one().expect("a sends a request");
        if sent.from == node("a") && sent.to == node("c") && net["c"].memory_readings().is_sending {
            net.pause_link("a", "c");
            net.pause_link("c", "a");
            net.release("b", "a");
            return sent;
        }
    }
}

/// Delivers the frames from c to a, up to and including one with data, and lets 100 ms pass.
fn trickle_from_c(net: &mut Net) {
    loop {
        let frame = net.poll("c", "a").expect("c has more data");
        net.deliver("c", "a", &frame);
        if craft::kind(&frame) == craft::DATA {
            return net.run_millis(100);
        }
    }
}

#[test]
fn a_reconciliation_that_keeps_restarting_does_not_hold_up_other_writers() {
    let mut net = cluster(&THREE);
    press(&mut net, "c");
    let request = request_from_c(&mut net, 100);
    set(&mut net, "b", "effect", 100, None);
    for _ in 0..6 {
        net.deliver("a", "c", &request.frame);
        trickle_from_c(&mut net);
    }
    assert!(stores(&net, "a", "effect"));
}

#[test]
fn a_sync_that_stalls_later_does_not_hold_up_other_writers() {
    let mut net = cluster(&THREE);
    request_from_c(&mut net, 500);
    set(&mut net, "b", "effect", 100, None);
    // This outlasts the buffered push, and the first attempt to request it.
    (0..8).for_each(|_| trickle_from_c(&mut net));
    assert!(!stores(&net, "a", "effect"), "c was still sending");
    net.run_millis(210);
    assert!(stores(&net, "a", "effect"));
}

#[test]
fn a_member_that_receives_no_request_does_not_hold_up_a_lost_push() {
    let mut net = cluster(&THREE);
    // Node a loses a push from c, and asks for it again after each later one.
    net.pause_link("a", "c");
    set(&mut net, "c", "lost", 100, None);
    while net.poll("c", "a").is_some() {}
    let write_on_c = |net: &mut Net, count| {
        for _ in 0..count {
            set(net, "c", "busy", 100, None);
            net.run_millis(50);
        }
    };
    write_on_c(&mut net, 2);

    set(&mut net, "b", "healthy", 100, None);
    while net.poll("b", "a").is_some() {}
    set(&mut net, "b", "next", 100, None);
    write_on_c(&mut net, 12);
    assert!(stores(&net, "a", "healthy") && stores(&net, "a", "next"));
}

/// Cuts off `a`, the standby of a pair, while `b` extends a session. Returns whether it survives.
fn session_survives(prepare_standby: impl FnOnce(&mut Net)) -> bool {
    let mut net = cluster(&["a", "b"]);
    set(&mut net, "b", "session", 100, Some(5 * SECOND));
    net.run_millis(SECOND);
    isolate(&mut net, "a");
    press(&mut net, "a");
    prepare_standby(&mut net);
    run(&mut net, "b", |tx, wall| {
        assert!(tx.expire_at(b"session", Some(wall + DAY)));
    });
    net.run_millis(30 * SECOND);
    net.connect_all();
    net.converge();
    stores(&net, "b", "session")
}

#[test]
fn an_idle_standby_keeps_the_sessions_of_the_active_node() {
    assert!(session_survives(
        |net| adjust(net, "a", |it| it.is_idle = true)
    ));
    assert!(!session_survives(
        |net| adjust(net, "a", |it| it.is_idle = false)
    ));
}

#[test]
fn a_standby_with_a_cache_keeps_the_sessions_of_the_active_node() {
    assert!(session_survives(|net| {
        let now = net.now;
        net["a"].set_eviction(now, vec![Name::from("cache:")], 1_000_000);
        set(net, "a", "cache:page", 100, Some(DAY));
    }));
}

/// Replaces the data of b while a is cut off, and discards the reconciliation that a then gets.
fn postpone_reconciliation(net: &mut Net, restarts: bool) {
    set(net, "b", "old", 100, None);
    net.run_millis(SECOND);
    match restarts {
        true => resume(net, &["a", "b"]),
        false => isolate(net, "a"),
    }
    assert_eq!(net["a"].is_caught_up(), !restarts);
    replace_and_postpone(net);
}

/// Replaces the key `old` on b, connects a to it, and discards the reconciliation that a gets.
fn replace_and_postpone(net: &mut Net) {
    let was_caught_up = net["a"].is_caught_up();
    press(net, "b");
    net.delete("b", "old");
    for n in 0..500 {
        set(net, "b", &format!("user:{n}"), 4000, None);
    }
    net.run_millis(SECOND);
    net.connect("a", "b");
    while staged_values(&net["a"]) == 0 {
        assert!(net.deliver_one().is_some());
    }
    assert_eq!(net["a"].is_caught_up(), was_caught_up);
    let now = net.now;
    assert_deprecated_readings_agree(&net["a"]);
    assert_deprecated_readings_agree(&net["b"]);
    net["a"].postpone_reconciliation(now, &node("b"), now + Duration::from_secs(60));
    net.settle();
}

#[test]
fn a_postponed_reconciliation_is_requested_again_only_after_its_delay() {
    let mut net = cluster(&["a", "b"]);
    postpone_reconciliation(&mut net, false);
    set(&mut net, "a", "own", 100, None);
    let since = net.sent.len();
    net.run_millis(59 * SECOND);
    let frames = net.frames(since, "b", "a");
    let data = frames.iter().filter(|it| craft::kind(it) == craft::DATA);
    assert!(data.map(|frame| frame.len()).sum::<usize>() < 4000);
    let readings = net["a"].memory_readings();
    assert!(readings.lacks_room_to_catch_up && readings.staged.is_none());
    assert!(stores(&net, "a", "old") && stores(&net, "b", "own"));

    net.run_millis(SECOND);
    assert!(!net["a"].memory_readings().lacks_room_to_catch_up);
    net.assert_equal();
}

#[test]
fn a_postponed_reconciliation_does_not_hold_up_other_peers() {
    let mut net = cluster(&THREE);
    isolate(&mut net, "c");
    postpone_reconciliation(&mut net, false);
    for n in 0..300 {
        set(&mut net, "c", &format!("of c {n}"), 100, None);
    }
    net.connect("a", "c");
    net.run_millis(SECOND);
    assert!(stores(&net, "a", "of c 299") && net["a"].memory_readings().lacks_room_to_catch_up);
}

#[test]
fn a_commit_ends_the_postponement_of_other_reconciliations() {
    let mut net = cluster(&THREE);
    press(&mut net, "c");
    postpone_reconciliation(&mut net, false);
    net.connect("a", "c");
    net.run_millis(10);
    assert_eq!(net["a"].counts().comparisons_received, 1);
    net.disconnect("a", "c");
    set(&mut net, "b", "later", 100, None);
    net.run_millis(SECOND);
    assert!(stores(&net, "a", "later"));
}

/// Returns a cluster in which b has been cut off, and extended a session that has since expired on
/// a. Now a is under pressure, and has had no room for the events of b for a while.
fn session_extended_by_member_that_does_not_fit(names: &[&str]) -> Net {
    let mut net = cluster(names);
    set(&mut net, "a", "session", 100, Some(5 * SECOND));
    set(&mut net, "a", "old", 100, None);
    net.run_millis(SECOND);
    isolate(&mut net, "b");
    run(&mut net, "b", |tx, wall| {
        assert!(tx.expire_at(b"session", Some(wall + DAY)));
    });
    replace_and_postpone(&mut net);
    press(&mut net, "a");
    net.run_millis(20 * SECOND);
    assert!(net["a"].memory_readings().lacks_room_to_catch_up);
    net
}

#[test]
fn a_majority_frees_expired_values_although_a_member_does_not_fit() {
    let mut net = session_extended_by_member_that_does_not_fit(&THREE);
    assert!(!stores(&net, "a", "session"));
    assert_eq!(net["a"].expired_values_kept(), None);
    net.connect("b", "c");
    net.converge();
}

#[test]
fn a_node_that_follows_no_majority_keeps_expired_values() {
    let mut net = session_extended_by_member_that_does_not_fit(&["a", "b"]);
    net.converge();
    assert!(stores(&net, "a", "session"));
}

#[test]
fn an_empty_member_does_not_help_a_stale_node_to_expire_values() {
    let mut net = cluster(&THREE);
    set(&mut net, "a", "session", 100, Some(5 * SECOND));
    set(&mut net, "a", "old", 100, None);
    net.run_millis(SECOND);
    isolate(&mut net, "a");
    run(&mut net, "b", |tx, wall| {
        assert!(tx.expire_at(b"session", Some(wall + DAY)));
    });
    replace_and_postpone(&mut net);
    net.put(Replica::new(restarted("c", 2, &THREE), net.now));
    net.connect("a", "c");
    press(&mut net, "a");
    net.run_millis(20 * SECOND);
    assert!(net["a"].memory_readings().lacks_room_to_catch_up && stores(&net, "a", "session"));
}

#[test]
fn a_starting_node_without_room_to_catch_up_serves_its_old_data() {
    let mut net = cluster(&["a", "b"]);
    postpone_reconciliation(&mut net, true);
    assert!(net["a"].is_caught_up() && stores(&net, "a", "old"));
    net.converge();
}

#[test]
fn nodes_that_dropped_their_data_do_not_catch_up_from_each_other() {
    let mut net = cluster(&THREE);
    set(&mut net, "c", "session", 100, None);
    net.run_millis(SECOND);
    for name in ["a", "b"] {
        let dropped = net[name].context().clone();
        net.put(Replica::new(restarted(name, 2, &THREE), net.now));
        net[name].require_for_catch_up(dropped);
    }
    net.connect("a", "b");
    net.run_millis(60 * SECOND);
    assert!(!net["a"].is_caught_up() && !net["b"].is_caught_up());
    net.connect("b", "c");
    net.run_millis(20 * SECOND);
    assert!(net["a"].is_caught_up() && stores(&net, "a", "session"));
}

#[test]
fn a_node_that_drops_its_data_twice_waits_for_both_drops() {
    let mut net = cluster(&THREE);
    net.disconnect("a", "b");
    net.disconnect("c", "b");
    set(&mut net, "a", "paid", 100, None);
    net.run_millis(SECOND);
    for number in [2, 3] {
        let (dropped, now) = (net["c"].context().clone(), net.now);
        let id = node("c").incarnation(number, 0);
        let next = net["c"].reset(id, 1000 + number, now);
        net.put(next);
        net["c"].require_for_catch_up(dropped);
        net.connect("b", "c");
        net.run_millis(60 * SECOND);
        assert!(!net["c"].is_caught_up() && !stores(&net, "c", "paid"));
    }
    net.connect("a", "c");
    net.run_millis(20 * SECOND);
    assert!(net["c"].is_caught_up() && stores(&net, "c", "paid"));
}

#[test]
fn a_majority_waits_once_for_a_slow_member_and_again_when_it_has_recovered() {
    let mut net = cluster(&THREE);
    press(&mut net, "a");
    let is_freed_within = |net: &mut Net, seconds| {
        let key = format!("token at {:?}", net.now);
        set(net, "a", &key, 100, Some(SECOND));
        net.run_millis(seconds * SECOND);
        !stores(net, "a", &key)
    };
    for _ in 0..2 {
        net.pause_link("c", "a");
        net.pause_link("c", "b");
        assert!(!is_freed_within(&mut net, 6));
        assert!(is_freed_within(&mut net, 3));
        assert!(is_freed_within(&mut net, 3));
        assert_eq!(net["a"].expired_values_kept(), None);

        net.release("c", "a");
        net.release("c", "b");
        assert!(is_freed_within(&mut net, 3));
    }
}

#[test]
fn a_member_that_answers_too_late_for_expiry_is_reported() {
    let mut net = cluster(&["a", "c"]);
    set(&mut net, "a", "token", 100, Some(2 * SECOND));
    net.run_millis(SECOND);
    press(&mut net, "a");
    net.pause_link("a", "c");
    net.run_millis(10 * SECOND);
    let reason = Some(ExpiredValuesKept::SlowMember);
    assert_eq!(net["a"].expired_values_kept(), reason);
    assert!(stores(&net, "a", "token"));

    net.release("a", "c");
    net.run_millis(5 * SECOND);
    assert_eq!(net["a"].expired_values_kept(), None);
    assert!(!stores(&net, "a", "token"));
}

#[test]
fn an_abandoned_reconciliation_frees_its_snapshot_and_starts_over() {
    let mut net = cluster(&["a", "b"]);
    isolate(&mut net, "a");
    press(&mut net, "b");
    set(&mut net, "b", "old", 100, None);
    net.delete("b", "old");
    for n in 0..500 {
        set(&mut net, "b", &format!("user:{n}"), 4000, None);
    }
    net.run_millis(SECOND);
    net.connect("a", "b");
    while staged_values(&net["a"]) == 0 {
        assert!(net.deliver_one().is_some());
    }
    assert!(net["b"].memory_readings().is_sending);
    assert_eq!(net["b"].abandon_transfers(), [node("a")]);
    assert!(!net["b"].memory_readings().is_sending);
    net.run_millis(10 * SECOND);
    net.assert_equal();
}

/// Makes a miss deletes of b, which then abandons the reconciliation that it is sending to a.
fn abandon_reconciliation(net: &mut Net) {
    net.pause_link("b", "a");
    adjust(net, "b", |it| it.tombstone_budget = Some(10));
    for n in 0..500 {
        set(net, "b", &format!("user:{n}"), 4000, None);
        set(net, "b", &format!("job:{n}"), 100, None);
        net.delete("b", &format!("job:{n}"));
        net.run_millis(10);
    }
    net.release("b", "a");
    while staged_values(&net["a"]) == 0 {
        assert!(net.deliver_one().is_some());
    }
    assert_eq!(net["b"].abandon_transfers(), [node("a")]);
}

#[test]
fn a_write_does_not_restart_an_abandoned_reconciliation() {
    let mut net = cluster(&["a", "b"]);
    reconnect_without_logs(&mut net, &["a", "b"]);
    abandon_reconciliation(&mut net);
    set(&mut net, "b", "new", 100, None);
    net.run_millis(SECOND);
    assert_eq!(net["a"].counts().comparisons_received, 0);
    net.run_millis(10 * SECOND);
    set(&mut net, "b", "pushed", 100, None);
    net.run_millis(10);
    net.assert_equal();
}

#[test]
fn pushes_resume_once_the_receiver_of_an_abandoned_reconciliation_has_caught_up_elsewhere() {
    let mut net = cluster(&THREE);
    reconnect_without_logs(&mut net, &THREE);
    net.disconnect("a", "c");
    abandon_reconciliation(&mut net);
    net.connect("a", "c");
    // Node a must hear of the events from c first, or it would ask b again.
    net.pause_link("b", "a");
    net.pause_link("a", "b");
    net.run_millis(10 * SECOND);
    assert!(stores(&net, "a", "user:499"));
    net.release("b", "a");
    net.release("a", "b");
    // Equal contexts would enable pushes too.
    set(&mut net, "a", "unequal", 100, None);
    net.run_millis(10);
    set(&mut net, "b", "pushed", 100, None);
    net.run_millis(10);
    assert!(stores(&net, "a", "pushed"));
}

#[test]
fn a_reconciliation_that_has_sent_its_values_is_not_abandoned() {
    let mut net = cluster(&["a", "b"]);
    for n in 0..500 {
        set(&mut net, "b", &format!("user:{n}"), 100, None);
    }
    net.run_millis(SECOND);
    isolate(&mut net, "a");
    press(&mut net, "b");
    net.delete("b", "user:7");
    set(&mut net, "b", "new", 100, None);
    net.run_millis(SECOND);
    net.connect("a", "b");
    while staged_values(&net["a"]) == 0 {
        assert!(net.deliver_one().is_some());
    }
    assert!(!net["b"].memory_readings().is_sending);
    assert_eq!(net["b"].abandon_transfers(), []);
    net.run_millis(10);
    assert_eq!(net["a"].counts().comparisons_received, 1);
    net.assert_equal();
}

#[test]
fn an_abandoned_sync_frees_its_snapshot_and_resumes() {
    let mut net = cluster(&["a", "b"]);
    net.disconnect("a", "b");
    for n in 0..2000 {
        set(&mut net, "b", &format!("user:{n}"), 4000, None);
    }
    net.connect("a", "b");
    while net["a"].status().keys == 0 {
        assert!(net.deliver_one().is_some());
    }
    assert!(net["b"].memory_readings().is_sending);
    assert_eq!(net["b"].abandon_transfers(), [node("a")]);
    assert!(!net["b"].memory_readings().is_sending);
    net.run_millis(10 * SECOND);
    net.assert_equal();
    assert_eq!(net["a"].counts().comparisons_received, 0);
}

#[test]
fn new_nodes_that_lose_their_only_source_keep_waiting() {
    let mut net = cluster(&THREE);
    for n in 0..1000 {
        set(&mut net, "a", &format!("user:{n}"), 4000, None);
    }
    net.run_millis(SECOND);
    for new in ["d", "e"] {
        net.put(Replica::new(
            restarted(new, 1, &["a", "b", "c", "d", "e"]),
            net.now,
        ));
        net.connect("a", new);
    }
    while net["d"].status().keys.min(net["e"].status().keys) < 500 {
        assert!(net.deliver_one().is_some());
    }
    isolate(&mut net, "a");
    net.connect("d", "e");
    net.run_millis(60 * SECOND);
    assert!(!net["d"].is_caught_up() && !net["e"].is_caught_up());

    net.connect("b", "d");
    net.run_millis(10 * SECOND);
    assert!(net["d"].is_caught_up() && net["e"].is_caught_up());
    assert!(stores(&net, "e", "user:999"));
}
