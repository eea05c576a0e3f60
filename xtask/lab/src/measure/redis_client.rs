//! Redis with its own programs, nodes that serve its clients, and calls to both.

use std::io::{self, ErrorKind};
use std::net::ToSocketAddrs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use dd_testkit::redis::{Client, Redis, request};
use xtask::cluster::{Cluster, Settings};

/// Pairs that are sent in one command.
const BATCH: usize = 1000;

/// Starts a Redis with these options, without a disk.
pub(super) fn start(options: &[&str]) -> Result<Redis> {
    Redis::start(options).map_err(not_installed)
}

fn not_installed(error: io::Error) -> anyhow::Error {
    match error.kind() {
        ErrorKind::NotFound => anyhow!(
            "redis-server and redis-benchmark are needed: on Debian and Ubuntu \
             `apt-get install redis-server`, on macOS `brew install redis`, others: \
             https://redis.io"
        ),
        _ => anyhow!("starting Redis: {error}"),
    }
}

/// The version of a Redis, for reports.
pub(super) fn version(redis: &Redis) -> Result<String> {
    Ok(format!("Redis {}", info(redis, "redis_version")?))
}

/// A value that a Redis tells of itself, by its name.
pub(super) fn info(redis: &Redis, name: &str) -> Result<String> {
    let all = ask(redis.address(), &["INFO"])?;
    let mut lines = all.split("\\r\\n");
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let value = value.with_context(|| format!("Redis does not tell its {name}"))?;
    Ok(value.to_owned())
}

/// The reply of a server to one command, without the marks of the protocol.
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

/// Sends one command, and waits for its reply. Fails at an error.
pub(super) fn send(client: &mut Client, command: &[u8]) -> Result<String> {
    client.send(command)?;
    let reply = client.reply()?;
    ensure!(!reply.starts_with('-'), "the server says {reply}");
    Ok(reply)
}

/// The same with a command that is typed.
pub(super) fn call(client: &mut Client, command: &str) -> Result<()> {
    send(client, format!("{command}\r\n").as_bytes()).map(drop)
}

/// Sends so many pairs of words behind a command.
pub(super) fn fill(
    client: &mut Client,
    command: &str,
    pairs: usize,
    pair: impl Fn(usize) -> [String; 2],
) -> Result<()> {
    for first in (0..pairs).step_by(BATCH) {
        let pairs: Vec<String> = (first..pairs.min(first + BATCH)).flat_map(&pair).collect();
        let words = command.split(' ').chain(pairs.iter().map(String::as_str));
        let words: Vec<&[u8]> = words.map(str::as_bytes).collect();
        send(client, &request(&words))?;
    }
    Ok(())
}

/// Calls a second, as Redis' own program measures them with these arguments.
pub(super) fn calls_a_second(arguments: &[&str]) -> Result<f64> {
    let mut command = Command::new("redis-benchmark");
    let output = command.arg("--csv").args(arguments).output();
    let output = output.map_err(not_installed)?;
    let said = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "{command:?} failed: {said}");
    // The name of the test is quoted, and so is each number.
    let line = said.lines().last();
    let rate = line.and_then(|line| line.split("\",\"").nth(1));
    let rate = rate.with_context(|| format!("redis-benchmark printed {said}"))?;
    Ok(rate.trim_matches('"').parse()?)
}

/// The node programs to measure.
#[derive(Debug, Args)]
pub(super) struct Programs {
    /// A node program instead of the one that is built here
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// An earlier node program, which is measured in the same run
    #[arg(long, value_name = "PATH")]
    before: Option<PathBuf>,
}

impl Programs {
    /// Starts nodes that serve clients of Redis. Returns the address of the first.
    pub(super) fn serve(&self, nodes: usize) -> Result<(Cluster, String)> {
        Self::start(nodes, self.program.clone())
    }

    /// The same with nodes of the earlier program, if there is one.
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
