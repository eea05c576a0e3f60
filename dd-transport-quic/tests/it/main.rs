//! Integration tests with real endpoints on one machine. Tests wait for events where they can, with
//! a timeout that only a broken build reaches.
#![expect(
    clippy::unwrap_used,
    reason = "a panic in a test helper fails the calling test"
)]

mod close;
mod connections;
mod dates;
mod enrolment;
mod flow;
mod group;
mod hostile;
mod late_replies;
mod links;
mod migration;
mod node;
mod pairs;
mod public_paths;
mod redials;
mod rogue;
mod secrets;
mod seeds;
mod suite;
mod transfers;
mod trust;
