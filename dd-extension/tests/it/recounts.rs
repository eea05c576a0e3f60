//! Budgets with cancelled handlers, slow payments, refunds, replaced nodes and bursts.

use std::cell::Cell;
use std::time::Duration;

use dd_extension::status::ProblemKind;
use dd_extension::{
    Budgets, Consistency, CountBudgetError, MAX_BARRIERS, MemberState, ReserveError,
};
use dd_testkit::MemoryNetwork;
use futures::FutureExt;
use tokio::time::sleep;

use crate::budgets::{TICKETS, sell, three};
use crate::members;
use crate::node::{Node, id, soon, until};

const SECOND: Duration = Duration::from_secs(1);

fn remedy(node: &Node, kind: ProblemKind) -> Option<String> {
    let mut problems = node.store.problems().unwrap().into_iter();
    problems.find(|it| it.kind == kind).map(|it| it.remedy)
}

#[tokio::test(start_paused = true)]
async fn a_dropped_permit_is_cancelled_or_reported() {
    let node = Node::alone().await;
    let tickets = node.store.budgets(&TICKETS).unwrap();
    soon(tickets.create("gala", 20)).await.unwrap();
    let reserve = async |units| soon(tickets.reserve("gala", units)).await.unwrap();
    reserve(1).await.commit();
    drop(reserve(8).await.cancel_on_drop());
    assert_eq!(remedy(&node, ProblemKind::PermitsDropped), None);
    drop(reserve(2).await);
    let mut disarmed = reserve(4).await.cancel_on_drop();
    disarmed.disarm();
    drop(disarmed);
    assert_eq!(sell(&tickets, 20).await, 13);

    let failed = tickets.try_count("gala", async || Err(()));
    soon(failed).await.unwrap_err();
    let stocks = node.store.status().unwrap().stocks;
    assert_eq!(stocks.dropped, [("tickets/gala".to_owned(), 6)]);
    assert_eq!(stocks.written_off, []);
    assert!(remedy(&node, ProblemKind::PermitsDropped).is_some());
    soon(tickets.count("gala", async || 6)).await.unwrap();
    assert_eq!(remedy(&node, ProblemKind::PermitsDropped), None);
}

#[tokio::test(start_paused = true)]
async fn permits_outlast_failed_counts() {
    let network = MemoryNetwork::new();
    let (nodes, tickets) = three(&network).await;
    soon(tickets[0].create("gala", 20)).await.unwrap();
    let mut permits = Vec::new();
    for at in [1, 2, 1] {
        permits.push(soon(tickets[at].reserve("gala", 4)).await.unwrap());
        let late = soon(tickets[0].count("gala", async || 999)).await;
        assert!(matches!(late, Err(CountBudgetError::Permits { .. })));
    }
    assert_eq!(nodes[0].store.status().unwrap().stocks.written_off, []);
    permits.remove(0).cancel().unwrap();
    // The counting node reopens the stock before it hears of this cancellation.
    let cancel = async {
        sleep(SECOND).await;
        network.cut(&id("c"), &id("a"));
        network.cut(&id("c"), &id("b"));
        permits.remove(0).cancel().unwrap();
    };
    let (late, ()) = tokio::join!(tickets[0].count("gala", async || 999), cancel);
    assert!(late.is_err());
    network.heal(&id("c"), &id("a"));
    network.heal(&id("c"), &id("b"));
    permits.remove(0).commit();
    sleep(5 * SECOND).await;
    assert_eq!(sell(&tickets[0], 99).await, 16);
}

#[tokio::test(start_paused = true)]
async fn a_count_can_wait_for_slow_sales_and_refunds() {
    let network = MemoryNetwork::new();
    let (_nodes, tickets) = three(&network).await;
    soon(tickets[0].create("gala", 10)).await.unwrap();
    soon(tickets[1].spend("gala", 7)).await.unwrap();
    let sold = Cell::new(7);
    let permit = soon(tickets[1].reserve("gala", 3)).await.unwrap();
    let refund = tickets[2].begin_refund("gala", 2).unwrap();
    let finish = async {
        sleep(5 * SECOND).await;
        permit.cancel().unwrap();
        sleep(SECOND).await;
        let during = tickets[2].begin_refund("gala", 1);
        assert_eq!(during.unwrap_err(), ReserveError::Counting);
        sold.set(5);
        refund.commit().unwrap();
    };
    let patient = tickets[0].count_timeout(10 * SECOND);
    let (counted, ()) = tokio::join!(patient.count("gala", async || 10 - sold.get()), finish);
    assert_eq!(counted, Ok(()));
    assert_eq!(sell(&tickets[0], 99).await, 5);

    soon(tickets[0].count("gala", async || 0)).await.unwrap();
    let refund = tickets[0].begin_refund("gala", 2).unwrap();
    refund.commit().unwrap();
    tickets[0].begin_refund("gala", 4).unwrap().cancel();
    sleep(SECOND).await;
    assert_eq!(sell(&tickets[1], 99).await, 2);
}

#[tokio::test(start_paused = true)]
async fn the_units_of_a_removed_member_can_be_recovered_at_once() {
    let network = MemoryNetwork::new();
    let [a, _b, c] = members::three(&network).await;
    let [here, there] = [&a, &c].map(|node| node.store.budgets(&TICKETS).unwrap());
    soon(here.create("gala", 10)).await.unwrap();
    let _permit = soon(there.reserve("gala", 4)).await.unwrap();
    drop(c);
    until(|| members::state(&a, "c") == Some(MemberState::Down)).await;
    a.cluster.remove(&id("c")).unwrap();
    sleep(SECOND).await;
    let advice = remedy(&a, ProblemKind::UnitsWrittenOff).unwrap();
    assert!(advice.contains("assume_removed_stopped"), "{advice}");
    let refused = soon(here.count("gala", async || 10)).await;
    assert_eq!(refused, Err(CountBudgetError::Removed));
    let forced = here.assume_removed_stopped();
    soon(forced.count("gala", async || 10)).await.unwrap();
    assert_eq!(remedy(&a, ProblemKind::UnitsWrittenOff), None);
    assert_eq!(sell(&here, 99).await, 10);
}

#[tokio::test(start_paused = true)]
async fn a_claim_waits_for_a_free_barrier() {
    let network = MemoryNetwork::new();
    let (nodes, tickets) = three(&network).await;
    soon(tickets[0].create("gala", 10)).await.unwrap();
    network.cut(&id("a"), &id("c"));
    let read = || Box::pin(nodes[0].store.refreshed(Consistency::All));
    let mut reads: Vec<_> = (0..MAX_BARRIERS).map(|_| read()).collect();
    for read in &mut reads {
        let poll = tokio::task::unconstrained(read).now_or_never();
        assert_eq!(poll, None);
    }
    let free = async {
        sleep(SECOND / 10).await;
        drop(reads);
    };
    assert_eq!(tokio::join!(tickets[0].spend("gala", 1), free).0, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_lease_holds_at_most_a_twentieth_of_a_long_window() {
    const CALLS: Budgets = Budgets::every(Duration::from_secs(1 << 32), 1000, "calls/");
    let node = Node::alone().await;
    let calls = node.store.budgets(&CALLS.forgiving()).unwrap();
    let mut largest = 0;
    for _ in 0..1000 {
        soon(calls.spend("ann", 1)).await.unwrap();
        tokio::task::yield_now().await;
        largest = largest.max(calls.leased("ann").unwrap());
    }
    assert!((25..=50).contains(&largest), "{largest}");
}
