//! A cluster of local `dd-node` processes, with links that can be cut or rate-limited.
//!
//! The commands and tests of this package start their nodes through [`Cluster`].

mod clients;
mod network;
mod node;
mod settings;
mod timeout;
mod transcript;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};

use anyhow::{Context, Result, ensure};
use dd_testkit::redis::Client;
use dd_testkit::{Relay, free_address};
use dd_transport_quic::CertificateFolder;
use tempfile::TempDir;

use crate::cargo::{Profile, build};

pub use clients::{await_primary, fetch_json, info};
pub use network::Network;
pub use node::Node;
pub use settings::{OnChange, Settings, shifted_clock};
pub use timeout::{POLL_INTERVAL, PollTimeout, TIMEOUT};
pub use transcript::{Transcript, clipped};

/// The available node names. A cluster uses the first [`Settings::nodes`] of them.
pub const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// The node names of the default three-node cluster.
pub const NODES: [&str; 3] = ["a", "b", "c"];

/// A cluster of node processes.
///
/// Dropping the cluster kills the processes. If this process is killed instead, the nodes exit
/// because their stdin closes.
pub struct Cluster {
    /// Changes only affect nodes that are started later.
    pub settings: Settings,
    /// The address that each node listens on. Behind a relay, it is chosen anew on every start.
    pub listen: Vec<SocketAddr>,
    /// The relay in front of each node, or none if the nodes connect directly.
    relays: Vec<Relay>,
    nodes: Vec<Option<Node>>,
    cut: BTreeSet<(usize, usize)>,
    /// Holds the certificates and data directories, so it is dropped after `nodes`.
    folder: TempDir,
}

impl Cluster {
    /// Builds `dd-node`, issues certificates, starts the nodes and waits until all are connected.
    pub fn start(settings: Settings) -> Result<Self> {
        let all = settings.nodes;
        let mut cluster = Self::prepare(settings)?;
        println!(
            "Created a certificate authority and a certificate for each of {}.",
            NAMES[..all].join(", ")
        );
        cluster.spawn_all()?;
        Ok(cluster)
    }

    /// Builds `dd-node` and sets up certificates and relays, without starting any node.
    pub fn prepare(mut settings: Settings) -> Result<Self> {
        if settings.program.is_none() {
            settings.program = Some(build("dd-node", Profile::current())?);
        }
        let count = settings.nodes;
        let (mut listen, mut relays) = (Vec::new(), Vec::new());
        for _ in 0..count {
            listen.push(free_address().context("finding a free port")?);
            if settings.relays {
                relays.push(Relay::new(count).context("creating a relay")?);
            }
        }
        Ok(Self {
            settings,
            listen,
            relays,
            nodes: (0..count).map(|_| None).collect(),
            cut: BTreeSet::new(),
            folder: make_certificates(&NAMES[..count])?,
        })
    }

    /// Starts every node that is not running and waits until all are connected.
    pub fn spawn_all(&mut self) -> Result<()> {
        let mut stopped = self.all();
        stopped.retain(|at| !self.is_alive(*at));
        self.spawn_together(&stopped)?;
        self.await_connected()
    }

    /// Starts the stopped `nodes` at once, as a bootstrap requires, and waits until they are ready.
    pub fn spawn_together(&mut self, nodes: &[usize]) -> Result<()> {
        nodes.iter().try_for_each(|&at| self.begin(at))?;
        for &at in nodes {
            let node = self.node(at)?;
            node.await_serving()?;
            node.ask("ready")?;
        }
        Ok(())
    }

    /// Returns the indices of all nodes, running or not.
    pub fn all(&self) -> Vec<usize> {
        (0..self.nodes.len()).collect()
    }

    /// Returns the indices of the running nodes.
    pub fn alive(&self) -> Vec<usize> {
        let mut all = self.all();
        all.retain(|at| self.is_alive(*at));
        all
    }

    /// Starts the stopped node `at` and waits until it is serving.
    ///
    /// The node resumes from its data directory if it has one. Otherwise it needs a running member,
    /// and refuses writes until it has loaded the data.
    pub fn spawn(&mut self, at: usize) -> Result<()> {
        self.begin(at)?;
        self.node(at)?.await_serving()
    }

    /// Like [`spawn`](Self::spawn), but does not wait until the node is serving.
    pub fn begin(&mut self, at: usize) -> Result<()> {
        self.begin_with(at, |_| {})
    }

    /// Like [`begin`](Self::begin), but first lets `adjust` change the node's command.
    pub fn begin_with(&mut self, at: usize, adjust: impl FnOnce(&mut Command)) -> Result<()> {
        let seeds = self.seeds();
        let mut command = self
            .settings
            .command(NAMES[at], self.folder.path(), &seeds)?;
        if self.settings.disks {
            command.arg("--data").arg(self.data(at));
        } else {
            // Older releases ignore this variable, but would refuse the option.
            command.env("DD_NODE_IN_MEMORY", "true");
        }
        if let Some(own) = self.relays.get(at) {
            // Relays identify nodes by source address, so they must know it before the node starts.
            self.listen[at] = free_address().context("finding a free port")?;
            own.lead_to(self.listen[at]);
            for relay in &self.relays {
                relay.carry_from(at, self.listen[at]);
            }
            command.arg("--advertise").arg(own.address.to_string());
        }
        command.env("DD_NODE_LISTEN", self.listen[at].to_string());
        adjust(&mut command);
        self.nodes[at] = Some(Node::run(NAMES[at], &mut command, &self.settings)?);
        Ok(())
    }

    /// Lets a further node join, write and leave. The cluster must have a [`Settings::secret`].
    pub fn add_former_member(&self, name: &str) -> Result<()> {
        let mut command = self
            .settings
            .command(name, self.folder.path(), &self.listen)?;
        command.env("DD_NODE_LISTEN", "127.0.0.1:0");
        let mut node = Node::run("former", &mut command, &self.settings)?;
        node.await_serving()?;
        node.ask("ready")?;
        node.ask("add former-members 1")?;
        ensure!(node.stop_with("leave")?, "{name} did not exit cleanly");
        Ok(())
    }

    /// Returns the addresses through which the nodes find each other.
    fn seeds(&self) -> Vec<SocketAddr> {
        if let Some(seeds) = &self.settings.seeds {
            return seeds.clone();
        }
        let advertised = |at: usize| match self.relays.get(at) {
            Some(relay) => relay.address,
            None => self.listen[at],
        };
        (0..self.settings.min_size()).map(advertised).collect()
    }

    /// Returns the data directory that node `at` uses if [`Settings::disks`] is set.
    pub fn data(&self, at: usize) -> PathBuf {
        self.folder.path().join(format!("{}.data", NAMES[at]))
    }

    /// Returns node `at`, or an error if it is not running.
    pub fn node(&mut self, at: usize) -> Result<&mut Node> {
        let node = self.nodes[at].as_mut();
        node.with_context(|| format!("node {} is dead", NAMES[at]))
    }

    /// Returns the running nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten()
    }

    /// Connects a Redis client to node `at`, and waits until the node has caught up.
    pub fn ready_client(&mut self, at: usize) -> Result<Client> {
        let mut client = self.node(at)?.client()?;
        let timeout = PollTimeout::after(self.settings.timeout);
        while client.ask("EXISTS key")?.starts_with("-LOADING") {
            timeout.wait(format_args!("{} is still loading", NAMES[at]))?;
        }
        Ok(client)
    }

    /// Waits until the running nodes agree that one of them is the primary, and returns it.
    pub fn await_primary(&mut self) -> Result<usize> {
        let agreed = await_primary(&self.alive(), |at| {
            let reply = self.node(at)?.client()?.ask("INFO replication")?;
            Ok(reply.replace("\\r\\n", "\n"))
        });
        agreed.map(|(primary, _)| primary)
    }

    /// Returns whether node `at` is running.
    pub fn is_alive(&self, at: usize) -> bool {
        self.nodes[at].is_some()
    }

    /// Kills node `at` without a graceful shutdown and returns its unread responses.
    pub fn kill(&mut self, at: usize) -> Result<Vec<String>> {
        let response = self.node(at)?.process.kill().context("killing a node")?;
        self.nodes[at] = None;
        Ok(response)
    }

    /// Stops node `at` with SIGTERM, as a service manager does. Fails unless it exits successfully.
    pub fn terminate(&mut self, at: usize) -> Result<()> {
        let status = self.stop_by_signal(at, "TERM")?;
        ensure!(status.success(), "{} stopped with {status}", NAMES[at]);
        Ok(())
    }

    /// Sends `signal` to node `at` and waits for its process to exit.
    pub fn stop_by_signal(&mut self, at: usize, signal: &str) -> Result<ExitStatus> {
        let node = self.node(at)?;
        node.signal(signal)?;
        let status = node.process.end();
        self.nodes[at] = None;
        status.with_context(|| format!("{} did not stop", NAMES[at]))
    }

    /// Makes node `at` leave the cluster permanently and waits for its process to exit.
    pub fn leave(&mut self, at: usize) -> Result<()> {
        let ended = self.node(at)?.stop_with("leave");
        self.nodes[at] = None;
        ensure!(ended?, "node {} did not exit cleanly", NAMES[at]);
        Ok(())
    }

    /// Cuts or heals the link between `one` and `other`, whichever of them opened the connection.
    pub fn set_cut(&mut self, one: usize, other: usize, cut: bool) {
        for wire in [(one, other), (other, one)] {
            self.relays[wire.1].set_cut(wire.0, cut);
            if cut {
                self.cut.insert(wire);
            } else {
                self.cut.remove(&wire);
            }
        }
    }

    /// Cuts or heals all links of node `at`.
    pub fn set_isolated(&mut self, at: usize, cut: bool) {
        for other in self.all() {
            if other != at {
                self.set_cut(at, other, cut);
            }
        }
    }

    /// Limits each link of node `at` to `rate` bytes per second. `None` removes the limit.
    pub fn set_rate(&self, at: usize, rate: Option<u32>) {
        for other in self.all() {
            self.set_link_rate(at, other, rate);
        }
    }

    /// Limits each direction of the link between `one` and `other`, or removes the limit.
    pub fn set_link_rate(&self, one: usize, other: usize, rate: Option<u32>) {
        self.relays[one].set_rate(other, rate);
        self.relays[other].set_rate(one, rate);
    }

    /// Returns whether the link between `one` and `other` is cut.
    pub fn is_cut(&self, one: usize, other: usize) -> bool {
        self.cut.contains(&(one, other))
    }

    /// Groups the running nodes into sets that can reach each other, directly or indirectly.
    pub fn sides(&self) -> Vec<Vec<usize>> {
        let mut left = self.alive();
        let mut sides = Vec::new();
        while !left.is_empty() {
            let mut side = vec![left.remove(0)];
            while let Some(next) = left
                .iter()
                .position(|at| side.iter().any(|of| !self.is_cut(*of, *at)))
            {
                side.push(left.remove(next));
            }
            side.sort_unstable();
            sides.push(side);
        }
        sides
    }

    /// Returns the status fields of node `at`, by name.
    pub fn status(&mut self, at: usize) -> Result<BTreeMap<String, String>> {
        self.node(at)?.status()
    }

    /// Returns the numeric status field `name` of node `at`.
    pub fn number(&mut self, at: usize, name: &str) -> Result<u64> {
        self.node(at)?.number(name)
    }

    /// Waits until the nodes in `side` have equal contexts. Fails if their fingerprints then
    /// differ, so no node may be writing.
    pub fn await_equal(&mut self, side: &[usize]) -> Result<()> {
        let statuses = self.await_same(side, &["context"])?;
        ensure!(
            agree_on(&statuses, "fingerprint"),
            "nodes with equal contexts have different fingerprints"
        );
        Ok(())
    }

    /// Waits until the nodes in `side` have equal contexts and fingerprints. They may still be
    /// expiring or evicting keys.
    pub fn await_converged(&mut self, side: &[usize]) -> Result<()> {
        self.await_same(side, &["context", "fingerprint"]).map(drop)
    }

    /// Waits until the nodes in `side` agree on the status `fields`, and returns their statuses.
    fn await_same(
        &mut self,
        side: &[usize],
        fields: &[&str],
    ) -> Result<Vec<BTreeMap<String, String>>> {
        let timeout = PollTimeout::after(self.settings.timeout);
        loop {
            let statuses = side
                .iter()
                .map(|at| self.status(*at))
                .collect::<Result<Vec<_>>>()?;
            if fields.iter().all(|field| agree_on(&statuses, field)) {
                return Ok(statuses);
            }
            let differences = differences(side, &statuses);
            timeout.wait(format_args!("the nodes did not converge: {differences}"))?;
        }
    }

    /// Waits until all running nodes are connected and consider each other up.
    pub fn await_connected(&mut self) -> Result<()> {
        let all = self.alive().len();
        self.await_peers(|peers| is_connected(peers, all - 1))
    }

    /// Waits until the other running nodes have marked node `at` as down.
    pub fn await_down(&mut self, at: usize) -> Result<()> {
        let down = format!("{}:down", NAMES[at]);
        let mut others = self.alive();
        others.retain(|other| *other != at);
        self.await_peers_of(&others, |peers| peers.contains(&down))
    }

    /// Waits until `accept` accepts the `peers` status field of every running node.
    pub fn await_peers(&mut self, accept: impl Fn(&str) -> bool) -> Result<()> {
        self.await_peers_of(&self.alive(), accept)
    }

    fn await_peers_of(&mut self, nodes: &[usize], accept: impl Fn(&str) -> bool) -> Result<()> {
        let timeout = PollTimeout::after(self.settings.timeout);
        for &at in nodes {
            loop {
                let peers = self.status(at)?["peers"].clone();
                if accept(&peers) {
                    break;
                }
                timeout.wait(format_args!(
                    "{} still reports the peers {peers}",
                    NAMES[at]
                ))?;
            }
        }
        Ok(())
    }

    /// Shuts down all nodes gracefully. Fails if a node does not exit successfully.
    pub fn stop(mut self) -> Result<()> {
        for node in self.nodes.iter_mut().flatten() {
            ensure!(node.stop_with("quit")?, "a node did not exit cleanly");
        }
        Ok(())
    }
}

/// Returns whether the status field `peers` lists exactly `others` connected peers that are up.
pub fn is_connected(peers: &str, others: usize) -> bool {
    let up = peers
        .split(',')
        .filter(|peer| peer.contains(":up:") && !peer.contains("away"));
    up.count() == others
}

/// Returns the index of `name` in [`NODES`].
pub fn node_named(name: &str) -> Result<usize> {
    let at = NODES.iter().position(|node| *node == name.trim());
    at.with_context(|| format!("unknown node {name:?}; the nodes are a, b and c"))
}

fn agree_on(statuses: &[BTreeMap<String, String>], field: &str) -> bool {
    statuses
        .windows(2)
        .all(|two| two[0][field] == two[1][field])
}

/// Formats the replication status of each node, for the error message when nodes do not converge.
fn differences(nodes: &[usize], statuses: &[BTreeMap<String, String>]) -> String {
    let of = |(at, status): (&usize, &BTreeMap<String, String>)| {
        let response = [
            "keys",
            "events",
            "records",
            "context",
            "fingerprint",
            "peers",
        ]
        .map(|what| {
            let value = status.get(what).map_or("", String::as_str);
            format!("{what}={value}")
        });
        format!("{}: {}", NAMES[*at], response.join(" "))
    };
    let all: Vec<String> = nodes.iter().zip(statuses).map(of).collect();
    all.join("; ")
}

/// Creates a temporary directory with a certificate authority and a certificate for each of
/// `names`.
fn make_certificates(names: &[&str]) -> Result<TempDir> {
    let certs = tempfile::tempdir().context("creating a directory for certificates")?;
    let nodes = names.iter().map(|name| name.parse());
    let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
    CertificateFolder::new(certs.path()).issue(&"demo".parse()?, &nodes)?;
    Ok(certs)
}
