//! The promises in the documentation of `Role::run` and `LeaderGuard`, apart from those that
//! `roles` and `role_tasks` test.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{CampaignError, Key, LeaderGuard, Role, Store, StoreConfig, StoreError};
use dd_testkit::TestCluster;
use futures::FutureExt;
use futures::future::join_all;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, advance, sleep, timeout};

use crate::machine::{MILLISECOND, SECOND, timed};
use crate::node::{Node, problems_of, soon, until};
use crate::warnings::Warnings;

const ROLE: Role = Role::new("outbox").allow_token_reset();
const HITS: Key<PnCounter> = Key::new("hits");

/// The last step of a task.
type Ending = fn() -> Result<u8, &'static str>;

const SUCCEED: Ending = || Ok(7);
const FAIL: Ending = || Err("the disk is full");
const PANIC: Ending = || panic!("a bad job");

/// A call of `Role::run` whose tasks hang until the test ends them.
struct Runner {
    tasks: mpsc::UnboundedReceiver<Task>,
    outcome: JoinHandle<Result<u8, CampaignError>>,
}

struct Task {
    leader: Arc<LeaderGuard>,
    /// Closed once the task is dropped.
    end: oneshot::Sender<Ending>,
}

impl Runner {
    fn on(store: Store) -> Self {
        let (started, tasks) = mpsc::unbounded_channel();
        let outcome = tokio::spawn(async move {
            let task = async |leader| {
                let (end, ending) = oneshot::channel();
                started.send(Task { leader, end }).unwrap();
                match ending.await {
                    Ok(ending) => ending(),
                    Err(_) => pending().await,
                }
            };
            ROLE.run(&store, task).await
        });
        Self { tasks, outcome }
    }

    async fn next(&mut self) -> Task {
        soon(self.tasks.recv()).await.unwrap()
    }

    /// Lets `count` tasks fail at once.
    async fn fail(&mut self, count: usize) {
        for _ in 0..count {
            self.next().await.end.send(FAIL).unwrap();
        }
    }
}

async fn realistic() -> TestCluster<StoreConfig> {
    TestCluster::realistic(StoreConfig::default()).start().await
}

#[tokio::test(start_paused = true)]
async fn a_panic_reaches_each_caller_and_the_vacant_role_stays_a_problem() {
    let cluster = realistic().await;
    let stores = ["a", "b", "c"].map(|node| cluster.store(node));
    for store in &stores {
        let mut runner = Runner::on(store.clone());
        runner.next().await.end.send(PANIC).unwrap();
        let panic = runner.outcome.await.unwrap_err().into_panic();
        assert_eq!(panic.downcast_ref(), Some(&"a bad job"));
    }
    let problems = || Vec::from_iter(stores.iter().flat_map(|it| problems_of(it, "no_leader")));
    for wait in [16 * SECOND, 300 * SECOND] {
        sleep(wait).await;
        assert_eq!(problems().len(), 3);
        assert!(problems().iter().all(|it| it.remedy.contains("panic")));
    }

    let guard = soon(ROLE.campaign(&stores[0])).await.unwrap();
    sleep(20 * SECOND).await;
    assert_eq!(problems(), []);
    drop(guard);
    sleep(20 * SECOND).await;
    assert_eq!(problems_of(&stores[0], "no_leader"), []);
}

#[tokio::test(start_paused = true)]
async fn a_panic_with_a_guard_of_ones_own_counts_too() {
    let node = Node::alone().await;
    let guard = ROLE.campaign(&node.store).await.unwrap();
    let work = tokio::spawn(async move {
        let _guard = guard;
        PANIC()
    });
    assert!(work.await.unwrap_err().is_panic());
    sleep(60 * SECOND).await;
    assert_eq!(problems_of(&node.store, "no_leader").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn every_ending_hands_over_although_a_clone_of_the_guard_remains() {
    for ending in [Some(SUCCEED), Some(FAIL), Some(PANIC), None] {
        let cluster = realistic().await;
        let mut first = Runner::on(cluster.store("a"));
        let Task { leader, end } = first.next().await;
        let mut second = Runner::on(cluster.store("b"));
        sleep(SECOND).await;
        match ending {
            Some(ending) => end.send(ending).unwrap(),
            None => first.outcome.abort(),
        }
        sleep(MILLISECOND).await;
        assert!(leader.is_lost());
        let next = timeout(SECOND * 9 / 10, second.next()).await.unwrap();
        assert!(next.leader.token() > leader.token());
        assert!(leader.confirm().await.is_err());
        assert_eq!(leader.lost().now_or_never(), Some(()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_clone_of_the_guard_is_lost_as_soon_as_run_returns() {
    let node = Node::alone().await;
    let task = async |leader| Ok::<_, StoreError>(leader);
    assert!(ROLE.run(&node.store, task).await.unwrap().is_lost());
}

#[tokio::test(start_paused = true)]
async fn a_task_that_hangs_keeps_the_role() {
    let cluster = realistic().await;
    let mut first = Runner::on(cluster.store("a"));
    let task = first.next().await;
    let second = Runner::on(cluster.store("b"));
    sleep(120 * SECOND).await;
    assert!(!task.leader.is_lost() && !task.end.is_closed() && second.tasks.is_empty());
}

#[tokio::test(start_paused = true)]
async fn errors_are_logged_and_a_healthy_minute_resets_the_pause() {
    let warnings = Warnings::containing("the disk is full");
    let _here = tracing::subscriber::set_default(warnings.clone());
    let node = Node::alone().await;
    let mut runner = Runner::on(node.store.clone());
    let mut task = runner.next().await;
    for (work, pause) in [(0, 1), (0, 2), (59, 4), (60, 1), (0, 2)] {
        sleep(work * SECOND).await;
        task.end.send(FAIL).unwrap();
        let failed = Instant::now();
        task = runner.next().await;
        assert_eq!(failed.elapsed().as_secs(), pause, "after {work} s");
    }
    assert_eq!(warnings.0.lock().unwrap().len(), 5);
}

#[tokio::test(start_paused = true)]
async fn an_error_after_the_role_is_lost_causes_no_pause() {
    let node = Node::alone().await;
    let mut runner = Runner::on(node.store.clone());
    let block_and_fail = || {
        assert!(advance(6 * SECOND).now_or_never().is_none());
        FAIL()
    };
    runner.next().await.end.send(block_and_fail).unwrap();
    assert_eq!(timed(runner.next()).await.1.as_secs(), 6);
}

#[tokio::test(start_paused = true)]
async fn stopping_and_leaving_end_a_task_or_a_pause_at_once() {
    for error in [CampaignError::NotMember, StoreError::Stopped.into()] {
        for is_pausing in [false, true] {
            let mut cluster = realistic().await;
            let mut runner = Runner::on(cluster.store("a"));
            runner.fail(4).await;
            let task = match is_pausing {
                true => None,
                false => Some(runner.next().await),
            };
            sleep(SECOND / 2).await;
            let retire = async {
                match error {
                    CampaignError::NotMember => cluster.cluster("a").leave().await,
                    _ => cluster.stop("a").await,
                }
            };
            let (outcome, ()) = tokio::join!(timeout(SECOND, runner.outcome), retire);
            assert_eq!(outcome.unwrap().unwrap(), Err(error.clone()));
            if let Some(Task { leader, end }) = task {
                assert!(end.is_closed() && leader.is_lost() && leader.confirm().await.is_err());
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn run_fails_if_the_node_cannot_campaign() {
    let node = Node::alone().await;
    let outcome = soon(Role::new("durable").run(&node.store, async |_| SUCCEED())).await;
    assert_eq!(outcome, Err(CampaignError::NotDurable));
}

#[tokio::test]
async fn run_pauses_and_retries_on_another_executor() {
    let node = Node::alone().await;
    let store = node.store.clone();
    let thread = std::thread::spawn(move || {
        let mut endings = [FAIL, SUCCEED].into_iter();
        let task = |_| std::future::ready(endings.next().unwrap()());
        futures::executor::block_on(ROLE.run(&store, task))
    });
    until(|| thread.is_finished()).await;
    assert_eq!(thread.join().unwrap(), Ok(7));
}

#[tokio::test(start_paused = true)]
async fn a_successor_has_what_the_leader_wrote_and_read_before_it_confirmed() {
    let builder = TestCluster::realistic(StoreConfig::default());
    let mut cluster = builder.nodes(&["a", "b", "c", "d", "e"]).start().await;
    let [a, b, e] = ["a", "b", "e"].map(|node| cluster.store(node));
    let leader = ROLE.campaign(&a).await.unwrap();
    sleep(5 * SECOND).await;
    for node in ["b", "c", "d"] {
        cluster.cut("e", node);
    }
    cluster.cut("a", "b");
    e.update(&HITS, |hits| hits.add(1)).unwrap();
    soon(a.wait_for(&HITS, |hits| hits.value() == 1))
        .await
        .unwrap();
    a.update(&HITS, |hits| hits.add(2)).unwrap();
    leader.confirm().await.unwrap();
    cluster.crash("a");
    cluster.crash("e");
    let _successor = soon(ROLE.campaign(&b)).await.unwrap();
    assert_eq!(b.read(&HITS, |hits| hits.value()), Ok(3));
}

#[tokio::test(start_paused = true)]
async fn confirmations_share_their_round_trips_and_can_be_cancelled() {
    const ROUND_TRIP: Duration = Duration::from_millis(100);
    let builder = TestCluster::realistic(StoreConfig::default());
    let cluster = builder.latency(ROUND_TRIP / 2).start().await;
    let leader = ROLE.campaign(&cluster.store("a")).await.unwrap();
    assert!(timeout(ROUND_TRIP / 2, leader.confirm()).await.is_err());
    assert!(timeout(ROUND_TRIP / 4, leader.lost()).await.is_err());
    for (outcome, took) in join_all((0..20).map(|_| timed(leader.confirm()))).await {
        assert_eq!(outcome, Ok(()));
        assert!((ROUND_TRIP..=3 * ROUND_TRIP).contains(&took), "{took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_final_and_rolls_no_write_back() {
    let mut cluster = realistic().await;
    let a = cluster.store("a");
    let leader = ROLE.campaign(&a).await.unwrap();
    cluster.isolate("a");
    a.update(&HITS, |hits| hits.add(1)).unwrap();
    assert!(timeout(4 * SECOND, leader.lost()).await.is_err() && !leader.is_lost());
    assert!(
        timeout(SECOND * 11 / 10, leader.confirm())
            .await
            .unwrap()
            .is_err()
    );
    cluster.heal();
    cluster.converged().await;
    assert_eq!(cluster.store("b").read(&HITS, |hits| hits.value()), Ok(1));
    assert!(leader.is_lost() && leader.confirm().await.is_err());
    assert_eq!(leader.lost().now_or_never(), Some(()));
}

#[tokio::test(start_paused = true)]
async fn a_guard_is_lost_when_its_node_sees_a_later_term() {
    let cluster = realistic().await;
    let leader = ROLE.campaign(&cluster.store("a")).await.unwrap();
    cluster.converged().await;
    let b = cluster.store("b");
    let mut term = b.roles().term("outbox").await.term.unwrap();
    term.number += 1;
    term.node = b.node().clone();
    term.process = b.replica_id();
    b.roles().raise_term("outbox", &term).await.unwrap();
    timeout(SECOND / 2, leader.lost()).await.unwrap();
    assert!(leader.is_lost());
}

#[tokio::test(start_paused = true)]
async fn is_lost_needs_neither_the_lock_nor_the_task_of_the_store() {
    let node = Node::alone().await;
    let leader = ROLE.campaign(&node.store).await.unwrap();
    assert_eq!(node.store.update(&HITS, |_| leader.is_lost()), Ok(false));
    drop(node.dd);
    assert!(leader.is_lost());
}
