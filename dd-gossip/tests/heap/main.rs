//! Checks a replica's heap usage: that it is estimated well, and that deleted keys free it.
//!
//! This is a separate binary whose tests take turns, because the counting allocator is
//! process-wide.

mod costs;
mod counter_removals;
mod estimate;
mod peak;

use std::alloc::System;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crdt_core::{OrSet, ReplicaId};
use dd_gossip::{ClusterId, Config, NodeId, Replica, Time, UpdateError};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const NAMES: [&str; 3] = ["a", "b", "c"];
const WALL: u64 = 1_000;
const KEYS: usize = 20_000;
/// Number of writes between two rounds of frame delivery.
const AT_ONCE: usize = 64;

struct Three {
    now: Time,
    replicas: Vec<Replica>,
}

impl Three {
    fn connected() -> Self {
        let now = Time::ZERO;
        let replicas = NAMES.iter().map(|name| Replica::new(config(name), now));
        let mut three = Self {
            now,
            replicas: replicas.collect(),
        };
        for replica in &mut three.replicas {
            let own = replica.node().clone();
            for other in NAMES.map(node).iter().filter(|other| **other != own) {
                replica.handle_connected(now, other);
            }
        }
        three.settle();
        three
    }

    /// Delivers frames until none are left.
    fn settle(&mut self) {
        let mut carried = true;
        while std::mem::take(&mut carried) {
            for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
                if from.max(to) >= self.replicas.len() {
                    continue;
                }
                let (sender, receiver) = (node(NAMES[from]), node(NAMES[to]));
                while let Some(frame) = self.replicas[from].poll_transmit(self.now, &receiver) {
                    let handled = self.replicas[to].handle_frame(self.now, &sender, &frame);
                    assert_eq!(handled, Ok(()));
                    carried = true;
                }
            }
        }
        for replica in &mut self.replicas {
            while replica.poll_event().is_some() {}
        }
    }

    fn run(&mut self, span: Duration) {
        let end = self.now + span;
        while let Some(next) = self.replicas.iter().map(Replica::poll_timeout).min()
            && next <= end
        {
            self.now = self.now.max(next);
            for replica in &mut self.replicas {
                replica.handle_timeout(self.now);
            }
            self.settle();
        }
        self.now = end;
    }

    /// Creates `keys` keys, replicates them and deletes them again. Returns the number of bytes
    /// allocated while all keys existed.
    fn churn(&mut self, name: &str, keys: usize) -> usize {
        let name = |n: usize| format!("key-{name}-{n}");
        for n in 0..keys {
            let written = self.replicas[0].update::<OrSet<String>, _, UpdateError>(
                self.now,
                WALL,
                name(n).as_bytes(),
                |set| {
                    set.insert("element");
                    Ok(())
                },
            );
            assert_eq!(written, Ok(()));
            self.carry_after(n);
        }
        self.run(Duration::from_secs(1));
        let full = live();
        for n in 0..keys {
            assert_eq!(
                self.replicas[0].delete(self.now, name(n).as_bytes()),
                Ok(true)
            );
            self.carry_after(n);
        }
        self.run(Duration::from_secs(60));
        for replica in &mut self.replicas {
            let status = replica.status();
            assert_eq!(
                (status.keys, status.records, status.events_indexed),
                (0, 0, 0)
            );
        }
        full
    }

    fn carry_after(&mut self, n: usize) {
        if n % AT_ONCE == AT_ONCE - 1 {
            self.run(Duration::from_millis(2));
        }
    }
}

fn node(name: &str) -> NodeId {
    name.parse().expect("valid name")
}

fn config(name: &str) -> Config {
    let number = u64::from(name.as_bytes()[0]);
    let cluster: ClusterId = "test".parse().expect("valid name");
    Config {
        peers: NAMES.iter().map(|peer| node(peer)).collect(),
        ..Config::new(cluster, node(name), ReplicaId::new(number, 1), number)
    }
}

/// Keeps other tests from allocating until the guard is dropped.
fn exclusive() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the number of bytes currently allocated.
fn live() -> usize {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated - stats.bytes_deallocated
}

#[test]
fn memory_is_freed_after_deleted_keys_are_collected() {
    let _turn = exclusive();
    let mut three = Three::connected();
    three.churn("warm", 1_000);
    let empty = live();
    for round in 0..3 {
        let full = three.churn(&format!("{round}"), KEYS);
        let after = live();
        println!("round {round}: {empty} bytes when empty, {full} when full, {after} after");
        assert!(full > 10 * empty, "the measurement must include the keys");
        assert!(
            after * 100 <= empty * 105,
            "round {round}: {after} of {full} bytes are still allocated, up from {empty}"
        );
    }
}

#[test]
fn counting_awaited_tombstones_does_not_copy_them() {
    let _turn = exclusive();
    let mut replica = Replica::new(config("a"), Time::ZERO);
    for key in (0..KEYS).map(|n| format!("key-{n}")) {
        let key = key.as_bytes();
        let written = replica.update::<OrSet<u64>, _, UpdateError>(Time::ZERO, WALL, key, |set| {
            set.insert(&1);
            Ok(())
        });
        assert_eq!(written, Ok(()));
        assert_eq!(replica.delete(Time::ZERO, key), Ok(true));
    }
    let before = ALLOCATOR.stats();
    let count = replica.defer_tombstones_awaited(Time::ZERO);
    let snapshot = ALLOCATOR.stats() - before;
    assert!(snapshot.bytes_allocated < KEYS, "{snapshot:?}");
    assert_eq!(count().by_peer[&node("b")], KEYS as u64);
    // Check that the tombstones were not collected into a list, which would be reallocated as it
    // grows.
    let total = ALLOCATOR.stats() - before;
    assert!(total.bytes_reallocated < KEYS as isize, "{total:?}");
}
