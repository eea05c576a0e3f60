//! A `dd-node` process, controlled by line commands on stdin.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use dd_testkit::process::{Process, node_command, signal};

use super::{PollTimeout, Settings, Transcript, clipped};

/// Probe interval in milliseconds. A fifth of the default, so that failures are detected quickly.
const PROBE_INTERVAL_MS: &str = "200";

/// Callback for changes to watched keys. Receives the node's name and its change notification.
pub type OnChange = Arc<dyn Fn(&'static str, &str) + Send + Sync>;

/// A node's own addresses and its seeds.
#[derive(Debug)]
pub struct Addresses {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The address to advertise to peers.
    pub advertise: SocketAddr,
    /// The addresses to join through. If empty, the node bootstraps the cluster.
    pub seeds: Vec<SocketAddr>,
}

/// A node process, which may have exited. Dropping this kills the process.
#[derive(Debug)]
pub struct Node {
    /// The node's name in the cluster.
    pub name: &'static str,
    /// The child process. Change notifications go to the callback, and all other output is queued
    /// for [`answer`](Self::answer).
    pub process: Process,
    transcript: Transcript,
    has_page: bool,
    has_redis: bool,
    page: Option<String>,
    redis: Option<String>,
}

/// Returns the data directory of the node `name`.
pub(super) fn data(certs: &Path, name: &str) -> PathBuf {
    certs.join(format!("{name}.data"))
}

impl Node {
    /// Starts a node with the certificates in `certs`, without waiting until it is serving.
    pub fn begin(
        program: &Path,
        name: &'static str,
        certs: &Path,
        addresses: &Addresses,
        settings: &Settings,
    ) -> Result<Self> {
        let mut command = node_command(program);
        command.arg("--ca").arg(certs.join("ca.pem"));
        command.arg("--cert").arg(certs.join(format!("{name}.pem")));
        command.arg("--key").arg(certs.join(format!("{name}.key")));
        command.arg("--listen").arg(addresses.listen.to_string());
        command
            .arg("--advertise")
            .arg(addresses.advertise.to_string());
        command.args(["--probe", PROBE_INTERVAL_MS]);
        if addresses.seeds.is_empty() {
            command.arg("--bootstrap");
        }
        for seed in &addresses.seeds {
            command.arg("--seed").arg(seed.to_string());
        }
        if settings.status_pages {
            command.arg("--status").arg("127.0.0.1:0");
        }
        if settings.redis {
            command.arg("--redis").arg("127.0.0.1:0");
        }
        if settings.disks {
            command.arg("--data").arg(data(certs, name));
        }
        command.args(&settings.options);
        Self::run(name, &mut command, settings)
    }

    /// Starts a node with a custom `command`, which must match `settings`. Does not wait until the
    /// node is serving.
    pub fn run(name: &'static str, command: &mut Command, settings: &Settings) -> Result<Self> {
        let on_change = Arc::clone(&settings.on_change);
        // Capture stderr: we kill peers and cut links on purpose, so warnings are expected.
        let process = Process::start(command.stderr(Stdio::piped()), move |line| {
            let Some(change) = line.strip_prefix("change ") else {
                return Some(line);
            };
            on_change(name, change);
            None
        });
        let mut process = process.with_context(|| format!("starting {command:?}"))?;
        let warnings = process.child.stderr.take();
        let warnings = warnings.context("the node has no stderr")?;
        let warned = settings.transcript.clone();
        std::thread::spawn(move || {
            for line in BufReader::new(warnings).lines().map_while(Result::ok) {
                warned.add(name, &format!(": {line}"));
            }
        });
        Ok(Self {
            name,
            process,
            transcript: settings.transcript.clone(),
            has_page: settings.status_pages,
            has_redis: settings.redis,
            page: None,
            redis: None,
        })
    }

    /// Waits until the node is serving.
    pub fn await_serving(&mut self) -> Result<()> {
        let (name, response) = (self.name, self.answer()?);
        self.transcript.add(name, &format!(": {response}"));
        ensure!(
            response.starts_with("ok "),
            "unexpected output from node {name}: {response:?}"
        );
        if self.has_page {
            self.page = Some(self.address("page http://")?);
        }
        if self.has_redis {
            self.redis = Some(self.address("redis ")?);
        }
        Ok(())
    }

    /// Reads the next output line and returns the address that follows the prefix `what`.
    fn address(&mut self, what: &str) -> Result<String> {
        let response = self.answer()?;
        let address = response.strip_prefix(what);
        let address = address
            .with_context(|| format!("unexpected output from node {}: {response:?}", self.name))?;
        Ok(address.trim_end_matches('/').to_owned())
    }

    /// Returns the address of the node's status page.
    pub fn page(&self) -> Result<&str> {
        let page = self.page.as_deref();
        page.with_context(|| format!("node {} has no status page", self.name))
    }

    /// Returns the address on which the node accepts Redis clients.
    pub fn redis(&self) -> Result<&str> {
        let redis = self.redis.as_deref();
        redis.with_context(|| format!("node {} does not accept Redis clients", self.name))
    }

    /// Sends the command `line` without waiting for the response.
    pub fn say(&mut self, line: &str) -> Result<()> {
        self.transcript.add(self.name, &format!("> {line}"));
        self.give(line)
    }

    fn give(&mut self, line: &str) -> Result<()> {
        let given = self.process.say(line);
        given.with_context(|| format!("node {} has exited", self.name))
    }

    /// Sends the command `line` and returns the response. Fails if the node rejects the command.
    pub fn ask(&mut self, line: &str) -> Result<String> {
        let answer = self.try_request(line)?;
        answer.map_err(|error| anyhow!("{}> {}: {error}", self.name, clipped(line)))
    }

    /// Sends the command `line` and returns the response. If the node rejects the command, the
    /// inner `Err` holds its error message.
    pub fn try_request(&mut self, line: &str) -> Result<Result<String, String>> {
        // Keep `status` out of the transcript: it is polled constantly, and every response differs.
        let is_noted = line != "status";
        if is_noted {
            self.transcript.add(self.name, &format!("> {line}"));
        }
        self.give(line)?;
        let response = self.answer()?;
        if is_noted {
            self.transcript.add(self.name, &format!(": {response}"));
        }
        Ok(match response.strip_prefix("ok ") {
            Some(answer) => Ok(answer.to_owned()),
            None => Err(response
                .strip_prefix("error ")
                .unwrap_or(&response)
                .to_owned()),
        })
    }

    /// Repeats the command `line` until `accept` accepts the response or error message.
    pub fn request_until(
        &mut self,
        line: &str,
        accept: impl Fn(Result<&str, &str>) -> bool,
    ) -> Result<()> {
        let timeout = PollTimeout::begin();
        loop {
            let answer = self.try_request(line)?;
            if accept(answer.as_deref().map_err(String::as_str)) {
                return Ok(());
            }
            let answer = clipped(&format!("{answer:?}"));
            timeout.wait(format_args!("{}> {line}: still {answer}", self.name))?;
        }
    }

    /// Returns the lines of the node's command help.
    pub fn help(&mut self) -> Result<Vec<String>> {
        self.give("help")?;
        let mut lines = Vec::new();
        loop {
            let line = self.answer()?;
            if line.starts_with("ok ") {
                return Ok(lines);
            }
            lines.push(line);
        }
    }

    /// Waits for the node's next response.
    pub fn answer(&mut self) -> Result<String> {
        let answer = self.process.line();
        answer.with_context(|| format!("node {} did not respond", self.name))
    }

    /// Returns the node's status fields, by name.
    pub fn status(&mut self) -> Result<BTreeMap<String, String>> {
        let status = self.ask("status")?;
        let pairs = status
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='));
        Ok(pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect())
    }

    /// Returns the numeric status field `name`.
    pub fn number(&mut self, name: &str) -> Result<u64> {
        let status = self.status()?;
        let value = status.get(name);
        let value = value.with_context(|| format!("the status has no field {name}"))?;
        let number = value.parse();
        number.with_context(|| format!("invalid status field {name}={value}"))
    }

    /// Suspends the process for `duration`, to simulate an overloaded machine.
    pub fn stall(&self, duration: Duration) -> Result<()> {
        let process = self.process.child.id();
        signal(process, "STOP")?;
        std::thread::sleep(duration);
        Ok(signal(process, "CONT")?)
    }

    /// Sends `line`, a command that stops the node, and returns whether the process exited
    /// successfully.
    pub fn stop_with(&mut self, line: &str) -> Result<bool> {
        self.ask(line)?;
        let ended = self.process.end();
        let ended = ended.with_context(|| format!("node {} did not exit", self.name))?;
        Ok(ended.success())
    }
}
