//! Threads that compete for the lease of one budget.

use std::sync::Barrier;
use std::thread::{scope, sleep};
use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{Budgets, Key, StoreConfig};
use dd_testkit::TestCluster;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

const TICKETS: Budgets = Budgets::stock("tickets/");
const JOBS: Key<PnCounter> = Key::new("jobs");
/// Time for a running thread to reach the lock that it then waits for.
const QUEUEING_TIME: Duration = Duration::from_millis(50);
const ROUNDS: usize = 20;

/// Moves this thread to the `nth` core, if there is one. On a shared core, a thread that wakes up
/// preempts the other, and gets even an unfair lock.
fn pin(nth: usize) {
    let allowed = sched_getaffinity(None).unwrap();
    if let Some(core) = (0..CpuSet::MAX_CPU)
        .filter(|it| allowed.is_set(*it))
        .nth(nth)
    {
        let mut only = CpuSet::new();
        only.set(core);
        sched_setaffinity(None, &only).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_thread_that_keeps_spending_does_not_overtake_a_waiting_one() {
    let cluster = TestCluster::with_nodes(StoreConfig::default(), &["a"]).await;
    let store = cluster.store("a");
    let tickets = store.budgets(&TICKETS).unwrap();
    tickets.create("show", 1 << 40).await.unwrap();
    let mut overtaken = 0;
    for _ in 0..ROUNDS {
        while tickets.leased("show").unwrap() < 2 {
            tickets.spend("show", 1).await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        // Leave two units. No task can lease more until the round has ended.
        let spare = tickets.leased("show").unwrap() - 2;
        assert!(tickets.try_spend("show", spare).unwrap());
        let started = Barrier::new(2);
        let spend = |times: usize| {
            pin(times - 1);
            started.wait();
            (0..times).all(|_| tickets.try_spend("show", 1).unwrap())
        };
        let is_served = scope(|threads| {
            // The first thread holds the lease while it waits for this update.
            let waiter = store.update(&JOBS, |_| {
                let [_, waiter] = [2, 1].map(|times| {
                    let thread = threads.spawn(move || spend(times));
                    started.wait();
                    sleep(QUEUEING_TIME);
                    thread
                });
                waiter
            });
            waiter.unwrap().join().unwrap()
        });
        overtaken += usize::from(!is_served);
    }
    // On a busy machine, a thread is sometimes not in the queue yet.
    assert!(overtaken <= ROUNDS / 5, "{overtaken} times");
}
