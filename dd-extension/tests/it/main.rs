//! Integration tests of the store's public API, using real replicas that communicate.
//!
//! Tests on the in-memory network use tokio's paused clock, which jumps to the next timer when all
//! tasks are idle, so their waits take no real time. Tests over QUIC wait for events.
#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail the test that called them"
)]

mod backpressure;
mod barriers;
mod batches;
mod bootstrap;
mod broken_links;
mod budgets;
mod closures;
mod cluster;
#[cfg(target_os = "linux")]
mod default_memory_limit;
mod disk;
mod documents_recipe;
mod documents_reset;
mod embedding;
mod error;
mod executors;
mod expiry;
mod extended_keys;
mod handles;
mod history;
mod history_limits;
mod hostile;
mod hung_disk;
mod joining;
mod json_errors;
mod keys;
mod large_transfers;
#[cfg(target_os = "linux")]
mod lease_fairness;
mod leaving;
mod leaving_on_stop;
mod lifecycle;
mod link_group;
mod link_handshakes;
mod link_limits;
mod links;
mod loading;
mod log_filters;
mod login_recipe;
mod majorities;
mod member_notes;
mod members;
mod memory;
mod memory_ceiling;
mod memory_pressure;
mod model_changes;
mod movable_lists;
mod moving_to_from_env;
mod node;
mod not_ready;
mod own_transports;
mod owned;
mod payloads;
mod periodic_leader;
mod presence;
mod problems;
mod public_paths;
mod quic;
mod readers;
mod realistic_cluster;
mod recounts;
mod regions;
mod repair;
mod run_until;
mod sales;
mod scheduled_job;
mod scripted;
mod seeds;
mod set_aside;
mod stale_disks;
mod starting;
mod status;
mod stopping;
mod stranded_writes;
mod streams;
mod subscriptions;
mod synchronous;
mod test_cluster;
mod traits;
mod transactions;
mod type_conflicts;
mod type_mismatches;
mod unjoined;
mod updates;
mod variables;
mod warnings;
mod web;
mod wrappers;
