//! A `dd-node` process, controlled by line commands on stdin.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, ensure};
use dd_testkit::process::{Process, signal};
use dd_testkit::redis::Client;

use super::{PollTimeout, Settings, Transcript, clipped};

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
    has_primary_port: bool,
    page: Option<String>,
    redis: Option<String>,
    primary_port: Option<String>,
}

impl Node {
    /// Runs `command`, which must match `settings`. Does not wait until the node is serving.
    pub(super) fn run(
        name: &'static str,
        command: &mut Command,
        settings: &Settings,
    ) -> Result<Self> {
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
            has_primary_port: settings.primary,
            page: None,
            redis: None,
            primary_port: None,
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
        if self.has_primary_port {
            self.primary_port = Some(self.address("redis-primary ")?);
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

    /// Returns the address of the node's primary port.
    pub fn primary_port(&self) -> Result<&str> {
        let port = self.primary_port.as_deref();
        port.with_context(|| format!("node {} has no primary port", self.name))
    }

    /// Connects a Redis client to the node.
    pub fn client(&self) -> Result<Client> {
        Client::connect(self.redis()?).with_context(|| format!("connecting to {}", self.name))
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

    /// Sends the signal `name`, such as `STOP`, to the node.
    pub fn signal(&self, name: &str) -> Result<()> {
        let own = self.process.child.id();
        // Under a wrapper that forks, the node is the child of the process that we spawned.
        let children = std::fs::read_to_string(format!("/proc/{own}/task/{own}/children"));
        let child = children.ok().and_then(|all| all.trim().parse().ok());
        Ok(signal(child.unwrap_or(own), name)?)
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
