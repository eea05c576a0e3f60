//! Starts, stops and restarts three nodes with the same command line, like containers.
//!
//! The nodes have no stdin, run as PID 1 of their own namespace where the system allows it, and get
//! a different address on every start. As in a pod, the name and address come from environment
//! variables.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dd_testkit::process::{node_command, signal};
use dd_testkit::{Rng, free_address};
use serde_json::Value;
use tempfile::{NamedTempFile, TempDir};

use super::Environment;
use xtask::cluster::{Node, POLL_INTERVAL, PollTimeout, Settings, TIMEOUT};

/// Number of rounds, each of which restarts some of the nodes.
const ROUNDS: usize = 50;
const NAMES: [&str; 3] = ["a", "b", "c"];
/// Size of the address pool through which the nodes rotate.
const ADDRESSES: usize = 2 * NAMES.len();
/// The commands that a node runs on every start. Its write counts as confirmed once `confirm`
/// succeeds.
const LINES: &str = "ready\nadd hits 1\nconfirm\n";
/// The command that is appended if the nodes are persistent.
const PERSIST: &str = "persist\n";

/// The state needed to launch nodes.
struct Pods<'a> {
    env: &'a Environment,
    lines: NamedTempFile,
    /// The parent of the nodes' data directories, if they are persistent.
    disks: Option<TempDir>,
    addresses: Vec<SocketAddr>,
    /// The current position in `addresses`.
    next: usize,
    as_pid_1: bool,
}

/// Restarts in-memory nodes. At least one node keeps running in every round.
pub(super) fn restart(env: &Environment) -> Result<String> {
    play(env, None)
}

/// Restarts persistent nodes. All of them may stop at once, even before they have converged.
pub(super) fn restart_with_disks(env: &Environment) -> Result<String> {
    play(env, Some(TempDir::new()?))
}

fn play(env: &Environment, disks: Option<TempDir>) -> Result<String> {
    let max = if disks.is_some() { 3 } else { 2 };
    let mut lines = NamedTempFile::new().context("creating the command file")?;
    lines.write_all(LINES.as_bytes())?;
    if disks.is_some() {
        lines.write_all(PERSIST.as_bytes())?;
    }
    let addresses = (0..ADDRESSES).map(|_| free_address());
    let mut pods = Pods {
        env,
        lines,
        disks,
        addresses: addresses.collect::<Result<_, _>>()?,
        next: 0,
        as_pid_1: can_run_as_pid_1(),
    };
    let mut running = pods.start(&NAMES)?;
    let mut confirmed = NAMES.len();
    settle(&running, confirmed)?;
    let (mut killed, mut all, mut slowest) = (0, 0, Duration::ZERO);
    // A fixed seed keeps the restart order reproducible.
    let mut random = Rng::new(1);
    for _ in 0..ROUNDS {
        let mut again = Vec::new();
        for _ in 0..1 + random.below(max) {
            let mut pod = running.swap_remove(random.below(running.len()));
            let kill = random.below(2) == 0;
            end(&mut pod, kill)?;
            killed += usize::from(kill);
            again.push(pod.name);
        }
        all += usize::from(running.is_empty());
        let began = Instant::now();
        confirmed += again.len();
        running.extend(pods.start(&again)?);
        if pods.disks.is_some() && random.below(2) == 0 {
            continue;
        }
        settle(&running, confirmed)?;
        slowest = slowest.max(began.elapsed());
    }
    settle(&running, confirmed)?;
    let ended = match pods.disks {
        Some(_) => format!("{killed} after SIGKILL, {all} times all three together"),
        None => format!("{killed} after SIGKILL"),
    };
    let first = if pods.as_pid_1 { ", each as PID 1" } else { "" };
    Ok(format!(
        "{} starts with the same command line{first}, {ended}: one cluster of 3 each time, with \
         all {confirmed} confirmed writes; all three converged within {:.1} s",
        confirmed,
        slowest.as_secs_f64()
    ))
}

impl Pods<'_> {
    /// Starts the nodes `names` concurrently and waits until each has confirmed its write.
    fn start(&mut self, names: &[&'static str]) -> Result<Vec<Node>> {
        let pods = names.iter().map(|name| self.spawn(name));
        let mut pods = pods.collect::<Result<Vec<_>>>()?;
        pods.iter_mut().try_for_each(Node::await_serving)?;
        let lines = std::fs::read_to_string(self.lines.path())?;
        for pod in &mut pods {
            for line in lines.lines() {
                let response = pod.answer()?;
                self.env.transcript.add(pod.name, &format!(": {response}"));
                ensure!(
                    response.starts_with("ok "),
                    "{}> {line}: {response}",
                    pod.name
                );
            }
        }
        Ok(pods)
    }

    fn spawn(&mut self, name: &'static str) -> Result<Node> {
        let listen = loop {
            self.next += 1;
            let next = self.addresses[self.next % ADDRESSES];
            // Skip addresses that are in use: a node can keep running for many rounds.
            if UdpSocket::bind(next).is_ok() {
                break next;
            }
        };
        let program = &self.env.program;
        let mut command = if self.as_pid_1 {
            let mut command = node_command("unshare");
            command.args(["--pid", "--fork", "--kill-child"]);
            command.arg(program);
            command
        } else {
            node_command(program)
        };
        let seeds: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        command.args(["--dev", "a secret", "--nodes", "3", "--probe", "200"]);
        command.args(["--status", "127.0.0.1:0", "--seed", &seeds.join(",")]);
        command.arg("--file").arg(self.lines.path());
        if let Some(disks) = &self.disks {
            command.arg("--data").arg(disks.path().join(name));
        }
        command.env("DD_NODE_NODE", name);
        command.env("DD_NODE_LISTEN", listen.to_string());
        let settings = Settings {
            status_pages: true,
            ..self.env.settings(0)
        };
        Node::run(name, command.stdin(Stdio::null()), &settings)
    }
}

/// Stops a node with SIGKILL if `kill` is set. Otherwise sends SIGTERM and expects a clean exit.
fn end(pod: &mut Node, kill: bool) -> Result<()> {
    let own = pod.process.child.id();
    // When started through `unshare`, the node is a child of the process that we spawned.
    let children = std::fs::read_to_string(format!("/proc/{own}/task/{own}/children"));
    let node = children
        .ok()
        .and_then(|all| all.trim().parse().ok())
        .unwrap_or(own);
    signal(node, if kill { "KILL" } else { "TERM" })?;
    let status = pod.process.end();
    let status = status.with_context(|| format!("{} did not stop", pod.name))?;
    ensure!(
        kill || status.success(),
        "{} stopped with {status}",
        pod.name
    );
    Ok(())
}

fn get(pod: &Node, path: &str) -> Result<Value> {
    let host = pod.page()?;
    let mut stream = TcpStream::connect(host)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (_, body) = answer
        .split_once("\r\n\r\n")
        .context("invalid HTTP response")?;
    serde_json::from_str(body).with_context(|| format!("{path}: {body}"))
}

/// Returns how many members `pod` considers up, and how many have not left or been removed.
fn members(pod: &Node) -> Result<(usize, usize)> {
    let status = get(pod, "/status.json")?;
    let members = status["members"].as_array().context("no members")?;
    let states = members.iter().filter_map(|member| member["state"].as_str());
    let states: Vec<&str> = states.collect();
    let up = states.iter().filter(|state| **state == "up").count();
    let gone = states
        .iter()
        .filter(|state| ["left", "removed"].contains(state));
    Ok((up, states.len() - gone.count()))
}

fn hits(pod: &Node) -> Result<Option<u64>> {
    let value = get(pod, "/value.json?key=hits")?;
    let value = &value["values"][0]["value"];
    Ok(value.as_u64().or_else(|| value.as_str()?.parse().ok()))
}

/// Waits until all three nodes form one cluster and have all `confirmed` writes.
fn settle(running: &[Node], confirmed: usize) -> Result<()> {
    let timeout = PollTimeout::begin();
    loop {
        let mut seen = Vec::new();
        for pod in running {
            seen.push((members(pod)?, hits(pod)?));
        }
        let count = NAMES.len();
        if seen
            .iter()
            .all(|one| *one == ((count, count), Some(confirmed as u64)))
        {
            return Ok(());
        }
        let names: Vec<&str> = running.iter().map(|pod| pod.name).collect();
        // Poll less often than usual, because every poll opens new connections.
        std::thread::sleep(10 * POLL_INTERVAL);
        timeout.wait(format_args!(
            "{names:?} should have 3 members and {confirmed} hits, but have {seen:?}"
        ))?;
    }
}

/// Returns whether we are allowed to run a process as PID 1 of a new namespace.
fn can_run_as_pid_1() -> bool {
    let mut command = Command::new("unshare");
    command.args(["--pid", "--fork", "--kill-child", "true"]);
    let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}
