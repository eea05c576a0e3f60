//! Through the tower layer: all nodes together serve a client's limit in each window, and no more.
//! A layer that may count locally never stalls, and serves the limit at most once per process.
//! A strict limit of one runs a job at most once per window, and reports when it is closed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::time::Duration;

use dd_store::types::ReplicaId;
use dd_store::{Budgets, ProblemKind, SpendError, Store};
use dd_tower::{RateLimitLayer, WithoutMajority};
use http::{Request, Response, StatusCode};
use tokio::time::sleep;
use tower::{Layer, ServiceExt, service_fn};

use super::Workload;
use super::web_sessions::{PerProcess, power_loss};
use crate::client::{Client, Interrupted, Step};
use crate::health::CLAIM_STEP_TIME;

/// Divides a minute, so the first window starts with the run.
const WINDOW: Duration = Duration::from_secs(10);
/// Requests per window. The clients send more than twice as many.
const LIMIT: u64 = 25;
/// The limit of the layer that may count locally. Each node alone gets more requests than this.
const LOCAL_LIMIT: u64 = 8;
/// The time after which that layer counts locally.
const MAX_WAIT: Duration = Duration::from_millis(250);
/// The resolution of tokio's timers.
const TICK: Duration = Duration::from_millis(1);
/// How far a corrected clock may be off.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(500);

const UNAVAILABLE: &str = "responded with 503 next to a majority";
const CLOSED: &str = "responded with 503 instead of failing open";
const TOO_MANY: &str = "served too many requests in one window";
const INEXACT: &str = "did not serve exactly the limit after the faults";
const WRONG_RETRY: &str = "Retry-After is beyond the window";
const WRONG_REMAINING: &str = "reported a wrong remaining quota after the faults";
const STALLED: &str = "a request waited beyond its bound";
const NOT_COUNTED: &str = "responded with 503 instead of counting locally";
const TOO_MANY_LOCALLY: &str = "one process served too many requests in one window";
const REFUSED_EARLY: &str = "refused a client that was far from its limit";
const JOB_REPEATED: &str = "a job ran twice in one window";
const CLOSED_SILENTLY: &str = "a job was refused without a reported problem";

#[derive(Default)]
pub(super) struct RateLimit {
    /// The node and the time of each counted request.
    served: RefCell<Vec<(usize, RangeInclusive<Duration>)>>,
    /// The windows in which the job has run.
    job_windows: RefCell<BTreeSet<u64>>,
    local_layers: PerProcess<RateLimitLayer>,
    /// The number of requests that those layers have served, by process and window.
    served_locally: RefCell<BTreeMap<(ReplicaId, u64), u64>>,
    /// The node and the time of each request to them. It has no end until it is answered.
    local_requests: RefCell<Vec<(usize, RangeInclusive<Duration>)>>,
}

fn window_at(time: Duration) -> u64 {
    time.as_secs() / WINDOW.as_secs()
}

/// Returns the window of a request, unless it was so close to a boundary that it may be in either.
fn window_of(during: &RangeInclusive<Duration>) -> Option<u64> {
    let window = window_at(during.start().saturating_sub(CLOCK_TOLERANCE));
    (window == window_at(*during.end() + CLOCK_TOLERANCE)).then_some(window)
}

fn header(response: &Response<()>, name: &str) -> Option<u64> {
    response.headers().get(name)?.to_str().ok()?.parse().ok()
}

async fn send(layer: &RateLimitLayer) -> Response<()> {
    let handler = service_fn(async |_| Ok::<_, Infallible>(Response::new(())));
    let Ok(response) = layer.layer(handler).oneshot(Request::new(())).await;
    response
}

async fn request(client: &Client, user: &str, policy: WithoutMajority) -> Step<Response<()>> {
    let user = user.to_owned();
    let send = async |store: &Store| {
        let calls = Budgets::every(WINDOW, LIMIT, "calls/");
        let layer = RateLimitLayer::new(store, calls, policy, move |_| user.clone());
        // Creating the layer only fails once the store has stopped.
        Some(send(&layer.ok()?).await)
    };
    client
        .with_store(send)
        .await?
        .ok_or(Interrupted::Disconnected)
}

impl RateLimit {
    /// Sends a request through the layer that may count locally, and checks the response.
    async fn request_with_bound(&self, client: &Client, store: &Store) {
        let calls = Budgets::every(WINDOW, LOCAL_LIMIT, "calls/");
        let key = |_: &_| "cid".to_owned();
        let Ok(layer) = RateLimitLayer::new(store, calls, WithoutMajority::Allow, key) else {
            return;
        };
        let open = || layer.count_locally_after(MAX_WAIT);
        let (process, layer) = (
            store.replica_id(),
            self.local_layers.of(client, store, open),
        );
        let (world, index) = (client.world(), self.local_requests.borrow().len());
        let start = world.now();
        self.local_requests
            .borrow_mut()
            .push((client.node, start..=Duration::MAX));
        let status = send(&layer).await.status();
        let during = start..=world.now();
        self.local_requests.borrow_mut()[index].1 = during.clone();

        let is_prompt = world.now() <= start + MAX_WAIT + TICK;
        let excuse = world.disturbance(client.node, start);
        client.expect_unless(excuse, is_prompt, STALLED, &during);
        client.expect(
            status != StatusCode::SERVICE_UNAVAILABLE,
            NOT_COUNTED,
            &during,
        );
        let Some(window) = window_of(&during) else {
            return;
        };
        let excuse = world.wrong_clock(client.node, &during);
        if status == StatusCode::OK {
            let mut served = self.served_locally.borrow_mut();
            let count = served.entry((process, window)).or_default();
            client.expect_unless(excuse, *count < LOCAL_LIMIT, TOO_MANY_LOCALLY, &during);
            *count += u64::from(excuse.is_none());
        } else {
            // Each request may have taken a spare unit as well. One on a node with a wrong clock
            // may have counted in any window.
            let began = (WINDOW * window as u32).saturating_sub(CLOCK_TOLERANCE);
            let requests = self.local_requests.borrow();
            let sent = requests
                .iter()
                .filter(|(node, of)| *of.end() >= began || world.wrong_clock(*node, of).is_some())
                .count() as u64;
            client.expect_unless(
                excuse,
                sent > LOCAL_LIMIT / 2,
                REFUSED_EARLY,
                (sent, &during),
            );
        }
    }

    async fn schedule_job(&self, client: &Client, store: &Store) {
        let Ok(jobs) = store.budgets(&Budgets::every(WINDOW, 1, "jobs/")) else {
            return;
        };
        let world = client.world();
        let start = world.now();
        let result = jobs.spend("report", 1).await;
        let during = start..=world.now();
        let Some(window) = window_of(&during) else {
            return;
        };
        let excuse = world.wrong_clock(client.node, &during);
        if result.is_ok() {
            let mut windows = self.job_windows.borrow_mut();
            client.expect_unless(excuse, !windows.contains(&window), JOB_REPEATED, &during);
            windows.extend(excuse.is_none().then_some(window));
        }
        let is_explained = result != Err(SpendError::Uncounted)
            || store
                .problems()
                .iter()
                .flatten()
                .any(|it| it.kind == ProblemKind::BudgetClosed);
        let excuse = excuse.or(world.disturbance(client.node, start));
        client.expect_unless(excuse, is_explained, CLOSED_SILENTLY, &during);
    }

    fn check_windows(&self, client: &Client) {
        let mut counts = BTreeMap::<u64, u64>::new();
        for (node, during) in &*self.served.borrow() {
            if let Some(window) = window_of(during) {
                let excuse =
                    power_loss(client, during).or(client.world().wrong_clock(*node, during));
                let count = counts.entry(window).or_default();
                client.expect_unless(excuse, *count < LIMIT, TOO_MANY, (node, during));
                *count += u64::from(excuse.is_none());
            }
        }
    }
}

impl Workload for RateLimit {
    type Session = ();

    const CHECKS: &[&str] = &[
        UNAVAILABLE,
        CLOSED,
        TOO_MANY,
        INEXACT,
        WRONG_RETRY,
        WRONG_REMAINING,
        STALLED,
        NOT_COUNTED,
        TOO_MANY_LOCALLY,
        REFUSED_EARLY,
        JOB_REPEATED,
        CLOSED_SILENTLY,
    ];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        client
            .with_store(async |store| self.request_with_bound(client, store).await)
            .await?;
        let start = client.world().now();
        if client.rng.chance(20) {
            let status = request(client, "bob", WithoutMajority::Allow)
                .await?
                .status();
            client.expect(status != StatusCode::SERVICE_UNAVAILABLE, CLOSED, start);
            return client
                .with_store(async |store| self.schedule_job(client, store).await)
                .await;
        }
        let response = request(client, "ann", WithoutMajority::Refuse).await?;
        let world = client.world();
        let during = start..=world.now();
        let excuse = world.lack_of_voters_within(CLAIM_STEP_TIME, client.node, start);
        let is_counted = response.status() != StatusCode::SERVICE_UNAVAILABLE;
        client.expect_unless(excuse, is_counted, UNAVAILABLE, &during);
        if response.status() == StatusCode::OK {
            self.served.borrow_mut().push((client.node, during));
        } else {
            let seconds = header(&response, "retry-after");
            let is_right = seconds.is_some_and(|it| (1..=WINDOW.as_secs()).contains(&it));
            let excuse = world.wrong_clock(client.node, &during);
            client.expect_unless(excuse, is_right, WRONG_RETRY, seconds);
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        if client.node != 0 {
            return Ok(());
        }
        self.check_windows(client);
        let now = client.world().now();
        sleep(WINDOW * (window_at(now) as u32 + 1) + CLOCK_TOLERANCE - now).await;
        for served in 0..=LIMIT {
            let response = request(client, "ann", WithoutMajority::Refuse).await?;
            let status = response.status();
            let expected = if served < LIMIT { 200 } else { 429 };
            client.expect(status == expected, INEXACT, (served, status));
            let remaining = header(&response, "x-ratelimit-remaining");
            let is_right = remaining == Some(LIMIT.saturating_sub(served + 1));
            client.expect(is_right, WRONG_REMAINING, (served, remaining));
        }
        Ok(())
    }
}
