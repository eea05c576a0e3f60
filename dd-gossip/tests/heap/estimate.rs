//! Compares `Replica::data_bytes` with the growth of the heap.

use std::ops::Bound;
use std::time::Duration;

use crdt_core::{List, LwwMap, LwwRegister, OrSet, PnCounter};
use dd_gossip::{Config, Replica, Time, Transaction, UpdateError};

use crate::{ALLOCATOR, WALL, config, exclusive, live};

/// The amount of data that each case writes.
const FILL_BYTES: u64 = 1_500_000;

/// Writes the item with the given number under the given key.
type Write = fn(&mut Transaction<'_>, &[u8], u64);

/// The test cases: a name, the number of items per key, and the function that writes one item.
const CASES: [(&str, u64, Write); 8] = [
    ("counters", 1, |tx, key, _| {
        tx.edit::<PnCounter>(key).add(1);
    }),
    ("100 B values", 1, |tx, key, _| set(tx, key, 100)),
    ("600 B values", 1, |tx, key, _| set(tx, key, 600)),
    ("10 kB values", 1, |tx, key, _| set(tx, key, 10_000)),
    ("small sets", 5, insert),
    ("large sets", 10_000, insert),
    ("maps", 20, |tx, key, n| {
        let mut map = tx.edit::<LwwMap<String, String>>(key);
        map.insert(&format!("field{n}"), &"v".repeat(100));
    }),
    ("lists", 1_000, |tx, key, _| {
        tx.edit::<List<String>>(key).push_back(&"v".repeat(100));
    }),
];

fn set(tx: &mut Transaction<'_>, key: &[u8], len: usize) {
    tx.edit::<LwwRegister<String>>(key).set(&"v".repeat(len));
}

fn insert(tx: &mut Transaction<'_>, key: &[u8], n: u64) {
    tx.edit::<OrSet<String>>(key).insert(&format!("member{n}"));
}

fn key(number: u64, is_random: bool) -> String {
    match is_random {
        true => format!(
            "session:{:016x}",
            number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
        ),
        false => format!("key:{number:08}"),
    }
}

pub(crate) struct Alone {
    pub(crate) replica: Replica,
    now: Time,
}

impl Alone {
    pub(crate) fn new() -> Self {
        let config = Config {
            peers: Vec::new(),
            ..config("a")
        };
        let mut replica = Replica::new(config, Time::ZERO);
        replica.set_wall(Time::ZERO, WALL);
        Self {
            replica,
            now: Time::ZERO,
        }
    }

    pub(crate) fn write(&mut self, write: impl FnOnce(&mut Transaction<'_>)) {
        let written = self.replica.transaction(self.now, WALL, |tx| {
            write(tx);
            Ok::<_, UpdateError>(())
        });
        assert_eq!(written, Ok(()));
        while self.replica.poll_event().is_some() {}
    }

    /// Lets garbage collection finish.
    pub(crate) fn settle(&mut self) {
        self.run(Duration::from_secs(10));
    }

    pub(crate) fn run(&mut self, span: Duration) {
        let end = self.now + span;
        while self.replica.poll_timeout() <= end {
            self.now = self.now.max(self.replica.poll_timeout());
            self.replica.handle_timeout(self.now);
            while self.replica.poll_event().is_some() {}
        }
        self.now = end;
    }
}

#[test]
fn the_estimate_is_within_15_percent_of_the_heap() {
    let _turn = exclusive();
    let mut misses = Vec::new();
    for (name, items_per_key, write) in CASES {
        for (is_random, has_ttl) in [(false, false), (true, false), (false, true), (true, true)] {
            let (before, mut node) = (live(), Alone::new());
            let mut item = 0;
            while node.replica.data_bytes() < FILL_BYTES {
                let key = key(item / items_per_key, is_random);
                node.write(|tx| {
                    write(tx, key.as_bytes(), item);
                    if has_ttl && item % items_per_key == 0 {
                        tx.expire_at(key.as_bytes(), Some(WALL + 1_000_000 + item));
                    }
                });
                item += 1;
            }
            node.settle();
            let percent = node.replica.data_bytes() as usize * 100 / (live() - before);
            let case = format!("{name}, random: {is_random}, TTL: {has_ttl}: {percent} %");
            println!("{case}");
            if !(85..=115).contains(&percent) {
                misses.push(case);
            }
        }
    }
    assert_eq!(misses, [""; 0]);
}

#[test]
fn deletes_lower_the_estimate_and_the_heap_at_once() {
    const KEYS: u64 = 30_000;
    let _turn = exclusive();
    let (before, mut node) = (live(), Alone::new());
    for number in 0..KEYS {
        node.write(|tx| set(tx, key(number, true).as_bytes(), 100));
    }
    let (full, heap) = (node.replica.data_bytes(), live() - before);
    let delete = |node: &mut Alone, first: u64| {
        for number in (first..KEYS).step_by(2) {
            node.write(|tx| assert!(tx.delete(key(number, true).as_bytes())));
        }
    };
    delete(&mut node, 0);
    let with_tombstones = node.replica.data_bytes();
    assert!(
        with_tombstones < full * 7 / 10,
        "{with_tombstones} of {full}"
    );
    node.settle();
    let left = live() - before;
    assert!(left < heap * 7 / 10, "{left} of {heap}");

    delete(&mut node, 1);
    node.settle();
    assert_eq!(node.replica.data_bytes(), 0);
}

/// An allocator may ignore a request to shrink in place, so that the store would take more memory
/// than it reports.
#[test]
fn the_tree_does_not_shrink_allocations_in_place() {
    let _turn = exclusive();
    let mut node = Alone::new();
    for number in 1..5_000 {
        let key = format!("user:{number}");
        let before = ALLOCATOR.stats();
        node.write(|tx| set(tx, key.as_bytes(), 100));
        let resized = (ALLOCATOR.stats() - before).bytes_reallocated;
        assert!(resized >= 0, "{key} resized allocations by {resized} B");
    }
}

/// Returns the heap size of one of 2000 keys with a TTL, each of which `write` fills.
fn heap_per_key(write: impl Fn(&mut Transaction<'_>, &[u8])) -> usize {
    let mut alone = Alone::new();
    let before = live();
    for number in 0..2_000 {
        let key = key(number, true);
        alone.write(|tx| {
            write(tx, key.as_bytes());
            tx.expire_at(key.as_bytes(), Some(WALL + 1_000_000));
        });
    }
    alone.settle();
    (live() - before) / 2_000
}

#[test]
fn ordinary_values_have_little_overhead() {
    let _turn = exclusive();
    // Smaller values are stored inside their blocks, whose spare capacity grows with them.
    for len in [500, 1_000, 2_000, 4_000] {
        let overhead = heap_per_key(|tx, key| set(tx, key, len)) - len;
        assert!(overhead < 250, "{overhead} bytes for a value of {len}");
    }
    let map = heap_per_key(|tx, key| {
        let mut map = tx.edit::<LwwMap<String, String>>(key);
        (0..20).for_each(|n| map.insert(&format!("field{n}"), &"v".repeat(16)));
    });
    assert!(map < 1_100, "{map} bytes for 20 fields");
}

#[test]
fn a_snapshot_frees_the_keys_that_it_releases() {
    let _turn = exclusive();
    let before = live();
    let mut alone = Alone::new();
    (0..5_000).for_each(|n| alone.write(|tx| set(tx, key(n, false).as_bytes(), 100)));
    let mut snapshot = alone.replica.state();
    drop(alone);
    let whole = live() - before;
    let from = key(4_000, false);
    snapshot.release_before(from.as_bytes());
    assert!(
        live() - before < whole / 4,
        "{} of {whole}",
        live() - before
    );
    let rest = snapshot.root().children();
    assert_eq!(
        rest.iter_from(Bound::Included(from.as_bytes())).count(),
        1_000
    );
}
