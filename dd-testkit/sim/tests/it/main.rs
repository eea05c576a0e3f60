//! Runs the simulators on fixed seeds and histories, and tests the oracle.
#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail the test that called them"
)]

mod costs;
mod exhaust;
mod expiry;
mod healthy_nodes;
mod horizon;
mod machines;
mod oracle;
mod readers;
mod simulator;
