//! Leaving the cluster while other nodes leave too, and while sales are in progress.

use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{
    BarrierError, Consistency, CountBudgetError, Key, MemberState, OpenBudgets, ReserveError,
    StoreConfig, StoreError,
};
use dd_testkit::MemoryNetwork;
use tokio::time::{Instant, sleep};

use crate::budgets::TICKETS;
use crate::members::{state, three};
use crate::node::{Node, id, soon, until};

const HITS: Key<PnCounter> = Key::new("hits");

async fn three_voters(network: &MemoryNetwork) -> [Node; 3] {
    let nodes = three(network).await;
    let votes = |node: &Node| node.store.status().unwrap().replica.votes;
    until(|| nodes.iter().all(votes)).await;
    nodes
}

fn hits(node: &Node) -> i128 {
    node.store.read(&HITS, |hits| hits.value()).unwrap()
}

/// Tries to leave after `delay` milliseconds. Returns whether the node left, and whether it was
/// told to stop writing.
async fn try_leave(node: &Node, delay: u64) -> (bool, bool) {
    sleep(Duration::from_millis(delay)).await;
    let mut has_stopped = false;
    let stop_writing = || has_stopped = true;
    let outcome = node.cluster.try_leave_with(&node.store, stop_writing).await;
    assert!(
        matches!(outcome, Ok(()) | Err(BarrierError::TimedOut { .. })),
        "{outcome:?}"
    );
    (outcome.is_ok(), has_stopped)
}

#[tokio::test(start_paused = true)]
async fn nodes_that_leave_at_once_never_take_confirmed_writes_with_them() {
    for delays in [[0, 0], [0, 1], [1, 0], [0, 600], [600, 0]] {
        let network = MemoryNetwork::new();
        let [a, b, c] = three_voters(&network).await;
        for name in ["a", "b"] {
            network.cut(&id(name), &id("c"));
        }
        for node in [&a, &b] {
            node.store.update(&HITS, |hits| hits.add(1)).unwrap();
            let confirmed = node.store.confirmed(Consistency::majority());
            soon(confirmed).await.unwrap();
        }
        let (of_a, of_b) = tokio::join!(try_leave(&a, delays[0]), try_leave(&b, delays[1]));
        // Exactly one node leaves, and the other one keeps serving.
        let mut outcomes = [of_a, of_b];
        outcomes.sort();
        assert_eq!(outcomes, [(false, false), (true, true)], "{delays:?}");

        let stayer = if of_a.0 { &b } else { &a };
        network.heal(stayer.cluster.node(), &id("c"));
        until(|| hits(&c) == 2).await;
        // The refused node has withdrawn its announcement, so it counts again.
        let leaver = if of_a.0 { "a" } else { "b" };
        until(|| state(&c, leaver) == Some(MemberState::Left)).await;
        assert_eq!(c.cluster.try_leave(&c.store).await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn two_nodes_leave_at_once_if_the_third_has_their_data() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three_voters(&network).await;
    for node in [&a, &b] {
        node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    }
    let outcomes = tokio::join!(try_leave(&a, 0), try_leave(&b, 0));
    assert_eq!(outcomes, ((true, true), (true, true)));
    assert_eq!(hits(&c), 2);
}

/// Starts three nodes with a stock of ten tickets, and opens it on a and c.
async fn sale(network: &MemoryNetwork) -> ([Node; 3], [OpenBudgets; 2]) {
    let nodes = three_voters(network).await;
    let tickets = [&nodes[0], &nodes[2]].map(|node| node.store.budgets(&TICKETS).unwrap());
    soon(tickets[0].create("gala", 10)).await.unwrap();
    (nodes, tickets)
}

#[tokio::test(start_paused = true)]
async fn leave_waits_for_open_permits_and_grants_no_more() {
    for is_forced in [true, false] {
        let network = MemoryNetwork::new();
        let ([a, _b, c], [on_a, on_c]) = sale(&network).await;
        let sold = soon(on_c.reserve("gala", 1)).await.unwrap();
        let cancelled = soon(on_c.reserve("gala", 2)).await.unwrap();
        let started = Instant::now();
        let leave = async {
            match is_forced {
                true => c.cluster.leave().await,
                false => c.cluster.try_leave(&c.store).await.unwrap(),
            }
        };
        let finish = async {
            sleep(Duration::from_secs(4)).await;
            assert_eq!(state(&a, "c"), Some(MemberState::Up));
            let refused = on_c.reserve("gala", 1).await.unwrap_err();
            assert_eq!(refused, ReserveError::Store(StoreError::Stopped));
            sold.commit();
            cancelled.cancel().unwrap();
        };
        tokio::join!(leave, finish);
        assert!(started.elapsed() < StoreConfig::default().stop_timeout);
        until(|| state(&a, "c") == Some(MemberState::Left)).await;
        assert_eq!(on_a.left("gala"), Ok(Some(9)));
        soon(on_a.count("gala", async || 9)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_permit_that_stays_open_fails_try_leave_and_blocks_recounts_after_a_forced_leave() {
    let network = MemoryNetwork::new();
    let ([a, _b, c], [on_a, on_c]) = sale(&network).await;
    let _permit = soon(on_c.reserve("gala", 1)).await.unwrap();
    let refused = c.cluster.try_leave(&c.store).await;
    assert_eq!(refused, Err(BarrierError::Permits { open: 1 }));
    soon(on_c.reserve("gala", 1)).await.unwrap().commit();

    c.cluster.leave().await;
    sleep(Duration::from_secs(60)).await;
    assert_eq!(state(&a, "c"), Some(MemberState::Removed));
    let counted = soon(on_a.count("gala", async || 9)).await;
    assert_eq!(counted, Err(CountBudgetError::Removed));
    soon(on_a.reserve("gala", 8)).await.unwrap().commit();
}
