//! The scheduled job of the budgets guide, tested as an application would test it.

use std::time::{Duration, UNIX_EPOCH};

use dd_extension::{Budgets, Error, SpendError, Store, StoreConfig};
use dd_testkit::TestCluster;
use futures::future::try_join_all;
use tokio::time::sleep;

const HOUR: Duration = Duration::from_secs(3600);
const HOURLY: Budgets = Budgets::every(HOUR, 1, "jobs/");

/// Runs the service for three ticks, and returns how often this node ran the job.
async fn serve(store: Store) -> Result<u32, Error> {
    store.ready().await?;
    let mut runs = 0;
    for _ in 0..3 {
        match store.budgets(&HOURLY)?.spend("report", 1).await {
            Ok(()) => runs += 1,
            Err(SpendError::Spent { .. }) => {}
            Err(error) => eprintln!("failed to claim the job: {error}"),
        }
        sleep(Duration::from_secs(5)).await;
    }
    Ok(runs)
}

/// Sleeps until the middle of the next hour, so that a test stays within one period.
async fn skip_to_half_past() {
    let cluster = TestCluster::with_nodes(StoreConfig::default(), &["a"]).await;
    let now = cluster.store("a").now().duration_since(UNIX_EPOCH).unwrap();
    drop(cluster);
    sleep(HOUR * 3 / 2 - Duration::from_secs(now.as_secs() % HOUR.as_secs())).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_runs_the_job_once_in_its_first_hour() -> Result<(), Error> {
    skip_to_half_past().await;
    for latency in [1, 30].map(Duration::from_millis) {
        let cluster = TestCluster::realistic(StoreConfig::default())
            .latency(latency)
            .start()
            .await;
        let runs = try_join_all(["a", "b", "c"].map(|node| serve(cluster.store(node)))).await?;
        assert_eq!(runs.iter().sum::<u32>(), 1, "{runs:?} at {latency:?}");
    }
    Ok(())
}
