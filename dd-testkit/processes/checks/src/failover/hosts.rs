//! Three nodes in separate network namespaces, and the faults that they suffer.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use dd_processes::cargo::{Profile, build};
use dd_processes::cluster::{Cluster, NODES, Network, PollTimeout, Settings};
use dd_testkit::process::node_command;
use serde_json::Value;
use tempfile::TempDir;

use super::Failover;
use super::cli::{Endpoint, PASSWORD};
use super::probe::Probe;

const CLUSTER_PORT: u16 = 7400;
const REDIS_PORT: u16 = 6379;
const PRIMARY_PORT: u16 = 6380;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Fault {
    /// SIGKILL, and a restart from the data directory
    Kill,
    /// SIGSTOP and SIGCONT
    Pause,
    /// The host loses its link to the others
    Partition,
    /// SIGTERM, and a restart from the data directory
    Stop,
    /// The link between the primary and one follower drops all packets
    Link,
    /// Like `kill`, for a follower
    KillFollower,
    /// Like `pause`, for a follower
    PauseFollower,
    /// Like `partition`, for a follower
    PartitionFollower,
    /// Like `stop`, for a follower
    StopFollower,
}

impl Fault {
    pub(super) fn is_of_follower(self) -> bool {
        matches!(
            self,
            Self::KillFollower | Self::PauseFollower | Self::PartitionFollower | Self::StopFollower
        )
    }
}

/// Returns the node after `at`, which is a follower if `at` is the primary.
pub(super) fn next_node(at: usize) -> usize {
    (at + 1) % NODES.len()
}

pub(super) struct Hosts {
    cluster: Cluster,
    network: Network,
    program: PathBuf,
    certificate: Option<PathBuf>,
    /// The port that the clients use.
    port: u16,
    /// Holds the password and the certificate.
    _secrets: TempDir,
}

impl Hosts {
    /// Starts the nodes and waits until they are healthy.
    pub(super) fn start(run: &Failover) -> Result<Self> {
        let program = match &run.node {
            Some(program) => program.clone(),
            None => build("dd-node", Profile::current())?,
        };
        let secrets = tempfile::tempdir()?;
        let password = secrets.path().join("password");
        std::fs::write(&password, PASSWORD)?;
        let mut options = run.options.clone();
        options.push(format!("--redis=0.0.0.0:{REDIS_PORT}"));
        options.push(format!("--redis-password-file={}", password.display()));
        if !run.plain {
            options.push(format!("--redis-primary=0.0.0.0:{PRIMARY_PORT}"));
        }
        let certificate = run.tls.then(|| secrets.path().join("redis.pem"));
        if let Some(certificate) = &certificate {
            let key = secrets.path().join("redis.key");
            self_sign(certificate, &key)?;
            options.push(format!("--redis-cert={}", certificate.display()));
            options.push(format!("--redis-key={}", key.display()));
        }
        let network = Network::new(NODES.len())?;
        let mut cluster = Cluster::prepare(Settings {
            program: Some(program.clone()),
            disks: true,
            relays: false,
            fast_probes: false,
            options,
            ..Settings::default()
        })?;
        for (at, listen) in cluster.listen.iter_mut().enumerate() {
            *listen = SocketAddr::from((network.address(at), CLUSTER_PORT));
        }
        let mut hosts = Self {
            cluster,
            network,
            program,
            certificate,
            port: if run.plain { REDIS_PORT } else { PRIMARY_PORT },
            _secrets: secrets,
        };
        (0..NODES.len()).try_for_each(|at| hosts.begin(at))?;
        let healthy = hosts.await_healthy();
        healthy.inspect_err(|_| hosts.cluster.settings.transcript.print())?;
        Ok(hosts)
    }

    /// Returns the port that the clients of each host use.
    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        (0..NODES.len())
            .map(|at| self.endpoint(at, self.port))
            .collect()
    }

    /// Returns the latest output of the nodes.
    pub(super) fn log(&self) -> String {
        self.cluster.settings.transcript.lines().join("\n")
    }

    pub(super) fn inject(&mut self, fault: Fault, at: usize) -> Result<()> {
        match fault {
            Fault::Kill | Fault::KillFollower => self.cluster.kill(at).map(drop),
            Fault::Pause | Fault::PauseFollower => self.cluster.node(at)?.signal("STOP"),
            Fault::Partition | Fault::PartitionFollower => self.network.cut(at, true),
            Fault::Stop | Fault::StopFollower => self.cluster.node(at)?.signal("TERM"),
            Fault::Link => self.network.cut_between(at, next_node(at), true),
        }
    }

    pub(super) fn repair(&mut self, fault: Fault, at: usize) -> Result<()> {
        match fault {
            Fault::Kill | Fault::KillFollower => self.begin(at),
            Fault::Pause | Fault::PauseFollower => self.cluster.node(at)?.signal("CONT"),
            Fault::Partition | Fault::PartitionFollower => self.network.cut(at, false),
            Fault::Stop | Fault::StopFollower => {
                let status = self.cluster.node(at)?.process.end()?;
                ensure!(status.success(), "{} stopped with {status}", NODES[at]);
                self.begin(at)
            }
            Fault::Link => {
                self.network.cut_between(at, next_node(at), false)?;
                // A process hands over only once in ten minutes, so the next round needs a new one.
                self.inject(Fault::Stop, at)?;
                self.repair(Fault::Stop, at)
            }
        }
    }

    /// Waits until all nodes are connected and vote.
    pub(super) fn await_healthy(&self) -> Result<()> {
        let timeout = PollTimeout::begin();
        for (at, name) in NODES.iter().enumerate() {
            while !self.is_healthy(at)? {
                timeout.wait(format_args!("{name} lacks its vote or a peer"))?;
            }
        }
        Ok(())
    }

    /// Connects a probe to each node.
    pub(super) fn probes(&self) -> Result<Vec<Probe>> {
        let connect = |at| {
            Probe::connect(
                &self.endpoint(at, REDIS_PORT),
                &self.endpoint(at, PRIMARY_PORT),
            )
        };
        (0..NODES.len()).map(connect).collect()
    }

    fn is_healthy(&self, at: usize) -> Result<bool> {
        let mut command = node_command(&self.program);
        command.args(["status", "--json", "--data"]);
        let output = command.arg(self.cluster.data(at)).output()?;
        // A node that is still starting does not respond.
        if !output.status.success() {
            return Ok(false);
        }
        let status: Value = serde_json::from_slice(&output.stdout)?;
        let members = status["members"].as_array().context("no members")?;
        let is_up = |member: &&Value| member["state"] == "up" && member["connected"] == true;
        Ok(status["votes"] == true && members.iter().filter(is_up).count() == NODES.len())
    }

    fn begin(&mut self, at: usize) -> Result<()> {
        self.cluster.settings.wrapper = self.network.wrapper(at).map(OsString::from).into();
        self.cluster.begin(at)
    }

    fn endpoint(&self, host: usize, port: u16) -> Endpoint {
        Endpoint {
            host,
            wrapper: self.network.wrapper(host),
            port,
            certificate: self.certificate.clone(),
        }
    }
}

/// Writes a self-signed certificate for 127.0.0.1 to `certificate`, and its private key to `key`.
fn self_sign(certificate: &Path, key: &Path) -> Result<()> {
    let arguments = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
                     -subj /CN=127.0.0.1 -addext subjectAltName=IP:127.0.0.1";
    let mut command = Command::new("openssl");
    command.args(arguments.split(' '));
    command.arg("-out").arg(certificate).arg("-keyout").arg(key);
    let output = command.output().context("starting openssl")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "openssl failed: {errors}");
    Ok(())
}
