//! Runs node processes in separate network namespaces, to simulate one machine per node.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use dd_processes::cargo::{Profile, build};
use dd_processes::cluster::Network;
use dd_testkit::process::{Process, node_command};
use tempfile::TempDir;

use super::report::{About, Column, Output, Report, cells, number};

/// Number of nodes that serve as seeds for all others.
const SEEDS: usize = 3;
/// Timeout for the cluster to form or to converge.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Delay between two polls of the nodes' member lists.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Number of nodes that each poll asks for members that are down.
const WATCHERS: usize = 5;

const COLUMNS: [Column; 8] = [
    number("nodes", "", 0),
    number("regions", "", 0),
    number("memory", "MB/node", 1),
    number("all start", "s", 1),
    number("taken for dead", "", 0),
    number("a third restarts", "s", 1),
    number("cut off", "s", 0),
    number("equal again", "s", 1),
];

/// Measure a cluster of dd-node processes, each in its own network namespace
///
/// All nodes start at once, a third of them restart at once, and a third are partitioned while both
/// sides write. Requires Linux, root and the `ip` command.
#[derive(Debug, Args)]
pub(crate) struct Hosts {
    /// Cluster sizes to measure
    #[arg(long, value_delimiter = ',', default_value = "30")]
    nodes: Vec<usize>,
    /// Number of regions to spread the nodes over; 1 disables regions
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=64))]
    regions: u32,
    /// Duration of each write phase and of the partition, in seconds
    #[arg(long, default_value_t = 30)]
    seconds: u64,
}

impl Hosts {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        for nodes in &self.nodes {
            ensure!(
                (6..=1000).contains(nodes),
                "--nodes must be between 6 and 1000"
            );
        }
        let program = build("dd-node", Profile::current())?;
        let mut report = output.begin(About {
            title: "Node processes in separate network namespaces".to_owned(),
            counted: format!(
                "dd-node processes on one machine, each in its own network namespace, over QUIC. \
                 Each writes once per second. Memory: average resident memory. All start: time \
                 from a simultaneous start until each considers all others up. Taken for dead: \
                 running nodes that a peer reports as down, while all run for {} s and while a \
                 third restarts. Equal again: time to converge after a third was partitioned.",
                self.seconds
            ),
            columns: &COLUMNS,
        });
        let span = Duration::from_secs(self.seconds);
        for nodes in &self.nodes {
            let regions = self.regions as usize;
            let certs = tempfile::tempdir()?;
            let mut made = node_command(&program);
            made.args(["certs", "--cluster", "hosts", "--out"]);
            made.arg(certs.path());
            made.args((0..*nodes).map(|at| format!("n{at}")));
            ensure!(made.output()?.status.success(), "no certificates");
            let mut cluster = Cluster {
                certs,
                network: Network::new(*nodes)?,
                program: program.display().to_string(),
                regions,
                hosts: Vec::new(),
                dead: BTreeSet::new(),
            };
            let began = Instant::now();
            for at in 0..*nodes {
                let host = cluster.start(at)?;
                cluster.hosts.push(host);
            }
            cluster.await_all()?;
            let started = began.elapsed();
            cluster.write(span)?;
            cluster.watch(span)?;
            let memory = cluster.memory()?;
            let third = || (0..*nodes).filter(|at| at % 3 == 2);
            let restarted = cluster.restart(third())?;
            let dead = cluster.dead.len();
            cluster.write(span)?;
            let healed = cluster.cut_off(third(), span)?;
            report.row(cells![
                *nodes,
                regions,
                memory / 1e6,
                started.as_secs_f64(),
                dead,
                restarted.as_secs_f64(),
                span.as_secs_f64(),
                healed.as_secs_f64(),
            ])?;
        }
        Ok(report)
    }
}

struct Cluster {
    certs: TempDir,
    network: Network,
    program: String,
    regions: usize,
    hosts: Vec<Process>,
    /// Running nodes that a peer wrongly reported as down.
    dead: BTreeSet<String>,
}

/// Sends the command `line` to a node and returns its response.
fn ask(host: &mut Process, line: &str) -> Result<String> {
    host.say(line)?;
    let answer = host.line()?;
    let answer = answer
        .strip_prefix("ok")
        .with_context(|| format!("{line}: {answer}"))?;
    Ok(answer.trim().to_owned())
}

impl Cluster {
    fn start(&self, at: usize) -> Result<Process> {
        let mut command = node_command("ip");
        command.args(["netns", "exec", &self.network.name(at), &self.program]);
        for (option, file) in [("--ca", "ca".to_owned()), ("--cert", format!("n{at}"))] {
            command
                .arg(option)
                .arg(self.certs.path().join(format!("{file}.pem")));
        }
        command
            .arg("--key")
            .arg(self.certs.path().join(format!("n{at}.key")));
        command.args(["--listen", &format!("{}:7400", self.network.address(at))]);
        for seed in 0..SEEDS {
            command.args(["--seed", &format!("{}:7400", self.network.address(seed))]);
        }
        // The seeds bootstrap the cluster with the nodes that they have met. The others join it.
        command.args(["--nodes", &SEEDS.to_string(), "--in-memory"]);
        if self.regions > 1 {
            command.args(["--region", &format!("r{}", at % self.regions)]);
        }
        Ok(Process::start(command.stderr(Stdio::null()), Some)?)
    }

    /// Waits until every node considers all others up.
    fn await_all(&mut self) -> Result<()> {
        let (all, deadline) = (self.hosts.len(), Instant::now() + TIMEOUT);
        for (at, host) in self.hosts.iter_mut().enumerate() {
            // A node prints its listen address once it has joined.
            let first = host.line().with_context(|| format!("n{at} did not join"))?;
            ensure!(first.starts_with("ok"), "n{at}: {first}");
        }
        for (at, host) in self.hosts.iter_mut().enumerate() {
            ask(host, "ready")?;
            while ask(host, "members")?.matches(" up ").count() < all {
                ensure!(
                    Instant::now() < deadline,
                    "n{at} did not discover all other nodes"
                );
                sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Increments a counter on every node once per second, for the duration `span`.
    fn write(&mut self, span: Duration) -> Result<()> {
        let began = Instant::now();
        while began.elapsed() < span {
            let next = Instant::now() + Duration::from_secs(1);
            for host in &mut self.hosts {
                ask(host, "add hits 1")?;
            }
            sleep(next.saturating_duration_since(Instant::now()));
        }
        Ok(())
    }

    /// Records the nodes that are reported as down during `span`.
    fn watch(&mut self, span: Duration) -> Result<()> {
        let began = Instant::now();
        while began.elapsed() < span {
            self.record_false_failures(&BTreeSet::new())?;
            sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn record_false_failures(&mut self, stopped: &BTreeSet<String>) -> Result<()> {
        let step = self.hosts.len().div_ceil(WATCHERS);
        for host in self.hosts.iter_mut().step_by(step) {
            let members = ask(host, "members")?;
            let (_, members) = members.split_once(": ").unwrap_or_default();
            let down = members
                .split(", ")
                .filter(|member| member.contains(" down "));
            let down = down.filter_map(|member| member.split(' ').next());
            let down = down.filter(|node| !stopped.contains(*node));
            self.dead.extend(down.map(str::to_owned));
        }
        Ok(())
    }

    /// Returns the average resident memory per node, in bytes.
    fn memory(&self) -> Result<f64> {
        let mut pages = 0;
        for host in &self.hosts {
            let sizes = std::fs::read_to_string(format!("/proc/{}/statm", host.child.id()))?;
            let resident = sizes
                .split(' ')
                .nth(1)
                .context("no memory usage for the process")?;
            pages += resident.parse::<u64>()?;
        }
        Ok(pages as f64 * 4096.0 / self.hosts.len() as f64)
    }

    /// Restarts `nodes` simultaneously. Returns the time until all nodes consider each other up
    /// again.
    fn restart(&mut self, nodes: impl Iterator<Item = usize>) -> Result<Duration> {
        let nodes: Vec<usize> = nodes.collect();
        let began = Instant::now();
        for at in &nodes {
            self.hosts[*at].say("quit")?;
        }
        for at in &nodes {
            ensure!(self.hosts[*at].end()?.success(), "n{at} did not stop");
        }
        for at in &nodes {
            self.hosts[*at] = self.start(*at)?;
        }
        let stopped: BTreeSet<String> = nodes.iter().map(|at| format!("n{at}")).collect();
        let all = self.hosts.len();
        for at in &nodes {
            let first = self.hosts[*at].line()?;
            ensure!(first.starts_with("ok"), "n{at}: {first}");
        }
        while began.elapsed() < TIMEOUT {
            self.record_false_failures(&stopped)?;
            let mut is_whole = true;
            for host in &mut self.hosts {
                is_whole &= ask(host, "members")?.matches(" up ").count() == all;
            }
            if is_whole {
                return Ok(began.elapsed());
            }
            sleep(POLL_INTERVAL);
        }
        bail!("the nodes did not rediscover each other after a restart")
    }

    /// Disconnects `nodes` for `span` while all nodes write. Returns the time from healing to
    /// convergence.
    fn cut_off(&mut self, nodes: impl Iterator<Item = usize>, span: Duration) -> Result<Duration> {
        let nodes: Vec<usize> = nodes.collect();
        for at in &nodes {
            self.network.cut(*at, true)?;
        }
        self.write(span)?;
        for at in &nodes {
            self.network.cut(*at, false)?;
        }
        let began = Instant::now();
        while began.elapsed() < TIMEOUT {
            let mut contexts = BTreeSet::new();
            for host in &mut self.hosts {
                let status = ask(host, "status")?;
                let mut words = status.split(' ');
                contexts.extend(
                    words
                        .find(|word| word.starts_with("context="))
                        .map(str::to_owned),
                );
            }
            if contexts.len() == 1 {
                return Ok(began.elapsed());
            }
            sleep(POLL_INTERVAL);
        }
        bail!("the nodes did not converge within {TIMEOUT:?} of healing")
    }
}
