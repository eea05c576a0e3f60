//! The command-line options that configure a node.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use clap::builder::ArgPredicate;
use dd_store::Region;

use super::address::{TcpAddress, parse_listen_address};
use super::identity::IdentityArgs;
use super::redis::RedisArgs;
use crate::process::memory::parse_limit;

/// Where a node must have stored a write before acknowledging it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Acknowledge {
    Memory,
    Disk,
}

/// The options of a running node.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// UDP address to listen on for cluster traffic; port 0 picks a free port
    #[arg(long, default_value = "127.0.0.1:0", value_parser = parse_listen_address)]
    pub(crate) listen: SocketAddr,
    /// Address of a node in the cluster. Can be repeated; only one seed has to respond. The list
    /// may include this node's own address
    #[arg(
        long = "seed",
        value_name = "HOST:PORT",
        value_delimiter = ',',
        conflicts_with = "peers"
    )]
    pub(crate) seeds: Vec<String>,
    /// Number of nodes in the cluster; use the same value on all nodes. The same command line then
    /// works for every start: the node joins the cluster, bootstraps it with the others, or
    /// replaces a lost node
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["bootstrap", "peers"])]
    pub(crate) nodes: Option<usize>,
    /// Never bootstrap a cluster: without data, wait for an existing member. Set this on all nodes
    /// once the cluster exists, so that nodes that lose their disks cannot start an empty one
    #[arg(long, requires = "nodes")]
    pub(crate) join_only: bool,
    /// Start a new cluster with this node as its first member
    #[arg(long)]
    pub(crate) bootstrap: bool,
    /// Run as a read replica, which holds the whole store and accepts no writes. Read replicas are
    /// not members, so there can be thousands. Redis clients get a READONLY error when they write
    #[arg(long, conflicts_with_all = ["nodes", "bootstrap", "peers"])]
    pub(crate) reader: bool,
    /// This node's region, such as eu-west, in a multi-region cluster. Each change is sent between
    /// two regions once and then spreads within the region. Set a region on all nodes. Uses the
    /// timeouts of --wan, but pushes changes immediately
    #[arg(long, value_name = "NAME", conflicts_with = "peers")]
    pub(crate) region: Option<Region>,
    /// Address at which other nodes can reach this node, if it differs from --listen
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,
    /// Data directory, one per node. A restarted node then has its data immediately, even if all
    /// nodes were stopped. Without this option, data is kept only in memory
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// How long to retain history, such as 7d or 12h. `dd-node restore-keys --at` and `dd-node
    /// revert` can go back to any time in that period
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, requires = "data")]
    pub(crate) history: Option<Duration>,
    /// Limit on the stored data, such as 4GB or 512MiB. The process needs up to twice as much, so
    /// the default is half of the cgroup limit or of the machine's memory. Every node holds all
    /// data, so when one reaches its limit, all nodes reject writes that grow the store. Deletes
    /// are still accepted
    #[arg(long, value_name = "SIZE", value_parser = parse_limit)]
    pub(crate) max_memory: Option<ByteSize>,
    /// Above 90% of the memory limit, delete keys that start with this prefix and have a TTL,
    /// least used first. Can be repeated. Use the same prefixes on all nodes
    #[arg(long, value_name = "PREFIX")]
    pub(crate) evict: Vec<String>,
    /// Like --evict, for the keys of one Redis database, with or without a TTL: `--cache 1`, or
    /// `--cache 0:views/`. Can be repeated
    #[arg(long, value_name = "DB[:PREFIX]", value_parser = super::eviction::parse_cache)]
    pub(crate) cache: Vec<(u8, String)>,
    /// Unix socket for admin commands such as `dd-node members` and `dd-node status`. Defaults to
    /// dd-node.sock in the --data directory
    #[cfg(unix)]
    #[arg(long, value_name = "PATH")]
    pub(crate) control: Option<PathBuf>,
    /// When to acknowledge a write. With `disk`, `confirm` waits until other nodes have the write
    /// on disk, not just in memory. Use the same value on all nodes
    #[arg(long, value_name = "STORAGE", value_enum, default_value_t = Acknowledge::Memory, requires = "data")]
    pub(crate) acknowledge: Acknowledge,
    /// Another node of a cluster with a static member list, instead of --seed. Repeat for each node
    #[arg(long = "peer", value_name = "NAME=HOST:PORT", value_parser = parse_peer)]
    pub(crate) peers: Vec<(String, String)>,
    /// Tune for high latency, as between regions: push changes every 20 ms, use longer timeouts,
    /// and probe every 3000 ms
    #[arg(long)]
    pub(crate) wan: bool,
    /// Failure detection interval in milliseconds (minimum 10). One other member is probed per
    /// interval, and a failed member is marked down after about six intervals
    #[arg(long, value_name = "MS", default_value_t = 1000, default_value_if("wan", "true", "3000"), default_value_if("region", ArgPredicate::IsPresent, "3000"), value_parser = clap::value_parser!(u64).range(10..=600_000))]
    pub(crate) probe: u64,
    #[command(flatten)]
    pub(crate) identity: IdentityArgs,
    /// UDP address for the enrolment service, which issues certificates to nodes that present a
    /// token from the authority; port 0 picks a free port
    #[arg(long, value_name = "ADDRESS", requires = "authority", value_parser = parse_listen_address)]
    pub(crate) enrolment: Option<SocketAddr>,
    /// File of commands to run before reading standard input. If one fails, the rest still run,
    /// and the node exits with 1 when it stops
    #[arg(long)]
    pub(crate) file: Option<PathBuf>,
    /// TCP address for the status page and the --metrics endpoints. The page shows all keys and
    /// values, so use it for local access only; port 0 picks a free port
    #[arg(long, value_name = "ADDRESS", value_parser = TcpAddress::parse)]
    pub(crate) status: Option<TcpAddress>,
    /// TCP address for Prometheus metrics (/metrics) and health probes (/healthz, /readyz). These
    /// show no keys or values, so they can be exposed to other machines; port 0 picks a free port
    #[arg(long, value_name = "ADDRESS", value_parser = TcpAddress::parse)]
    pub(crate) metrics: Option<TcpAddress>,
    /// TCP address for the change feed, which streams changes to web pages and other programs at
    /// /changes?prefix=cart/&token=…; port 0 picks a free port
    #[arg(long, value_name = "ADDRESS", requires = "changes_token", value_parser = TcpAddress::parse)]
    pub(crate) changes: Option<TcpAddress>,
    /// File containing the access token for --changes (at least 16 bytes). If a second line has
    /// another token, both are valid. Reloaded on SIGHUP and `dd-node renew`
    #[arg(long, value_name = "FILE", requires = "changes")]
    pub(crate) changes_token: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) redis: RedisArgs,
    /// Keep running after standard input ends. A signal or the `quit` command still stops the node
    #[arg(long, conflicts_with = "until_input_ends")]
    pub(crate) serve: bool,
    /// Stop when standard input ends, even if it is /dev/null
    #[arg(long)]
    pub(crate) until_input_ends: bool,
    /// Leave the cluster permanently on every graceful shutdown. Useful for pods that get a new
    /// name on each start
    #[arg(long)]
    pub(crate) leave_on_stop: bool,
    /// Rejoin the cluster after `dd-node leave`. Without this option, a node that has left waits
    /// when restarted with the same data directory, so that Docker or Kubernetes does not bring it
    /// back
    #[arg(long)]
    pub(crate) rejoin: bool,
    /// TOML file with options, such as `listen = "0.0.0.0:7400"`, `seed = ["a:7400", "b:7400"]` or
    /// `bootstrap = true`
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

fn parse_peer(text: &str) -> Result<(String, String), String> {
    let (name, address) = text
        .split_once('=')
        .ok_or("expected NAME=HOST:PORT, such as b=127.0.0.1:7401")?;
    Ok((name.to_owned(), address.to_owned()))
}
