//! Daily rollouts under new names, with unclean exits, failed rollouts and scaling, and without an
//! operator.
//!
//! A day takes three virtual minutes, and every setting that defaults to a day is shortened to
//! that. `POD_DAYS=365` runs a year instead of a month.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dd_host::run_on;
use dd_primary::Role;
use dd_store::types::{LwwRegister, PnCounter};
use dd_store::{Budgets, Consistency, Keys, MemberState, ProblemKind, Severity, Store};
use parking_lot::Mutex;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Pods, Template, deploy, wait};

const DAY: Duration = Duration::from_secs(180);
/// The events of the days repeat after this many.
const CYCLE: usize = 10;
const JOB_PERIOD: Duration = Duration::from_secs(60);
const TTL: Duration = Duration::from_secs(20);

const SCHEDULER: Role = Role::new("scheduler").allow_token_reset();
const JOBS: Budgets = Budgets::every(JOB_PERIOD, 1, "jobs/");
const SESSIONS: Keys<LwwRegister<String>> = Keys::with_prefix("session/");
const QUOTAS: Keys<PnCounter> = Keys::with_prefix("quota/");

/// What the pods' application has done.
#[derive(Default)]
struct Log {
    /// When a leader last had its role confirmed, and the longest time without that.
    led_at: Option<Instant>,
    longest_vacancy: Duration,
    /// How often the job has run in each period.
    runs: BTreeMap<u64, usize>,
}

/// The costs at the end of a cycle.
#[derive(Debug)]
struct Costs {
    names: u64,
    bytes_per_write: u64,
    tombstones: usize,
    memory: u64,
}

struct Service<'a> {
    pods: &'a mut Pods,
    log: Arc<Mutex<Log>>,
    next_pod: usize,
}

/// Writes sessions of 100 B to 4 kB and counters, all with a TTL, and runs the job.
async fn serve(store: Store, began: Instant, log: Arc<Mutex<Log>>) {
    let Ok(jobs) = store.budgets(&JOBS) else {
        return;
    };
    loop {
        let second = began.elapsed().as_secs();
        let session = SESSIONS.key(format!("{}/{second}", store.node()));
        let value = "x".repeat([100, 400, 4000][second as usize % 3]);
        let written = store.update_with_ttl(&session, TTL, |it| it.set(value.as_str()));
        let quota = QUOTAS.key((second / 5).to_string());
        let counted = store.update_with_ttl(&quota, TTL, |it| it.add(1));
        if written.is_err() || counted.is_err() {
            return; // The store has stopped.
        }
        // Stay clear of the ends of a period, where the job may count for either.
        let (period, rest) = (second / JOB_PERIOD.as_secs(), second % JOB_PERIOD.as_secs());
        if (5..50).contains(&rest) && jobs.spend("report", 1).await.is_ok() {
            *log.lock().runs.entry(period).or_default() += 1;
        }
        wait(2).await;
    }
}

async fn lead(store: Store, log: Arc<Mutex<Log>>) {
    while let Ok(leader) = SCHEDULER.campaign(&store).await {
        while leader.confirm().await.is_ok() {
            {
                let mut log = log.lock();
                if let Some(previous) = log.led_at.replace(Instant::now()) {
                    log.longest_vacancy = log.longest_vacancy.max(previous.elapsed());
                }
            }
            wait(2).await;
        }
    }
}

impl Service<'_> {
    fn running(&self) -> Vec<usize> {
        self.pods.running.keys().copied().collect()
    }

    async fn run_application(&self, pod: usize) {
        let ready = async |store: &Store| store.ready().await.map(|()| store.clone());
        let store = self.pods.with_store(pod, ready).await;
        let store = store.expect("the pod becomes ready");
        let (began, log) = (self.pods.began, Arc::clone(&self.log));
        spawn_local(run_on(
            Some(self.pods.running[&pod].host.clone()),
            async move {
                tokio::join!(serve(store.clone(), began, log.clone()), lead(store, log));
            },
        ));
    }

    async fn add_pod(&mut self) {
        self.pods.start(&[self.next_pod], &self.running()).await;
        self.run_application(self.next_pod).await;
        self.next_pod += 1;
        wait(2).await;
    }

    /// Replaces all pods, one at a time. The one at the position `killed` exits without leaving.
    async fn roll_out(&mut self, killed: Option<usize>) {
        for (position, old) in self.running().into_iter().enumerate() {
            self.add_pod().await;
            match killed == Some(position) {
                true => self.pods.kill(old),
                false => self.pods.leave(old).await,
            }
        }
    }

    /// Starts two pods of a bad release in turn, each of which crashes beside the old ones.
    async fn fail_rollouts(&mut self) {
        for _ in 0..2 {
            let pod = self.next_pod;
            self.add_pod().await;
            wait(8).await;
            self.pods.kill(pod);
            wait(75).await;
            assert_eq!(
                self.pods.state(self.running()[0], pod),
                Some(MemberState::Removed)
            );
        }
    }

    async fn live_through(&mut self, day: usize) {
        let victim = self.pods.rng.below(3);
        match day % CYCLE {
            1 | 6 => self.roll_out(Some(victim)).await,
            2 => {
                self.roll_out(None).await;
                self.pods.kill(self.running()[victim]);
                self.add_pod().await;
            }
            3 => self.fail_rollouts().await,
            4 => {
                self.pods.template.nodes = 5;
                self.roll_out(None).await;
                self.add_pod().await;
                self.add_pod().await;
            }
            7 => {
                self.pods.template.nodes = 3;
                for extra in &self.running()[3..] {
                    self.pods.leave(*extra).await;
                }
                self.roll_out(None).await;
            }
            _ => self.roll_out(None).await,
        }
    }

    async fn costs(&self) -> Costs {
        const WRITES: u64 = 200;
        let bytes_sent = || self.pods.bytes_sent.load(Ordering::Relaxed);
        let measure = async |store: &Store| {
            let status = store.status().expect("the store runs");
            let mut problems = status.problems();
            // A year takes over a thousand names, which is reported.
            problems
                .retain(|it| it.severity() != Severity::Note && it.kind != ProblemKind::ManyNames);
            assert!(problems.is_empty(), "{problems:?}");
            // The last sample's pod has left. Each overwrite names that pod, in 49 more bytes per
            // push, until one of the tombstones is collected. Back-to-back writes rarely leave time
            // for that, and the first sample has no such pod, so take the key over in advance.
            let written = store.update(&SESSIONS.key("probe"), |it| it.set("x"));
            written.expect("the store runs");
            wait(6).await;
            let mut before = 0;
            // A new connection carries all seals once. Leave that out.
            for write in 0..2 * WRITES {
                if write == WRITES {
                    before = bytes_sent();
                }
                let written = store.update(&SESSIONS.key("probe"), |it| it.set("x"));
                written.expect("the store runs");
                let confirmed = store.confirmed(Consistency::All).await;
                confirmed.expect("all members are up");
            }
            (status, (bytes_sent() - before) / WRITES)
        };
        let (status, bytes_per_write) = self.pods.with_store(self.running()[0], measure).await;
        Costs {
            names: self.next_pod as u64,
            bytes_per_write,
            tombstones: status.replica.records,
            memory: status.memory_in_use.expect("the memory is counted"),
        }
    }
}

fn run_for_days(has_disk: bool) {
    let days: usize = std::env::var("POD_DAYS").map_or(30, |it| it.parse().expect("a number"));
    let mut template = Template {
        has_disk,
        ..Template::default()
    };
    template.timing.remove_after = DAY;
    template.config.timing.away = DAY;
    template.config.timing.seal = Duration::from_secs(10);
    deploy(0, template, async |pods| {
        let began = pods.began;
        let mut service = Service {
            pods,
            log: Arc::default(),
            next_pod: 3,
        };
        for pod in 0..3 {
            service.run_application(pod).await;
        }
        let mut costs = Vec::new();
        for day in 0..days {
            service.live_through(day).await;
            sleep_until(began + DAY * (day as u32 + 1)).await;
            if day % CYCLE == CYCLE - 1 {
                costs.push(service.costs().await);
            }
        }
        sleep(JOB_PERIOD).await;

        let (first, last) = (&costs[0], &costs[costs.len() - 1]);
        let log = service.log.lock();
        let vacancy = log.longest_vacancy;
        println!("{first:?}\n{last:?}\nlongest time without a leader: {vacancy:?}");
        let is_led = log.led_at.is_some_and(|at| at.elapsed().as_secs() < 3);
        assert!(is_led && vacancy.as_secs() < 15, "{vacancy:?}");
        let periods = 1..days as u64 * DAY.as_secs() / JOB_PERIOD.as_secs();
        let wrong: Vec<_> = periods.filter(|it| log.runs.get(it) != Some(&1)).collect();
        assert!(
            wrong.is_empty(),
            "periods without exactly one run: {wrong:?}"
        );
        for later in &costs {
            let new_names = later.names - first.names;
            assert!(
                later.bytes_per_write <= first.bytes_per_write * 11 / 10,
                "{costs:?}"
            );
            assert!(later.tombstones <= 2 * first.tombstones + 20, "{costs:?}");
            assert!(
                later.memory <= first.memory * 5 / 4 + 100 * new_names,
                "{costs:?}"
            );
        }
    });
}

#[test]
fn a_month_of_deployments_without_disks_does_not_wear_the_cluster_out() {
    run_for_days(false);
}

#[test]
fn a_month_of_deployments_with_disks_does_not_wear_the_cluster_out() {
    run_for_days(true);
}
