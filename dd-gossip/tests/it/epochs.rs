//! Epochs, which keep the late writes of a deposed primary out of its successors' data.

use crdt_core::kernel::codec::Writer;
use crdt_core::{Context, LwwMap, PnCounter, Timestamp};
use dd_gossip::{Damage, Event, Member, MemberState, Replica, Term, UpdateError};

use crate::memory_pressure::{SECOND, THREE, isolate, set, set_clock, stores, wall};
use crate::support::net::Net;
use crate::support::{craft, incarnation, node, restarted};

/// Makes the replica `name` act as a store.
fn configure(net: &mut Net, name: &str, is_strict: bool) {
    let now = net.now;
    set_clock(net, name, 0);
    net[name].advertise_app_feature();
    if is_strict {
        net[name].set_strict(now);
    }
}

/// Starts three connected nodes, of which `a` is the primary. `third` configures `c`.
fn cluster_with(third: impl FnOnce(&mut Net)) -> Net {
    let mut net = Net::of(&THREE);
    configure(&mut net, "a", true);
    configure(&mut net, "b", true);
    third(&mut net);
    net.connect_all();
    net.run_millis(20 * SECOND);
    serve(&mut net, "a", 1);
    set(&mut net, "a", "early", 1, None);
    confirm(&mut net, "a");
    net
}

fn cluster() -> Net {
    cluster_with(|net| configure(net, "c", true))
}

fn claim(net: &mut Net, name: &str, number: u64) -> Term {
    let term = Term {
        number,
        process: net[name].replica_id(),
        is_resigned: false,
        node: node(name),
        port: 1,
    };
    let now = net.now;
    net[name].raise_term(now, &term).expect("the node writes");
    net.run_millis(100);
    term
}

fn open(net: &mut Net, name: &str, number: u64) {
    let (term, now) = (claim(net, name, number), net.now);
    net[name]
        .open_epoch(now, &term)
        .expect("the node holds the term");
    net.run_millis(100);
}

/// Records that all events of the primary `name` are confirmed.
fn confirm(net: &mut Net, name: &str) {
    let (now, last) = (net.now, net[name].events_written());
    net[name]
        .record_confirmed(now, last)
        .expect("the node writes");
    net.run_millis(100);
}

fn serve(net: &mut Net, name: &str, number: u64) {
    open(net, name, number);
    confirm(net, name);
}

/// Cuts `a` off, and lets it write the key `late`.
fn write_late(net: &mut Net) {
    isolate(net, "a");
    set(net, "a", "late", 1, None);
}

fn events(net: &mut Net, name: &str) -> Vec<Event> {
    Vec::from_iter(std::iter::from_fn(|| net[name].poll_event()))
}

/// Resets `name` if it has asked to discard its data, and returns whether it had.
fn discards(net: &mut Net, name: &str) -> bool {
    let is_asked = events(net, name).contains(&Event::Damaged(Damage::LateWrites));
    if is_asked {
        let empty = net[name].reset(incarnation(name, 2), 99, net.now);
        net.reset_to(empty);
        set_clock(net, name, 0);
    }
    is_asked
}

fn meet(net: &mut Net, a: &str, b: &str) {
    net.connect(a, b);
    net.run_millis(SECOND);
}

/// Returns a cluster in which `a` has just been reset for a discard, and is connected only to `b`.
fn discarding(mut net: Net) -> Net {
    write_late(&mut net);
    isolate(&mut net, "c");
    serve(&mut net, "b", 2);
    meet(&mut net, "a", "b");
    assert!(discards(&mut net, "a"));
    net
}

/// Connects `a` to `b`, and returns why it has merged its late write.
fn reason_to_merge(net: &mut Net) -> &'static str {
    meet(net, "a", "b");
    let reason = events(net, "a").into_iter().find_map(|event| match event {
        Event::LateWritesMerged(reason) => Some(reason),
        _ => None,
    });
    assert!(stores(net, "b", "late"));
    reason.expect("the merge is reported")
}

fn try_write(net: &mut Net, name: &str) -> Result<(), UpdateError> {
    let (now, wall) = (net.now, wall(net));
    net[name].update::<PnCounter, _, _>(now, wall, b"count", |it| {
        it.add(1);
        Ok(())
    })
}

#[test]
fn a_node_with_late_writes_loads_the_new_primarys_data() {
    let mut net = cluster();
    write_late(&mut net);
    net.delete("a", "early");
    serve(&mut net, "b", 2);
    set(&mut net, "b", "new", 1, None);
    net.connect_all();
    assert!(discards(&mut net, "a"));
    net.converge();
    let found = ["early", "late", "new"].map(|key| stores(&net, "a", key));
    assert_eq!(found, [true, false, true]);
    assert!(!discards(&mut net, "b") && !discards(&mut net, "c"));
}

#[test]
fn a_new_primary_takes_no_data_from_an_older_epoch() {
    let mut net = cluster();
    for other in ["b", "c"] {
        net.pause_link("a", other);
        net.pause_link(other, "a");
    }
    set(&mut net, "a", "late", 1, None);
    serve(&mut net, "b", 2);
    net.release("a", "b");
    net.run_millis(10 * SECOND);
    assert!(!stores(&net, "b", "late"));
}

#[test]
fn a_later_epoch_ends_the_writes_of_the_old_primary() {
    let mut net = cluster();
    isolate(&mut net, "a");
    serve(&mut net, "b", 2);
    meet(&mut net, "a", "b");
    assert_eq!(try_write(&mut net, "a"), Err(UpdateError::NotPrimary));
    assert!(!discards(&mut net, "a"));
    net.connect_all();
    net.converge();
}

#[test]
fn a_resignation_is_no_late_write() {
    let mut net = cluster();
    isolate(&mut net, "a");
    let now = net.now;
    let mut term = net["a"].term(now).term.unwrap();
    term.is_resigned = true;
    net["a"].close_epoch(now).unwrap();
    net["a"].raise_term(now, &term).unwrap();
    serve(&mut net, "b", 2);
    net.connect_all();
    assert!(!discards(&mut net, "a"));
    net.converge();
}

#[test]
fn a_primary_that_lacks_confirmed_writes_erases_none() {
    let mut net = cluster();
    write_late(&mut net);
    confirm(&mut net, "a");
    serve(&mut net, "b", 2);
    assert!(reason_to_merge(&mut net).contains("acknowledged writes"));
}

#[test]
fn confirmed_writes_that_were_merged_outlast_the_next_failover() {
    let mut net = cluster();
    write_late(&mut net);
    confirm(&mut net, "a");
    serve(&mut net, "b", 2);
    isolate(&mut net, "c");
    reason_to_merge(&mut net);
    set(&mut net, "b", "later", 1, None);
    net.run_millis(SECOND);
    net.take("b");
    serve(&mut net, "c", 3);
    meet(&mut net, "a", "c");
    assert!(!discards(&mut net, "a") && stores(&net, "c", "late"));
}

#[test]
fn the_last_copy_of_an_active_active_write_is_not_discarded() {
    let mut net = cluster_with(|net| configure(net, "c", false));
    isolate(&mut net, "b");
    set(&mut net, "c", "local", 1, None);
    set(&mut net, "a", "late", 1, None);
    net.run_millis(SECOND);
    net.take("c");
    serve(&mut net, "b", 2);
    assert!(reason_to_merge(&mut net).contains("an active-active node"));
    assert!(stores(&net, "b", "local"));
}

#[test]
fn nobody_discards_while_a_member_does_not_know_epochs() {
    let mut net = Net::of(&THREE);
    configure(&mut net, "a", true);
    configure(&mut net, "b", true);
    // It sends features, but not the one for epochs.
    net["c"].announce_elections(true);
    net.connect_all();
    net.run_millis(20 * SECOND);
    net.take("c");
    serve(&mut net, "a", 1);
    write_late(&mut net);
    serve(&mut net, "b", 2);
    assert!(reason_to_merge(&mut net).contains("older version"));
}

#[test]
fn a_replica_without_the_feature_follows_the_epochs() {
    let mut net = cluster_with(|net| net["c"].announce_elections(true));
    set(&mut net, "c", "local", 1, None);
    net.converge();
    assert!(stores(&net, "a", "local") && stores(&net, "c", "early"));
}

#[test]
fn an_epoch_without_its_basis_causes_no_discard() {
    let mut net = cluster();
    write_late(&mut net);
    // As if an older version had applied only the beginning of a sync from the primary `z`.
    let (now, primary) = (net.now, incarnation("z", 1));
    let (mut basis, mut bytes) = (net["c"].context().clone(), Writer::new());
    basis.insert_range(primary, 1, 5);
    basis.encode(&mut bytes);
    let mut c = net.take("c");
    let written = c.write_at::<LwwMap<(u64, [u8; 16]), Vec<u8>>, _, UpdateError>(
        now,
        Timestamp::ZERO,
        b"\0epoch",
        |it| {
            it.insert(&(2, primary.to_bytes()), &bytes.finish());
            Ok(())
        },
    );
    written.unwrap();
    net.put(Replica::restore(restarted("c", 2, &THREE), c.state(), now));
    configure(&mut net, "c", true);
    net.connect("a", "c");
    net.run_millis(30 * SECOND);
    assert!(!discards(&mut net, "a"));
    assert!(stores(&net, "c", "late"));
}

#[test]
fn a_discarding_node_loads_no_older_epoch() {
    let mut net = discarding(cluster());
    isolate(&mut net, "b");
    meet(&mut net, "a", "c");
    assert_eq!(net["a"].context().unsealed(), Context::new());
    assert!(net["a"].is_discarding() && !net["a"].is_caught_up() && !net["a"].votes());
    assert_eq!(try_write(&mut net, "a"), Err(UpdateError::NotReady));
}

#[test]
fn a_discarding_node_answers_no_query() {
    let mut net = discarding(cluster());
    isolate(&mut net, "b");
    let since = net.sent.len();
    net["c"].begin_refresh().unwrap();
    meet(&mut net, "a", "c");
    let kinds =
        |from, to| Vec::from_iter(net.frames(since, from, to).iter().map(|it| craft::kind(it)));
    assert!(kinds("c", "a").contains(&craft::QUERY));
    let sent = kinds("a", "c");
    assert!(!sent.contains(&craft::ANSWER) && !sent.contains(&craft::REPLY));
}

#[test]
fn a_discard_without_a_source_can_be_abandoned() {
    let mut net = discarding(cluster());
    net.take("b");
    meet(&mut net, "a", "c");
    assert!(!events(&mut net, "a").contains(&Event::DiscardStalled));
    // Only a peer with the later epoch counts as a source.
    net["c"].begin_refresh().unwrap();
    net.run_millis(5 * SECOND);
    assert!(events(&mut net, "a").contains(&Event::DiscardStalled));
    let next = net["a"].abandon_discard(None, incarnation("a", 3), 98, net.now);
    net.reset_to(next);
    net.run_millis(SECOND);
    assert!(stores(&net, "a", "early") && !net["a"].votes());
}

#[test]
fn a_node_has_its_vote_again_after_a_discard() {
    let mut net = discarding(cluster());
    net.run_millis(SECOND);
    assert!(net["a"].votes());
}

#[test]
fn a_removal_during_a_discard_ends_the_vote() {
    let mut net = discarding(cluster());
    let member = |name, state| Member::new(node(name), String::new(), 1, state);
    let members = [
        member("a", MemberState::Removed),
        member("b", MemberState::Up),
        member("c", MemberState::Up),
    ];
    let now = net.now;
    net["b"].set_members(now, &members);
    net.run_millis(SECOND);
    assert!(stores(&net, "a", "early") && !net["a"].votes());
}

#[test]
fn a_claim_outlasts_a_discard() {
    let mut net = cluster();
    isolate(&mut net, "b");
    let term = claim(&mut net, "c", 3);
    set(&mut net, "a", "late", 1, None);
    net.take("c");
    serve(&mut net, "b", 2);
    meet(&mut net, "a", "b");
    assert!(discards(&mut net, "a"));
    net.run_millis(SECOND);
    assert_eq!(net["b"].term(net.now).term, Some(term));
}

#[test]
fn a_node_without_a_disk_waits_for_the_confirmation_of_the_later_epoch() {
    let mut net = cluster();
    write_late(&mut net);
    open(&mut net, "b", 2);
    meet(&mut net, "a", "b");
    assert!(!discards(&mut net, "a"));
    // The confirmation may need this very node.
    net["b"].begin_refresh().unwrap();
    net.run_millis(20 * SECOND);
    assert!(discards(&mut net, "a"));
}

#[test]
fn a_long_sync_is_applied_in_one_step() {
    let mut net = cluster();
    isolate(&mut net, "b");
    let keys = Vec::from_iter((0..1000).map(|n| format!("key{n}")));
    for key in &keys {
        set(&mut net, "a", key, 2000, None);
    }
    let since = net.sent.len();
    net.connect("a", "b");
    let count = |net: &Net| keys.iter().filter(|key| stores(net, "b", key)).count();
    while net.deliver_one().is_some() {
        assert_eq!(count(&net) % keys.len(), 0);
    }
    assert_eq!(count(&net), keys.len());
    assert!(net.frames(since, "a", "b").len() > 2 * craft::SHORT_SYNC_FRAMES);
}

#[test]
fn data_is_not_applied_without_the_announcement_of_its_epoch() {
    let mut net = cluster();
    for other in ["b", "c"] {
        net.pause_link("a", other);
        net.pause_link(other, "a");
    }
    set(&mut net, "a", "late", 1, None);
    serve(&mut net, "b", 2);
    set(&mut net, "b", "new", 1, None);
    net.run_millis(100);
    while let Some(frame) = net.poll("b", "a") {
        if craft::kind(&frame) != craft::EPOCH {
            net.deliver("b", "a", &frame);
        }
    }
    assert!(!stores(&net, "a", "new"));
    net.release("a", "b");
    net.release("b", "a");
    net.run_millis(SECOND);
    assert!(discards(&mut net, "a"));
}

#[test]
fn only_the_primary_changes_keys() {
    let mut net = cluster();
    set(&mut net, "a", "short", 1, Some(SECOND));
    confirm(&mut net, "a");
    assert_eq!(try_write(&mut net, "b"), Err(UpdateError::NotPrimary));
    let now = net.now;
    assert_eq!(net["b"].delete(now, b"early"), Err(UpdateError::NotPrimary));
    net["a"].close_epoch(now).unwrap();
    assert_eq!(try_write(&mut net, "a"), Err(UpdateError::NotPrimary));

    // The next primary deletes what has expired meanwhile.
    net.run_millis(60 * SECOND);
    assert!(stores(&net, "c", "short"));
    serve(&mut net, "b", 2);
    net.run_millis(60 * SECOND);
    assert!(!stores(&net, "c", "short") && stores(&net, "c", "early"));
}

#[test]
fn a_follower_with_a_lower_limit_evicts_nothing() {
    let mut net = cluster();
    let now = net.now;
    net["b"].set_eviction(now, vec!["cache".into()], 10_000);
    for n in 0..100 {
        set(
            &mut net,
            "a",
            &format!("cache{n}"),
            1000,
            Some(3600 * SECOND),
        );
    }
    net.run_millis(10 * SECOND);
    assert_eq!(net["a"].keys(b"cache", None, 1000).len(), 100);
}

#[test]
fn an_idle_primary_records_nothing() {
    let mut net = cluster();
    let events = net["a"].events_written();
    confirm(&mut net, "a");
    assert_eq!(net["a"].events_written(), events);
}
