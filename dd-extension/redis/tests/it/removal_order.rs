//! A replica that has a removal must show no value at or below its path that was dead for its writer.
//!
//! Most pushes omit the floor, which only keeps that true if every data type follows the rule of
//! `crdt_core::kernel::Cursor`. These histories check the types of `crdt-core` and those for Redis.
//! `a` and `b` collect their tombstones, `c` keeps them, and `c` then syncs to an old disk of `d`.

use std::collections::BTreeSet;
use std::ops::{Bound, Range};

use crdt_core::kernel::{Dot, DotStore, ValueRef};
use crdt_core::{
    Context, CountedRegister, List, LwwRegister, MaxRegister, MinRegister, Name, OrMap, OrSet,
    RemoveWinsSet,
};
use dd_gossip::{Config, MemoryPolicy, Replica};
use dd_redis_types::Blob;
use dd_redis_types::bits::{Bits, Change, Field, RedisBits};
use dd_redis_types::hyper_log_log::{Packing, RedisHyperLogLog, element};
use dd_redis_types::stream::{Id, RedisStream};
use dd_testkit::Rng;
use dd_testkit::net::{Net, restarted};

const NODES: [&str; 4] = ["a", "b", "c", "d"];
const KEY: &str = "key";

/// Makes a random edit of [`KEY`] on a node.
type Edit = fn(&mut Net, &str, &mut Rng);

/// An event that removed values.
struct Removal {
    dot: Dot,
    path: Vec<Name>,
    /// The context of its writer just before.
    seen: Context,
    /// The values at and below `path` just after.
    survivors: BTreeSet<Dot>,
}

impl Removal {
    /// Returns the removals that lead from `before` to `after`.
    fn between(before: &DotStore, after: &DotStore) -> Vec<Self> {
        let (mut removals, mut budget) = (Vec::new(), usize::MAX);
        let mut add = |path: &[Name], dot| {
            let survivors = live(after, path);
            if !live(before, path).is_subset(&survivors) {
                removals.push(Self {
                    dot,
                    path: path.into(),
                    seen: before.context().clone(),
                    survivors,
                });
            }
        };
        after.for_each_missing(
            before.context(),
            ..,
            Bound::Unbounded,
            &mut budget,
            &mut add,
        );
        removals
    }

    /// Returns whether `store` has this event, and a value that was dead for its writer.
    fn is_early_in(&self, store: &DotStore) -> bool {
        let is_dead = |dot: &Dot| self.seen.contains(*dot) && !self.survivors.contains(dot);
        store.context().contains(self.dot) && live(store, &self.path).iter().any(is_dead)
    }
}

/// Returns the values at and below `path`, without counter runs, which a removal leaves in place.
fn live(store: &DotStore, path: &[Name]) -> BTreeSet<Dot> {
    let mut dots = BTreeSet::new();
    if let Some(node) = store.root().get(path) {
        node.visit(&mut Vec::new(), &mut |_, entry| {
            if !matches!(entry.value, ValueRef::Run(_)) {
                dots.insert(entry.dot);
            }
        });
    }
    dots
}

/// Uses small frames, so that a sync takes many.
fn config(name: &str, incarnation: u64) -> Config {
    Config {
        chunk: 128,
        ..restarted(name, incarnation, &NODES)
    }
}

fn start() -> Net {
    let mut net = Net::with(NODES.map(|name| config(name, 1)).into()).without_log();
    for name in NODES {
        net[name].advertise_app_feature();
    }
    let (now, mut policy) = (net.now, MemoryPolicy::default());
    policy.pauses_removals = true;
    net["c"].set_memory_policy(now, policy);
    net.connect_all();
    net
}

/// Edits or deletes the key on `node`, and lets some time pass. Returns the removals.
fn step(net: &mut Net, node: &str, edit: Edit, rng: &mut Rng) -> Vec<Removal> {
    let before = net[node].state();
    match rng.below(8) {
        0 => _ = net.delete(node, KEY),
        _ => edit(net, node, rng),
    }
    let removals = Removal::between(&before, &net[node].state());
    // Without a pause, the next edit is concurrent. The long one lets `a` and `b` collect.
    match rng.below(5) {
        0 => {}
        1 => net.run_millis(10),
        _ => net.run_millis(2000),
    }
    removals
}

fn check_history(seed: u64, edit: Edit) {
    let (mut net, mut rng, mut removals) = (start(), Rng::new(seed), Vec::new());
    for _ in 0..2 + rng.below(3) {
        let node = ["a", "b", "d", "d"][rng.below(4)];
        removals.extend(step(&mut net, node, edit, &mut rng));
    }
    net.settle();
    let old_disk = net["d"].state();
    for turn in 0..2 + rng.below(2) {
        // A node that writes again sends its own floor, which would hide a missing one.
        let node = ["a", "b"][(seed as usize % 2) ^ usize::from(turn == 0)];
        for filler in 0..12 {
            let key = format!("{turn}:{filler}");
            net.write::<OrSet<String>>(node, &key, |it| _ = it.insert(&"y".repeat(100)));
        }
        removals.extend(step(&mut net, node, edit, &mut rng));
    }
    net.run_millis(10);
    let expected = live(&net["c"].state(), &[]);

    net.put(Replica::restore(config("d", 2), old_disk, net.now));
    net.connect("c", "d");
    while net.deliver_one().is_some() {
        let store = net["d"].state();
        let early = removals.iter().find(|it| it.is_early_in(&store));
        assert!(early.is_none(), "seed {seed}: a removal has come early");
    }
    net.connect_all();
    net.run_millis(3000);
    net.assert_equal();
    assert_eq!(live(&net["d"].state(), &[]), expected, "seed {seed}");
}

/// Checks the histories of `seeds`, or as many as `REMOVAL_SEEDS` says.
fn check(seeds: Range<u64>, edit: Edit) {
    let count = std::env::var("REMOVAL_SEEDS").map(|it| it.parse().expect("it is a number"));
    (count.map_or(seeds, |count| 0..count)).for_each(|seed| check_history(seed, edit));
}

const SEEDS: Range<u64> = 0..60;

fn small(rng: &mut Rng, bound: usize) -> u64 {
    rng.below(bound) as u64
}

/// These registers keep smaller values in children, which a greater value overwrites.
#[test]
fn an_overwrite_is_not_forwarded_ahead_of_the_tombstones_below_it() {
    check(SEEDS, |net, node, rng| {
        net.write::<OrMap<u64, MaxRegister<u64>>>(node, KEY, |it| match rng.below(7) {
            0 => _ = it.remove(&0),
            _ => it.entry(&0).raise(&small(rng, 6)),
        });
    });
    check(SEEDS, |net, node, rng| {
        net.write::<MinRegister<u64>>(node, KEY, |it| it.lower(&small(rng, 6)));
    });
}

#[test]
fn removals_in_sets_keep_their_order() {
    check(SEEDS, |net, node, rng| {
        net.write::<OrSet<u64>>(node, KEY, |it| match rng.below(7) {
            0..=3 => _ = it.insert(&small(rng, 2)),
            4..=5 => _ = it.remove(&small(rng, 2)),
            _ => _ = it.clear(),
        });
    });
    check(SEEDS, |net, node, rng| {
        net.write::<RemoveWinsSet<u64>>(node, KEY, |it| match rng.below(2) {
            0 => _ = it.insert(&small(rng, 2)),
            _ => _ = it.remove(&small(rng, 2)),
        });
    });
    check(SEEDS, |net, node, rng| {
        net.write::<OrMap<u64, OrSet<u64>>>(node, KEY, |it| match rng.below(7) {
            0..=2 => _ = it.entry(&0).insert(&small(rng, 2)),
            3..=5 => _ = it.entry(&0).remove(&small(rng, 2)),
            _ => _ = it.remove(&0),
        });
    });
}

#[test]
fn removals_in_registers_and_lists_keep_their_order() {
    check(SEEDS, |net, node, rng| {
        net.write::<LwwRegister<u64>>(node, KEY, |it| it.set(&small(rng, 6)));
    });
    check(SEEDS, |net, node, rng| {
        let field = small(rng, 2);
        net.write::<OrMap<u64, CountedRegister<u64>>>(node, KEY, |it| match rng.below(7) {
            0..=2 => it.entry(&field).set(&small(rng, 6)),
            3..=4 => it.entry(&field).add(1),
            _ => _ = it.remove(&field),
        });
    });
    check(SEEDS, |net, node, rng| {
        net.write::<List<u64>>(node, KEY, |it| match rng.below(2) {
            0 => it.push_back(&small(rng, 6)),
            _ => _ = it.pop_front(),
        });
    });
}

#[test]
fn removals_in_hyperloglogs_keep_their_order() {
    check(SEEDS, |net, node, rng| {
        net.write::<RedisHyperLogLog>(node, KEY, |it| {
            let count = [1, 3, 20, 20, 300, 300][rng.below(6)];
            let items = (0..count).map(|_| element(&rng.next_u64().to_le_bytes()));
            it.add(items.collect(), Packing::Allowed, rng.chance(50));
        });
    });
}

#[test]
fn removals_in_bitmaps_and_streams_keep_their_order() {
    check(SEEDS, |net, node, rng| {
        let first = rng.below(3) as u32;
        let field = Field { first, width: 2 };
        net.write::<RedisBits>(node, KEY, |it| {
            let bits = Bits::new(Vec::new().into(), it.view());
            let change = match rng.below(3) {
                0 => Change::add(&bits, field, 1),
                _ => Change::set(&bits, field, small(rng, 4)),
            };
            change.write(it);
        });
    });
    check(SEEDS, |net, node, rng| {
        net.write::<RedisStream>(node, KEY, |it| {
            let log = it.entries().incarnation_log();
            let id = Id(1 + u128::from(small(rng, 2)));
            match rng.below(2) {
                0 => it.add(id, vec![Blob::default(); 2]).unwrap(),
                _ => _ = it.remove(log, id).unwrap(),
            }
        });
    });
}
