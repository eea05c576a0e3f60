//! The leader's periodic job in `docs/leadership.md`.

use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use dd_extension::types::MaxRegister;
use dd_extension::{Error, FencingToken, Key, LeaderGuard, Store};
use tokio::time::{sleep, timeout};

const PERIOD_SECONDS: u64 = 60;
/// The Unix time up to which all jobs have finished.
const BILLED_UNTIL: Key<MaxRegister<u64>> = Key::new("billing/until");

/// Runs `job` at least once for each period, after its end. Run this as the task of a role.
async fn keep_billing(
    store: &Store,
    leader: &LeaderGuard,
    job: impl AsyncFn(Range<u64>, FencingToken) -> Result<(), Error>,
) -> Result<(), Error> {
    loop {
        let now = store.now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let billed_until = match store.read(&BILLED_UNTIL, |until| until.get())? {
            None => now.as_secs() / PERIOD_SECONDS * PERIOD_SECONDS,
            Some(start) if start + PERIOD_SECONDS <= now.as_secs() => {
                let end = start + PERIOD_SECONDS;
                let run = timeout(Duration::from_secs(30), job(start..end, leader.token()));
                run.await.map_err(Error::other)??;
                end
            }
            Some(_) => {
                sleep(Duration::from_secs(1)).await;
                continue;
            }
        };
        store.update(&BILLED_UNTIL, |until| until.raise(&billed_until))?;
        leader.confirm().await?;
    }
}

mod tests {
    use std::cell::RefCell;
    use std::sync::Arc;

    use dd_extension::{Role, StoreConfig};
    use dd_testkit::TestCluster;
    use futures::future::join_all;

    use super::*;

    const PERIOD: Duration = Duration::from_secs(PERIOD_SECONDS);
    const ROLE: Role = Role::new("billing").allow_token_reset();

    /// Runs the recipe on all nodes for `time`. Each leader hands the role over after 15 s.
    async fn run(
        cluster: &TestCluster<StoreConfig>,
        time: Duration,
        job: impl AsyncFn(Range<u64>, FencingToken) -> Result<(), Error>,
    ) {
        let on_node = async |node| {
            let store = &cluster.store(node);
            let task = async |leader: Arc<LeaderGuard>| {
                let term = timeout(PERIOD / 4, keep_billing(store, &leader, &job));
                term.await.map_err(Error::other)?
            };
            ROLE.run(store, task).await
        };
        let all = join_all(["a", "b", "c"].map(on_node));
        assert!(timeout(time, all).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn each_period_runs_although_no_leader_lasts_for_one() {
        let cluster = TestCluster::start(StoreConfig::default()).await;
        let period = || {
            cluster
                .store("a")
                .now()
                .duration_since(UNIX_EPOCH)
                .unwrap()
                .as_secs()
                / 60
        };
        let (runs, fails) = (RefCell::new(Vec::new()), RefCell::new(false));
        let job = async |seconds: Range<u64>, _| {
            let number = seconds.start / 60;
            assert_eq!(seconds, number * 60..(number + 1) * 60);
            assert!(number < period(), "a job has run early");
            runs.borrow_mut().push(number);
            match fails.take() {
                true => Err(Error::other("the ledger is down")),
                false => Ok(()),
            }
        };
        run(&cluster, 3 * PERIOD, job).await;
        let before = runs.borrow().len();
        assert!(before >= 2, "{runs:?}");
        // Nobody leads for a while, and the first job after that fails.
        sleep(3 * PERIOD).await;
        fails.replace(true);
        run(&cluster, 2 * PERIOD, job).await;

        let mut runs = runs.take();
        assert_eq!(runs.remove(before), runs[before], "{runs:?}");
        assert_eq!(runs, Vec::from_iter(runs[0]..=runs[runs.len() - 1]));
        assert!(runs[runs.len() - 1] + 2 >= period(), "{runs:?}");
    }
}
