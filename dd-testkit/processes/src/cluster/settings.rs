//! The configuration of a cluster, and the command line that it gives each node.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use dd_testkit::process::node_command;

use super::{NODES, TIMEOUT, Transcript};

/// Probe interval in milliseconds. A fifth of the default, so that failures are detected quickly.
const PROBE_INTERVAL_MS: &str = "200";

/// Callback for changes to watched keys. Receives the node's name and its change notification.
pub type OnChange = Arc<dyn Fn(&'static str, &str) + Send + Sync>;

/// Node configuration, other than names and addresses.
#[derive(Clone)]
pub struct Settings {
    /// Whether each node serves a status page.
    pub status_pages: bool,
    /// Whether each node accepts Redis clients.
    pub redis: bool,
    /// Whether each node has a primary port. Needs `redis`.
    pub primary: bool,
    /// Called when a node reports a change to a watched key.
    pub on_change: OnChange,
    /// Whether each node has a data directory, from which it recovers after a restart.
    pub disks: bool,
    /// Extra command-line arguments for each node.
    pub options: Vec<String>,
    /// The number of nodes. Must not exceed the length of [`NAMES`](super::NAMES).
    pub nodes: usize,
    /// The value of `--nodes`, if it is less than `nodes`. The first that many nodes are the seeds.
    pub size: Option<usize>,
    /// Seeds to use instead of the first nodes.
    pub seeds: Option<Vec<SocketAddr>>,
    /// A shared secret to use instead of certificates.
    pub secret: Option<&'static str>,
    /// Whether all traffic passes through relays. Cutting or slowing a link panics without them.
    pub relays: bool,
    /// Whether failures are detected in about a second, which a busy machine can set off.
    pub fast_probes: bool,
    /// Timeout for the nodes to connect, catch up or converge.
    pub timeout: Duration,
    /// A program and its arguments, to which each node's command line is appended.
    pub wrapper: Vec<OsString>,
    /// Extra environment variables for each node.
    pub variables: Vec<(&'static str, OsString)>,
    /// Path to a prebuilt `dd-node` binary. If `None`, the binary is built first.
    pub program: Option<PathBuf>,
    /// Records the input and output of the nodes.
    pub transcript: Transcript,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            status_pages: false,
            redis: false,
            primary: false,
            on_change: Arc::new(|_, _| {}),
            disks: false,
            options: Vec::new(),
            nodes: NODES.len(),
            size: None,
            seeds: None,
            secret: None,
            relays: true,
            fast_probes: true,
            timeout: TIMEOUT,
            wrapper: Vec::new(),
            variables: Vec::new(),
            program: None,
            transcript: Transcript::default(),
        }
    }
}

impl Settings {
    /// Returns the minimum size of the cluster.
    pub(super) fn min_size(&self) -> usize {
        self.size.unwrap_or(self.nodes)
    }

    /// Returns the command for the node `name`, without its own addresses and data directory.
    pub(super) fn command(
        &self,
        name: &str,
        certs: &Path,
        seeds: &[SocketAddr],
    ) -> Result<Command> {
        let program = self.program.as_ref().context("no dd-node binary is set")?;
        let mut words = self.wrapper.clone();
        words.push(program.into());
        let mut command = node_command(&words[0]);
        command.args(&words[1..]);
        if let Some(secret) = self.secret {
            command.args(["--dev", secret]).env("DD_NODE_NODE", name);
        } else {
            command.arg("--ca").arg(certs.join("ca.pem"));
            command.arg("--cert").arg(certs.join(format!("{name}.pem")));
            command.arg("--key").arg(certs.join(format!("{name}.key")));
        }
        command.arg("--nodes").arg(self.min_size().to_string());
        for seed in seeds {
            command.arg("--seed").arg(seed.to_string());
        }
        if self.fast_probes {
            command.args(["--probe", PROBE_INTERVAL_MS]);
        }
        if self.status_pages {
            command.args(["--status", "127.0.0.1:0"]);
        }
        if self.redis {
            command.args(["--redis", "127.0.0.1:0"]);
        }
        if self.primary {
            command.args(["--redis-primary", "127.0.0.1:0"]);
        }
        command.args(&self.options).envs(self.variables.clone());
        Ok(command)
    }
}

/// Returns the [`Settings::variables`] that shift a node's wall clock by `offset`, such as `+2d`.
/// Fails if libfaketime is not installed.
pub fn shifted_clock(offset: &str) -> Result<Vec<(&'static str, OsString)>> {
    let library = std::fs::read_dir("/usr/lib")
        .context("looking for libfaketime in /usr/lib")?
        .flatten()
        .map(|folder| folder.path().join("faketime/libfaketime.so.1"))
        .find(|library| library.exists())
        .context("libfaketime is required: `apt-get install faketime`")?;
    Ok(vec![
        ("LD_PRELOAD", library.into()),
        ("FAKETIME", offset.into()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
    ])
}
