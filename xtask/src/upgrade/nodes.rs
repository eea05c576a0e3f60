//! Three nodes with data directories, each of which can be restarted with another program.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use dd_testkit::free_address;
use dd_testkit::process::{node_command, signal};
use dd_testkit::redis::Client;
use tempfile::TempDir;
use xtask::cluster::{NODES, Node, PollTimeout, Settings, Transcript, is_connected};

/// The nodes. They connect directly, and use the default failure detection.
pub(super) struct Nodes {
    running: [Option<Node>; NODES.len()],
    listen: Vec<SocketAddr>,
    /// Extra arguments for the nodes that are started from now on.
    pub(super) options: Vec<String>,
    /// The cluster secret of the nodes that are started from now on.
    pub(super) secret: &'static str,
    settings: Settings,
    data: TempDir,
}

impl Nodes {
    /// Starts a cluster of `program`, and waits until it is ready.
    pub(super) fn start(program: &Path, options: Vec<String>, log: Transcript) -> Result<Self> {
        let mut nodes = Self {
            running: Default::default(),
            listen: NODES
                .iter()
                .map(|_| free_address())
                .collect::<Result<_, _>>()?,
            options,
            secret: "upgrade",
            settings: Settings {
                redis: true,
                transcript: log,
                ..Settings::default()
            },
            data: tempfile::tempdir().context("creating the data directories")?,
        };
        (0..NODES.len()).try_for_each(|at| nodes.begin(at, program))?;
        (0..NODES.len()).try_for_each(|at| nodes.await_ready(at).map(drop))?;
        nodes.await_converged()?;
        Ok(nodes)
    }

    /// Starts `program` as node `at`, without waiting for it.
    pub(super) fn begin(&mut self, at: usize, program: &Path) -> Result<()> {
        let mut command = node_command(program);
        command.args(["--dev", self.secret, "--nodes", "3", "--node", NODES[at]]);
        command.arg("--listen").arg(self.listen[at].to_string());
        for seed in &self.listen {
            command.arg("--seed").arg(seed.to_string());
        }
        command.arg("--data").arg(self.data.path().join(NODES[at]));
        command.args(["--redis", "127.0.0.1:0"]).args(&self.options);
        self.running[at] = Some(Node::run(NODES[at], &mut command, &self.settings)?);
        Ok(())
    }

    /// Waits until the starting node `at` answers reads, and returns its Redis address.
    pub(super) fn await_ready(&mut self, at: usize) -> Result<String> {
        self.node(at)?.await_serving()?;
        let (mut client, timeout) = (self.client(at)?, PollTimeout::begin());
        while client.ask("EXISTS key")?.starts_with("-LOADING") {
            timeout.wait(format_args!("{} is still loading", NODES[at]))?;
        }
        self.address(at)
    }

    /// Stops node `at` with SIGTERM, as a service manager does.
    pub(super) fn stop(&mut self, at: usize) -> Result<()> {
        let process = &mut self.node(at)?.process;
        signal(process.child.id(), "TERM")?;
        let status = process.end().context("waiting for a node to stop")?;
        ensure!(status.success(), "{} stopped with {status}", NODES[at]);
        self.running[at] = None;
        Ok(())
    }

    /// Waits until all nodes are connected and have the same state.
    pub(super) fn await_converged(&mut self) -> Result<()> {
        let timeout = PollTimeout::begin();
        loop {
            let mut states = Vec::new();
            for at in 0..NODES.len() {
                let status = self.node(at)?.status()?;
                let field = |name| status.get(name).context("the status is incomplete");
                let connected = is_connected(field("peers")?, NODES.len() - 1);
                states.push((
                    connected,
                    field("context")?.clone(),
                    field("fingerprint")?.clone(),
                ));
            }
            if states[0].0 && states.iter().all(|state| *state == states[0]) {
                return Ok(());
            }
            timeout.wait(format_args!(
                "the nodes have not converged (connected, context, fingerprint): {states:?}"
            ))?;
        }
    }

    /// Returns the Redis address of node `at`.
    pub(super) fn address(&mut self, at: usize) -> Result<String> {
        Ok(self.node(at)?.redis()?.to_owned())
    }

    pub(super) fn client(&mut self, at: usize) -> Result<Client> {
        Client::connect(self.address(at)?).with_context(|| format!("connecting to {}", NODES[at]))
    }

    /// Returns the numeric `INFO` field `name` of node `at`.
    pub(super) fn info(&mut self, at: usize, name: &str) -> Result<u64> {
        let info = self.client(at)?.ask("INFO")?;
        let mut lines = info.split("\\r\\n");
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok());
        value.with_context(|| format!("INFO has no number {name}"))
    }

    fn node(&mut self, at: usize) -> Result<&mut Node> {
        let node = self.running[at].as_mut();
        node.with_context(|| format!("{} is not running", NODES[at]))
    }
}
