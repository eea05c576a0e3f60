//! Budgets shared by several stores: ticket sales and rate limits.

use std::time::Duration;

use dd_extension::{Budgets, CountBudgetError, MemberState, OpenBudgets, SpendError, StoreConfig};
use dd_testkit::MemoryNetwork;
use tokio::time::Instant;

use crate::members::{self, state};
use crate::node::{Node, id, is_up, mesh, soon, until};

pub(crate) const TICKETS: Budgets = Budgets::stock("tickets/");
const CALLS: Budgets = Budgets::every(Duration::from_secs(60), 100, "calls/");

/// Starts three nodes, waits until they all count towards quorums, and opens the ticket budgets on
/// each.
pub(crate) async fn three(network: &MemoryNetwork) -> ([Node; 3], Vec<OpenBudgets>) {
    let nodes = mesh(network, ["a", "b", "c"]).await;
    let votes = |node: &Node| node.store.status().unwrap().replica.votes;
    until(|| nodes.iter().all(votes)).await;
    let tickets = nodes
        .iter()
        .map(|node| node.store.budgets(&TICKETS).unwrap());
    let tickets = tickets.collect();
    (nodes, tickets)
}

/// Sells up to `at_most` tickets one at a time, stopping at the first refusal. Returns the number
/// sold.
pub(crate) async fn sell(tickets: &OpenBudgets, at_most: u64) -> u64 {
    for sold in 0..at_most {
        match soon(tickets.spend("gala", 1)).await {
            Ok(()) => {}
            Err(SpendError::Spent { until: None } | SpendError::CutOff) => return sold,
            Err(error) => panic!("{error}"),
        }
    }
    at_most
}

#[tokio::test(start_paused = true)]
async fn all_tickets_are_sold_and_none_twice() {
    let network = MemoryNetwork::new();
    let (_nodes, tickets) = three(&network).await;
    let nobody = soon(tickets[0].spend("gala", 1)).await;
    assert_eq!(nobody, Err(SpendError::Uncounted));
    soon(tickets[1].count("gala", async || 1_000))
        .await
        .unwrap();
    assert_eq!(tickets[1].left("gala"), Ok(Some(1_000)));
    let sales = tickets.iter().map(|tickets| {
        let tickets = tickets.clone();
        tokio::spawn(async move { sell(&tickets, 2_000).await })
    });
    let mut sold = 0;
    for sale in sales.collect::<Vec<_>>() {
        sold += sale.await.unwrap();
    }
    // Two nodes that run out of tickets at the same time may both have a sale refused although
    // tickets remain, so sell any leftovers.
    sold += sell(&tickets[0], 100).await;
    assert_eq!(sold, 1_000);
}

#[tokio::test(start_paused = true)]
async fn partitioned_node_spends_its_lease() {
    let network = MemoryNetwork::new();
    let (_nodes, tickets) = three(&network).await;
    soon(tickets[0].count("gala", async || 100)).await.unwrap();
    assert_eq!(tickets[2].leased("gala"), Ok(0));
    assert_eq!(sell(&tickets[2], 10).await, 10);
    network.cut(&id("a"), &id("c"));
    network.cut(&id("b"), &id("c"));
    let leased = tickets[2].leased("gala").unwrap();
    let alone = sell(&tickets[2], 100).await;
    assert!(alone > 0);
    assert_eq!(alone, leased);
    assert_eq!(tickets[2].leased("gala"), Ok(0));
    assert_eq!(
        soon(tickets[2].spend("gala", 1)).await,
        Err(SpendError::CutOff)
    );
    let others = sell(&tickets[0], 200).await;
    network.heal(&id("a"), &id("c"));
    network.heal(&id("b"), &id("c"));
    tokio::time::sleep(Duration::from_secs(30)).await;
    let rest = sell(&tickets[1], 200).await;
    assert_eq!(10 + alone + others + rest, 100);
}

#[tokio::test(start_paused = true)]
async fn spend_fails_fast_on_a_partitioned_node() {
    let network = MemoryNetwork::new();
    let (nodes, _) = three(&network).await;
    let calls = nodes[2].store.budgets(&CALLS).unwrap();
    network.cut(&id("a"), &id("c"));
    // c can still reach one of the two other nodes, which makes a majority.
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(soon(calls.spend("ann", 1)).await, Ok(()));
    network.cut(&id("b"), &id("c"));
    tokio::time::sleep(Duration::from_secs(5)).await;
    for user in ["bob", "cid"] {
        let began = Instant::now();
        let answer = soon(calls.spend(user, 1)).await;
        assert_eq!(answer, Err(SpendError::CutOff));
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
    network.heal(&id("b"), &id("c"));
    until(|| is_up(&nodes[2].store, "b")).await;
    assert_eq!(soon(calls.spend("bob", 1)).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn stopping_node_returns_its_lease() {
    let network = MemoryNetwork::new();
    let (nodes, tickets) = three(&network).await;
    soon(tickets[0].count("gala", async || 100)).await.unwrap();
    assert_eq!(sell(&tickets[2], 20).await, 20);
    assert!(
        tickets[2].try_spend("gala", 1).unwrap(),
        "the lease is empty"
    );
    let waits = {
        let tickets = tickets[2].clone();
        tokio::spawn(async move { tickets.spend("gala", 100).await })
    };
    soon(nodes[2].dd.stop()).await.unwrap();
    assert!(soon(waits).await.unwrap().is_err());
    // Stopping the node lost no units, so the remaining tickets sell without being recounted.
    assert_eq!(tickets[0].left("gala"), Ok(Some(79)));
    assert_eq!(sell(&tickets[0], 100).await, 79);
}

#[tokio::test(start_paused = true)]
async fn stop_with_a_lease_does_not_wait_for_partitioned_nodes() {
    let network = MemoryNetwork::new();
    let (nodes, tickets) = three(&network).await;
    soon(tickets[0].count("gala", async || 100)).await.unwrap();
    assert_eq!(sell(&tickets[2], 20).await, 20);
    network.cut(&id("a"), &id("c"));
    network.cut(&id("b"), &id("c"));
    let began = Instant::now();
    let _late = soon(nodes[2].dd.stop()).await;
    let limit = StoreConfig::default().stop_timeout + Duration::from_secs(1);
    assert!(began.elapsed() < limit, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn low_lease_is_refilled_before_callers_have_to_wait() {
    let network = MemoryNetwork::new();
    let (_nodes, tickets) = three(&network).await;
    let count = tickets[0].count("gala", async || 1_000_000);
    soon(count).await.unwrap();
    let tick = || tokio::time::sleep(Duration::from_millis(10));
    for _ in 0..200 {
        soon(tickets[2].spend("gala", 10)).await.unwrap();
        tick().await;
    }
    for at in 0..1_000 {
        assert!(tickets[2].try_spend("gala", 10).unwrap(), "{at}");
        tick().await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_rate_limit_that_is_used_again_keeps_a_spare_unit() {
    const LONG: Budgets = Budgets::every(Duration::from_secs(1 << 32), 100, "calls/");
    let network = MemoryNetwork::new();
    let (nodes, tickets) = three(&network).await;
    soon(tickets[0].create("gala", 100)).await.unwrap();
    let calls = nodes[0].store.budgets(&LONG).unwrap();
    for spare in [0, 1, 1] {
        soon(tickets[0].spend("gala", 1)).await.unwrap();
        soon(calls.spend("ann", 1)).await.unwrap();
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(tickets[0].leased("gala"), Ok(0));
        assert_eq!(calls.leased("ann"), Ok(spare));
    }
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(calls.left("ann"), Ok(Some(97)));
}

#[tokio::test(start_paused = true)]
async fn a_stock_is_not_counted_while_a_member_is_down() {
    let network = MemoryNetwork::new();
    let (_nodes, tickets) = three(&network).await;
    network.cut(&id("a"), &id("c"));
    network.cut(&id("b"), &id("c"));
    let counted = soon(tickets[0].count("gala", async || 100)).await;
    assert!(
        matches!(counted, Err(CountBudgetError::Members(_))),
        "{counted:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_stock_is_counted_when_a_removed_node_has_returned_and_left() {
    let network = MemoryNetwork::new();
    let [a, b, c] = members::three(&network).await;
    until(|| a.store.status().unwrap().replica.votes).await;
    let tickets = a.store.budgets(&TICKETS).unwrap();
    let count = |name, left| tickets.count(name, async move || left);
    soon(count("gala", 100)).await.unwrap();
    drop(c);
    until(|| state(&a, "c") == Some(MemberState::Down)).await;
    let down = soon(count("gala", 100)).await;
    assert!(
        matches!(down, Err(CountBudgetError::Members(_))),
        "{down:?}"
    );
    a.cluster.remove(&id("c")).unwrap();
    until(|| state(&b, "c") == Some(MemberState::Removed)).await;
    let removed = soon(count("gala", 100)).await;
    assert_eq!(removed, Err(CountBudgetError::Removed));
    // While recounts are refused, the remaining tickets can still be sold and other budgets can be
    // created.
    assert_eq!(sell(&tickets, 10).await, 10);
    soon(count("matinee", 50)).await.unwrap();
    let again = members::swim(&network, "c", 2, Some("a"));
    let again = Node::start(again, StoreConfig::default()).await;
    until(|| state(&a, "c") == Some(MemberState::Up)).await;
    soon(again.cluster.leave()).await;
    until(|| state(&a, "c") == Some(MemberState::Left)).await;
    soon(count("gala", 90)).await.unwrap();
    assert_eq!(sell(&tickets, 100).await, 90);
}

#[tokio::test(start_paused = true)]
async fn rate_limit_refills_in_the_next_window() {
    let network = MemoryNetwork::new();
    let (nodes, _) = three(&network).await;
    let calls = nodes
        .each_ref()
        .map(|node| node.store.budgets(&CALLS).unwrap());
    tokio::time::sleep(Duration::from_secs(30)).await;
    let mut spent = 0;
    let until = loop {
        match soon(calls[spent % 3].spend("ann", 1)).await {
            Ok(()) => spent += 1,
            Err(SpendError::Spent { until }) => break until,
            Err(error) => panic!("{error}"),
        }
    };
    assert!((90..=200).contains(&spent), "{spent}");
    let now = nodes[0].store.now();
    let wait = until.unwrap().duration_since(now).unwrap();
    assert!(wait <= Duration::from_secs(60), "{wait:?}");
    tokio::time::sleep(wait).await;
    assert_eq!(soon(calls[0].spend("ann", 1)).await, Ok(()));
}

/// The driver has not run yet, because this runtime has one thread.
#[tokio::test(start_paused = true)]
async fn rate_limit_is_full_as_soon_as_the_store_has_started() {
    let node = Node::alone().await;
    let calls = node.store.budgets(&CALLS).unwrap();
    assert_eq!(calls.left("ann"), Ok(Some(100)));
}
