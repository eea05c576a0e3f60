//! Tests of the Redis-compatible server, over real sockets.
#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail the test that called them"
)]

mod atomicity;
mod beside;
mod client;
mod clients;
mod cluster;
mod concurrent;
mod dumped;
mod hostile;
mod memory;
mod pair;
mod replies;
mod scripts;
mod served;
mod settings;
mod stream_delivery;
mod streams;
mod talks;
mod throttle;
mod waiting;
