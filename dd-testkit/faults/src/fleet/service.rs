//! What every pod runs: majority reads and writes, a role, a shared limit, TTLs and owned keys.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use dd_primary::{FencingToken, Role};
use dd_store::types::{LwwRegister, PnCounter};
use dd_store::{Budgets, Consistency, Keys, OwnedKeys, SpendError, Store, StoreError};
use tokio::time::{sleep, timeout};

use super::pods::Pod;
use super::{Fleet, POLL_INTERVAL};
use crate::loads::{Expected, Readers, write_marker};
use crate::waits::MAX_HORIZON_WAIT;

/// The number of writes of each process.
const WRITES: Keys<PnCounter> = Keys::with_prefix("writes/");
const BALLAST: Keys<LwwRegister<String>> = Keys::with_prefix("ballast/");
/// Number of values of 1 kB that a new pod has to load.
const BALLAST_KEYS: u64 = 300;
const SESSIONS: Keys<LwwRegister<u64>> = Keys::with_prefix("sessions/");
const SESSION_TTL: Duration = Duration::from_secs(3);
/// Counters that are updated again after they have expired.
const VISITS: Keys<PnCounter> = Keys::with_prefix("visits/");
pub(super) const ONLINE: OwnedKeys<PnCounter> = Keys::owned("online/");
/// Each job may run once, in a window that outlasts the run.
pub(super) const JOBS: Budgets = Budgets::every(Duration::from_secs(1 << 32), 1, "jobs/");
const JOB_INTERVAL_SECS: u64 = 10;
const ROLE: Role = Role::new("leader").allow_token_reset();

/// The mean time between two requests in the whole fleet, and the same just after a change. Requests
/// take most of the time of a run.
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);
const BUSY_INTERVAL: Duration = Duration::from_millis(200);
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// The documented limit for the time without a leader.
pub(super) const MAX_LEADER_GAP: Duration = Duration::from_secs(3);

const MAJORITY_FAILED: &str = "a majority call failed";
const READ_MISSED: &str = "a majority read missed a confirmed write";
const NO_LEADER: &str = "the leader was missing for too long";
const TOKEN_FELL: &str = "a token was confirmed after a greater one";
const JOB_RAN_TWICE: &str = "a job ran twice";
const READY_WITHOUT_DATA: &str = "a pod became ready without the data";
const WROTE_WHILE_LOADING: &str = "a pod created an event while it was loading";
const UNCONFIRMED: &str = "a pod next to a majority refused to update an expired key";
pub(super) const CHECKS: &[&str] = &[
    MAJORITY_FAILED,
    READ_MISSED,
    NO_LEADER,
    TOKEN_FELL,
    JOB_RAN_TWICE,
    READY_WITHOUT_DATA,
    WROTE_WHILE_LOADING,
    UNCONFIRMED,
];

pub(super) type Period = RangeInclusive<Duration>;

/// What the clients of all pods have seen.
#[derive(Default)]
pub(super) struct History {
    /// The number of writes that each process has accepted.
    accepted: RefCell<BTreeMap<usize, i128>>,
    /// For each process, the counts that a majority has confirmed, and when.
    confirmed: RefCell<BTreeMap<usize, Vec<(i128, Period)>>>,
    jobs: RefCell<BTreeMap<u64, Period>>,
    /// The greatest token that was confirmed, and when.
    token: RefCell<Option<(FencingToken, Period)>>,
    /// When a leader last confirmed its role.
    pub(super) led_at: Cell<Option<Duration>>,
    ballast_at: Cell<Duration>,
}

/// Returns the number of writes of `pod` that `store` has.
pub(super) fn writes_of(store: &Store, pod: usize) -> i128 {
    (store.read(&WRITES.key(pod as u64), |it| it.value())).expect("the store is running")
}

impl Fleet {
    /// Writes the data that later pods have to load.
    pub(super) async fn write_ballast(&self, pod: &Pod) {
        let store = pod.store().expect("the pod serves");
        let write = async {
            for key in 0..BALLAST_KEYS {
                let value = format!("{key:01000}");
                let written = store.update(&BALLAST.key(key), |it| it.set(&value));
                written.expect("the pod serves");
            }
            write_marker(store);
        };
        pod.host.run(write).await;
        self.ballast.replace(pod.own_events());
        self.history.ballast_at.set(self.now());
    }

    pub(super) fn accepted_writes(&self, pod: usize) -> i128 {
        let accepted = self.history.accepted.borrow();
        accepted.get(&pod).copied().unwrap_or(0)
    }

    /// Serves requests on `pod`. Never returns.
    pub(super) async fn serve(&self, pod: &Pod, store: &Store) {
        // Programs do this right after the start, and some even write before they are ready.
        let online = store.own(&ONLINE, "pod").expect("the prefix is valid");
        match self.write(pod, store) {
            Ok(_) | Err(StoreError::NotReady) => {}
            Err(error) => panic!("an early write failed: {error}"),
        }
        store.ready().await.expect("the store is running");
        let excuse = self.loss_of_all_data(self.history.ballast_at.get());
        (self.journal).expect_unless(excuse, self.has_loaded(pod), READY_WITHOUT_DATA, pod.number);
        store
            .update(&online, |it| it.add(1))
            .expect("the pod serves");
        pod.has_served.set(true);
        while !pod.serves() {
            sleep(POLL_INTERVAL).await;
        }
        self.journal.log(format!("{} serves", pod.number));
        loop {
            self.handle_request(pod, store).await;
            let percent = self.rng.borrow_mut().below(200 * self.running().len() + 1) as u32;
            let change = timeout(REQUEST_INTERVAL * percent / 100, self.change.notified());
            if change.await.is_ok() {
                sleep(BUSY_INTERVAL * percent / 100).await;
            }
        }
    }

    /// Reads from `pod` in every way, from the start of its store until it is ready.
    pub(super) async fn read_until_ready(&self, pod: &Pod) {
        let Some(mut readers) = pod.store().and_then(Readers::new) else {
            return;
        };
        let may_be_loading = !self.has_complete_volume(pod);
        let is_founder = self.ballast.borrow().is_empty();
        while let Some(answers) = readers.next().await {
            let expected = Expected {
                may_be_loading,
                has_data: is_founder || self.has_loaded(pod),
                needs_marker: !is_founder,
                loss: self.loss_of_all_data(self.history.ballast_at.get()),
            };
            for answer in answers {
                answer.check(&self.journal, pod.number, &expected);
            }
            if pod.serves() {
                return;
            }
        }
    }

    /// Returns true if the previous process on the volume of `pod` has had writes confirmed as a
    /// member, and can't have left or been removed.
    fn has_complete_volume(&self, pod: &Pod) -> bool {
        let is_earlier = |it: &Pod| it.name == pod.name && it.number < pod.number;
        self.pods_where(is_earlier).last().is_some_and(|previous| {
            let volumes = previous.volume.as_ref().zip(pod.volume.as_ref());
            let confirmed = self.history.confirmed.borrow();
            volumes.is_some_and(|(a, b)| Rc::ptr_eq(a, b))
                && previous.is_named()
                && confirmed
                    .get(&previous.number)
                    .is_some_and(|it| it.len() > 1)
                && self.doubt_about_writes().is_none()
        })
    }

    /// Counts a visit of `user`, whose earlier ones may have expired.
    fn count_visit(&self, pod: &Pod, store: &Store, user: u64) -> Result<(), StoreError> {
        let counted = store.update_with_ttl(&VISITS.key(user), SESSION_TTL, |it| it.add(1));
        let is_refused = counted == Err(StoreError::ExpiryUnconfirmed);
        let excuse = self.obstacle_to_majority(self.now().saturating_sub(MAX_HORIZON_WAIT));
        (self.journal).expect_unless(excuse, !is_refused, UNCONFIRMED, pod.number);
        if is_refused { Ok(()) } else { counted }
    }

    /// Counts a write of `pod`, and returns their number.
    fn write(&self, pod: &Pod, store: &Store) -> Result<i128, StoreError> {
        store.update(&WRITES.key(pod.number as u64), |it| it.add(1))?;
        pod.writes.replace(pod.own_events());
        let mut accepted = self.history.accepted.borrow_mut();
        let count = accepted.entry(pod.number).or_default();
        *count += 1;
        Ok(*count)
    }

    async fn handle_request(&self, pod: &Pod, store: &Store) {
        let (began, user) = (self.now(), self.rng.borrow_mut().below(20) as u64);
        let written = (store.update_with_ttl(&SESSIONS.key(user), SESSION_TTL, |it| it.set(&user)))
            .and(self.count_visit(pod, store, user))
            .and(self.write(pod, store));
        let count = written.expect("a pod that has served accepts writes");
        let confirmed = store.confirmed(Consistency::majority()).await;
        self.check_call(pod, began, confirmed.as_ref().err());
        if confirmed.is_ok() {
            let mut all = self.history.confirmed.borrow_mut();
            (all.entry(pod.number).or_default()).push((count, began..=self.now()));
        }
        self.read(pod, store).await;
        self.run_job(pod, store).await;
    }

    fn check_call(&self, pod: &Pod, began: Duration, error: Option<impl std::fmt::Debug>) {
        self.journal.trace((pod.number, error.is_some()));
        let excuse = self.obstacle_to_majority(began);
        (self.journal).expect_unless(
            excuse,
            error.is_none(),
            MAJORITY_FAILED,
            (pod.number, error),
        );
    }

    /// Does a majority read, and checks it against the writes that were confirmed before it.
    pub(super) async fn read(&self, pod: &Pod, store: &Store) {
        let began = self.now();
        let refreshed = store.refreshed(Consistency::majority()).await;
        self.check_call(pod, began, refreshed.as_ref().err());
        if refreshed.is_err() {
            return;
        }
        for (writer, confirmed) in self.history.confirmed.borrow_mut().iter_mut() {
            let found = writes_of(store, *writer);
            let due = &confirmed[..confirmed.partition_point(|(_, it)| *it.end() < began)];
            let missed = due.iter().find(|(count, _)| *count > found);
            let Some((count, during)) = missed.or(due.last()) else {
                continue;
            };
            let excuse = self.risk_to_confirmed(during);
            let example = (pod.number, writer, count, during);
            (self.journal).expect_unless(excuse, missed.is_none(), READ_MISSED, example);
        }
    }

    /// Tries to run the job that is due now.
    async fn run_job(&self, pod: &Pod, store: &Store) {
        let began = self.now();
        let job = began.as_secs() / JOB_INTERVAL_SECS;
        let jobs = store.budgets(&JOBS).expect("the store is running");
        match jobs.spend(&job.to_string(), 1).await {
            Ok(_) => {
                let earlier = (self.history.jobs.borrow_mut()).insert(job, began..=self.now());
                let excuse = earlier.as_ref().and_then(|it| self.risk_to_confirmed(it));
                (self.journal).expect_unless(excuse, earlier.is_none(), JOB_RAN_TWICE, job);
            }
            Err(SpendError::Spent { .. }) => self.check_call(pod, began, None::<()>),
            Err(SpendError::Uncounted) if self.doubt_about_writes().is_some() => {
                self.journal.count("jobs refused after a possible loss", 1);
            }
            Err(error) => self.check_call(pod, began, Some(error)),
        }
    }

    /// Campaigns on `pod` and leads, until its store stops.
    pub(super) async fn campaign(&self, pod: &Pod) {
        let store = pod.store().expect("the pod has joined");
        while let Ok(guard) = ROLE.campaign(store).await {
            self.journal.log(format!("{} leads", pod.number));
            loop {
                let (began, earlier) = (self.now(), self.history.token.borrow().clone());
                if guard.confirm().await.is_err() {
                    break;
                }
                self.record_leader(guard.token(), began, earlier);
                if timeout(CONFIRM_INTERVAL, guard.lost()).await.is_ok() {
                    break;
                }
            }
        }
    }

    /// Records a confirmation of `token` that `began` after that of the `earlier` one.
    fn record_leader(
        &self,
        token: FencingToken,
        began: Duration,
        earlier: Option<(FencingToken, Period)>,
    ) {
        if let Some((earlier, during)) = earlier {
            let excuse = self.risk_to_confirmed(&during);
            (self.journal).expect_unless(excuse, token >= earlier, TOKEN_FELL, (token, earlier));
        }
        self.history
            .token
            .replace(Some((token, began..=self.now())));
        self.history.led_at.set(Some(self.now()));
    }

    pub(super) fn check_leader(&self) {
        let Some(led_at) = self.history.led_at.get() else {
            return;
        };
        let since = self.now().saturating_sub(MAX_LEADER_GAP);
        let excuse = self.obstacle_to_leader(since);
        let example = format_args!("last confirmed at {led_at:?}");
        (self.journal).expect_unless(excuse, led_at >= since, NO_LEADER, example);
    }

    /// Checks that `pod`, which lacks the data, has created no event.
    pub(super) fn check_loading(&self, pod: &Pod) {
        if !pod.has_served.get() {
            let excuse = self.loss_of_all_data(self.history.ballast_at.get());
            let is_clean = pod.own_events().is_empty();
            (self.journal).expect_unless(excuse, is_clean, WROTE_WHILE_LOADING, pod.number);
        }
    }
}
