//! Helpers for starting Redis servers and Redis-compatible nodes, and for sending commands to both.

use std::io::{self, ErrorKind};
use std::net::ToSocketAddrs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use dd_processes::cargo::{Profile, build};
use dd_processes::cluster::{Cluster, Settings};
use dd_testkit::redis::{Client, Redis, request};

/// Starts `program`, which is Redis or Valkey, with `options`.
pub(super) fn start_program(program: &Path, options: &[&str]) -> Result<Redis> {
    Redis::start_program(program.as_os_str(), options).map_err(not_installed)
}

fn not_installed(error: io::Error) -> anyhow::Error {
    match error.kind() {
        ErrorKind::NotFound => anyhow!(
            "redis-server and redis-benchmark are required: `apt-get install redis-server` on \
             Debian and Ubuntu, `brew install redis` on macOS, or see https://redis.io"
        ),
        _ => anyhow!("starting Redis: {error}"),
    }
}

/// Sends one command to the server at `address` and returns the reply without protocol markers.
pub(super) fn ask(address: impl ToSocketAddrs, words: &[&str]) -> Result<String> {
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    let mut client = connect(address)?;
    let reply = send(&mut client, &request(&words))?;
    let reply = reply.trim_start_matches([':', '+']).trim_matches('"');
    Ok(reply.to_owned())
}

pub(super) fn connect(address: impl ToSocketAddrs) -> Result<Client> {
    Client::connect(address).context("connecting a client")
}

/// Sends an encoded `command` and waits for the reply. Fails on an error reply.
pub(super) fn send(client: &mut Client, command: &[u8]) -> Result<String> {
    client.send(command)?;
    let reply = client.reply()?;
    ensure!(
        !reply.starts_with('-'),
        "error reply from the server: {reply}"
    );
    Ok(reply)
}

/// Runs `redis-benchmark` with `arguments` and returns the calls per second.
pub(super) fn calls_per_second(arguments: &[&str]) -> Result<f64> {
    let mut command = Command::new("redis-benchmark");
    let output = command.arg("--csv").args(arguments).output();
    let output = output.map_err(not_installed)?;
    let output_text = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "{command:?} failed: {output_text}");
    // The test name and every number are quoted in the CSV output.
    let line = output_text.lines().last();
    let rate = line.and_then(|line| line.split("\",\"").nth(1));
    let rate =
        rate.with_context(|| format!("unexpected output from redis-benchmark: {output_text}"))?;
    Ok(rate.trim_matches('"').parse()?)
}

/// The `dd-node` binaries to measure.
#[derive(Debug, Args)]
pub(super) struct Programs {
    /// Measure this dd-node binary instead of building one
    #[arg(long, visible_alias = "node", value_name = "PATH")]
    program: Option<PathBuf>,
    /// Also measure this older dd-node binary, for comparison
    #[arg(long, value_name = "PATH")]
    before: Option<PathBuf>,
}

impl Programs {
    /// Returns the path of the `dd-node` binary to measure, building it if necessary, followed by
    /// the `--before` binary if one was given.
    pub(super) fn paths(&self) -> Result<Vec<PathBuf>> {
        let program = match self.program.clone() {
            Some(program) => program,
            None => build("dd-node", Profile::current())?,
        };
        Ok([program].into_iter().chain(self.before.clone()).collect())
    }

    /// Starts a cluster of `nodes` nodes that accept Redis clients. Returns it with the first
    /// node's Redis address.
    pub(super) fn serve(&self, nodes: usize) -> Result<(Cluster, String)> {
        Self::start(nodes, self.program.clone())
    }

    /// Like [`serve`](Self::serve), but uses the `--before` binary, if one was given.
    pub(super) fn serve_before(&self, nodes: usize) -> Result<Option<(Cluster, String)>> {
        let before = self.before.clone();
        before
            .map(|before| Self::start(nodes, Some(before)))
            .transpose()
    }

    fn start(nodes: usize, program: Option<PathBuf>) -> Result<(Cluster, String)> {
        let mut cluster = Cluster::start(Settings {
            redis: true,
            nodes,
            program,
            ..Settings::default()
        })?;
        let address = cluster.node(0)?.redis()?.to_owned();
        Ok((cluster, address))
    }
}
