//! Eviction of keys by prefix.

use crdt_core::{Name, PnCounter, ReplicaId};
use dd_gossip::Database;

use crate::catch_up::resume;
use crate::memory_pressure::{
    DAY, SECOND, THREE, adjust, cluster, isolate, press, restart, run, set, stores, wall,
};
use crate::support::net::Net;

const LIMIT: u64 = 200_000;

fn enable(net: &mut Net, name: &str, prefix: &str) {
    let now = net.now;
    net[name].set_eviction(now, vec![Name::from(prefix)], LIMIT);
}

/// Writes `count` cache keys on a, with increasing deadlines.
fn fill(net: &mut Net, count: usize, size: usize) {
    for n in 0..count {
        set(net, "a", &format!("c:{n:04}"), size, Some(DAY));
        net.run_millis(5);
    }
}

#[test]
fn only_keys_under_the_prefix_with_a_deadline_are_evicted() {
    for absent in [None, Some("c")] {
        let mut net = cluster(&THREE);
        set(&mut net, "a", "c:persistent", 100, None);
        set(&mut net, "a", "lock", 100, Some(DAY / 4));
        net.run_millis(SECOND);
        absent.iter().for_each(|name| isolate(&mut net, name));
        // The node that evicts is not the one that clients write to.
        enable(&mut net, "b", "c:");
        press(&mut net, "b");
        fill(&mut net, 300, 2_000);
        let bytes = net["b"].data_bytes();
        assert!((LIMIT * 8 / 10..LIMIT).contains(&bytes), "{bytes}");
        net.connect_all();
        net.converge();
        let evicted = net["b"].counts().keys_evicted;
        assert!((200..250).contains(&evicted), "{evicted}");
        assert_eq!(net["c"].keys(b"", None, 999).len() as u64, 302 - evicted);
        assert!(stores(&net, "c", "c:persistent") && stores(&net, "c", "lock"));
    }
}

#[test]
fn busy_keys_survive_among_idle_ones() {
    let mut net = cluster(&["a"]);
    enable(&mut net, "a", "c:");
    // The second hot set has to displace the first.
    for hot in ["c:hot", "c:new"] {
        let hot: Vec<String> = (0..20).map(|n| format!("{hot}:{n}")).collect();
        let mut misses = 0;
        for round in 0..300 {
            for key in &hot {
                if stores(&net, "a", key) {
                    net["a"].use_counts().record(key.as_bytes());
                } else {
                    misses += u32::from(round > 0);
                    set(&mut net, "a", key, 1_000, Some(DAY / 2));
                }
            }
            for n in 0..5 {
                set(
                    &mut net,
                    "a",
                    &format!("c:{round}:{n}:{}", hot[0]),
                    1_000,
                    Some(DAY),
                );
            }
            net.run_millis(100);
        }
        assert!(misses <= 30, "{misses} of 6000 reads missed");
    }
    let stale = net["a"].keys(b"c:hot", None, 99).len();
    assert!(stale < 10, "{stale} keys of the first hot set are left");
}

/// Returns a single node whose cache holds about [`PAGES`] pages.
fn page_cache() -> Net {
    let mut net = cluster(&["a"]);
    net["a"].set_eviction_with_caches(&[], &[(Database::ZERO, Name::from(""))], 5 * LIMIT);
    net
}

const PAGES: usize = 820;

/// Reads `count` pages under `prefix`, writes those that are missing, and returns their number.
fn visit(net: &mut Net, prefix: &str, count: usize) -> usize {
    let mut misses = 0;
    for n in 0..count {
        let key = format!("{prefix}:{}", n * 7919 % count);
        if stores(net, "a", &key) {
            net["a"].use_counts().record(key.as_bytes());
        } else {
            set(net, "a", &key, 1_000, None);
            misses += 1;
        }
        if n % 50 == 0 {
            net.run_millis(300);
        }
    }
    misses
}

/// Visits `count` pages again and again, while other pages that are used once fill the cache.
fn make_popular(net: &mut Net, prefix: &str, count: usize) {
    for round in 0..16 {
        visit(net, prefix, count);
        visit(net, &format!("once:{round}"), PAGES / 12);
    }
}

#[test]
fn a_new_working_set_displaces_a_popular_one() {
    let mut net = page_cache();
    let count = PAGES * 7 / 10;
    make_popular(&mut net, "v1", count);
    let misses: Vec<usize> = (0..8).map(|_| visit(&mut net, "v2", count)).collect();
    assert!(misses.iter().sum::<usize>() < count * 5 / 2, "{misses:?}");
}

#[test]
fn new_keys_survive_among_popular_ones() {
    let mut net = page_cache();
    make_popular(&mut net, "popular", PAGES * 9 / 10);
    visit(&mut net, "popular", PAGES * 9 / 10);
    visit(&mut net, "new", 20);
    let evicted = net["a"].counts().keys_evicted;
    visit(&mut net, "later", PAGES / 20);
    assert!(net["a"].counts().keys_evicted - evicted > PAGES as u64 / 30);
    assert_eq!(visit(&mut net, "new", 20), 0);
}

#[test]
fn popular_keys_outlast_a_scan() {
    let mut net = page_cache();
    make_popular(&mut net, "popular", PAGES / 4);
    visit(&mut net, "scan", PAGES);
    let misses = visit(&mut net, "popular", PAGES / 4);
    assert!(misses < PAGES / 40, "{misses}");
}

#[test]
fn overwriting_one_key_does_not_age_the_others() {
    let mut net = page_cache();
    visit(&mut net, "old", PAGES);
    visit(&mut net, "new", 20);
    for _ in 0..2 * PAGES {
        set(&mut net, "a", "busy", 1, None);
    }
    visit(&mut net, "later", PAGES / 4);
    assert_eq!(visit(&mut net, "new", 20), 0);
}

/// Fills a cache until its first eviction, which leaves most victims of that sample waiting. Returns
/// the remaining keys.
fn fill_until_eviction(net: &mut Net) -> Vec<Name> {
    enable(net, "a", "c:");
    let mut count = 0;
    while net["a"].counts().keys_evicted == 0 {
        set(net, "a", &format!("c:{count}"), 1_000, Some(DAY));
        count += 1;
    }
    net["a"].keys(b"c:", None, count)
}

#[test]
fn a_victim_that_is_persisted_before_its_turn_stays() {
    let mut net = cluster(&["a"]);
    let keys = fill_until_eviction(&mut net);
    run(&mut net, "a", |tx, _| {
        keys.iter().for_each(|key| _ = tx.expire_at(key, None));
    });
    adjust(&mut net, "a", |it| it.eviction_percent = 0);
    net.run_millis(SECOND);
    assert_eq!(net["a"].keys(b"c:", None, keys.len()), keys);
}

#[test]
fn a_victim_that_is_read_before_its_turn_stays() {
    let mut net = cluster(&["a"]);
    let keys = fill_until_eviction(&mut net);
    let next_victims = |net: &Net| {
        let (mut replica, now) = (net["a"].clone(), net.now);
        let mut policy = replica.memory_policy();
        policy.eviction_percent = 88;
        replica.set_memory_policy(now, policy);
        replica.handle_timeout(now);
        let left = replica.keys(b"c:", None, keys.len());
        Vec::from_iter(keys.iter().filter(|key| !left.contains(key)))
    };
    let read = next_victims(&net)[0];
    net["a"].use_counts().record(read);
    assert!(!next_victims(&net).contains(&read));
}

#[test]
fn a_cache_covers_one_database_with_or_without_deadlines() {
    let mut net = cluster(&THREE);
    let caches = [(1, ""), (0, "views/")];
    let caches = caches.map(|(it, prefix)| (Database::new(it).unwrap(), Name::from(prefix)));
    net["a"].set_eviction_with_caches(&[], &caches, LIMIT);
    let others = ["session", "views", "\u{1}db02:views/a", "\u{1}db10:a"];
    for key in others {
        set(&mut net, "a", key, 100, None);
    }
    assert!(!net["a"].can_evict());
    for prefix in ["\u{1}db01:", "views/"] {
        for n in 0..300 {
            set(&mut net, "a", &format!("{prefix}{n}"), 2_000, None);
            assert!(net["a"].data_bytes() < LIMIT);
            net.run_millis(5);
        }
        assert!(net["a"].evictable_bytes() > LIMIT * 7 / 10);
    }
    net.converge();
    assert!(others.iter().all(|key| stores(&net, "c", key)));
}

#[test]
fn the_evictable_share_is_measured_in_bytes() {
    for (large_ttl, small_ttl, expected) in [(None, Some(DAY), 0..40), (Some(DAY), None, 70..100)] {
        let mut net = cluster(&["a"]);
        enable(&mut net, "a", "");
        for n in 0..200 {
            set(&mut net, "a", &format!("{n}"), 1, small_ttl);
        }
        set(&mut net, "a", "5:large", 100_000, large_ttl);
        for n in 0..100 {
            set(&mut net, "a", &format!("{n}:more"), 10, Some(DAY));
        }
        let percent = net["a"].evictable_bytes() * 100 / net["a"].data_bytes();
        assert!(expected.contains(&percent), "{percent}");
    }
}

#[test]
fn tiny_keys_are_not_all_evicted_while_their_tombstones_wait() {
    let mut net = cluster(&THREE);
    net["a"].set_eviction_with_caches(&[], &[(Database::ZERO, Name::from(""))], LIMIT);
    net.pause_link("c", "a");
    // About 3800 of these keys fit.
    for n in 0..5_500 {
        set(&mut net, "a", &format!("{n}"), 1, None);
    }
    let evicted = net["a"].counts().keys_evicted;
    assert!((1_500..2_500).contains(&evicted), "{evicted}");
}

#[test]
fn a_few_candidates_are_found_among_many_other_keys() {
    let mut net = cluster(&["a"]);
    enable(&mut net, "a", "");
    for n in 0..2_500 {
        set(&mut net, "a", &format!("{n}"), 1, None);
    }
    set(&mut net, "a", "999:cached", 1, Some(DAY));
    assert!(net["a"].evictable_bytes() < LIMIT / 10);
    set(&mut net, "a", "large", LIMIT as usize, None);
    net.run_millis(SECOND);
    assert!(!stores(&net, "a", "999:cached") && !net["a"].can_evict());
    set(&mut net, "a", "another", 1, None);
    assert!(!net["a"].can_evict());
    set(&mut net, "a", "0:cached", 1, Some(DAY));
    net.run_millis(SECOND);
    assert!(!stores(&net, "a", "0:cached") && !net["a"].can_evict());
}

#[test]
fn eviction_keeps_most_of_the_cache_while_garbage_collection_is_held_up() {
    let mut net = cluster(&THREE);
    enable(&mut net, "a", "c:");
    press(&mut net, "a");
    net.pause_link("c", "a");
    for n in 0..2_200 {
        set(&mut net, "a", &format!("c:{n:04}"), 1, Some(DAY));
        assert!(net["a"].data_bytes() < LIMIT);
    }
    net.run_millis(SECOND);
    assert!(net["a"].counts().keys_evicted > 0);
    let left = net["a"].expiring_key_count();
    assert!(left > 100, "{left}");
}

#[test]
fn internal_owned_and_budget_keys_are_not_evicted() {
    let mut net = cluster(&["a"]);
    enable(&mut net, "a", "");
    let now = net.now;
    net["a"].own(now, b"online/").unwrap();
    set(&mut net, "a", "online/a/ann", 1, Some(DAY / 2));
    set(&mut net, "a", "\u{1}\u{2}messages", 1, Some(DAY / 2));
    set(&mut net, "a", "page#1", 1, Some(DAY / 2));
    run(&mut net, "a", |tx, wall| {
        tx.edit::<PnCounter>(b"limit#17").add(-1);
        tx.edit::<PnCounter>(b"tickets#0.1.af").add(5);
        tx.expire_at(b"limit#17", Some(wall + DAY / 2));
    });
    fill(&mut net, 30, 10_000);
    net["a"].set_eviction_with_caches(&[], &[(Database::ZERO, Name::from(""))], LIMIT);
    adjust(&mut net, "a", |it| it.eviction_percent = 0);
    net.run_millis(SECOND);
    assert!(!net["a"].can_evict(), "only exempt keys are left");
    for key in [
        "online/a/ann",
        "\u{1}\u{2}messages",
        "limit#17",
        "tickets#0.1.af",
    ] {
        assert!(stores(&net, "a", key), "{key}");
    }
    assert!(!stores(&net, "a", "page#1"));
}

#[test]
fn a_write_that_is_concurrent_with_an_eviction_keeps_the_deadline() {
    let mut net = cluster(&THREE);
    enable(&mut net, "a", "c:");
    run(&mut net, "a", |tx, wall| {
        tx.edit::<PnCounter>(b"c:hits").add(1);
        tx.expire_at(b"c:hits", Some(wall + DAY));
    });
    net.run_millis(SECOND);
    set(&mut net, "a", "large", LIMIT as usize, None);
    assert!(!stores(&net, "a", "c:hits"));
    net.delete("a", "large");
    run(&mut net, "b", |tx, _| {
        tx.edit::<PnCounter>(b"c:hits").add(1);
    });
    net.converge();
    assert!(net["c"].deadline(b"c:hits").is_some());
}

#[test]
fn a_cache_key_is_evicted_with_one_event() {
    let mut net = cluster(&THREE);
    net["a"].set_eviction_with_caches(&[], &[(Database::ZERO, Name::from("c:"))], LIMIT);
    run(&mut net, "a", |tx, wall| {
        tx.edit::<PnCounter>(b"c:hits").add(1);
        tx.expire_at(b"c:hits", Some(wall + DAY));
    });
    net.run_millis(SECOND);
    let before = net["a"].context().len();
    adjust(&mut net, "a", |it| it.eviction_percent = 0);
    set(&mut net, "a", "other", 1, None);
    assert_eq!(net["a"].context().len() - before, 2);
    assert_eq!(
        net["a"].ended_keys().count(),
        0,
        "nothing is left to delete"
    );

    // A concurrent write loses the deadline, but can be evicted in turn.
    adjust(&mut net, "a", |it| it.eviction_percent = 90);
    run(&mut net, "b", |tx, _| {
        tx.edit::<PnCounter>(b"c:hits").add(1);
    });
    net.converge();
    assert!(stores(&net, "c", "c:hits") && net["c"].deadline(b"c:hits").is_none());
    adjust(&mut net, "a", |it| it.eviction_percent = 0);
    net.run_millis(SECOND);
    assert!(!stores(&net, "c", "c:hits"));
}

#[test]
fn an_isolated_node_evicts_expired_values_first() {
    let mut net = cluster(&THREE);
    enable(&mut net, "a", "c:");
    for n in 0..100 {
        set(&mut net, "a", &format!("c:old{n}"), 1_000, Some(2 * SECOND));
        (0..10).for_each(|_| net["a"].use_counts().record(format!("c:old{n}").as_bytes()));
    }
    net.run_millis(SECOND);
    isolate(&mut net, "a");
    net.run_millis(10 * SECOND);
    fill(&mut net, 10, 10_000);
    assert!((0..100).any(|n| !stores(&net, "a", &format!("c:old{n}"))));
    assert_eq!(net["a"].expiring_key_count(), 10);
}

#[test]
fn eviction_survives_a_reset() {
    let mut net = cluster(&THREE);
    enable(&mut net, "a", "c:");
    let id = ReplicaId::new(net["a"].replica_id().node(), 2);
    let next = net["a"].reset(id, 77, net.now);
    net.put(next);
    net.connect_all();
    set(&mut net, "b", "c:key", 1, Some(DAY));
    net.run_millis(10 * SECOND);
    assert!(net["a"].can_evict());
}

#[test]
fn a_node_does_not_evict_before_it_has_caught_up() {
    let mut net = cluster(&THREE);
    set(&mut net, "a", "c:key", LIMIT as usize, Some(DAY));
    net.run_millis(SECOND);
    restart(&mut net, "a", &THREE, 0);
    enable(&mut net, "a", "c:");
    net.run_millis(60 * SECOND);
    assert!(stores(&net, "a", "c:key"));
    net.connect_all();
    net.run_millis(10 * SECOND);
    assert!(!stores(&net, "a", "c:key"));
}

#[test]
fn the_survivor_of_a_pair_evicts_after_a_restart() {
    let mut net = cluster(&["a", "b"]);
    set(&mut net, "a", "c:key", LIMIT as usize, Some(DAY));
    net.run_millis(SECOND);
    resume(&mut net, &["a", "b"]);
    let (now, wall) = (net.now, wall(&net));
    net["a"].set_wall(now, wall);
    enable(&mut net, "a", "c:");
    net.run_millis(11 * SECOND);
    assert!(!stores(&net, "a", "c:key"));
}

#[test]
fn a_lower_target_evicts_without_a_write() {
    let mut net = cluster(&THREE);
    enable(&mut net, "a", "c:");
    fill(&mut net, 100, 2_000);
    assert!(net["a"].data_bytes() > LIMIT * 8 / 10);
    adjust(&mut net, "a", |it| it.eviction_percent = 45);
    net.run_millis(10 * SECOND);
    assert!((LIMIT * 35 / 100..LIMIT * 46 / 100).contains(&net["a"].data_bytes()));
}

#[test]
fn a_cache_shrinks_to_a_lowered_target_in_short_steps() {
    let mut net = cluster(&["a"]);
    fill(&mut net, 1500, 100);
    let step = |net: &mut Net| {
        let (now, before) = (net.now, net["a"].counts().keys_evicted);
        net["a"].handle_timeout(now);
        net["a"].counts().keys_evicted - before
    };
    enable(&mut net, "a", "c:");
    assert!(step(&mut net) > 200, "the normal target is urgent");
    net.run_millis(10 * SECOND);
    adjust(&mut net, "a", |it| it.eviction_percent = 30);
    assert!((1..=64).contains(&step(&mut net)));
    net.run_millis(10 * SECOND);
    assert!(net["a"].data_bytes() < LIMIT * 35 / 100);
}
