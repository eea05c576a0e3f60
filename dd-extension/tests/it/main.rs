//! The store as a service sees it: a handle on real replicas that talk to each other.
//!
//! Tests over the in-memory network run on a clock that stands still and jumps to the next timer
//! when nobody has anything to do, so their waits cost nothing; those over QUIC wait for events.
#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail the test that called them"
)]

mod barriers;
mod budgets;
mod closures;
mod cluster;
mod disk;
mod executors;
mod expiry;
mod history;
mod history_limits;
mod hostile;
mod joining;
mod keys;
mod lifecycle;
mod majorities;
mod members;
mod memory;
mod node;
mod owned;
mod problems;
mod quic;
mod readers;
mod regions;
mod repair;
mod scripted;
mod set_aside;
mod stale_disks;
mod status;
mod streams;
mod subscriptions;
mod transactions;
mod updates;
