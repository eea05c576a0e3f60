//! Tests of the Redis-compatible server, over real sockets.
#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail the test that called them"
)]

mod atomicity;
mod auth_and_tls;
mod bad_input;
mod blocking;
mod client;
mod client_memory;
mod clients;
mod cluster;
mod compatibility;
mod concurrent;
mod conversations;
mod databases;
mod differential;
mod dump_restore;
mod fields;
mod float_increments;
mod growth;
mod horizon;
mod indexes;
mod interrupted_sync;
mod long_keys;
mod memory;
mod memory_pressure;
mod message_relay;
mod monitor;
mod moving_scans;
mod pair;
mod random_picks;
mod removal_order;
mod replies;
mod rewrite;
mod scripts;
mod served;
mod simulated;
mod sketches;
mod slow_script;
mod small_scans;
mod snapshots;
mod stream_delivery;
mod stream_progress;
mod stream_restarts;
mod stream_upgrade;
mod streams;
mod throttle;
mod tracking;
mod unread_replies;
mod users;
mod valkey;
