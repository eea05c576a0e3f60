//! Workloads for experiments.

mod bottleneck;
pub mod costs;
pub(crate) mod distant;
pub mod fleet;
pub mod partition;
pub mod readers;
pub mod regions;
pub mod sites;
pub mod wide;

use dd_gossip::Config;
use dd_testkit::net::node;

/// Returns the configuration of replica `at` in a cluster of `count` members.
fn config(at: usize, count: usize) -> Result<Config, String> {
    let name = |at: usize| node(&format!("n{at:03}"));
    let cluster = "experiment".parse().map_err(|error| format!("{error}"))?;
    Ok(Config {
        peers: (0..count).map(name).collect(),
        ..Config::new(cluster, name(at), name(at).incarnation(1, 0), at as u64 + 1)
    })
}
