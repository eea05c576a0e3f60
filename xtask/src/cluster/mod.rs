//! A cluster of local `dd-node` processes, with links that can be cut or rate-limited.

mod node;
mod timeout;
mod transcript;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use dd_testkit::{Relay, free_address};
use dd_transport_quic::CertificateFolder;
use tempfile::TempDir;

use crate::cargo::{Profile, build};

pub use node::{Addresses, Node, OnChange};
pub use timeout::{POLL_INTERVAL, PollTimeout, TIMEOUT};
pub use transcript::{Transcript, clipped};

/// The available node names. A cluster uses the first [`Settings::nodes`] of them.
pub const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// The node names of the default three-node cluster.
pub const NODES: [&str; 3] = ["a", "b", "c"];

/// Node configuration, other than names and addresses.
pub struct Settings {
    /// Whether each node serves a status page.
    pub status_pages: bool,
    /// Whether each node accepts Redis clients.
    pub redis: bool,
    /// Called when a node reports a change to a watched key.
    pub on_change: OnChange,
    /// Whether each node has a data directory, from which it recovers after a restart.
    pub disks: bool,
    /// Extra command-line arguments for each node.
    pub options: Vec<String>,
    /// The number of nodes. Must not exceed the length of [`NAMES`].
    pub nodes: usize,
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
            on_change: Arc::new(|_, _| {}),
            disks: false,
            options: Vec::new(),
            nodes: NODES.len(),
            program: None,
            transcript: Transcript::default(),
        }
    }
}

/// A cluster of node processes.
///
/// Each node advertises the address of a relay, so all traffic to it passes through that relay.
/// Dropping the cluster kills the processes. If this process is killed instead, the nodes exit
/// because their stdin closes.
pub struct Cluster {
    program: PathBuf,
    certs: TempDir,
    /// Changes only affect nodes that are started later.
    pub settings: Settings,
    /// The relay in front of each node.
    relays: Vec<Relay>,
    nodes: Vec<Option<Node>>,
    cut: BTreeSet<(usize, usize)>,
}

impl Cluster {
    /// Builds `dd-node`, issues certificates, starts the nodes and waits until all are connected.
    ///
    /// The first node bootstraps the cluster, and the others join it.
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
        let program = match settings.program.take() {
            Some(program) => program,
            None => build("dd-node", Profile::current())?,
        };
        let certs = make_certificates(&NAMES[..settings.nodes])?;
        let relays = (0..settings.nodes).map(|_| Relay::new(settings.nodes));
        let relays = relays
            .collect::<Result<_, _>>()
            .context("creating relays")?;
        Ok(Self {
            program,
            certs,
            nodes: (0..settings.nodes).map(|_| None).collect(),
            settings,
            relays,
            cut: BTreeSet::new(),
        })
    }

    /// Starts every node that is not running and waits until all are connected.
    pub fn spawn_all(&mut self) -> Result<()> {
        for at in self.all() {
            if !self.is_alive(at) {
                self.spawn(at)?;
            }
        }
        self.await_connected()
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
    /// The node starts empty, or from its data directory if it has one. It uses the running nodes
    /// as seeds, or bootstraps the cluster if there are none.
    pub fn spawn(&mut self, at: usize) -> Result<()> {
        self.begin(at)?;
        self.node(at)?.await_serving()
    }

    /// Like [`spawn`](Self::spawn), but does not wait until the node is serving.
    pub fn begin(&mut self, at: usize) -> Result<()> {
        let alive = self.alive();
        let reached = alive.iter().filter(|other| !self.is_cut(at, **other));
        let seeds: Vec<_> = reached.map(|other| self.relays[*other].address).collect();
        ensure!(
            alive.is_empty() || !seeds.is_empty(),
            "{} cannot reach any node to join through; heal its links first",
            NAMES[at]
        );
        // Relays identify nodes by source address, so choose the address before starting the node.
        let listen = free_address().context("finding a free port")?;
        for (to, relay) in self.relays.iter().enumerate() {
            if to == at {
                relay.lead_to(listen);
            } else {
                relay.carry_from(at, listen);
            }
        }
        let addresses = Addresses {
            listen,
            advertise: self.relays[at].address,
            seeds,
        };
        let certs = self.certs.path();
        let node = Node::begin(&self.program, NAMES[at], certs, &addresses, &self.settings)?;
        self.nodes[at] = Some(node);
        Ok(())
    }

    /// Returns the data directory that node `at` uses if [`Settings::disks`] is set.
    pub fn data(&self, at: usize) -> PathBuf {
        node::data(self.certs.path(), NAMES[at])
    }

    /// Returns node `at`, or an error if it is not running.
    pub fn node(&mut self, at: usize) -> Result<&mut Node> {
        let node = self.nodes[at].as_mut();
        node.with_context(|| format!("node {} is dead", NAMES[at]))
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
    pub fn set_rate(&mut self, at: usize, rate: Option<u32>) {
        for other in self.all() {
            self.relays[other].set_rate(at, rate);
            self.relays[at].set_rate(other, rate);
        }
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
    /// differ.
    pub fn await_equal(&mut self, side: &[usize]) -> Result<()> {
        let timeout = PollTimeout::begin();
        loop {
            let statuses = side
                .iter()
                .map(|at| self.status(*at))
                .collect::<Result<Vec<_>>>()?;
            let same = |what: &str| statuses.windows(2).all(|two| two[0][what] == two[1][what]);
            if same("context") {
                ensure!(
                    same("fingerprint"),
                    "nodes with equal contexts have different fingerprints"
                );
                return Ok(());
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

    /// Waits until `accept` accepts the `peers` status field of every running node.
    pub fn await_peers(&mut self, accept: impl Fn(&str) -> bool) -> Result<()> {
        let timeout = PollTimeout::begin();
        for at in self.alive() {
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

/// Formats the replication status of each node, for the error message when nodes do not converge.
fn differences(nodes: &[usize], statuses: &[BTreeMap<String, String>]) -> String {
    let of = |(at, status): (&usize, &BTreeMap<String, String>)| {
        let response = ["keys", "events", "records", "context", "peers"].map(|what| {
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
pub fn make_certificates(names: &[&str]) -> Result<TempDir> {
    let certs = tempfile::tempdir().context("creating a directory for certificates")?;
    let nodes = names.iter().map(|name| name.parse());
    let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
    CertificateFolder::new(certs.path()).issue(&"demo".parse()?, &nodes)?;
    Ok(certs)
}
