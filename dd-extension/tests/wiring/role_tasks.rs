//! Tasks on the leader of a role, retried campaigns, and what the status says about them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dd_extension::status::ProblemKind;
use dd_extension::types::LwwRegister;
use dd_extension::{
    Budgets, CampaignError, Key, LeaderGuard, MaxMemory, Role, SpendError, Store, StoreConfig,
    StoreError,
};
use dd_testkit::{Rng, SimulatedNetwork, TestCluster};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, advance, sleep, timeout};

use crate::machine::SECOND;
use crate::node::{Node, cluster_over, id, soon, until};

const ALL: [&str; 3] = ["a", "b", "c"];
const ROLE: Role = Role::new("outbox").allow_token_reset();

type Log = Arc<Mutex<Vec<(String, Instant)>>>;
type Running = JoinHandle<Result<(), CampaignError>>;

async fn realistic() -> TestCluster<StoreConfig> {
    TestCluster::realistic(StoreConfig::default()).start().await
}

/// Runs a task that records each start in `log`, and then fails at once or works for ever.
fn run(role: Role, store: Store, log: &Log, fails: bool) -> Running {
    let log = Arc::clone(log);
    tokio::spawn(async move {
        let task = async |leader: Arc<LeaderGuard>| {
            log.lock().push((store.node().to_string(), Instant::now()));
            while !fails && leader.confirm().await.is_ok() {
                sleep(SECOND).await;
            }
            Err::<(), _>("the work has failed")
        };
        role.run(&store, task).await
    })
}

/// Campaigns for `patience` at a time, until it wins.
fn retry(store: Store, patience: Duration) -> JoinHandle<LeaderGuard> {
    tokio::spawn(async move {
        loop {
            if let Ok(guard) = timeout(patience, ROLE.campaign(&store)).await {
                return guard.unwrap();
            }
        }
    })
}

fn role_problems(store: &Store) -> Vec<ProblemKind> {
    use ProblemKind::{LeaderSilent, LeaderUnstable, NoLeader};
    let kinds = store.problems().unwrap().into_iter().map(|it| it.kind);
    Vec::from_iter(kinds.filter(|it| [NoLeader, LeaderSilent, LeaderUnstable].contains(it)))
}

#[tokio::test(start_paused = true)]
async fn a_retried_campaign_replaces_a_crashed_leader() {
    for patience in [5 * SECOND, SECOND / 4] {
        let mut cluster = realistic().await;
        let old = soon(retry(cluster.store("a"), patience)).await.unwrap();
        let next = retry(cluster.store("b"), patience);
        sleep(30 * SECOND).await;
        assert!(!next.is_finished());
        cluster.crash("a");
        let new = timeout(12 * SECOND, next).await.unwrap().unwrap();
        assert!(new.token() > old.token());
    }
}

#[tokio::test(start_paused = true)]
async fn a_campaign_that_resumes_after_a_partition_keeps_the_leader() {
    let mut cluster = realistic().await;
    let leader = ROLE.campaign(&cluster.store("a")).await.unwrap();
    let b = cluster.store("b");
    assert!(timeout(10 * SECOND, ROLE.campaign(&b)).await.is_err());
    cluster.isolate("b");
    sleep(60 * SECOND).await;
    cluster.heal();
    assert!(timeout(30 * SECOND, ROLE.campaign(&b)).await.is_err());
    assert_eq!(leader.confirm().await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn the_only_node_whose_task_works_gets_the_role() {
    for healthy in ALL {
        let (cluster, log) = (realistic().await, Log::default());
        let _tasks = ALL.map(|node| run(ROLE, cluster.store(node), &log, node != healthy));
        sleep(30 * SECOND).await;
        let log = log.lock();
        assert!(
            log.len() <= 3 && log.last().unwrap().0 == healthy,
            "{log:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn turns_go_round_without_a_backoff_too() {
    let cluster = realistic().await;
    let leaders = Arc::new(Mutex::new(Vec::new()));
    for node in ALL {
        let (store, leaders) = (cluster.store(node), Arc::clone(&leaders));
        tokio::spawn(async move {
            while ROLE.campaign(&store).await.is_ok() {
                leaders.lock().push(node);
            }
        });
    }
    until(|| leaders.lock().len() >= 12).await;
    let leaders = leaders.lock();
    let are_distinct = |three: &[&str]| BTreeSet::from_iter(three).len() == 3;
    assert!(leaders.windows(3).all(are_distinct), "{leaders:?}");
}

#[tokio::test(start_paused = true)]
async fn roles_spread_over_the_nodes() {
    let (cluster, log) = (realistic().await, Log::default());
    for number in 0..60 {
        let role = Role::of(format!("shard-{number}")).allow_token_reset();
        let _detached = ALL.map(|node| run(role.clone(), cluster.store(node), &log, false));
    }
    sleep(30 * SECOND).await;
    let roles = cluster.store("a").status().unwrap().roles;
    for node in ALL {
        let led = roles
            .iter()
            .filter(|it| it.leader == Some(id(node)))
            .count();
        assert!((10..=30).contains(&led), "{node} leads {led} of 60");
    }
    assert!(roles.iter().all(|role| role.term == 1), "{roles:?}");
}

#[tokio::test(start_paused = true)]
async fn a_failing_task_backs_off_and_is_a_problem_until_it_is_given_up() {
    let (cluster, log) = (realistic().await, Log::default());
    let a = cluster.store("a");
    let task = run(ROLE, a.clone(), &log, true);
    sleep(90 * SECOND).await;
    let starts: Vec<Instant> = log.lock().iter().map(|(_, at)| *at).collect();
    let pauses: Vec<u64> = starts
        .windows(2)
        .map(|it| (it[1] - it[0]).as_secs())
        .collect();
    assert_eq!(pauses[..6], [1, 2, 4, 8, 10, 10]);
    assert_eq!(role_problems(&a), [ProblemKind::LeaderUnstable]);
    assert_eq!(role_problems(&cluster.store("b")), []);
    task.abort();
    sleep(13 * SECOND).await;
    assert_eq!(role_problems(&a), []);
}

#[tokio::test(start_paused = true)]
async fn a_role_without_a_leader_is_a_problem_while_this_node_campaigns() {
    let mut cluster = realistic().await;
    let b = cluster.store("b");
    let _guard = ROLE.campaign(&cluster.store("a")).await.unwrap();
    let campaign = retry(b.clone(), 5 * SECOND);
    sleep(30 * SECOND).await;
    let status = serde_json::to_value(b.status().unwrap()).unwrap();
    let expected = serde_json::json!([{ "name": "outbox", "leader": "a", "term": 1 }]);
    assert_eq!((&status["roles"], role_problems(&b)), (&expected, vec![]));

    cluster.crash("a");
    cluster.crash("c");
    sleep(25 * SECOND).await;
    assert_eq!(role_problems(&b), [ProblemKind::NoLeader]);
    let problems = b.problems().unwrap();
    let problem = problems.iter().find(|it| it.kind == ProblemKind::NoLeader);
    assert!(problem.unwrap().remedy.contains("majority"), "{problem:?}");
    campaign.abort();
    sleep(13 * SECOND).await;
    assert_eq!(role_problems(&b), []);
}

#[tokio::test(start_paused = true)]
async fn a_role_that_was_given_up_is_never_a_problem() {
    let cluster = realistic().await;
    let a = cluster.store("a");
    let guard = ROLE.campaign(&a).await.unwrap();
    sleep(60 * SECOND).await;
    drop(guard);
    for _ in 0..60 {
        sleep(SECOND).await;
        assert_eq!(role_problems(&a), []);
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_leader_is_a_problem_and_keeps_its_role() {
    let network = SimulatedNetwork::new(ALL.map(id).into(), SECOND / 1000, 1 << 30, Rng::new(1));
    let upkeep = tokio::spawn(network.clone().maintain_connections());
    let mut nodes = Vec::new();
    for name in ALL {
        let cluster = cluster_over(network.transport(&id(name)), name, &ALL);
        nodes.push(Node::start(cluster, StoreConfig::default()).await);
    }
    let old = soon(ROLE.campaign(&nodes[0].store)).await.unwrap();
    let next = retry(nodes[1].store.clone(), 600 * SECOND);
    sleep(SECOND).await;
    // Without its upkeep, the network never reports a silent peer as disconnected.
    upkeep.abort();
    network.block(&id("a"), &id("b"));
    network.block(&id("a"), &id("c"));
    sleep(20 * SECOND).await;
    assert!(old.is_lost() && !next.is_finished());
    assert_eq!(role_problems(&nodes[1].store), [ProblemKind::LeaderSilent]);
}

/// Records, when it is dropped, whether its leader's term was still running.
struct Work<'a>(&'a LeaderGuard, &'a Store, Arc<Mutex<Vec<bool>>>);

impl Drop for Work<'_> {
    fn drop(&mut self) {
        let second = futures::FutureExt::now_or_never(ROLE.campaign(self.1));
        let is_held = matches!(second, Some(Err(CampaignError::AlreadyCampaigning)));
        self.2.lock().push(is_held && !self.0.is_lost());
    }
}

#[tokio::test(start_paused = true)]
async fn every_end_of_a_task_drops_it_first_and_hands_over() {
    for end in ["success", "panic", "drop"] {
        let (cluster, drops) = (realistic().await, Arc::new(Mutex::new(Vec::new())));
        let (store, seen) = (cluster.store("a"), Arc::clone(&drops));
        let running = tokio::spawn(async move {
            let task = async |leader: Arc<LeaderGuard>| {
                let _work = Work(&leader, &store, Arc::clone(&seen));
                sleep(10 * SECOND).await;
                assert_ne!(end, "panic");
                Ok::<_, StoreError>(7)
            };
            ROLE.run(&store, task).await
        });
        sleep(5 * SECOND).await;
        let next = retry(cluster.store("b"), 60 * SECOND);
        if end == "drop" {
            running.abort();
        }
        let outcome = running.await;
        assert_eq!(outcome.ok(), (end == "success").then_some(Ok(7)));
        assert_eq!(*drops.lock(), [true], "{end}");
        assert!(timeout(2 * SECOND, next).await.is_ok(), "{end}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_is_cancelled_when_its_role_is_lost_and_ends_with_the_store() {
    let (mut cluster, alive) = (realistic().await, Arc::new(()));
    let (store, token) = (cluster.store("a"), Arc::clone(&alive));
    let running = tokio::spawn(async move {
        let task = async |_| {
            let _running = Arc::clone(&token);
            std::future::pending::<Result<(), StoreError>>().await
        };
        ROLE.run(&store, task).await
    });
    let is_running = || Arc::strong_count(&alive) == 3;
    until(is_running).await;
    cluster.isolate("a");
    sleep(6 * SECOND).await;
    assert!(!is_running());
    cluster.heal();
    until(is_running).await;
    cluster.stop("a").await;
    let stopped = Err(CampaignError::Store(StoreError::Stopped));
    assert_eq!(running.await.unwrap(), stopped);
}

#[tokio::test(start_paused = true)]
async fn a_guard_knows_that_it_is_lost_before_its_task_has_run() {
    let cluster = realistic().await;
    let guard = ROLE.campaign(&cluster.store("a")).await.unwrap();
    sleep(20 * SECOND).await;
    assert!(!guard.is_lost());
    // The first poll moves the clock, and no other task runs.
    assert!(futures::FutureExt::now_or_never(advance(6 * SECOND)).is_none());
    assert!(guard.is_lost());
    sleep(SECOND).await;
    assert!(guard.is_lost() && guard.confirm().await.is_err());
    assert_eq!(ROLE.leader(&cluster.store("b")).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn a_watcher_sees_each_leader_once() {
    let mut cluster = realistic().await;
    let mut leaders = ROLE.watch(&cluster.store("c")).unwrap();
    assert_eq!(leaders.next().await, Ok(None));
    let _old = ROLE.campaign(&cluster.store("a")).await.unwrap();
    assert_eq!(soon(leaders.next()).await, Ok(Some(id("a"))));
    assert!(timeout(60 * SECOND, leaders.next()).await.is_err());
    cluster.crash("a");
    assert_eq!(timeout(10 * SECOND, leaders.next()).await, Ok(Ok(None)));
    // The end of its connection is no sign of life.
    assert!(timeout(60 * SECOND, leaders.next()).await.is_err());
    let _new = ROLE.campaign(&cluster.store("b")).await.unwrap();
    assert_eq!(soon(leaders.next()).await, Ok(Some(id("b"))));
    cluster.stop("c").await;
    assert_eq!(leaders.next().await, Err(StoreError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn an_idle_campaign_is_not_woken() {
    let cluster = realistic().await;
    let _leader = ROLE.campaign(&cluster.store("a")).await.unwrap();
    let b = cluster.store("b");
    let (role, mut polls) = (ROLE, 0);
    let mut campaign = Box::pin(role.campaign(&b));
    let counted = std::future::poll_fn(|cx| {
        polls += 1;
        campaign.as_mut().poll(cx)
    });
    assert!(timeout(600 * SECOND, counted).await.is_err());
    assert!(polls < 10, "{polls}");
}

#[tokio::test(start_paused = true)]
async fn a_full_store_elects_a_leader_but_runs_no_scheduled_job() {
    const JOBS: Budgets = Budgets::every(Duration::from_secs(10), 1, "jobs/");
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(1_000_000));
    let cluster = TestCluster::start(config).await;
    let a = cluster.store("a");
    let fill = |number: u32| {
        let key = Key::<LwwRegister<String>>::of(format!("filler/{number}"));
        a.update(&key, |it| it.set(&"x".repeat(4000))).is_ok()
    };
    for number in (0..).take_while(|number| fill(*number)) {
        assert!(number < 10_000);
        sleep(SECOND / 100).await;
    }
    let spent = a.budgets(&JOBS).unwrap().spend("report", 1).await;
    let is_full = matches!(
        spent,
        Err(SpendError::Store(StoreError::OutOfMemory { .. }))
    );
    assert!(is_full, "{spent:?}");
    assert!(soon(ROLE.campaign(&a)).await.is_ok());
}
