//! `cargo xtask experiment`: measurements, reported as tables, JSON and CSV.

mod bootstrap;
mod budget;
mod chitchat;
mod disk;
mod feeds;
mod fleet;
mod hosts;
mod idle;
mod large;
mod latency;
mod majority;
mod memory;
mod original;
mod partition;
mod pekko;
mod primary;
mod redis_cache;
mod redis_client;
mod redis_server;
mod redis_setup;
mod report;
mod scale;
mod small_writes;
#[cfg(unix)]
mod stalls;
mod threads;
mod throttle;
mod times;
mod traffic;
#[cfg(target_os = "linux")]
mod transfers;

use anyhow::Result;
use clap::{Args, Subcommand};

use report::Output;

/// Run a performance experiment. Most run all nodes in this process, over QUIC on loopback
#[derive(Debug, Args)]
pub(crate) struct Experiment {
    #[command(flatten)]
    output: Output,
    #[command(subcommand)]
    which: Which,
}

#[derive(Debug, Subcommand)]
enum Which {
    /// Measure the traffic between converged nodes, while idle and for one changed key
    Idle(idle::Idle),
    Chitchat(chitchat::Chitchat),
    Pekko(pekko::Pekko),
    /// Write 10,000 sets of 10 elements on one of three nodes: time to converge, and latency of a
    /// later change
    Original(original::Original),
    Memory(memory::Memory),
    /// Measure majority writes on three nodes, compared with the bare transport's round trip
    Majority(majority::Majority),
    Primary(primary::Primary),
    Feeds(feeds::Feeds),
    Fleet(fleet::Fleet),
    #[command(hide = true)]
    FleetPod(fleet::Pod),
    Hosts(hosts::Hosts),
    /// Measure the latency from a write on one of three nodes to subscribers on the others
    Latency(latency::Latency),
    /// Measure the initial sync of an empty node that joins two populated ones
    Bootstrap(bootstrap::Bootstrap),
    Large(large::Large),
    /// Measure the traffic and time for two replicas with many keys to converge after a partition
    Partition(partition::Partition),
    Disk(disk::Disk),
    Budget(budget::Budget),
    Throttle(throttle::Throttle),
    Scale(scale::Scale),
    #[cfg(unix)]
    Stalls(stalls::Stalls),
    #[cfg(target_os = "linux")]
    Transfers(transfers::Transfers),
}

impl Experiment {
    pub(crate) fn run(&self) -> Result<()> {
        let output = &self.output;
        let (name, report) = match &self.which {
            Which::Idle(idle) => ("idle", idle.run(output)),
            Which::Chitchat(chitchat) => ("chitchat", chitchat.run(output)),
            Which::Pekko(pekko) => ("pekko", pekko.run(output)),
            Which::Original(original) => ("original", original.run(output)),
            Which::Memory(memory) => ("memory", memory.run(output)),
            Which::Majority(majority) => ("majority", majority.run(output)),
            Which::Primary(primary) => ("primary", primary.run(output)),
            Which::Feeds(feeds) => ("feeds", feeds.run(output)),
            Which::Fleet(fleet) => ("fleet", fleet.run(output)),
            Which::FleetPod(pod) => return pod.run(),
            Which::Hosts(hosts) => ("hosts", hosts.run(output)),
            Which::Latency(latency) => ("latency", latency.run(output)),
            Which::Bootstrap(bootstrap) => ("bootstrap", bootstrap.run(output)),
            Which::Large(large) => ("large", large.run(output)),
            Which::Partition(partition) => ("partition", partition.run(output)),
            Which::Disk(disk) => ("disk", disk.run(output)),
            Which::Budget(budget) => ("budget", budget.run(output)),
            Which::Throttle(throttle) => ("throttle", throttle.run(output)),
            Which::Scale(scale) => ("scale", scale.run(output)),
            #[cfg(unix)]
            Which::Stalls(stalls) => ("stalls", stalls.run(output)),
            #[cfg(target_os = "linux")]
            Which::Transfers(transfers) => ("transfers", transfers.run(output)),
        };
        report?.finish(name)
    }
}

/// Compare `dd-node` with Redis: CPU time per call, throughput and memory
#[derive(Debug, Args)]
pub(crate) struct RedisBench {
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    comparison: redis_server::RedisServer,
}

impl RedisBench {
    pub(crate) fn run(&self) -> Result<()> {
        self.comparison.run(&self.output)
    }
}

/// Runs an async experiment on a new multi-threaded runtime.
fn block_on<T>(task: impl Future<Output = Result<T>>) -> Result<T> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.enable_all().build()?.block_on(task)
}
