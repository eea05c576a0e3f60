//! A cluster of memory-limited nodes.
//!
//! Unlike in [`xtask::cluster::Cluster`], nodes connect directly and use the default failure
//! detection. Relays and short timeouts would distort a test that keeps the machine busy.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use dd_testkit::process::node_command;
use dd_testkit::redis::Client;
use dd_testkit::{Relay, free_address};
use tempfile::TempDir;
use xtask::cluster::{NAMES, NODES, Node, Settings, is_connected, make_certificates};

use super::cgroup::Cgroup;
use super::faulty_disk::FaultyDisk;
use super::monitor::{Monitor, Status, record};
use super::{LIMIT, MB, Run};

/// Timeout for waits whose duration the scenario does not check.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Delay between two polls of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The name prefix of a data file that a node has set aside.
const ASIDE_PREFIX: &str = "aside-";

/// Polls `condition` until it holds, and returns how long that took. `what` describes it.
pub(super) fn wait_until(what: &str, condition: impl FnMut() -> Result<bool>) -> Result<Duration> {
    holds_within(TIMEOUT, condition)?.with_context(|| format!("timed out waiting until {what}"))
}

/// Polls `condition` until it holds, and returns how long that took, or `None` after `timeout`.
pub(super) fn holds_within(
    timeout: Duration,
    mut condition: impl FnMut() -> Result<bool>,
) -> Result<Option<Duration>> {
    let began = Instant::now();
    while !condition()? {
        if began.elapsed() >= timeout {
            return Ok(None);
        }
        sleep(POLL_INTERVAL);
    }
    Ok(Some(began.elapsed()))
}

/// The configuration of a cluster. Changes affect the nodes that are started afterwards.
pub(super) struct Setup {
    pub(super) nodes: usize,
    /// Number of further nodes that get a certificate and an address, so that they can join later.
    pub(super) spare_nodes: usize,
    /// `--max-memory` in bytes.
    pub(super) limit: u64,
    /// The size of each node's cgroup, as a percentage of the limit.
    pub(super) container_percent: u64,
    pub(super) options: &'static [&'static str],
    pub(super) variables: Vec<(&'static str, String)>,
    /// A `dd-node` binary to run instead of the one under test.
    pub(super) program: Option<PathBuf>,
    /// Whether the nodes have data directories.
    pub(super) has_disks: bool,
    /// The node that uses [`Nodes::faulty_disk`].
    pub(super) faulty_disk: Option<usize>,
    /// Whether traffic passes through relays, so that links can be cut or slowed down.
    pub(super) has_relays: bool,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            nodes: NODES.len(),
            spare_nodes: 0,
            limit: LIMIT,
            container_percent: 200,
            options: &[],
            variables: Vec::new(),
            program: None,
            has_disks: true,
            faulty_disk: None,
            has_relays: false,
        }
    }
}

struct Running {
    node: Node,
    /// Set once the node serves.
    monitor: Option<Arc<Monitor>>,
    /// The memory that the node may use, in bytes.
    container: u64,
    /// Declared after `node`, so that the process is gone when the cgroup is removed.
    cgroup: Option<Cgroup>,
}

/// Running nodes. Dropping this kills them, with the checks of [`kill`](Self::kill).
pub(super) struct Nodes<'r> {
    run: &'r Run,
    pub(super) setup: Setup,
    running: Vec<Option<Running>>,
    listen: Vec<SocketAddr>,
    relays: Vec<Relay>,
    faulty_disk: Option<FaultyDisk>,
    /// Holds the certificates and data directories.
    folder: TempDir,
}

impl<'r> Nodes<'r> {
    /// Starts a cluster and waits until its nodes are connected.
    pub(super) fn start(run: &'r Run, setup: Setup) -> Result<Self> {
        let count = setup.nodes + setup.spare_nodes;
        let listen = (0..count).map(|_| free_address());
        let listen: Vec<SocketAddr> = listen.collect::<Result<_, _>>()?;
        let mut relays = Vec::new();
        for target in listen.iter().filter(|_| setup.has_relays) {
            let relay = Relay::new(count)?;
            relay.lead_to(*target);
            for (from, address) in listen.iter().enumerate() {
                relay.carry_from(from, *address);
            }
            relays.push(relay);
        }
        let mut nodes = Self {
            run,
            faulty_disk: setup.faulty_disk.map(|_| FaultyDisk::build()).transpose()?,
            setup,
            running: (0..count).map(|_| None).collect(),
            listen,
            relays,
            folder: make_certificates(&NAMES[..count])?,
        };
        nodes.spawn(&Vec::from_iter(0..nodes.setup.nodes))?;
        nodes.await_connected()?;
        Ok(nodes)
    }

    /// Starts the nodes `all` with what is in their data directories, and waits until they serve.
    pub(super) fn spawn(&mut self, all: &[usize]) -> Result<()> {
        for &at in all {
            self.record(&format!("starting {}", NAMES[at]));
            self.running[at] = Some(self.begin(at)?);
        }
        for running in self.running.iter_mut().flatten() {
            if running.monitor.is_none() {
                let node = &mut running.node;
                node.await_serving()?;
                running.monitor = Some(Monitor::start(node.name, node.page()?, &self.run.logs));
            }
        }
        Ok(())
    }

    fn begin(&self, at: usize) -> Result<Running> {
        let (setup, name, folder) = (&self.setup, NAMES[at], self.folder.path());
        let container = setup.limit / 100 * setup.container_percent;
        let cgroup = self.run.cgroups.as_ref().map(|all| all.create(container));
        let cgroup = cgroup.transpose()?;
        let mut command = match &cgroup {
            Some(cgroup) => cgroup.command(Path::new("sh")),
            None => node_command("sh"),
        };
        // `Node` would only keep the last lines of the log.
        command.args(["-c", r#"exec "$@" 2>> "$0""#]);
        command.arg(self.run.logs.join(format!("{name}.log")));
        command.arg(setup.program.as_ref().unwrap_or(&self.run.program));
        if setup.faulty_disk == Some(at) {
            self.faulty_disk()?.attach(&mut command);
        }
        let advertised = |at: usize| {
            let relay = self.relays.get(at);
            relay
                .map_or(self.listen[at], |relay| relay.address)
                .to_string()
        };
        command.arg("--ca").arg(folder.join("ca.pem"));
        command
            .arg("--cert")
            .arg(folder.join(format!("{name}.pem")));
        command.arg("--key").arg(folder.join(format!("{name}.key")));
        if setup.has_disks {
            command.arg("--data").arg(self.data(at));
        }
        command.args(["--listen", &self.listen[at].to_string()]);
        command.args(["--advertise", &advertised(at)]);
        command.args(["--nodes", &setup.nodes.to_string()]);
        for other in (0..setup.nodes).filter(|other| *other != at) {
            command.args(["--seed", &advertised(other)]);
        }
        command.args(["--max-memory", &setup.limit.to_string()]);
        command.args(["--redis", "127.0.0.1:0"]).args(setup.options);
        command.args(["--status", "127.0.0.1:0"]);
        if std::env::var_os("RUST_LOG").is_none() {
            command.env("RUST_LOG", "info");
        }
        command.envs(setup.variables.iter().cloned());
        let settings = Settings {
            redis: true,
            status_pages: true,
            ..Settings::default()
        };
        let node = Node::run(name, &mut command, &settings)?;
        Ok(Running {
            node,
            monitor: None,
            container,
            cgroup,
        })
    }

    /// Kills node `at`. Fails the scenario if it had already died, outgrown its container, set a
    /// file aside, or reset itself after catching up.
    pub(super) fn kill(&mut self, at: usize) {
        let Some(mut running) = self.running[at].take() else {
            return;
        };
        let (name, child) = (NAMES[at], &mut running.node.process.child);
        self.record(&format!("killing {name}"));
        if running
            .monitor
            .take()
            .is_some_and(|monitor| monitor.was_reset())
        {
            self.run.check(false, format!("{name} discarded its store"));
        }
        match self.has_set_aside(at) {
            Ok(false) => {}
            Ok(true) => self.run.check(false, format!("{name} set a file aside")),
            Err(error) => self.run.check(false, format!("{error:#}")),
        }
        // If the memory statistics are gone, the process has died or is already exiting.
        let Ok(peak) = memory_of(child.id(), "VmHWM:") else {
            let status = child
                .wait()
                .map_or_else(|error| error.to_string(), |status| status.to_string());
            return self.run.check(false, format!("{name} died ({status})"));
        };
        self.run.peak.set(self.run.peak.get().max(peak));
        if running.cgroup.is_none() && peak > running.container {
            let failure = format!(
                "{name} would have been killed at {} MB",
                running.container / MB
            );
            self.run.check(false, failure);
        }
    }

    fn has_set_aside(&self, at: usize) -> Result<bool> {
        if !self.setup.has_disks {
            return Ok(false);
        }
        for entry in fs::read_dir(self.data(at)).context("listing a data directory")? {
            if entry?
                .file_name()
                .to_string_lossy()
                .starts_with(ASIDE_PREFIX)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Adds `event` to the scenario's timeline.
    pub(super) fn record(&self, event: &str) {
        if let Err(error) = record(&self.run.logs, &format!("--- {event}")) {
            self.run
                .check(false, format!("writing the timeline: {error:#}"));
        }
    }

    /// Kills node `at`, and waits until the others have marked it as down.
    pub(super) fn take_down(&mut self, at: usize) -> Result<()> {
        self.kill(at);
        self.await_down(at)
    }

    /// Isolates node `at`, and waits until the others have marked it as down.
    pub(super) fn cut_off(&mut self, at: usize) -> Result<()> {
        self.set_isolated(at, true);
        self.await_down(at)
    }

    fn await_down(&mut self, at: usize) -> Result<()> {
        let down = format!("{}:down", NAMES[at]);
        for other in self.alive().into_iter().filter(|other| *other != at) {
            wait_until("a member is down", || {
                Ok(self.node(other)?.status()?["peers"].contains(&down))
            })?;
        }
        Ok(())
    }

    /// Waits until the running nodes have written their data to their disks, if they have any.
    pub(super) fn await_on_disk(&mut self) -> Result<()> {
        for at in self.alive() {
            wait_until("the data is on disk", || {
                Ok(!self.setup.has_disks || self.node(at)?.number("disk-behind")? == 0)
            })?;
        }
        Ok(())
    }

    /// Waits until all running nodes have the data on disk, and then kills them.
    pub(super) fn stop_all(&mut self) -> Result<()> {
        self.await_equal()?;
        self.await_on_disk()?;
        self.alive().into_iter().for_each(|at| self.kill(at));
        Ok(())
    }

    /// Cuts or heals all links of node `at`.
    pub(super) fn set_isolated(&self, at: usize, is_cut: bool) {
        let verb = if is_cut { "cutting" } else { "healing" };
        self.record(&format!("{verb} the links of {}", NAMES[at]));
        for other in 0..self.relays.len() {
            self.relays[at].set_cut(other, is_cut);
            self.relays[other].set_cut(at, is_cut);
        }
    }

    /// Limits each link of node `at` to `rate` bytes per second, or removes the limit.
    pub(super) fn set_rate(&self, at: usize, rate: Option<u32>) {
        (0..self.relays.len()).for_each(|other| self.set_link_rate(at, other, rate));
    }

    /// Limits each direction of the link between two nodes, or removes the limit.
    pub(super) fn set_link_rate(&self, one: usize, other: usize, rate: Option<u32>) {
        self.relays[one].set_rate(other, rate);
        self.relays[other].set_rate(one, rate);
    }

    /// Returns the UDP port that node `at` listens on.
    pub(super) fn port(&self, at: usize) -> u16 {
        self.listen[at].port()
    }

    pub(super) fn faulty_disk(&self) -> Result<&FaultyDisk> {
        let disk = self.faulty_disk.as_ref();
        disk.context("no node has a faulty disk")
    }

    pub(super) fn alive(&self) -> Vec<usize> {
        let all = 0..self.running.len();
        all.filter(|at| self.running[*at].is_some()).collect()
    }

    pub(super) fn status(&self, at: usize) -> Result<Status> {
        let running = self.running[at].as_ref();
        let monitor = running.and_then(|running| running.monitor.as_ref());
        let monitor = monitor.with_context(|| format!("{} is not running", NAMES[at]))?;
        monitor.status()
    }

    /// Returns the number of bytes that node `at` has received from its peers since it started.
    pub(super) fn received(&mut self, at: usize) -> Result<u64> {
        self.node(at)?.number("received")
    }

    pub(super) fn node(&mut self, at: usize) -> Result<&mut Node> {
        let running = self.running[at].as_mut().map(|running| &mut running.node);
        running.with_context(|| format!("{} is not running", NAMES[at]))
    }

    pub(super) fn data(&self, at: usize) -> PathBuf {
        self.folder.path().join(NAMES[at])
    }

    /// Connects a Redis client to node `at`, and waits until the node has caught up.
    pub(super) fn client(&mut self, at: usize) -> Result<Client> {
        let mut client = Client::connect(self.node(at)?.redis()?)?;
        wait_until("the node is ready", || {
            Ok(!client.ask("EXISTS k")?.starts_with("-LOADING"))
        })?;
        Ok(client)
    }

    /// Returns a `dd-node` admin command for node `at`. It runs outside the node's cgroup.
    pub(super) fn admin(&self, at: usize, arguments: &[&str]) -> Command {
        let mut command = node_command(&self.run.program);
        command.args(arguments).arg("--data").arg(self.data(at));
        command
    }

    /// Returns the resident memory of node `at` in bytes, excluding mapped files.
    pub(super) fn resident(&mut self, at: usize) -> Result<u64> {
        memory_of(self.node(at)?.process.child.id(), "RssAnon:")
    }

    pub(super) fn await_connected(&mut self) -> Result<()> {
        let others = self.alive().len() - 1;
        for at in self.alive() {
            wait_until("all nodes are connected", || {
                Ok(is_connected(&self.node(at)?.status()?["peers"], others))
            })?;
        }
        Ok(())
    }

    /// Waits until the running nodes have equal contexts and fingerprints. Returns the time taken.
    pub(super) fn await_equal(&mut self) -> Result<Duration> {
        self.await_equal_among(&self.alive())
    }

    /// Like [`await_equal`](Self::await_equal), for the nodes `some` only.
    pub(super) fn await_equal_among(&mut self, some: &[usize]) -> Result<Duration> {
        let took = wait_until("the nodes are equal", || {
            let mut states = Vec::new();
            for &at in some {
                let status = self.node(at)?.status()?;
                states.push([status["context"].clone(), status["fingerprint"].clone()]);
            }
            Ok(states.windows(2).all(|two| two[0] == two[1]))
        })?;
        // Show the monitors the latest state, so that they miss no reset just before the end.
        some.iter().try_for_each(|&at| self.status(at).map(drop))?;
        Ok(took)
    }
}

impl Drop for Nodes<'_> {
    fn drop(&mut self) {
        self.alive().into_iter().for_each(|at| self.kill(at));
    }
}

/// Reads the size `field` from the kernel's status of `process`, in bytes.
fn memory_of(process: u32, field: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kib = line.and_then(|line| line.split_whitespace().next());
    let kib: u64 = kib.context("the process has exited")?.parse()?;
    Ok(kib * 1024)
}
