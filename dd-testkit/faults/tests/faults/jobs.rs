//! A scheduled job, which is a strict budget of one unit per period.

use std::time::Duration;

use dd_fault_test::{Scenario, Script};
use dd_store::{Budgets, ProblemKind, SpendError, Store};
use tokio::time::sleep;

/// The period outlasts the tests.
const JOBS: Budgets = Budgets::every(Duration::from_secs(1 << 32), 1, "jobs/");
const CALLS: Budgets = Budgets::every(Duration::from_secs(60), 100, "calls/").forgiving();

/// Returns whether `node` gets to run the job `name`.
async fn tick(cluster: &Script, node: usize, name: &str) -> Result<bool, SpendError> {
    let spend = async |store: &Store| store.budgets(&JOBS)?.spend(name, 1).await;
    match cluster.with_store(node, spend).await {
        Err(SpendError::Spent { .. }) => Ok(false),
        result => result.map(|()| true),
    }
}

async fn is_reported_closed(cluster: &Script, node: usize) -> bool {
    let problems = cluster.with_store(node, async |it| it.problems()).await;
    problems
        .expect("the store runs")
        .iter()
        .any(|it| it.kind == ProblemKind::BudgetClosed && it.text.contains("jobs/"))
}

/// Starts three new nodes, and calls `on_ready` the moment that each is ready. All
/// links have the same `latency`, and the last node starts after `delay`, both in milliseconds.
async fn start_together<T>(
    cluster: &Script,
    latency: u64,
    delay: u64,
    on_ready: impl AsyncFn(&Script, usize) -> T,
) -> [T; 3] {
    for node in 0..3 {
        cluster.delay(node, (node + 1) % 3, Duration::from_millis(latency));
    }
    let run = async |node, delay| {
        sleep(Duration::from_millis(delay)).await;
        cluster.start(node);
        cluster.until_ready(node).await;
        on_ready(cluster, node).await
    };
    tokio::join!(run(0, 0), run(1, 0), run(2, delay)).into()
}

#[test]
fn a_new_cluster_runs_its_job_in_the_first_period() {
    for (latency, delay) in [(1, 0), (30, 0), (30, 50), (5, 8000)] {
        Scenario::new(3).run_unstarted(async |cluster| {
            let runs = start_together(cluster, latency, delay, async |cluster, node| {
                tick(cluster, node, "report").await
            })
            .await;
            let count = |ran| runs.iter().filter(|it| **it == Ok(ran)).count();
            assert_eq!(
                (count(true), count(false)),
                (1, 2),
                "{latency} {delay}: {runs:?}"
            );
            cluster.settle().await;
            assert_eq!(tick(cluster, 2, "backup").await, Ok(true));
        });
    }
}

#[test]
fn other_budgets_do_not_close_the_jobs_of_a_new_cluster() {
    Scenario::new(3).run_unstarted(async |cluster| {
        let spend = async |store: &Store| {
            let open = |budgets| store.budgets(&budgets).expect("the store runs");
            open(CALLS).spend("ann", 1).await.expect("a majority is up");
            open(Budgets::stock("tickets/"))
                .create("gala", 5)
                .await
                .expect("a majority is up");
        };
        start_together(cluster, 30, 0, async |it, node| {
            it.with_store(node, &spend).await
        })
        .await;
        cluster.settle().await;
        assert_eq!(tick(cluster, 0, "report").await, Ok(true));
    });
}

#[test]
fn a_count_does_not_close_the_jobs_of_a_new_cluster() {
    for (latency, delay) in [(1, 0), (30, 0), (30, 50), (5, 2000)] {
        Scenario::new(3).run_unstarted(async |cluster| {
            let count = async |store: &Store| {
                let stocks = store.budgets(&Budgets::stock("tickets/"));
                let stocks = stocks.expect("the store runs");
                stocks.count(store.node().as_str(), async || 5).await
            };
            let counted = start_together(cluster, latency, delay, async |it, node| {
                it.with_store(node, &count).await
            })
            .await;
            assert!(counted.iter().all(Result::is_ok), "{counted:?}");
            cluster.settle().await;
            assert_eq!(tick(cluster, 0, "report").await, Ok(true));
        });
    }
}

#[test]
fn the_first_job_does_not_wait_for_a_dead_member() {
    Scenario::new(3).run(async |cluster| {
        cluster.crash(2);
        cluster.wait(12).await;
        let start = tokio::time::Instant::now();
        assert_eq!(tick(cluster, 0, "report").await, Ok(true));
        assert!(start.elapsed() < Duration::from_secs(1));
    });
}

#[test]
fn a_crash_of_the_majority_closes_the_jobs_and_is_reported() {
    Scenario::new(3).run(async |cluster| {
        assert_eq!(tick(cluster, 0, "report").await, Ok(true));
        assert!(!is_reported_closed(cluster, 0).await);
        (1..3).for_each(|node| cluster.crash(node));
        (1..3).for_each(|node| cluster.start(node));
        cluster.settle().await;
        for node in 0..3 {
            assert_eq!(
                tick(cluster, node, "backup").await,
                Err(SpendError::Uncounted)
            );
            assert!(is_reported_closed(cluster, node).await);
        }
        let reopen = async |it: &Store| it.budgets(&JOBS).expect("the store runs").reopen().await;
        cluster
            .with_store(0, reopen)
            .await
            .expect("a majority is up");
        assert!(!is_reported_closed(cluster, 0).await);
        assert_eq!(tick(cluster, 0, "backup").await, Ok(true));
    });
}
