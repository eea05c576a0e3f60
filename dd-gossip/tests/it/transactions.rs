//! Transactions: atomicity on the local and remote replicas, and the metadata retained to ensure
//! it.

use std::ops::Bound;
use std::time::Duration;

use crdt_core::kernel::{AtomicGroup, Dot, EditError, MAX_ATOMIC_GROUP_PATHS, Unit, VersionVector};
use crdt_core::{Context, LwwRegister, OrSet, PnCounter, Shape};
use dd_gossip::{
    Config, FrameError, MAX_KEY, MAX_LINKED, MAX_TRANSACTIONS, MIN_CHUNK, Replica, Time,
    Transaction, UpdateError, Values,
};

use crate::support::craft::{self, COMPARISON, PUSH, SYNC, ScriptedPeer};
use crate::support::net::Net;
use crate::support::{WALL, assert_invariants, config, hex, replica_id, visible};

type Set = OrSet<String>;
type Text = LwwRegister<String>;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn transact(
    replica: &mut Replica,
    now: Time,
    run: impl FnOnce(&mut Transaction<'_>),
) -> Result<(), UpdateError> {
    replica.transaction::<(), UpdateError>(now, WALL, |tx| {
        run(tx);
        Ok(())
    })
}

fn at(net: &mut Net, name: &str, run: impl FnOnce(&mut Transaction<'_>)) {
    let now = net.now;
    transact(&mut net[name], now, run).expect("within the limits");
}

fn text(replica: &Replica, key: &str) -> Option<String> {
    replica.view::<Text>(key.as_bytes()).get().expect("text")
}

fn set_all(tx: &mut Transaction<'_>, keys: &[&str], value: &str) {
    for key in keys {
        tx.edit::<Text>(key.as_bytes()).set(value);
    }
}

// -- local behaviour ----------------------------------------------------------------------------

#[test]
fn transaction_reads_its_own_writes_and_is_atomic() {
    let mut a = Replica::new(config("a", &[]), Time::ZERO);
    let moved = transact(&mut a, Time::ZERO, |tx| {
        tx.edit::<Set>(b"from").insert("x");
        tx.edit::<Set>(b"from").insert("y");
        assert!(tx.view::<Set>(b"from").contains("x"));
        assert!(tx.edit::<Set>(b"from").remove("x"));
        assert!(!tx.view::<Set>(b"from").contains("x"));
        assert!(tx.edit::<Set>(b"to").insert("x"));
        tx.edit::<PnCounter>(b"to").add(1);
        assert!(tx.delete(b"from"));
        assert!(!tx.delete(b"from"));
        assert!(tx.view::<Set>(b"from").is_empty());
        let shape = Shape::of::<Set>();
        assert!(tx.value(b"from", &shape).is_none() && tx.value(b"to", &shape).is_some());
        assert_eq!(tx.events(), 6);
    });
    assert_eq!(moved, Ok(()));
    assert!(a.view::<Set>(b"to").contains("x"));
    assert_eq!(a.keys(b"", None, 9).len(), 1);
    let status = a.status();
    assert_eq!((status.context.len(), status.transactions), (6, 1));
    assert_invariants(&mut a);
}

#[test]
fn values_reflect_their_point_in_time() {
    let mut a = Replica::new(config("a", &[]), Time::ZERO);
    let all = |values: Values<'_>| -> Vec<Vec<u8>> {
        let keys = values.keys(Bound::Unbounded).map(<[u8]>::to_vec);
        keys.collect()
    };
    assert!(a.values(WALL).is_empty());
    transact(&mut a, Time::ZERO, |tx| {
        set_all(tx, &["k", "l", "m"], "x");
        tx.edit::<Set>(b"k").insert("y");
        assert!(tx.expire_at(b"l", Some(WALL + 1)));
        assert_eq!(all(tx.values()), [b"k", b"l", b"m"]);
        assert_eq!(tx.values().deadline(b"l"), Some(WALL + 1));
    })
    .unwrap();
    let frozen = a.freeze();
    transact(&mut a, Time::ZERO, |tx| {
        tx.delete(b"m");
        assert_eq!(all(tx.values()), [b"k", b"l"]);
    })
    .unwrap();
    assert_eq!(a.values(WALL).len(), 2);
    let values = frozen.values(WALL);
    assert_eq!(
        (values.len(), values.nth(2), values.nth(3)),
        (3, Some(&b"m"[..]), None)
    );
    assert_eq!(all(values)[1..], [b"l", b"m"]);
    let behind = values.keys(Bound::Excluded(b"k")).next();
    assert_eq!(behind, Some(&b"l"[..]));
    assert_eq!(values.shapes(b"k").count(), 2);
    assert_eq!(values.view::<Text>(b"l").get(), Ok(Some("x".to_owned())));
    let later = frozen.values(WALL + 1);
    assert_eq!(later.view::<Text>(b"l").get(), Ok(None));
    assert_eq!(
        (later.shapes(b"l").count(), later.deadline(b"l")),
        (0, None)
    );
}

#[test]
fn non_atomic_batch_has_no_limit_and_no_group() {
    let mut a = Replica::new(config("a", &[]), Time::ZERO);
    let keys: Vec<String> = (0..=MAX_ATOMIC_GROUP_PATHS)
        .map(|n| n.to_string())
        .collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    let done = a.update_keys::<(), UpdateError>(Time::ZERO, WALL, |tx| {
        set_all(tx, &keys, "x");
        Ok(())
    });
    assert_eq!(done, Ok(()));
    assert_eq!(
        (a.values(WALL).len(), a.status().transactions),
        (keys.len(), 0)
    );
    assert_invariants(&mut a);
}

#[test]
fn all_writes_of_a_transaction_have_one_timestamp() {
    let mut a = Replica::new(config("a", &[]), Time::ZERO);
    transact(&mut a, Time::ZERO, |tx| set_all(tx, &["k", "l"], "x")).unwrap();
    let of = |key: &[u8]| a.view::<Text>(key).timestamp();
    assert!(of(b"k").is_some());
    assert_eq!(of(b"k"), of(b"l"));
}

#[test]
fn failed_transaction_writes_nothing() {
    let mut a = Replica::new(config("a", &[]), Time::ZERO);
    transact(&mut a, Time::ZERO, |tx| set_all(tx, &["k", "l"], "x")).unwrap();
    let before = visible(&mut a);
    let given_up = a.transaction::<(), UpdateError>(Time::ZERO, WALL, |tx| {
        set_all(tx, &["k", "l"], "y");
        Err(UpdateError::Key(77))
    });
    assert_eq!(given_up, Err(UpdateError::Key(77)));
    for (key, len) in [("", 0), ("k".repeat(MAX_KEY + 1).as_str(), MAX_KEY + 1)] {
        let refused = transact(&mut a, Time::ZERO, |tx| set_all(tx, &["k", key, ""], "y"));
        assert_eq!(refused, Err(UpdateError::Key(len)));
        let refused = transact(&mut a, Time::ZERO, |tx| {
            set_all(tx, &["k"], "y");
            assert!(!tx.delete(key.as_bytes()));
        });
        assert_eq!(refused, Err(UpdateError::Key(len)));
        let refused = transact(&mut a, Time::ZERO, |tx| {
            assert_eq!(tx.view::<Text>(key.as_bytes()).get(), Ok(None));
            set_all(tx, &["k"], "y");
        });
        assert_eq!(refused, Err(UpdateError::Key(len)));
    }
    let refused = transact(&mut a, Time::ZERO, |tx| {
        assert!(tx.value(b"\0idle", &Shape::of::<Text>()).is_none());
    });
    assert_eq!(refused, Err(UpdateError::Reserved));
    let keys: Vec<String> = (0..=MAX_ATOMIC_GROUP_PATHS)
        .map(|n| n.to_string())
        .collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    let (count, max) = (keys.len(), MAX_ATOMIC_GROUP_PATHS);
    let refused = transact(&mut a, Time::ZERO, |tx| set_all(tx, &keys, "y"));
    let too_many = EditError::TooManyKeys { count, max };
    assert_eq!(refused, Err(UpdateError::Edit(too_many)));
    let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        transact(&mut a, Time::ZERO, |tx| {
            set_all(tx, &["k", "l"], "y");
            panic!("as this test wants it");
        })
    }));
    assert!(panicked.is_err());
    assert_eq!(visible(&mut a), before);
    assert_eq!(transact(&mut a, Time::ZERO, |_| ()), Ok(()));
    assert_eq!(visible(&mut a), before, "nothing was written");
}

// -- replication --------------------------------------------------------------------------------

/// Creates nodes that use the minimum chunk size.
fn narrow() -> Net {
    let narrow = |name: &&str| Config {
        chunk: MIN_CHUNK,
        ..config(name, &NAMES)
    };
    Net::with(NAMES.iter().map(narrow).collect())
}

/// Lets `c` catch up from `b` alone, breaking the connection after 0, 1, 2, … frames. Asserts that
/// `is_whole` holds for `c` after every frame.
fn catch_up_in_parts(mut net: Net, is_whole: impl Fn(&Replica) -> bool) -> Net {
    for frames in 0..400 {
        net.connect("b", "c");
        for _ in 0..frames {
            if net.deliver_one().is_none() {
                break;
            }
            assert!(is_whole(&net["c"]), "after {frames} frames");
        }
        let done = net["b"].state().context() == net["c"].state().context();
        if done {
            return net;
        }
        net.disconnect("b", "c");
        net.now = net.now + Duration::from_secs(10);
    }
    panic!("never done");
}

#[test]
fn interrupted_sync_never_exposes_a_partial_transaction() {
    let mut net = narrow();
    net.connect("a", "b");
    for n in 0..30 {
        at(&mut net, "a", |tx| set_all(tx, &["k", "l"], &n.to_string()));
        net.write::<Set>("a", "noise", |set| {
            set.insert(&n.to_string());
        });
        // These transactions share no key with the others, so the sync has several parts.
        let keys = [format!("k{n}"), format!("l{n}")];
        at(&mut net, "a", |tx| {
            set_all(tx, &[&keys[0], &keys[1]], "x".repeat(50).as_str());
        });
    }
    net.run_millis(10_000);
    let net = catch_up_in_parts(net, |c| {
        (0..30).all(|n| text(c, &format!("k{n}")) == text(c, &format!("l{n}")))
            && text(c, "k") == text(c, "l")
    });
    assert_eq!(text(&net["c"], "l").as_deref(), Some("29"));
    assert_eq!(net["c"].counts().comparisons_received, 0);
    assert!(net["c"].counts().exchanges_cut > 0);
}

#[test]
fn an_overwritten_key_is_never_empty_during_a_sync() {
    let mut net = narrow();
    net.connect("b", "c");
    net.write::<Text>("c", "k", |text| text.set("old"));
    net.run_millis(3_000);
    net.disconnect("b", "c");
    net.write::<Text>("b", "k", |text| text.set("replaced"));
    for n in 0..100 {
        net.write::<Text>("b", &format!("m{n}"), |text| text.set(&"x".repeat(500)));
    }
    net.write::<Text>("b", "k", |text| text.set("new"));
    let net = catch_up_in_parts(net, |c| text(c, "k").is_some());
    assert_eq!(text(&net["c"], "k").as_deref(), Some("new"));
}

#[test]
fn overwrite_of_one_key_is_sent_with_the_whole_transaction() {
    // The write to "k" is superseded before any peer receives it. Its replacement, at the same path
    // or an ancestor, must become visible together with the write to "l".
    for above in [false, true] {
        let mut net = narrow();
        net.connect("a", "b");
        net.write::<Text>("a", "k", |text| text.set("old"));
        net.run_millis(3_000);
        net.connect("b", "c");
        net.run_millis(3_000);
        net.disconnect("b", "c");
        at(&mut net, "a", |tx| set_all(tx, &["k", "l"], "new"));
        for n in 0..20 {
            net.write::<Text>("a", &format!("m{n}"), |text| text.set(&"x".repeat(50)));
        }
        if above {
            net.delete("a", "k");
        } else {
            net.write::<Text>("a", "k", |text| text.set("newer"));
        }
        net.run_millis(10_000);
        assert_eq!(text(&net["c"], "k").as_deref(), Some("old"));
        catch_up_in_parts(net, |c| {
            text(c, "l").is_none() || text(c, "k").as_deref() != Some("old")
        });
    }
}

#[test]
fn later_counter_total_does_not_expose_a_partial_transaction() {
    let mut net = narrow();
    net.connect("a", "b");
    at(&mut net, "a", |tx| {
        tx.edit::<PnCounter>(b"count").add(1);
        set_all(tx, &["l"], "counted");
    });
    for n in 0..20 {
        net.write::<Text>("a", &format!("m{n}"), |text| text.set(&"x".repeat(50)));
    }
    net.write::<PnCounter>("a", "count", |count| count.add(1));
    net.run_millis(10_000);
    catch_up_in_parts(net, |c| {
        let count = c.view::<PnCounter>(b"count").value();
        (count == 0) == text(c, "l").is_none()
    });
}

#[test]
fn transactions_sharing_a_key_are_linked() {
    let mut net = narrow();
    net.connect("a", "b");
    let chain: Vec<String> = (0..12).map(|n| format!("k{n:02}")).collect();
    let mut atomic_groups: Vec<[&str; 2]> = chain
        .windows(2)
        .map(|w| [w[0].as_str(), w[1].as_str()])
        .collect();
    // Shuffle the transactions, so that those that share a key are not adjacent and can't be
    // grouped by comparing neighbours alone.
    atomic_groups.sort_by_key(|pair| pair[0].as_bytes()[2] % 4);
    for pair in atomic_groups {
        at(&mut net, "a", |tx| set_all(tx, &pair, &"x".repeat(40)));
    }
    net.run_millis(10_000);
    catch_up_in_parts(net, |c| {
        let seen = chain.iter().filter(|key| text(c, key).is_some()).count();
        seen == 0 || seen == chain.len()
    });
}

#[test]
fn reconciliation_sends_atomic_groups() {
    let short_absence_config = |name: &str| {
        let mut config = config(name, &NAMES);
        config.timing.away = Duration::from_secs(60);
        config.chunk = MIN_CHUNK;
        config
    };
    let mut net = Net::with(NAMES.map(short_absence_config).to_vec());
    net.connect("a", "b");
    net.write::<Text>("a", "gone", |text| text.set("x"));
    net.delete("a", "gone");
    net.run_millis(70_000);
    assert_eq!(net["b"].status().records, 0, "c was not waited for");
    net.disconnect("a", "b");
    at(&mut net, "b", |tx| set_all(tx, &["k", "l"], "new"));
    net.connect("b", "c");
    net.run_millis(5_000);
    assert_eq!(net["c"].counts().comparisons_received, 1);
    assert_eq!(text(&net["c"], "l").as_deref(), Some("new"));
    let brought = net["c"].counts().transactions_forgotten;
    assert_eq!(brought, 1, "c has the group and waits for no peer");
}

// -- retention ----------------------------------------------------------------------------------

fn kept(net: &mut Net) -> Vec<usize> {
    NAMES.map(|name| net[name].status().transactions).to_vec()
}

#[test]
fn transactions_are_kept_until_every_peer_has_their_events() {
    let mut net = Net::mesh(&NAMES);
    net.run_millis(10_000);
    net.disconnect("a", "c");
    net.disconnect("b", "c");
    at(&mut net, "a", |tx| set_all(tx, &["k", "l"], "x"));
    // Transactions are retained even after their writes are superseded.
    net.write::<Text>("b", "other", |text| text.set("x"));
    net.write::<Text>("a", "k", |text| text.set("y"));
    net.run_millis(60_000);
    assert_eq!(kept(&mut net), [1, 1, 0]);
    net.connect("b", "c");
    net.run_millis(60_000);
    assert_eq!(net["c"].counts().comparisons_received, 0);
    net.connect("a", "c");
    net.run_millis(60_000);
    assert_eq!(kept(&mut net), [0, 0, 0]);
    for name in NAMES {
        assert_eq!(net[name].counts().transactions_forgotten, 1);
        let floor = net[name].state().floor().clone();
        assert!(floor.get(replica_id("a")) >= 2);
    }
    net.assert_equal();
}

#[test]
fn long_absent_peer_gets_a_reconciliation() {
    let short_absence_config = |name: &str| {
        let mut config = config(name, &NAMES);
        config.timing.away = Duration::from_secs(60);
        config
    };
    let mut net = Net::with(NAMES.map(short_absence_config).to_vec());
    net.connect("a", "b");
    at(&mut net, "a", |tx| set_all(tx, &["k", "l"], "x"));
    net.run_millis(40_000);
    assert_eq!(kept(&mut net), [1, 1, 0]);
    net.run_millis(40_000);
    assert_eq!(kept(&mut net), [0, 0, 0]);
    net.connect("b", "c");
    net.run_millis(5_000);
    assert_eq!(net["c"].counts().comparisons_received, 1);
    net.converge();
}

/// Runs `count` transactions on two keys. Returns the largest number of retained transactions that
/// any one of them evicted.
fn burst(a: &mut Replica, count: usize) -> usize {
    let mut most = 0;
    for n in 0..count {
        let before = a.status().transactions;
        transact(a, Time::ZERO, |tx| {
            tx.edit::<PnCounter>(b"k").add(n as i64);
            tx.edit::<PnCounter>(b"l").add(1);
        })
        .expect("within the limits");
        most = most.max((before + 1).saturating_sub(a.status().transactions));
    }
    most
}

#[test]
fn replicated_atomic_groups_are_collected_in_batches() {
    let mut net = Net::mesh(&["a", "b"]);
    let before = net.now;
    burst(&mut net["a"], MAX_TRANSACTIONS);
    net.settle();
    assert_eq!(net["b"].state().context(), net["a"].state().context());
    let (mut steps, mut left) = (0, MAX_TRANSACTIONS);
    while left > 0 {
        let now = net["b"].poll_timeout();
        assert!(now < before + Duration::from_secs(60), "{left} are left");
        net["b"].handle_timeout(now);
        let now_left = net["b"].status().transactions;
        assert!(
            left - now_left <= 1024,
            "{} collected in one step",
            left - now_left
        );
        steps += usize::from(now_left < left);
        left = now_left;
    }
    assert!(steps >= MAX_TRANSACTIONS / 1024);
    net.converge();
}

// -- size limits --------------------------------------------------------------------------------

#[test]
fn oversized_linked_data_falls_back_to_a_reconciliation() {
    for (bytes, comparisons) in [(MAX_LINKED / 2 - 1024, 0), (MAX_LINKED / 2 + 1024, 1)] {
        let mut net = Net::of(&["a", "b"]);
        at(&mut net, "a", |tx| {
            set_all(tx, &["k", "l"], &"x".repeat(bytes))
        });
        net.write::<Text>("a", "m", |text| text.set("beside it"));
        net.connect("a", "b");
        let is_whole = |b: &Replica| text(b, "k").is_some() == text(b, "l").is_some();
        net.now = net.now + Duration::from_secs(1);
        while net["b"].state().context() != net["a"].state().context() {
            net.run_millis(100);
            while net.deliver_one().is_some() {
                assert!(is_whole(&net["b"]));
            }
        }
        let counts = net["b"].counts();
        assert_eq!(counts.comparisons_received, comparisons);
        assert_eq!(text(&net["b"], "l").map(|text| text.len()), Some(bytes));
        net.assert_equal();
    }
}

// -- frames -------------------------------------------------------------------------------------

/// Creates a replica with one local event, and a scripted peer.
fn setup() -> (Replica, ScriptedPeer) {
    let config = config("b", &["a", "c"]);
    let nonce = config.nonce;
    let mut b = Replica::new(config, Time::ZERO);
    transact(&mut b, Time::ZERO, |tx| {
        tx.edit::<Set>(b"own").insert("own");
    })
    .expect("within the limits");
    let scripted = ScriptedPeer::connect("a", &mut b, nonce);
    let own = craft::dots(&[Dot::new(replica_id("b"), 1)]);
    scripted.agree_on(&mut b, &own);
    (b, scripted)
}

fn group(of: &str, (first, last): (u64, u64), paths: &[&[&[u8]]]) -> Unit {
    let paths = paths.iter().map(|names| craft::path(names));
    let group = AtomicGroup {
        replica: replica_id(of),
        first,
        last,
        paths: paths.collect(),
    };
    Unit {
        atomic_groups: vec![group],
        ..Unit::default()
    }
}

/// Sends `unit` in a sync, a push and a reconciliation, and asserts that each fails with `error`.
fn assert_rejected_in_every_sync(unit: &Unit, error: &FrameError) {
    for kind in [SYNC, PUSH, COMPARISON] {
        let (mut b, mut scripted) = setup();
        let context = b.state().context().clone();
        let messages = match kind {
            SYNC => vec![
                craft::unit(unit),
                craft::end(&VersionVector::new(), &context),
            ],
            PUSH => vec![craft::push(&Context::new(), &context, unit)],
            _ => vec![
                craft::part(&context, unit),
                craft::end(&VersionVector::new(), &context),
            ],
        };
        let before = visible(&mut b);
        let frames = scripted.sync(kind, &messages);
        let outcome = frames
            .iter()
            .try_for_each(|frame| scripted.send(&mut b, frame));
        assert_eq!(outcome.as_ref(), Err(error), "kind {kind}");
        assert_eq!(visible(&mut b), before);
    }
}

#[test]
fn invalid_atomic_groups_are_rejected() {
    let own = FrameError::Untrue("a transaction that this replica never created");
    assert_rejected_in_every_sync(&group("b", (1, 2), &[&[b"k"], &[b"l"]]), &own);
    assert_rejected_in_every_sync(&group("b", (8, 9), &[&[b"k"], &[b"l"]]), &own);
    let key = FrameError::Untrue("a path with an invalid key");
    let long = [b'k'; MAX_KEY + 1];
    assert_rejected_in_every_sync(&group("a", (1, 2), &[&[b""], &[b"l"]]), &key);
    assert_rejected_in_every_sync(&group("a", (1, 2), &[&[b"j"], &[&long]]), &key);
    let shape = FrameError::Untrue("a path with an invalid shape");
    assert_rejected_in_every_sync(&group("a", (1, 2), &[&[b"k", b"<"], &[b"l"]]), &shape);
}

#[test]
fn atomic_group_does_not_mark_its_events_as_seen() {
    let (mut b, mut scripted) = setup();
    let before = b.state().context().clone();
    let unit = group("a", (1, 9), &[&[b"k"], &[b"l"]]);
    let end = craft::end(&VersionVector::new(), &before);
    for frame in scripted.sync(SYNC, &[craft::unit(&unit), end]) {
        assert_eq!(scripted.send(&mut b, &frame), Ok(()));
    }
    assert_eq!(*b.state().context(), before);
    assert_eq!(b.status().transactions, 1);
    let later = Time::ZERO + Duration::from_secs(60);
    b.handle_timeout(later);
    assert_eq!(b.status().transactions, 1, "its events have not come");
    assert_invariants(&mut b);
}

#[test]
fn too_many_atomic_groups_are_rejected() {
    let (mut b, mut scripted) = setup();
    let most = 4 * MAX_TRANSACTIONS as u64;
    let end = craft::end(&VersionVector::new(), b.state().context());
    let events: Vec<u64> = (1..=most).collect();
    let units = events.chunks(2048).map(|events| {
        let mut unit = Unit::default();
        for n in events {
            unit.extend(group("a", (2 * n, 2 * n + 1), &[&[b"k"], &[b"l"]]));
        }
        craft::unit(&unit)
    });
    let messages: Vec<Vec<u8>> = units.chain([end.clone()]).collect();
    for frame in scripted.sync(SYNC, &messages) {
        assert_eq!(scripted.send(&mut b, &frame), Ok(()));
    }
    assert_eq!(b.status().transactions as u64, most);
    let one = group("a", (2 * most + 2, 2 * most + 3), &[&[b"k"], &[b"l"]]);
    let frames = scripted.sync(SYNC, &[craft::unit(&one), end]);
    let refused = scripted.send(&mut b, &frames[0]);
    assert_eq!(refused, Err(FrameError::Limit("transactions")));
    assert_eq!(b.status().transactions as u64, most);
}

#[test]
fn golden_bytes_of_a_transaction() {
    let mut net = Net::of(&["a", "b"]);
    at(&mut net, "a", |tx| {
        tx.edit::<Set>(b"from").insert("x");
        tx.edit::<Set>(b"to").insert("y");
    });
    net.connect("a", "b");
    net.settle();
    let sent = net.frames(0, "a", "b");
    let unit = sent
        .iter()
        .filter_map(|frame| craft::data_frame(frame))
        .next();
    let chunk = unit.expect("a data frame").chunk;
    assert_eq!(
        hex(&chunk),
        "00010000000000000061000000000000000101010004010200030566726f6d0c6f725f7365743c7374723e0278000303746f0002790200030566726f6d0c6f725f7365743c7374723e027801000100000303746f00027901000200"
    );
}

mod slow {
    use super::*;

    #[test]
    fn atomic_groups_beyond_the_limit_are_collected_without_waiting() {
        let mut a = Replica::new(config("a", &["b"]), Time::ZERO);
        assert_eq!(burst(&mut a, MAX_TRANSACTIONS), 0);
        assert_eq!(a.status().transactions, MAX_TRANSACTIONS);
        assert_eq!(a.state().floor().get(replica_id("a")), 0);
        assert_eq!(burst(&mut a, 1), 1, "the oldest group was collected");
        assert_eq!(a.status().transactions, MAX_TRANSACTIONS);
        assert_eq!(a.state().floor().get(replica_id("a")), 2);
        // Each new transaction evicts one old one, so no call evicts many at once.
        assert_eq!(burst(&mut a, 3 * MAX_TRANSACTIONS), 1);
        assert_eq!(a.status().transactions, MAX_TRANSACTIONS);
    }

    #[test]
    fn groups_that_overflow_for_an_absent_member_force_no_reconciliation_on_the_others() {
        let mut net = Net::of(&["a", "b", "c"]);
        net.connect("a", "b");
        net.run_millis(100);
        for round in 0..2 * MAX_TRANSACTIONS / 512 {
            for name in ["a", "b"] {
                for n in 0..256 {
                    let keys = ["k", "l"].map(|key| format!("{name}{key}{round}:{n}"));
                    at(&mut net, name, |tx| set_all(tx, &[&keys[0], &keys[1]], "x"));
                }
            }
            net.run_millis(10);
        }
        net.run_millis(1_000);
        for name in ["a", "b"] {
            assert_eq!(net[name].status().transactions, MAX_TRANSACTIONS);
            assert_eq!(net[name].counts().comparisons_received, 0, "{name}");
        }
    }
}
