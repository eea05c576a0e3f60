//! An empty replica joins a populated cluster. Checks which members send data and how much of it is
//! duplicated.

use std::time::Duration;

use crdt_core::{LwwRegister, OrSet, PnCounter};
use dd_gossip::{Config, Member, MemberState, Replica, Timing, UpdateError};

use crate::support::craft;
use crate::support::net::Net;
use crate::support::{WALL, config, restarted};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const FULL: [&str; 3] = ["a", "b", "c"];

fn set(net: &mut Net, name: &str, key: usize, value: usize) {
    let value = format!("{value:032}");
    net.write::<LwwRegister<String>>(name, &format!("key-{key:05}"), |r| r.set(&value));
}

fn small_frames(name: &str, away: Duration) -> Config {
    let timing = Timing {
        away,
        ..Timing::default()
    };
    Config {
        chunk: 1024,
        timing,
        ..config(name, &NAMES)
    }
}

/// Creates three replicas with the same state: registers in which every second write has been
/// overwritten, sets, counters, removals and a transaction. The fourth member is absent.
fn full(keys: usize, away: Duration) -> Net {
    let mut net = Net::with(FULL.map(|name| small_frames(name, away)).to_vec());
    net.connect_all();
    for n in 0..keys {
        let name = FULL[n % 3];
        set(&mut net, name, n, n);
        set(&mut net, name, n % 3, n);
        if n % 64 == 0 {
            net.write::<OrSet<String>>(name, &format!("set-{}", n % 5), |set| {
                set.insert(&format!("element {n}"));
            });
            net.write::<PnCounter>(name, "count", |count| count.add(1));
            net.settle();
        }
        if n % 100 == 99 {
            net.delete(name, &format!("key-{n:05}"));
        }
    }
    let now = net.now;
    let done = net["a"].transaction::<_, UpdateError>(now, WALL, |tx| {
        for key in 0..40 {
            let key = format!("key-{:05}", key * 101 + 7);
            let mut register = tx.edit::<LwwRegister<String>>(key.as_bytes());
            register.set("of a transaction");
        }
        Ok(())
    });
    assert!(done.is_ok());
    net.settle();
    net.run_millis(3_000);
    net.assert_equal();
    net
}

const FOREVER: Duration = Duration::from_secs(1 << 30);
const KEYS: usize = 1_500;

fn join(net: &mut Net, with: &[&str]) -> usize {
    net.put(Replica::new(small_frames("d", FOREVER), net.now));
    let since = net.sent.len();
    for name in with {
        net.connect(name, "d");
    }
    since
}

fn is_here(net: &mut Net) -> bool {
    let theirs = net["a"].status().context_hash;
    net["d"].is_caught_up() && net["d"].status().context_hash == theirs
}

/// Returns the number of data frames and bytes that `from` sent to the joining node.
fn data(net: &Net, since: usize, from: &str) -> (usize, usize) {
    let frames = net.frames(since, from, "d");
    let frames: Vec<_> = frames
        .into_iter()
        .filter(|f| craft::kind(f) == craft::DATA)
        .collect();
    (frames.len(), frames.iter().map(|frame| frame.len()).sum())
}

fn all_data(net: &Net, since: usize) -> (usize, usize) {
    let each = FULL.map(|name| data(net, since, name));
    let sum = each.into_iter().reduce(|a, b| (a.0 + b.0, a.1 + b.1));
    sum.expect("at least one exists")
}

/// Returns the number of frames and bytes needed to join from a single source.
fn alone(keys: usize) -> (usize, usize) {
    let mut net = full(keys, FOREVER);
    let since = join(&mut net, &["a"]);
    net.settle();
    assert!(is_here(&mut net));
    data(&net, since, "a")
}

/// Runs until a node starts the full sync to the joining node, and returns its name.
fn source(net: &mut Net, since: usize) -> &'static str {
    loop {
        assert!(net.deliver_one().is_some());
        if let Some(name) = FULL.into_iter().find(|name| data(net, since, name).0 > 1) {
            return name;
        }
    }
}

#[test]
fn joining_node_syncs_from_one_member_without_duplicates() {
    let mut net = full(KEYS, FOREVER);
    let since = join(&mut net, &FULL);
    net.settle();
    assert!(is_here(&mut net));
    net.assert_equal();
    let counts = net["d"].counts();
    let (received, known) = (counts.events_received, counts.events_known);
    assert!(received > KEYS as u64, "{received}");
    assert!(known * 20 < received, "{known} of {received} twice");
    assert_eq!(counts.exchanges_received, 1);
    let sent = FULL.map(|name| data(&net, since, name).0);
    let one = sent.iter().filter(|sent| **sent > 0).count();
    assert_eq!(one, 1, "{sent:?}");
    // After the sync, every member pushes its writes.
    let since = net.sent.len();
    for name in FULL {
        set(&mut net, name, 5, 5);
        net.settle();
    }
    net.assert_equal();
    let asked = |name| {
        net.frames(since, "d", name)
            .iter()
            .any(|f| craft::kind(f) == craft::WANT)
    };
    assert!(!FULL.into_iter().any(asked));
}

#[test]
fn another_member_continues_when_the_source_fails() {
    let (_, max) = alone(KEYS);
    for frames in [10, 60, 140] {
        let mut net = full(KEYS, FOREVER);
        let since = join(&mut net, &FULL);
        let source = source(&mut net, since);
        while data(&net, since, source).0 < frames {
            assert!(net.deliver_one().is_some());
        }
        net.disconnect(source, "d");
        net.settle();
        assert!(is_here(&mut net), "{frames}");
        let bytes = all_data(&net, since).1;
        assert!(bytes <= max * 23 / 20, "{bytes} for {max} after {frames}");
    }
}

#[test]
fn another_member_continues_when_the_source_stalls() {
    let mut net = full(KEYS, FOREVER);
    let since = join(&mut net, &FULL);
    let source = source(&mut net, since);
    net.pause_link(source, "d");
    net.run_millis(20_000);
    assert!(is_here(&mut net));
    net.release(source, "d");
    net.run_millis(10_000);
    net.assert_equal();
}

#[test]
fn join_by_reconciliation_shows_nothing_until_complete() {
    let mut net = full(KEYS, Duration::ZERO);
    assert!(
        FULL.iter()
            .all(|name| net[name].counts().records_forgotten > 0)
    );
    let since = join(&mut net, &FULL);
    while !is_here(&mut net) {
        assert!(net.deliver_one().is_some());
        let keys = net["d"].keys(b"", None, 1);
        assert!(
            keys.is_empty() || net["d"].context() == net["a"].context(),
            "it shows {keys:?}"
        );
    }
    let counts = net["d"].counts();
    assert_eq!(
        (counts.comparisons_received, counts.exchanges_received),
        (1, 0)
    );
    let (all, max) = (all_data(&net, since).1, alone(KEYS).1 * 11 / 10);
    assert!(all <= max, "{all}, at most {max}");
    net.run_millis(10_000);
    net.assert_equal();
    let sent = FULL.map(|name| net[name].counts().comparisons_sent);
    assert_eq!(sent.iter().sum::<u64>(), 1, "{sent:?}");
}

#[test]
fn writes_made_while_joining_are_preserved() {
    for every in [3, 25] {
        let mut net = full(KEYS, Duration::ZERO);
        join(&mut net, &FULL);
        let (mut carried, mut written) = (0, 0);
        while !is_here(&mut net) && net.deliver_one().is_some() {
            carried += 1;
            if net["d"].is_caught_up() || carried % every > 0 {
                continue;
            }
            written += 1;
            net.write::<LwwRegister<String>>("d", &format!("own-{written}"), |register| {
                register.set("of d");
            });
            net.write::<PnCounter>("d", "count", |count| count.add(1_000));
            net.write::<OrSet<String>>("d", "set-0", |set| {
                set.insert(&format!("d {written}"));
                set.remove(&format!("d {}", written - 1));
            });
            match written % 3 {
                0 => drop(net.delete("d", &format!("own-{}", written - 1))),
                1 => drop(net.delete("a", &format!("own-{}", written / 2))),
                _ => set(&mut net, FULL[written % 2], written * 10, 99_999),
            }
        }
        assert!(written > 5, "{written}");
        net.run_millis(10_000);
        net.assert_equal();
        assert_eq!(
            net["a"].view::<PnCounter>(b"count").value() / 1_000,
            written as i128
        );
        let has = |element: usize| {
            let set = net["a"].view::<OrSet<String>>(b"set-0");
            set.contains(&format!("d {element}"))
        };
        assert!(has(written) && !has(written - 1));
    }
}

#[test]
fn caught_up_node_requests_from_one_peer() {
    let mut net = full(300, FOREVER);
    join(&mut net, &["a"]);
    net.settle();
    assert!(is_here(&mut net));
    net.disconnect("a", "d");
    for n in 0..KEYS {
        set(&mut net, "a", n, n);
        if n % 64 == 0 {
            net.settle();
        }
    }
    net.settle();
    for name in FULL {
        net.connect(name, "d");
    }
    net.settle();
    assert!(is_here(&mut net));
    assert_eq!(net["d"].counts().events_known, 0);
}

/// A process that starts from a saved state is not sent that state again, even if it has gaps.
#[test]
fn restored_state_is_not_sent_again() {
    let mut net = full(KEYS, FOREVER);
    let since = join(&mut net, &["a"]);
    let frames = alone(KEYS).0;
    while data(&net, since, "a").0 * 2 < frames {
        assert!(net.deliver_one().is_some());
    }
    let half = net.take("d");
    assert!(!half.is_caught_up());
    let kept = half.state();
    let config = Config {
        chunk: 1024,
        ..restarted("d", 2, &NAMES)
    };
    net.put(Replica::restore(config, kept, net.now));
    for name in FULL {
        net.connect(name, "d");
    }
    net.settle();
    assert!(is_here(&mut net));
    let counts = net["d"].counts();
    assert!(
        counts.events_known * 10 < counts.events_received,
        "{counts:?}"
    );
}

#[test]
fn two_empty_nodes_do_not_mistake_each_other_for_the_cluster() {
    let all = ["a", "b", "c"];
    let mut net = Net::of(&all);
    // Generation 0 says that c is not known to have run.
    let member = |name: &str, state| Member::new(name.parse().unwrap(), String::new(), 0, state);
    let tell = |net: &mut Net, of_c: MemberState| {
        let members = [
            member("a", MemberState::Up),
            member("b", MemberState::Up),
            member("c", of_c),
        ];
        let now = net.now;
        for name in ["a", "b"] {
            net[name].set_members(now, &members);
        }
    };
    net.write::<OrSet<String>>("c", "fruit", |set| {
        set.insert("apple");
    });
    tell(&mut net, MemberState::Up);
    net.connect("a", "b");
    net.run_millis(5_000);
    assert!(!net["a"].is_caught_up() && !net["b"].is_caught_up());
    // If the third node is down, a and b count as caught up, because no reachable node has more
    // data.
    let mut without = Net::of(&all);
    tell(&mut without, MemberState::Up);
    without.connect("a", "b");
    without.run_millis(5_000);
    tell(&mut without, MemberState::Down);
    assert!(without["a"].is_caught_up() && without["b"].is_caught_up());
    net.connect("b", "c");
    net.run_millis(20_000);
    for name in ["a", "b"] {
        assert!(net[name].is_caught_up());
        assert!(!net[name].context().is_empty());
    }
}

mod slow {
    use super::*;

    #[test]
    fn another_member_restarts_a_reconciliation_when_the_source_fails() {
        for frames in [1, 40, 150] {
            let mut net = full(KEYS, Duration::ZERO);
            let since = join(&mut net, &FULL);
            while all_data(&net, since).0 < frames && net.deliver_one().is_some() {}
            let sent = |name: &&str| data(&net, since, name).0;
            let source = FULL
                .into_iter()
                .max_by_key(sent)
                .expect("at least one exists");
            net.disconnect(source, "d");
            net.settle();
            assert!(net["d"].is_caught_up(), "without a wait");
            net.run_millis(10_000);
            net.assert_equal();
            assert_eq!(net["d"].counts().comparisons_received, 1, "{frames}");
            let max = alone(KEYS).1 * 2;
            let all = all_data(&net, since).1;
            assert!(all <= max, "{all}, at most {max}, after {frames}");
        }
    }

    /// Checks that two empty joining nodes don't consider themselves caught up just because their
    /// states are equal.
    #[test]
    fn two_joining_nodes_do_not_count_as_caught_up() {
        let names = ["a", "b", "c", "d", "e"];
        let joiner = |name: &str| Config {
            peers: names.map(|name| name.parse().unwrap()).to_vec(),
            ..small_frames(name, FOREVER)
        };
        for met in [1, 60, 140] {
            let mut net = full(KEYS, Duration::ZERO);
            let since = net.sent.len();
            for name in ["d", "e"] {
                net.put(Replica::new(joiner(name), net.now));
            }
            FULL.iter().for_each(|name| net.connect(name, "d"));
            while all_data(&net, since).0 < met {
                assert!(net.deliver_one().is_some());
            }
            assert!(!net["d"].is_caught_up());
            net.connect("d", "e");
            while !net["d"].is_caught_up() {
                assert!(net.deliver_one().is_some());
            }
            assert!(is_here(&mut net), "{met}");
            let max = alone(KEYS).1 * 11 / 10;
            assert!(all_data(&net, since).1 <= max);
            net.run_millis(10_000);
            net.assert_equal();
        }
    }
}
