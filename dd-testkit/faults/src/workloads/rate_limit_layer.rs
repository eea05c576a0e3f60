//! Through the tower layer: all nodes together serve a client's limit in each window, and no more.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::time::Duration;

use dd_store::{Budgets, Store};
use dd_tower::{RateLimitLayer, WithoutMajority};
use http::header::RETRY_AFTER;
use http::{Request, Response, StatusCode};
use tokio::time::sleep;
use tower::{Layer, ServiceExt, service_fn};

use super::Workload;
use super::web_sessions::power_loss;
use crate::client::{Client, Interrupted, Step};
use crate::health::CLAIM_STEP_TIME;

/// Divides a minute, so the first window starts with the run.
const WINDOW: Duration = Duration::from_secs(10);
/// Requests per window. The clients send more than twice as many.
const LIMIT: u64 = 25;
/// How far a corrected clock may be off.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(500);

const UNAVAILABLE: &str = "responded with 503 next to a majority";
const CLOSED: &str = "responded with 503 instead of failing open";
const TOO_MANY: &str = "served too many requests in one window";
const INEXACT: &str = "did not serve exactly the limit after the faults";
const WRONG_RETRY: &str = "Retry-After is beyond the window";

#[derive(Default)]
pub(super) struct RateLimit {
    /// The node and the time of each counted request.
    served: RefCell<Vec<(usize, RangeInclusive<Duration>)>>,
}

fn window_at(time: Duration) -> u64 {
    time.as_secs() / WINDOW.as_secs()
}

async fn request(client: &Client, user: &str, policy: WithoutMajority) -> Step<Response<()>> {
    let user = user.to_owned();
    let send = async |store: &Store| {
        let calls = Budgets::every(WINDOW, LIMIT, "calls/");
        let layer = RateLimitLayer::new(store, calls, policy, move |_| user.clone());
        let handler = service_fn(async |_| Ok::<_, Infallible>(Response::new(())));
        // Creating the layer only fails once the store has stopped.
        let Ok(response) = layer.ok()?.layer(handler).oneshot(Request::new(())).await;
        Some(response)
    };
    client
        .with_store(send)
        .await?
        .ok_or(Interrupted::Disconnected)
}

impl RateLimit {
    fn check_windows(&self, client: &Client) {
        let mut counts = BTreeMap::<u64, u64>::new();
        for (node, during) in &*self.served.borrow() {
            // A request near the end of a window may count towards the next one.
            let window = window_at(during.start().saturating_sub(CLOCK_TOLERANCE));
            if window == window_at(*during.end() + CLOCK_TOLERANCE) {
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

    const CHECKS: &[&str] = &[UNAVAILABLE, CLOSED, TOO_MANY, INEXACT, WRONG_RETRY];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let start = client.world().now();
        if client.rng.chance(20) {
            let status = request(client, "bob", WithoutMajority::Allow)
                .await?
                .status();
            client.expect(status != StatusCode::SERVICE_UNAVAILABLE, CLOSED, start);
            return Ok(());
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
            let header = response.headers().get(RETRY_AFTER);
            let seconds = header.and_then(|value| value.to_str().ok()?.parse().ok());
            let is_right = seconds.is_some_and(|it| (1..=WINDOW.as_secs()).contains(&it));
            let excuse = world.wrong_clock(client.node, &during);
            client.expect_unless(excuse, is_right, WRONG_RETRY, header);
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
            let status = request(client, "ann", WithoutMajority::Refuse)
                .await?
                .status();
            let expected = if served < LIMIT { 200 } else { 429 };
            client.expect(status == expected, INEXACT, (served, status));
        }
        Ok(())
    }
}
