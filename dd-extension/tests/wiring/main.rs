//! Checks that settings, public methods and the steps of the store's driver have an effect.
//!
//! Policies and rules have their own tests. The tests here fail if the code that applies one is
//! removed, so each uses a value other than the default and observes the result from outside.
#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail the test that called them"
)]

mod debug_output;
mod driver;
mod forwarding;
mod machine;
mod memory;
mod methods;
#[path = "../it/node.rs"]
#[expect(dead_code, reason = "shared with another suite")]
mod node;
mod primary;
mod rate_limit;
mod reads;
mod repair;
mod role_contract;
mod role_tasks;
mod roles;
mod servers;
mod settings;
mod strays;
mod tap;
mod tracking;
mod values;
mod wakeups;
#[path = "../it/warnings.rs"]
mod warnings;
mod web;
