//! A store that is loading, after a start or a reset, gives no answer rather than a wrong one.

use std::io::sink;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use dd_extension::tower::Sessions;
use dd_extension::types::{LwwRegister, OrSet, PnCounter, Shape};
use dd_extension::{
    BarrierError, Budgets, Consistency, Key, Keys, PersistError, SpendError, Store, StoreConfig,
    StoreError, SwimTiming,
};
use dd_testkit::TestCluster;
use futures::FutureExt;
use tokio::time::{Instant, sleep};
use tower_sessions::SessionStore;
use tower_sessions::session::{Id, Record};

use crate::node::soon;

const BANS: Key<OrSet<String>> = Key::new("bans");
const HITS: Key<PnCounter> = Key::new("hits");
const LINES: Keys<LwwRegister<String>> = Keys::with_prefix("line/");
const LINE_COUNT: usize = 600;
const CALLS: Budgets = Budgets::every(Duration::from_secs(60), 10, "calls/");
const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const GRACE_PERIOD: Duration = Duration::from_secs(60);
const NOT_READY: Option<StoreError> = Some(StoreError::NotReady);

type Nodes = TestCluster<StoreConfig>;

async fn fill(cluster: &Nodes) {
    cluster.converged().await;
    let a = cluster.store("a");
    a.update(&BANS, |bans| bans.insert("mallory")).unwrap();
    for line in 0..LINE_COUNT {
        a.update(&LINES.key(line), |it| it.set("hello")).unwrap();
    }
    cluster.converged().await;
}

/// Returns a cluster whose node `c` has restarted empty, and can't load until it is healed.
async fn with_empty_node() -> Nodes {
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    fill(&cluster).await;
    cluster.crash("c");
    cluster.isolate("c");
    cluster.restart("c").await;
    cluster
}

async fn with_grace_period() -> Nodes {
    let timing = SwimTiming {
        remove_after: GRACE_PERIOD,
        ..SwimTiming::default()
    };
    let cluster = TestCluster::realistic(StoreConfig::default()).membership(timing);
    let cluster = cluster.latency(10 * MS).start().await;
    fill(&cluster).await;
    cluster
}

/// Keeps `c` away with a write for longer than its grace period, so that it is reset next.
async fn outlast_grace_period(cluster: &mut Nodes) {
    let count = |cluster: &Nodes| cluster.store("c").update(&HITS, |it| it.add(1)).unwrap();
    count(cluster);
    cluster.converged().await;
    cluster.isolate("c");
    count(cluster);
    sleep(20 * SECOND).await;
    cluster.join("d").await;
    sleep(5 * GRACE_PERIOD).await;
    cluster.heal();
}

fn is_banned(store: &Store) -> Result<bool, StoreError> {
    store.read(&BANS, |bans| bans.contains("mallory"))
}

#[tokio::test(start_paused = true)]
async fn every_read_and_write_fails_during_a_load() {
    let mut cluster = with_empty_node().await;
    let c = cluster.store("c");
    let mut cached = c.cached(&BANS, |bans| bans.len()).unwrap();
    let shared = c.cached_shared(&BANS, |bans| bans.len()).unwrap();
    let (counter, calls) = (c.counter(&HITS).unwrap(), c.budgets(&CALLS).unwrap());
    sleep(60 * SECOND).await;
    let errors = [
        is_banned(&c).err(),
        c.get(&BANS).err(),
        c.deadline(&BANS).err(),
        c.read_all(&LINES).err(),
        c.keys("", None, 9).err(),
        c.all_keys("").next().and_then(Result::err),
        c.shapes("bans").err(),
        c.tree("bans", &Shape::of::<OrSet<String>>()).err(),
        cached.get().err(),
        shared.get().err(),
        counter.add(1).err(),
        c.update(&BANS, |bans| bans.remove("mallory")).err(),
        c.update_together(|tx| tx.view(&BANS).len()).err(),
        c.delete(&BANS).err(),
        c.delete_all(&LINES).err(),
        c.expire_at(&BANS, None).err(),
        c.expire_all(&LINES, SECOND).err(),
        calls.left("ann").err(),
        calls.try_spend("ann", 1).err(),
        c.by_bytes().loaded_view().err(),
        (c.by_bytes().write(Default::default(), |_| Ok(()), |_| {})).err(),
    ];
    assert_eq!(errors, [NOT_READY; _]);
    let refusal = SpendError::Store(StoreError::NotReady);
    assert_eq!(calls.spend("ann", 1).await, Err(refusal));
    let refusal = BarrierError::from(StoreError::NotReady);
    assert_eq!(c.confirmed(Consistency::Local).await, Err(refusal));
    let refusal = PersistError::Store(StoreError::NotReady);
    assert_eq!(c.backup_to(sink()).await, Err(refusal));
    assert_eq!(c.status().unwrap().replica.keys, 0);

    cluster.heal();
    soon(c.ready()).await.unwrap();
    assert_eq!((cached.get(), shared.read(|len| *len)), (Ok(&1), Ok(1)));
    assert_eq!(counter.add(1), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn subscribers_get_nothing_before_the_load_ends() {
    let mut cluster = with_empty_node().await;
    let c = cluster.store("c");
    let mut one = c.subscribe(&BANS).unwrap();
    let [mut each, mut batches] = [(); 2].map(|()| c.subscribe_all(&LINES).unwrap());
    let tasks = [
        tokio::spawn(async move { one.next().await.unwrap().after().len() == 1 }),
        tokio::spawn(async move { each.next().await.unwrap().1.is_initial() }),
        tokio::spawn(async move { batches.next_batch().await.unwrap().len() == LINE_COUNT }),
    ];
    let unbanned = tokio::spawn(async move { c.wait_for(&BANS, |bans| bans.is_empty()).await });
    sleep(60 * SECOND).await;
    assert!(!tasks.iter().any(|task| task.is_finished()));
    cluster.heal();
    for task in tasks {
        assert!(soon(task).await.unwrap());
    }
    assert!(!unbanned.is_finished());
}

#[tokio::test(start_paused = true)]
async fn a_read_succeeds_right_after_a_refresh_or_a_token() {
    for uses_token in [false, true] {
        let mut cluster = with_empty_node().await;
        // An empty store has seen all that this token covers.
        let (c, token) = (cluster.store("c"), cluster.store("c").token().unwrap());
        cluster.heal();
        match uses_token {
            true => c.caught_up_to(&token).await.unwrap(),
            false => c.refreshed(Consistency::majority()).await.unwrap(),
        }
        assert_eq!(is_banned(&c), Ok(true));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_complete_directory_serves_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster =
        TestCluster::with_data(StoreConfig::default(), &["a", "b", "c"], &folder).await;
    fill(&cluster).await;
    cluster.stop("c").await;
    cluster.isolate("c");
    cluster.restart("c").await;
    let c = cluster.store("c");
    assert_eq!((c.is_ready(), is_banned(&c)), (false, Ok(true)));
    assert_eq!(c.update(&HITS, |hits| hits.add(1)), Ok(()));
}

mod slow {
    use super::*;

    /// How long a reset may take after a partition has healed.
    const MAX_WAIT: Duration = Duration::from_secs(100);

    #[tokio::test(start_paused = true)]
    async fn a_reset_hides_no_ban_from_reads_or_from_a_scan_in_progress() {
        let mut cluster = with_grace_period().await;
        let c = cluster.store("c");
        let cached = c.cached_shared(&BANS, |it| it.contains("mallory")).unwrap();
        let mut lines = c.subscribe_all(&LINES).unwrap();
        let mut delivered = vec![lines.next().await.unwrap()];
        outlast_grace_period(&mut cluster).await;
        let mut refusals = 0;
        let began = Instant::now();
        while refusals == 0 || !c.is_ready() {
            assert!(began.elapsed() < MAX_WAIT, "{refusals} refusals");
            let answer = is_banned(&c);
            assert_eq!(cached.read(|it| *it), answer);
            if answer != Ok(true) {
                assert_eq!(answer.err(), NOT_READY);
                assert!(lines.next().now_or_never().is_none());
                refusals += 1;
            }
            sleep(10 * MS).await;
        }
        while let Ok(change) = tokio::time::timeout(SECOND, lines.next()).await {
            delivered.extend(change);
        }
        assert_eq!(delivered.len(), LINE_COUNT);
        assert!(
            delivered
                .iter()
                .all(|(_, it)| it.is_initial() && !it.is_gone())
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_a_reset_has_discarded_is_not_confirmed() {
        let mut cluster = with_grace_period().await;
        let c = cluster.store("c");
        outlast_grace_period(&mut cluster).await;
        let ban = c.update_at(Consistency::majority(), &BANS, |it| it.insert("eve"));
        let outcome = loop {
            match c.confirmed(Consistency::majority()).await {
                Err(BarrierError::TimedOut { .. }) => {}
                outcome => break outcome,
            }
        };
        assert_eq!(outcome, Err(StoreError::NotReady.into()));
        sleep(MAX_WAIT).await;
        assert_eq!(c.read(&BANS, |it| it.contains("eve")), Ok(false));
        assert_eq!(ban.unwrap().await.err(), Some(StoreError::NotReady.into()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_retry_fails_if_a_whole_reset_fell_into_its_pause() {
        let mut cluster = with_grace_period().await;
        let (c, level) = (cluster.store("c"), Consistency::majority());
        outlast_grace_period(&mut cluster).await;
        cluster.isolate("c");
        c.update(&BANS, |bans| bans.insert("eve")).unwrap();
        assert!(c.confirmed(level).await.is_err());
        cluster.heal();
        let (began, before) = (Instant::now(), c.replica_id());
        while c.replica_id() == before || !c.is_ready() {
            assert!(began.elapsed() < MAX_WAIT);
            sleep(10 * MS).await;
        }
        assert_eq!(c.read(&BANS, |it| it.contains("eve")), Ok(false));
        let refusal = Err(StoreError::NotReady.into());
        assert_eq!(c.confirmed(level).await, refusal);
        assert_eq!(c.confirmed_seen(level).await, refusal);
        assert_eq!(c.confirmed_by(2, SECOND).await, refusal);

        let ban = c.update_at(level, &BANS, |bans| bans.insert("eve"));
        assert!(ban.unwrap().await.is_ok());
        sleep(30 * SECOND).await;
        assert_eq!(c.confirmed(level).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn no_node_is_counted_for_a_write_that_a_reset_has_discarded() {
        let mut cluster = with_grace_period().await;
        let c = cluster.store("c");
        outlast_grace_period(&mut cluster).await;
        let outcome = loop {
            match c.confirmed_by(2, MAX_WAIT).await {
                Err(BarrierError::TimedOut { .. }) => {}
                outcome => break outcome,
            }
        };
        assert_eq!(outcome, Err(StoreError::NotReady.into()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_logout_that_a_reset_has_discarded_fails() {
        let mut cluster = with_grace_period().await;
        let c = Sessions::new(&cluster.store("c")).wait(MAX_WAIT);
        let mut record = Record {
            id: Id(0),
            data: Default::default(),
            expiry_date: (SystemTime::now() + 3600 * SECOND).into(),
        };
        c.create(&mut record).await.unwrap();
        outlast_grace_period(&mut cluster).await;
        // A node that knows that it is cut off makes no attempt that the store could remember.
        cluster.isolate("c");
        assert!(c.load(&record.id).await.unwrap().is_some());
        cluster.heal();
        assert!(c.delete(&record.id).await.is_err());
        sleep(MAX_WAIT).await;
        assert!(c.load(&record.id).await.unwrap().is_some());
        c.delete(&record.id).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_reset_hides_no_ban_from_another_thread() {
        static IS_DONE: AtomicBool = AtomicBool::new(false);
        let mut cluster = with_grace_period().await;
        let c = cluster.store("c");
        outlast_grace_period(&mut cluster).await;
        let reader = std::thread::spawn({
            let c = c.clone();
            move || {
                while !IS_DONE.load(Ordering::Relaxed) {
                    assert_ne!(is_banned(&c), Ok(false));
                    std::thread::yield_now();
                }
            }
        });
        let (began, before) = (Instant::now(), c.replica_id());
        while (c.replica_id() == before || !c.is_ready()) && began.elapsed() < MAX_WAIT {
            sleep(10 * MS).await;
        }
        IS_DONE.store(true, Ordering::Relaxed);
        reader.join().unwrap();
        assert_eq!(c.status().unwrap().repairs.len(), 1);
    }
}
