//! Budgets in a running service: deploys, large orders, recounts and crashes.

use std::cell::Cell;
use std::time::{Duration, SystemTime};

use dd_extension::status::ProblemKind;
use dd_extension::types::PnCounter;
use dd_extension::{Budgets, CountBudgetError, Key, ReserveError, SpendError, TryCountError};
use dd_testkit::MemoryNetwork;
use futures::FutureExt;
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::budgets::{TICKETS, sell, three};
use crate::node::{Node, id, soon, until};

const ALL: [&str; 3] = ["a", "b", "c"];
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

async fn restart(network: &MemoryNetwork, name: &str) -> Node {
    // Let the tasks of the previous process end.
    sleep(Duration::from_millis(10)).await;
    Node::in_memory(network, name, &ALL).await
}

async fn wait_for_vote(node: &Node) {
    until(|| node.store.status().unwrap().replica.votes).await;
}

fn has_problem(node: &Node, kind: ProblemKind) -> bool {
    let problems = node.store.problems().unwrap();
    problems.iter().any(|problem| problem.kind == kind)
}

fn stored_keys(node: &Node) -> Vec<String> {
    let keys = node.store.by_bytes().view().keys(b"", None, 100);
    let text = keys
        .iter()
        .map(|key| String::from_utf8_lossy(key).into_owned());
    text.collect()
}

#[tokio::test(start_paused = true)]
async fn large_order_collects_the_leases_of_other_nodes() {
    let network = MemoryNetwork::new();
    let (_nodes, tickets) = three(&network).await;
    soon(tickets[0].create("gala", 200)).await.unwrap();
    for node in &tickets {
        assert_eq!(sell(node, 20).await, 20);
    }
    assert!(tickets[0].left("gala").unwrap() < Some(140));
    let orders = join_all(tickets.iter().map(|node| soon(node.spend("gala", 140))));
    assert_eq!(orders.await.iter().filter(|order| order.is_ok()).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn closed_rate_limit_can_be_reopened() {
    const STRICT: Budgets = Budgets::every(DAY, 10, "strict/");
    const FORGIVING: Budgets = Budgets::every(DAY, 10, "forgiving/").forgiving();
    let network = MemoryNetwork::new();
    let ([a, b, c], _) = three(&network).await;
    let strict = a.store.budgets(&STRICT).unwrap();
    soon(strict.spend("ann", 1)).await.unwrap();
    drop((b, c));
    let (b, c) = tokio::join!(restart(&network, "b"), restart(&network, "c"));
    tokio::join!(wait_for_vote(&b), wait_for_vote(&c));
    sleep(Duration::from_secs(5)).await;
    assert_eq!(
        soon(strict.spend("ann", 1)).await,
        Err(SpendError::Uncounted)
    );
    let forgiving = a.store.budgets(&FORGIVING).unwrap();
    assert_eq!(soon(forgiving.spend("ann", 1)).await, Ok(()));

    soon(strict.count("ann", async || 3)).await.unwrap();
    assert_eq!(strict.left("ann"), Ok(Some(3)));
    assert_eq!(
        soon(strict.spend("anna", 1)).await,
        Err(SpendError::Uncounted)
    );
    soon(strict.reopen()).await.unwrap();
    let elsewhere = c.store.budgets(&STRICT).unwrap();
    assert_eq!(soon(elsewhere.spend("anna", 10)).await, Ok(()));
    assert!(soon(elsewhere.spend("ann", 4)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn create_on_every_node_at_every_start_opens_one_stock() {
    let network = MemoryNetwork::new();
    let start = async |name| {
        let node = restart(&network, name).await;
        let tickets = node.store.budgets(&TICKETS).unwrap();
        soon(tickets.create("gala", 50)).await.unwrap();
        (node, tickets)
    };
    let mut nodes = join_all(ALL.map(start)).await;
    let mut sold = 0;
    for name in ALL {
        sold += sell(&nodes[0].1, 20).await;
        soon(nodes.remove(0).0.dd.stop()).await.unwrap();
        nodes.push(start(name).await);
        wait_for_vote(&nodes[2].0).await;
    }
    assert_eq!(sold + sell(&nodes[0].1, 100).await, 50);
    // Creating a budget needs only a majority of the nodes, so it works with one node down.
    drop(nodes.pop());
    assert_eq!(soon(nodes[0].1.create("gala", 50)).await, Ok(false));
    assert_eq!(soon(nodes[0].1.create("matinee", 5)).await, Ok(true));
    assert_eq!(soon(nodes[1].1.spend("matinee", 5)).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn count_waits_for_the_permits_of_all_nodes() {
    let network = MemoryNetwork::new();
    let (_nodes, tickets) = three(&network).await;
    soon(tickets[0].create("gala", 100)).await.unwrap();
    let recorded = Cell::new(0);
    let record = async |at: usize, millis, is_sold| {
        let permit = soon(tickets[at].reserve("gala", 10)).await.unwrap();
        sleep(Duration::from_millis(millis)).await;
        let during = soon(tickets[at].reserve("gala", 1)).await;
        assert_eq!(during.unwrap_err(), ReserveError::Counting);
        match is_sold {
            true => recorded.set(recorded.get() + permit.units()),
            false => permit.cancel().unwrap(),
        }
    };
    let count = async {
        sleep(Duration::from_millis(500)).await;
        let books = async || 100 - recorded.get();
        soon(tickets[0].count("gala", books)).await.unwrap();
    };
    tokio::join!(
        record(0, 1000, true),
        record(1, 2000, true),
        record(2, 1500, false),
        count
    );
    assert_eq!(sell(&tickets[2], 100).await, 80);
}

#[tokio::test(start_paused = true)]
async fn cancelled_permit_returns_its_units() {
    let network = MemoryNetwork::new();
    let (_nodes, tickets) = three(&network).await;
    soon(tickets[0].create("gala", 5)).await.unwrap();
    let permit = soon(tickets[1].reserve("gala", 5)).await.unwrap();
    assert_eq!(sell(&tickets[2], 1).await, 0);
    permit.cancel().unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(sell(&tickets[2], 9).await, 5);
}

#[tokio::test(start_paused = true)]
async fn failed_count_reopens_the_stock_with_the_units_that_it_had() {
    let network = MemoryNetwork::new();
    let (_nodes, tickets) = three(&network).await;
    soon(tickets[0].create("gala", 200)).await.unwrap();

    assert_eq!(sell(&tickets[1], 20).await, 20);
    assert!(tickets[1].leased("gala").unwrap() > 0);
    let failed = soon(tickets[0].try_count("gala", async || Err("no database"))).await;
    assert_eq!(failed, Err(TryCountError::Closure("no database")));
    assert_eq!(tickets[0].left("gala"), Ok(Some(180)));

    let stuck = tickets[0].count("gala", std::future::pending);
    assert!(timeout(Duration::from_secs(2), stuck).await.is_err());
    assert_eq!(tickets[0].left("gala"), Ok(Some(180)));

    let permit = soon(tickets[2].reserve("gala", 30)).await.unwrap();
    let late = soon(tickets[0].count("gala", async || 999)).await;
    let nodes = vec![id("c")];
    assert_eq!(late, Err(CountBudgetError::Permits { nodes }));
    permit.commit();
    assert_eq!(sell(&tickets[1], 200).await, 150);
}

#[tokio::test(start_paused = true)]
async fn concurrent_counts_in_one_cluster_leave_the_stock_open() {
    let network = MemoryNetwork::new();
    let (_nodes, tickets) = three(&network).await;
    let counts = tickets
        .iter()
        .map(|node| soon(node.count("gala", async || 30)));
    assert!(join_all(counts).await.contains(&Ok(())));
    assert_eq!(sell(&tickets[0], 100).await, 30);
}

#[tokio::test(start_paused = true)]
async fn count_and_remove_delete_only_the_counters_of_their_stock() {
    let node = Node::alone().await;
    let stock = node.store.budgets(&TICKETS).unwrap();
    for name in ["shirt#red", "shirt#7", "shirt#0.1.a"] {
        soon(stock.count(name, async || 50)).await.unwrap();
    }
    for name in [
        "tickets/shirt#12",
        "tickets/shirt#0.01.a",
        "tickets/shirt#views",
    ] {
        let key: Key<PnCounter> = Key::new(name);
        node.store.update(&key, |it| it.add(1)).unwrap();
    }
    let others = stored_keys(&node);
    soon(stock.create("shirt", 10)).await.unwrap();
    soon(stock.spend("shirt", 1)).await.unwrap();
    soon(stock.count("shirt", async || 10)).await.unwrap();
    assert_eq!(stored_keys(&node).len(), others.len() + 2);
    soon(stock.remove("shirt")).await.unwrap();
    assert_eq!(stored_keys(&node), others);
    assert_eq!(
        soon(stock.spend("shirt", 1)).await,
        Err(SpendError::Uncounted)
    );
    assert_eq!(soon(stock.create("shirt", 4)).await, Ok(true));
    assert_eq!(stock.left("shirt"), Ok(Some(4)));
}

#[tokio::test]
async fn restore_skips_the_keys_of_budgets() {
    const NOTE: Key<PnCounter> = Key::new("tickets/gala#12");
    let (node, backup) = (Node::alone().await, tempfile::tempdir().unwrap());
    let tickets = node.store.budgets(&TICKETS).unwrap();
    soon(tickets.create("gala", 10)).await.unwrap();
    node.store.update(&NOTE, |it| it.add(1)).unwrap();
    // Make this ordinary counter resemble those of rate limits, which have a TTL and are not
    // restored. It must still be restored, because it is positive and theirs never are.
    let next_year = SystemTime::now() + Duration::from_secs(365 * 24 * 3600);
    assert!(node.store.expire_at(&NOTE, Some(next_year)).unwrap());
    soon(node.store.backup(backup.path())).await.unwrap();
    soon(tickets.spend("gala", 10)).await.unwrap();
    node.store.delete(&NOTE).unwrap();
    let restored = node.store.restore_keys(backup.path(), "").unwrap();
    assert_eq!(restored, [NOTE.as_str()]);
    assert_eq!(node.store.skipped_budget_keys(), 2);
    assert_eq!(tickets.left("gala"), Ok(Some(0)));
}

#[tokio::test(start_paused = true)]
async fn refusals_and_problems_say_where_the_units_are() {
    let network = MemoryNetwork::new();
    let ([a, b, c], tickets) = three(&network).await;
    soon(tickets[0].create("gala", 100)).await.unwrap();
    assert_eq!(sell(&tickets[2], 20).await, 20);
    sleep(Duration::from_secs(3)).await;
    let units = tickets[2].leased("gala").unwrap();
    assert!(units > 0);
    network.cut(&id("a"), &id("c"));
    network.cut(&id("b"), &id("c"));
    sleep(Duration::from_secs(2)).await;
    let refusal = async |units| soon(tickets[0].reserve("gala", units)).await.unwrap_err();
    let nodes = vec![id("c")];
    assert_eq!(
        refusal(80).await,
        ReserveError::Unreachable { units, nodes }
    );
    assert_eq!(refusal(81).await, ReserveError::SoldOut { until: None });
    let spent = soon(tickets[0].spend("gala", 80)).await;
    assert_eq!(spent, Err(SpendError::Spent { until: None }));
    let stocks = a.store.status().unwrap().stocks;
    assert_eq!(stocks.unreachable, [("tickets/gala".to_owned(), units)]);

    drop(c);
    let c = restart(&network, "c").await;
    network.heal(&id("a"), &id("c"));
    network.heal(&id("b"), &id("c"));
    wait_for_vote(&c).await;
    assert_eq!(refusal(80).await, ReserveError::WrittenOff { units });
    assert!(has_problem(&b, ProblemKind::UnitsWrittenOff));
    let books = async || {
        assert!(has_problem(&b, ProblemKind::StockUncounted));
        80
    };
    soon(tickets[0].count("gala", books)).await.unwrap();
    assert_eq!(a.store.status().unwrap().stocks, Default::default());
    assert_eq!(sell(&tickets[0], 100).await, 80);
}

#[tokio::test(start_paused = true)]
async fn try_spend_alone_sells_the_whole_stock() {
    let network = MemoryNetwork::new();
    let (_nodes, tickets) = three(&network).await;
    soon(tickets[0].create("gala", 30)).await.unwrap();
    let mut sold = 0;
    for attempt in 0..300 {
        sold += u64::from(tickets[attempt % 3].try_spend("gala", 1).unwrap());
        sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(sold, 30);
}

#[tokio::test(start_paused = true)]
async fn repeated_denials_are_answered_locally() {
    const CALLS: Budgets = Budgets::every(Duration::from_secs(1_000_000_000), 5, "calls/");
    let network = MemoryNetwork::new();
    let (nodes, _) = three(&network).await;
    let calls = nodes[0].store.budgets(&CALLS).unwrap();
    let events = || nodes[0].store.token().unwrap();
    soon(calls.spend("ann", 1)).await.unwrap();
    let before = events();
    assert!(soon(calls.spend("ann", 6)).await.is_err());
    assert_eq!(events(), before, "the order exceeds a whole window");
    soon(calls.spend("ann", 4)).await.unwrap();
    assert!(soon(calls.spend("ann", 1)).await.is_err());
    let before = events();
    for _ in 0..30 {
        sleep(Duration::from_secs(1)).await;
        let began = Instant::now();
        let denied = soon(calls.spend("ann", 1)).await;
        assert!(matches!(denied, Err(SpendError::Spent { until: Some(_) })));
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
    assert_eq!(events(), before);
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn oversized_orders_never_fail_small_ones() {
        let network = MemoryNetwork::new();
        let (_nodes, tickets) = three(&network).await;
        soon(tickets[0].create("gala", 300)).await.unwrap();
        let is_done = Cell::new(false);
        let large = async |at: usize| {
            while !is_done.get() {
                let refused = soon(tickets[at].spend("gala", 301)).await;
                assert_eq!(refused, Err(SpendError::Spent { until: None }));
                sleep(Duration::from_millis(3)).await;
            }
        };
        let small = async {
            for sale in 0..300 {
                assert_eq!(
                    soon(tickets[sale % 3].spend("gala", 1)).await,
                    Ok(()),
                    "{sale}"
                );
                sleep(Duration::from_millis(5)).await;
            }
            is_done.set(true);
        };
        tokio::join!(large(0), large(1), small);
    }

    #[tokio::test(start_paused = true)]
    async fn count_that_is_cancelled_at_any_point_reopens_the_stock() {
        for polls in 1..8 {
            let network = MemoryNetwork::new();
            let (_nodes, tickets) = three(&network).await;
            soon(tickets[0].create("gala", 200)).await.unwrap();
            assert_eq!(sell(&tickets[2], 20).await, 20);
            assert!(tickets[2].leased("gala").unwrap() > 0);

            let mut count = Box::pin(tickets[0].count("gala", std::future::pending));
            for _ in 0..polls {
                sleep(Duration::from_millis(50)).await;
                assert!(count.as_mut().now_or_never().is_none());
            }
            // Briefly partition the node that has leased tickets.
            network.cut(&id("a"), &id("c"));
            drop(count);
            sleep(Duration::from_millis(300)).await;
            network.heal(&id("a"), &id("c"));
            sleep(Duration::from_secs(5)).await;
            assert_eq!(sell(&tickets[1], 200).await, 180, "after {polls} polls");
        }
    }
}
