//! Whole nodes, each with a membership service, a replica and a disk, as they join, return and are
//! removed.
//!
//! Node names are single letters, which are also their addresses, and a string such as `"abc"` lists
//! several nodes.
#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail the test that called them"
)]

mod bootstrap;
mod cluster;
mod leaving;
mod loading;
mod process;
mod removal;
mod returning;

use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

fn each(names: &str) -> impl Iterator<Item = &str> + Clone {
    (0..names.len()).map(|at| &names[at..=at])
}
