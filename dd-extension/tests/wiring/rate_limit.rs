//! What the rate-limit layer reports to clients, with and without its local count.

use std::convert::Infallible;
use std::future::ready;

use axum::http::{Request, Response};
use dd_extension::tower::{RateLimitLayer, WithoutMajority};
use dd_extension::{Budgets, Store, StoreConfig};
use futures::future::join_all;
use tokio::time::sleep;
use tower::{Layer, ServiceExt, service_fn};

use crate::machine::{SECOND, simulate};
use crate::node::{Node, id};

const ALL: [&str; 3] = ["a", "b", "c"];

fn per_minute(store: &Store, limit: u64) -> RateLimitLayer {
    let calls = Budgets::every(60 * SECOND, limit, "calls/");
    RateLimitLayer::new(store, calls, WithoutMajority::Refuse, |_| "ann".to_owned()).unwrap()
}

/// Sends a request to a handler that returns `response`. Returns the status and the quota.
async fn request_with(layer: &RateLimitLayer, response: Response<()>) -> String {
    let handler = service_fn(move |_| ready(Ok::<_, Infallible>(response.clone())));
    let Ok(response) = layer.layer(handler).oneshot(Request::new(())).await;
    let header = |name| response.headers()[name].to_str().unwrap();
    let (left, limit) = (header("x-ratelimit-remaining"), header("x-ratelimit-limit"));
    format!("{} {left}/{limit}", response.status().as_u16())
}

async fn request(layer: &RateLimitLayer) -> String {
    request_with(layer, Response::new(())).await
}

#[test]
fn an_inner_quota_is_only_replaced_by_one_with_fewer_requests_left() {
    simulate(async |_| {
        let node = Node::alone().await;
        let layer = per_minute(&node.store, 3);
        for expected in ["200 1/9", "200 1/9", "200 0/3"] {
            let inner = Response::builder()
                .header("x-ratelimit-remaining", 1)
                .header("x-ratelimit-limit", 9);
            assert_eq!(
                request_with(&layer, inner.body(()).unwrap()).await,
                expected
            );
        }
    });
}

#[test]
fn a_local_count_starts_again_in_each_window() {
    simulate(async |machine| {
        let [a, _b, _c] = machine.listed(ALL, StoreConfig::default()).await;
        let layer = per_minute(&a.store, 2).count_locally_after(SECOND / 4);
        machine.network.cut(&id("a"), &id("b"));
        machine.network.cut(&id("a"), &id("c"));
        for _ in 0..2 {
            for expected in ["200 1/2", "200 0/2", "429 0/2"] {
                assert_eq!(request(&layer).await, expected);
            }
            sleep(60 * SECOND).await;
        }
    });
}

#[test]
fn a_local_refusal_does_not_forfeit_the_leases_of_other_nodes() {
    simulate(async |machine| {
        let [a, b, _c] = machine.listed(ALL, StoreConfig::default()).await;
        let on_b = per_minute(&b.store, 100);
        for _ in 0..10 {
            request(&on_b).await;
        }
        // Use up everything but the spare units that `b` has leased.
        let layer = per_minute(&a.store, 100).count_locally_after(SECOND / 4);
        let mut served = 11;
        while request(&layer).await != "200 0/100" {
            served += 1;
            assert!(served < 100, "`b` has no spare units");
        }
        machine.network.cut(&id("a"), &id("b"));
        machine.network.cut(&id("a"), &id("c"));
        assert_eq!(request(&layer).await, "429 0/100");
        machine.network.heal(&id("a"), &id("b"));
        machine.network.heal(&id("a"), &id("c"));
        sleep(10 * SECOND).await;
        for _ in served..100 {
            assert!(request(&layer).await.starts_with("200"));
        }
        assert_eq!(request(&layer).await, "429 0/100");
    });
}

#[test]
fn requests_that_time_out_together_do_not_exceed_the_local_limit() {
    simulate(async |machine| {
        let [a, _b, _c] = machine.listed(ALL, StoreConfig::default()).await;
        let layer = per_minute(&a.store, 2).count_locally_after(SECOND / 4);
        machine.network.cut(&id("a"), &id("b"));
        machine.network.cut(&id("a"), &id("c"));
        let mut responses = join_all([&layer; 3].map(request)).await;
        responses.sort();
        assert_eq!(responses, ["200 0/2", "200 1/2", "429 0/2"]);
    });
}

/// Returns a layer on which the client "ann" has the limit `plan`, or else one of 1.
fn with_plan(store: &Store, plan: Option<u64>) -> RateLimitLayer {
    per_minute(store, 1).limit_from(move |_| plan)
}

#[test]
fn a_limit_from_the_request_holds_across_nodes_and_can_change() {
    simulate(async |machine| {
        let nodes = machine.listed(ALL, StoreConfig::default()).await;
        // Sends requests to all nodes in turn, and returns how many were served.
        let served = async |plan: Option<u64>| {
            let mut served = 0;
            for node in nodes.iter().cycle().take(150) {
                let response = request(&with_plan(&node.store, plan)).await;
                assert!(response.ends_with(&format!("/{}", plan.unwrap_or(1))));
                served += usize::from(response.starts_with("200"));
            }
            served
        };
        assert_eq!(served(None).await, 1);
        assert_eq!(served(Some(40)).await, 39);
        assert_eq!(served(Some(100)).await, 60);
        assert_eq!(served(Some(10)).await, 0);
        sleep(60 * SECOND).await;
        assert_eq!(served(Some(0)).await, 0);
        assert_eq!(served(Some(10)).await, 10);
    });
}

#[test]
fn a_local_count_follows_the_limit_from_the_request() {
    simulate(async |machine| {
        let [a, _b, _c] = machine.listed(ALL, StoreConfig::default()).await;
        let layer = with_plan(&a.store, Some(2)).count_locally_after(SECOND / 4);
        machine.network.cut(&id("a"), &id("b"));
        machine.network.cut(&id("a"), &id("c"));
        for expected in ["200 1/2", "200 0/2", "429 0/2"] {
            assert_eq!(request(&layer).await, expected);
        }
        let upgraded = layer.clone().limit_from(|_| Some(3));
        assert_eq!(request(&upgraded).await, "200 0/3");
        assert_eq!(request(&layer.limit_from(|_| None)).await, "429 0/1");
    });
}
