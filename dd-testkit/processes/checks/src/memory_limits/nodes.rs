//! Puts the nodes of a [`Cluster`] into cgroups, and checks how each of them fared.
//!
//! The nodes use default failure detection, and connect directly unless a scenario needs relays.
//! Relays and short timeouts would distort a test that keeps the machine busy.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dd_processes::cluster::{Cluster, NAMES, NODES, Settings};
use dd_testkit::process::node_command;
use dd_testkit::redis::Client;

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

/// The configuration of a cluster. A new limit affects the nodes that start afterwards.
pub(super) struct Setup {
    pub(super) nodes: usize,
    /// Number of further nodes that get a certificate and an address, so that they can join later.
    pub(super) spare_nodes: usize,
    /// `--max-memory` in bytes.
    pub(super) limit: u64,
    /// The size of each node's cgroup, as a percentage of the limit.
    pub(super) container_percent: u64,
    pub(super) options: &'static [&'static str],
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
            program: None,
            has_disks: true,
            faulty_disk: None,
            has_relays: false,
        }
    }
}

struct Running {
    /// Set once the node serves.
    monitor: Option<Arc<Monitor>>,
    /// The memory that the node may use, in bytes.
    container: u64,
    /// Must outlive the process.
    cgroup: Option<Cgroup>,
}

/// Running nodes. Dropping this kills them, with the checks of [`kill`](Self::kill).
pub(super) struct Nodes<'r> {
    run: &'r Run,
    pub(super) setup: Setup,
    /// Start and kill nodes through `Nodes` instead, so that they are limited and checked.
    pub(super) cluster: Cluster,
    running: Vec<Option<Running>>,
    faulty_disk: Option<FaultyDisk>,
}

impl<'r> Nodes<'r> {
    /// Starts a cluster and waits until its nodes are connected.
    pub(super) fn start(run: &'r Run, setup: Setup) -> Result<Self> {
        let count = setup.nodes + setup.spare_nodes;
        let cluster = Cluster::prepare(Settings {
            nodes: count,
            size: Some(setup.nodes),
            program: Some(setup.program.as_ref().unwrap_or(&run.program).clone()),
            options: setup.options.iter().map(ToString::to_string).collect(),
            disks: setup.has_disks,
            relays: setup.has_relays,
            redis: true,
            status_pages: true,
            fast_probes: false,
            timeout: TIMEOUT,
            ..Settings::default()
        })?;
        let mut nodes = Self {
            run,
            faulty_disk: setup.faulty_disk.map(|_| FaultyDisk::build()).transpose()?,
            setup,
            running: (0..count).map(|_| None).collect(),
            cluster,
        };
        nodes.spawn(&Vec::from_iter(0..nodes.setup.nodes))?;
        nodes.cluster.await_connected()?;
        Ok(nodes)
    }

    /// Starts the nodes `all` with what is in their data directories, and waits until they serve.
    pub(super) fn spawn(&mut self, all: &[usize]) -> Result<()> {
        for &at in all {
            self.record(&format!("starting {}", NAMES[at]));
            self.running[at] = Some(self.begin(at)?);
        }
        for &at in all {
            let node = self.cluster.node(at)?;
            node.await_serving()?;
            if let Some(running) = &mut self.running[at] {
                running.monitor = Some(Monitor::start(node.name, node.page()?, &self.run.logs));
            }
        }
        Ok(())
    }

    fn begin(&mut self, at: usize) -> Result<Running> {
        let setup = &self.setup;
        let container = setup.limit / 100 * setup.container_percent;
        let cgroup = self.run.cgroups.as_ref().map(|all| all.create(container));
        let cgroup = cgroup.transpose()?;
        let mut wrapper: Vec<_> = cgroup.iter().flat_map(Cgroup::wrapper).collect();
        // The transcript would only keep the last lines of the log.
        wrapper.extend(["sh", "-c", r#"exec "$@" 2>> "$0""#].map(OsString::from));
        wrapper.push(self.run.logs.join(format!("{}.log", NAMES[at])).into());
        self.cluster.settings.wrapper = wrapper;
        self.cluster.begin_with(at, |command| {
            command.args(["--max-memory", &setup.limit.to_string()]);
            if std::env::var_os("RUST_LOG").is_none() {
                command.env("RUST_LOG", "info");
            }
            if let Some(disk) = &self.faulty_disk
                && setup.faulty_disk == Some(at)
            {
                disk.attach(command);
            }
        })?;
        Ok(Running {
            monitor: None,
            container,
            cgroup,
        })
    }

    /// Kills node `at`. Fails the scenario if it had already died, outgrown its container, set a
    /// file aside, or reset itself after catching up.
    pub(super) fn kill(&mut self, at: usize) {
        let Some(running) = self.running[at].take() else {
            return;
        };
        self.record(&format!("killing {}", NAMES[at]));
        let results = [
            self.check_store(at, &running),
            self.check_memory(at, &running),
            self.cluster.kill(at).map(drop),
        ];
        for error in results.into_iter().filter_map(Result::err) {
            self.run.check(false, format!("{error:#}"));
        }
    }

    fn check_store(&self, at: usize, running: &Running) -> Result<()> {
        if let Some(monitor) = &running.monitor {
            ensure!(!monitor.was_reset(), "{} discarded its store", NAMES[at]);
        }
        if self.setup.has_disks {
            for entry in fs::read_dir(self.cluster.data(at)).context("listing a data directory")? {
                let file = entry?.file_name();
                let is_aside = file.to_string_lossy().starts_with(ASIDE_PREFIX);
                ensure!(!is_aside, "{} set a file aside", NAMES[at]);
            }
        }
        Ok(())
    }

    fn check_memory(&mut self, at: usize, running: &Running) -> Result<()> {
        let child = &mut self.cluster.node(at)?.process.child;
        // If the memory statistics are gone, the process has died or is already exiting.
        let Ok(peak) = memory_of(child.id(), "VmHWM:") else {
            bail!("{} died ({})", NAMES[at], child.wait()?);
        };
        self.run.peak.set(self.run.peak.get().max(peak));
        ensure!(
            running.cgroup.is_some() || peak <= running.container,
            "{} would have been killed at {} MB",
            NAMES[at],
            running.container / MB
        );
        Ok(())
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
        self.cluster.await_down(at)
    }

    /// Isolates node `at`, and waits until the others have marked it as down.
    pub(super) fn cut_off(&mut self, at: usize) -> Result<()> {
        self.set_isolated(at, true);
        self.cluster.await_down(at)
    }

    /// Waits until the running nodes have written their data to their disks, if they have any.
    pub(super) fn await_on_disk(&mut self) -> Result<()> {
        for at in self.cluster.alive() {
            wait_until("the data is on disk", || {
                Ok(!self.setup.has_disks || self.cluster.node(at)?.number("disk-behind")? == 0)
            })?;
        }
        Ok(())
    }

    /// Waits until all running nodes have the data on disk, and then kills them.
    pub(super) fn stop_all(&mut self) -> Result<()> {
        self.await_equal()?;
        self.await_on_disk()?;
        self.cluster
            .alive()
            .into_iter()
            .for_each(|at| self.kill(at));
        Ok(())
    }

    /// Cuts or heals all links of node `at`.
    pub(super) fn set_isolated(&mut self, at: usize, is_cut: bool) {
        let verb = if is_cut { "cutting" } else { "healing" };
        self.record(&format!("{verb} the links of {}", NAMES[at]));
        self.cluster.set_isolated(at, is_cut);
    }

    pub(super) fn faulty_disk(&self) -> Result<&FaultyDisk> {
        let disk = self.faulty_disk.as_ref();
        disk.context("no node has a faulty disk")
    }

    pub(super) fn status(&self, at: usize) -> Result<Status> {
        let running = self.running[at].as_ref();
        let monitor = running.and_then(|running| running.monitor.as_ref());
        let monitor = monitor.with_context(|| format!("{} is not running", NAMES[at]))?;
        monitor.status()
    }

    /// Returns the number of bytes that node `at` has received from its peers since it started.
    pub(super) fn received(&mut self, at: usize) -> Result<u64> {
        self.cluster.node(at)?.number("received")
    }

    /// Connects a Redis client to node `at`, and waits until the node has caught up.
    pub(super) fn client(&mut self, at: usize) -> Result<Client> {
        self.cluster.ready_client(at)
    }

    /// Returns a `dd-node` admin command for node `at`. It runs outside the node's cgroup.
    pub(super) fn admin(&self, at: usize, arguments: &[&str]) -> Command {
        let mut command = node_command(&self.run.program);
        command
            .args(arguments)
            .arg("--data")
            .arg(self.cluster.data(at));
        command
    }

    /// Returns the resident memory of node `at` in bytes, excluding mapped files.
    pub(super) fn resident(&mut self, at: usize) -> Result<u64> {
        memory_of(self.cluster.node(at)?.process.child.id(), "RssAnon:")
    }

    /// Waits until the running nodes have equal contexts and fingerprints. Returns the time taken.
    pub(super) fn await_equal(&mut self) -> Result<Duration> {
        self.await_equal_among(&self.cluster.alive())
    }

    /// Like [`await_equal`](Self::await_equal), for the nodes `some` only.
    pub(super) fn await_equal_among(&mut self, some: &[usize]) -> Result<Duration> {
        let began = Instant::now();
        self.cluster.await_converged(some)?;
        let took = began.elapsed();
        // Show the monitors the latest state, so that they miss no reset just before the end.
        some.iter().try_for_each(|&at| self.status(at).map(drop))?;
        Ok(took)
    }
}

impl Drop for Nodes<'_> {
    fn drop(&mut self) {
        self.cluster
            .alive()
            .into_iter()
            .for_each(|at| self.kill(at));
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
