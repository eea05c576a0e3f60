//! `cargo xtask broker`: runs the `over_mqtt` example as three processes that only reach each other
//! through Mosquitto.

use std::fs;
use std::io::read_to_string;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use dd_processes::cargo::{Profile, build};
use dd_processes::skip::skip;
use dd_testkit::process::Process;
use tempfile::TempDir;

const NODES: [&str; 3] = ["a", "b", "c"];
const SECRET: &str = "66ec7d045bd2eb6a2d97a951931b21083947da331ed1e617a704b3bbb9703908";
const WRONG_SECRET: &str = "9d1f03c7a85be6427f10c3d9b8a4e56207c1fd38a9b04e6d5c72f8130ab9e4d6";
const LARGE_VALUE: usize = 4_000_000;
/// Longer than QUIC's idle timeout, so that the nodes lose their connections.
const OUTAGE: Duration = Duration::from_secs(14);
/// Time after which every write has been committed to disk.
const COMMIT_TIME: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Check the `over_mqtt` example through restarts, a large value, a clone, a wrong secret and a
/// rollout under new names
#[derive(Debug, Args)]
pub(crate) struct Broker {
    /// The compiled example [default: build it]
    #[arg(long)]
    program: Option<PathBuf>,
}

impl Broker {
    pub(crate) fn run(self) -> Result<()> {
        // Debian installs it outside the `PATH` of ordinary users.
        let is_installed = |program: &&str| Command::new(program).arg("-h").output().is_ok();
        let Some(mosquitto) = ["mosquitto", "/usr/sbin/mosquitto"]
            .into_iter()
            .find(is_installed)
        else {
            return skip("the broker check", "it needs mosquitto");
        };
        let setup = Setup {
            mosquitto,
            program: match self.program {
                Some(program) => program,
                None => build("over_mqtt", Profile::current())?,
            },
            port: TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?
                .local_addr()?
                .port(),
            directory: tempfile::tempdir()?,
        };
        let mut broker = setup.start_broker()?;
        let mut nodes = step("the first start", || setup.start_all())?;
        step("a large value", || replicate(&mut nodes, LARGE_VALUE))?;

        broker.kill()?;
        sleep(OUTAGE);
        let reply = ask(&mut nodes[0], "set 1")?;
        ensure!(reply.starts_with("error"), "without a broker: {reply}");
        let _broker = setup.start_broker()?;
        step("a restart of the broker", || {
            replicate(&mut nodes, LARGE_VALUE + 1)
        })?;

        sleep(COMMIT_TIME);
        nodes
            .iter_mut()
            .try_for_each(|node| node.kill().map(drop))?;
        let mut nodes = step("a restart of all nodes", || {
            let mut nodes = setup.start_all()?;
            await_value(&mut nodes, LARGE_VALUE + 1)?;
            replicate(&mut nodes, 2)?;
            Ok(nodes)
        })?;

        step("refusing a clone", || setup.refuse_clone())?;
        step("refusing a wrong secret", || {
            let mut stranger = setup.start("d", "host-d", "data", WRONG_SECRET)?;
            await_line(&mut stranger, "same secret")?;
            let problems = ask(&mut nodes[0], "problems")?;
            ensure!(problems.contains("d@host-d was refused"), "{problems}");
            replicate(&mut nodes, 3)
        })?;
        step("a rollout under new names", || setup.roll_out(&mut nodes))
    }
}

struct Setup {
    mosquitto: &'static str,
    program: PathBuf,
    port: u16,
    directory: TempDir,
}

impl Setup {
    fn start_broker(&self) -> Result<Process> {
        let config = self.directory.path().join("mosquitto.conf");
        let settings = "allow_anonymous true\nset_tcp_nodelay true\nlog_type error";
        fs::write(
            &config,
            format!("listener {} 127.0.0.1\n{settings}\n", self.port),
        )?;
        let mut command = Command::new(self.mosquitto);
        let broker = Process::start(command.arg("-c").arg(config).stdout(Stdio::piped()), Some)?;
        let address = (Ipv4Addr::LOCALHOST, self.port);
        retry("the broker", || Ok(TcpStream::connect(address).is_ok()))?;
        Ok(broker)
    }

    fn command(&self, name: &str, host: &str, directory: &str, secret: &str) -> Command {
        let mut command = Command::new(&self.program);
        command
            .arg(name)
            .arg(self.directory.path().join(directory))
            .arg(format!("127.0.0.1:{}", self.port))
            .arg(NODES.len().to_string())
            .env("HOSTNAME", host)
            .env("CLUSTER_SECRET", secret);
        command
    }

    /// Starts a node that only has the group as its seed.
    fn start(&self, name: &str, host: &str, directory: &str, secret: &str) -> Result<Process> {
        Self::spawn(self.command(name, host, directory, secret))
    }

    fn spawn(mut command: Command) -> Result<Process> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        Ok(Process::start(&mut command, Some)?)
    }

    /// Starts the first nodes. They have a seed each, which a bootstrap with disks requires.
    fn start_all(&self) -> Result<Vec<Process>> {
        let start = |name| {
            let mut command = self.command(name, &format!("host-{name}"), "data", SECRET);
            command.args(NODES.map(|seed| format!("{seed}@host-{seed}")));
            Self::spawn(command)
        };
        let mut nodes = NODES.into_iter().map(start).collect::<Result<Vec<_>>>()?;
        nodes
            .iter_mut()
            .try_for_each(|node| await_line(node, "ready"))?;
        Ok(nodes)
    }

    /// Replaces each of `nodes` twice, with a node that has a new name, address and directory.
    fn roll_out(&self, nodes: &mut Vec<Process>) -> Result<()> {
        for number in 0..2 * NODES.len() {
            let (name, bytes) = (format!("pod-{number}"), 100 + number);
            replicate(nodes, bytes)?;
            let mut new = self.start(&name, &name, "data", SECRET)?;
            await_line(&mut new, "ready")?;
            nodes.push(new);
            let mut old = nodes.remove(0);
            retry("a leave", || Ok(ask(&mut old, "leave")? == "left"))?;
            old.kill()?;
            await_value(nodes, bytes)?;
        }
        Ok(())
    }

    /// Starts a copy of the running node `a` under another host name.
    fn refuse_clone(&self) -> Result<()> {
        let root = self.directory.path();
        let mut copy = Command::new("cp");
        let status = copy
            .arg("-R")
            .args([root.join("data"), root.join("copy")])
            .status()?;
        ensure!(status.success(), "failed to copy the data directory");
        let mut command = self.command("a", "host-copy", "copy", SECRET);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut clone = Process::start(command.stdin(Stdio::null()), Some)?;
        let status = clone.end()?;
        let error = read_to_string(clone.child.stderr.take().context("no error output")?)?;
        ensure!(
            !status.success() && error.contains("a@host-a"),
            "the clone said: {error}"
        );
        Ok(())
    }
}

fn step<T>(name: &str, run: impl FnOnce() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    let result = run().with_context(|| name.to_owned())?;
    println!("{name}: {:.1?}", start.elapsed());
    Ok(result)
}

/// Writes a value of `bytes` bytes on the first node, and reads it on all.
fn replicate(nodes: &mut [Process], bytes: usize) -> Result<()> {
    let command = format!("set {bytes}");
    retry("a majority", || {
        Ok(ask(&mut nodes[0], &command)? == "confirmed")
    })?;
    await_value(nodes, bytes)
}

fn await_value(nodes: &mut [Process], bytes: usize) -> Result<()> {
    for node in nodes {
        let mut reply = String::new();
        retry("a majority read", || {
            reply = ask(node, "get")?;
            Ok(!reply.starts_with("error"))
        })?;
        ensure!(
            reply == format!("{bytes} bytes"),
            "wrote {bytes} bytes, but read {reply}"
        );
    }
    Ok(())
}

fn ask(node: &mut Process, command: &str) -> Result<String> {
    node.say(command)?;
    Ok(node.line()?)
}

fn await_line(node: &mut Process, text: &str) -> Result<()> {
    retry(text, || Ok(node.line()?.contains(text)))
}

fn retry(goal: &str, mut is_reached: impl FnMut() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while !is_reached().with_context(|| format!("waiting for {goal}"))? {
        ensure!(start.elapsed() < TIMEOUT, "timed out waiting for {goal}");
        sleep(POLL_INTERVAL);
    }
    Ok(())
}
