//! The work that removals of counters cause, measured in allocations and allocated bytes.

use std::time::Duration;

use crdt_core::{Crdt, PnCounter, PnCounterMap};
use dd_gossip::UpdateError;

use crate::{ALLOCATOR, NAMES, Three, WALL, exclusive, node};

type Board = PnCounterMap<String>;

fn cluster(is_one_down: bool) -> Three {
    let mut three = Three::connected();
    if is_one_down {
        three.replicas.pop();
        for replica in &mut three.replicas {
            replica.handle_disconnected(three.now, &node(NAMES[2]));
        }
    }
    three
}

fn write<T: Crdt>(three: &mut Three, edit: impl FnOnce(&mut T::Edit<'_>)) {
    let written = three.replicas[0].update::<T, _, UpdateError>(three.now, WALL, b"key", |value| {
        edit(value);
        Ok(())
    });
    assert_eq!(written, Ok(()));
}

fn increment(three: &mut Three, member: usize) {
    write::<Board>(three, |board| board.entry(&format!("user:{member}")).add(1));
}

fn delete(three: &mut Three) {
    assert_eq!(three.replicas[0].delete(three.now, b"key"), Ok(true));
}

/// Returns the number of allocations and of allocated bytes during `run`.
fn work(run: impl FnOnce()) -> [usize; 2] {
    let before = ALLOCATOR.stats();
    run();
    let used = ALLOCATOR.stats() - before;
    [used.allocations, used.bytes_allocated]
}

/// Asserts that the last tenth of `rounds` costs at most 1.5 times as much as the second, with all
/// members up and with one down.
fn assert_flat(rounds: usize, interval: Duration, round: impl Fn(&mut Three)) {
    let _turn = exclusive();
    for is_one_down in [false, true] {
        let mut three = cluster(is_one_down);
        let tenths = [(); 10].map(|()| {
            work(|| {
                for _ in 0..rounds / 10 {
                    round(&mut three);
                    three.run(interval);
                }
            })
        });
        println!("one down: {is_one_down}: {tenths:?}");
        let is_flat = (0..2).all(|at| 2 * tenths[9][at] <= 3 * tenths[1][at]);
        assert!(is_flat, "one down: {is_one_down}: {tenths:?}");
    }
}

#[test]
fn deleting_many_counters_does_not_slow_down_later_increments() {
    let _turn = exclusive();
    for is_one_down in [false, true] {
        let mut three = cluster(is_one_down);
        let increments = |three: &mut Three| {
            work(|| {
                for member in 0..100 {
                    increment(three, member * 199);
                    three.run(Duration::from_millis(1));
                }
            })
        };
        (0..20_000).for_each(|member| increment(&mut three, member));
        three.run(Duration::from_secs(1));
        let before = increments(&mut three);
        delete(&mut three);
        three.run(Duration::from_millis(20));
        assert!(three.replicas[1].view::<Board>(b"key").is_empty());
        assert!(three.replicas[1].status().records > 0);
        let after = increments(&mut three);
        let is_as_cheap = (0..2).all(|at| after[at] <= 2 * before[at]);
        assert!(is_as_cheap, "one down: {is_one_down}: {before:?} {after:?}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn resetting_a_counter_does_not_get_slower() {
        assert_flat(20_000, Duration::from_millis(10), |three| {
            write::<PnCounter>(three, |counter| counter.add(1));
            delete(three);
        });
    }

    #[test]
    fn resetting_a_map_of_counters_does_not_get_slower() {
        assert_flat(1_000, Duration::from_millis(200), |three| {
            (0..200).for_each(|member| increment(three, member));
            delete(three);
        });
    }
}
