//! One list with open tasks above finished ones, whose positions keep growing.

use crdt_core::kernel::DotStore;
use crdt_core::{Causal, Crdt, EditError, Limits, List, Timestamp};

use crate::support::file::store;
use crate::support::random::Random;
use crate::support::{replica, update};

const SECTION: usize = 10;

/// Adds a task below the open ones, and moves the oldest to the top of the finished ones.
fn do_task(list: &mut <List<u32> as Crdt>::Edit<'_>) {
    while list.view().len() < 2 * SECTION {
        list.push_back(&0);
    }
    list.insert(SECTION, &1);
    list.remove(0);
    list.insert(SECTION, &2);
    list.remove(2 * SECTION);
}

#[test]
fn the_error_at_the_limit_names_the_pattern() {
    let limits = Limits {
        element: 1000,
        ..Limits::default()
    };
    let mut store = DotStore::new();
    let failure = (0..1000).find_map(|task| {
        let done = store.transact(replica(task / 3), Timestamp::ZERO, limits, |tx| {
            do_task(&mut List::<u32>::edit(tx.at(&[])));
            Ok::<_, EditError>(())
        });
        Some((task, done.err()?.to_string()))
    });
    let (task, error) = failure.expect("the positions reach their limit");
    assert!((100..150).contains(&task), "{task}");
    assert!(error.contains("one list per section"), "{error}");
}

mod slow {
    use super::*;

    #[test]
    fn the_file_stays_near_the_size_of_the_live_positions() {
        let (random, mut file) = (&mut Random::new(0), Vec::new());
        let mut list = Causal::<List<u32>>::new(random.id());
        for task in 0..1000 {
            if task % 3 == 1 {
                list = Causal::load(&file, random.id()).expect("the file loads");
            }
            update(&mut list, do_task);
            store(&mut list, &mut file);
            assert!(file.len() < 1 << 20, "{} after task {task}", file.len());
        }
    }
}
