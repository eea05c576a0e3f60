//! A cluster of memory-limited nodes.
//!
//! Unlike in [`xtask::cluster::Cluster`], nodes connect directly and use the default failure
//! detection. Relays and short timeouts would distort a test that keeps the machine busy.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dd_testkit::process::node_command;
use dd_testkit::redis::Client;
use dd_testkit::{Relay, free_address};
use tempfile::TempDir;
use xtask::cluster::{NODES, Node, Settings, is_connected, make_certificates};

use super::cgroup::Cgroup;
use super::{LIMIT, MB, Run};

/// Timeout for waits whose duration the scenario does not check.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Delay between two polls of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Polls `condition` until it holds, and returns how long that took. `what` describes it.
pub(super) fn wait_until(
    what: &str,
    mut condition: impl FnMut() -> Result<bool>,
) -> Result<Duration> {
    let began = Instant::now();
    while !condition()? {
        ensure!(began.elapsed() < TIMEOUT, "timed out waiting until {what}");
        sleep(POLL_INTERVAL);
    }
    Ok(began.elapsed())
}

/// The configuration of a cluster. Changes affect the nodes that are started afterwards.
pub(super) struct Setup {
    pub(super) nodes: usize,
    /// `--max-memory` in bytes. Each node's cgroup is twice as large.
    pub(super) limit: u64,
    pub(super) options: &'static [&'static str],
    pub(super) variables: Vec<(&'static str, String)>,
    /// A `dd-node` binary to run instead of the one under test.
    pub(super) program: Option<PathBuf>,
    /// Whether the nodes have data directories.
    pub(super) has_disks: bool,
    /// Whether traffic passes through relays, which [`Nodes::set_isolated`] requires.
    pub(super) has_relays: bool,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            nodes: NODES.len(),
            limit: LIMIT,
            options: &[],
            variables: Vec::new(),
            program: None,
            has_disks: true,
            has_relays: false,
        }
    }
}

struct Running {
    node: Node,
    /// The memory that the node may use, in bytes.
    container: u64,
    /// Declared after `node`, so that the process is gone when the cgroup is removed.
    cgroup: Option<Cgroup>,
}

/// Running nodes. Dropping this kills them, and reports those that died or used too much memory.
pub(super) struct Nodes<'r> {
    run: &'r Run,
    pub(super) setup: Setup,
    running: Vec<Option<Running>>,
    listen: Vec<SocketAddr>,
    relays: Vec<Relay>,
    /// Holds the certificates and data directories.
    folder: TempDir,
}

impl<'r> Nodes<'r> {
    /// Starts a cluster and waits until its nodes are connected.
    pub(super) fn start(run: &'r Run, setup: Setup) -> Result<Self> {
        let count = setup.nodes;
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
            setup,
            running: (0..count).map(|_| None).collect(),
            listen,
            relays,
            folder: make_certificates(&NODES[..count])?,
        };
        nodes.spawn(&Vec::from_iter(0..count))?;
        nodes.await_connected()?;
        Ok(nodes)
    }

    /// Starts the nodes `all` with what is in their data directories, and waits until they serve.
    pub(super) fn spawn(&mut self, all: &[usize]) -> Result<()> {
        for &at in all {
            self.running[at] = Some(self.begin(at)?);
        }
        all.iter()
            .try_for_each(|&at| self.node(at)?.await_serving())
    }

    fn begin(&self, at: usize) -> Result<Running> {
        let (setup, name, folder) = (&self.setup, NODES[at], self.folder.path());
        let container = 2 * setup.limit;
        let cgroup = self.run.cgroups.as_ref().map(|all| all.create(container));
        let cgroup = cgroup.transpose()?;
        let program = setup.program.as_ref().unwrap_or(&self.run.program);
        let mut command = match &cgroup {
            Some(cgroup) => cgroup.command(program),
            None => node_command(program),
        };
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
        command.envs(setup.variables.iter().cloned());
        let settings = Settings {
            redis: true,
            transcript: self.run.transcript.clone(),
            ..Settings::default()
        };
        let node = Node::run(name, &mut command, &settings)?;
        Ok(Running {
            node,
            container,
            cgroup,
        })
    }

    /// Kills node `at`. Fails the scenario if it had already died, or had outgrown its container.
    pub(super) fn kill(&mut self, at: usize) {
        let Some(mut running) = self.running[at].take() else {
            return;
        };
        let (name, child) = (NODES[at], &mut running.node.process.child);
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

    /// Kills node `at`, and waits until the others have marked it as down.
    pub(super) fn take_down(&mut self, at: usize) -> Result<()> {
        self.kill(at);
        let down = format!("{}:down", NODES[at]);
        self.await_peers("a member is down", |peers| peers.contains(&down))
    }

    /// Waits until all running nodes have the data on disk, and then kills them.
    pub(super) fn stop_all(&mut self) -> Result<()> {
        self.await_equal()?;
        for at in self.alive() {
            wait_until("the data is on disk", || {
                Ok(self.node(at)?.number("disk-behind")? == 0)
            })?;
        }
        self.alive().into_iter().for_each(|at| self.kill(at));
        Ok(())
    }

    /// Cuts or heals all links of node `at`.
    pub(super) fn set_isolated(&self, at: usize, is_cut: bool) {
        for other in 0..self.setup.nodes {
            self.relays[at].set_cut(other, is_cut);
            self.relays[other].set_cut(at, is_cut);
        }
    }

    pub(super) fn alive(&self) -> Vec<usize> {
        let all = 0..self.setup.nodes;
        all.filter(|at| self.running[*at].is_some()).collect()
    }

    pub(super) fn node(&mut self, at: usize) -> Result<&mut Node> {
        let running = self.running[at].as_mut().map(|running| &mut running.node);
        running.with_context(|| format!("{} is not running", NODES[at]))
    }

    pub(super) fn data(&self, at: usize) -> PathBuf {
        self.folder.path().join(NODES[at])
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
        self.await_peers("all nodes are connected", |peers| {
            is_connected(peers, others)
        })
    }

    fn await_peers(&mut self, what: &str, accept: impl Fn(&str) -> bool) -> Result<()> {
        for at in self.alive() {
            wait_until(what, || Ok(accept(&self.node(at)?.status()?["peers"])))?;
        }
        Ok(())
    }

    /// Waits until the running nodes have equal contexts and fingerprints. Returns the time taken.
    pub(super) fn await_equal(&mut self) -> Result<Duration> {
        wait_until("all nodes are equal", || {
            let mut states = Vec::new();
            for at in self.alive() {
                let status = self.node(at)?.status()?;
                states.push([status["context"].clone(), status["fingerprint"].clone()]);
            }
            Ok(states.windows(2).all(|two| two[0] == two[1]))
        })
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
