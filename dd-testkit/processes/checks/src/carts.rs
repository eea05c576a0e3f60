//! `cargo xtask carts`: runs the `carts` example as three processes, and restarts them more often
//! than their carts' TTL. An abandoned cart must expire on time, and an active one must stay whole.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use dd_processes::cargo::{Profile, build};
use dd_processes::cluster::NODES;
use dd_testkit::free_address;
use dd_testkit::process::Process;
use tempfile::TempDir;

/// The cluster secret. The nodes only listen on loopback.
const SECRET: &str = "0d5c1a7e3f9b48627ac4e1d08b35f69217ce40ab5d83f6e29174bc0a6e5d38f1\n";
/// Several times as long as a rolling restart takes.
const TTL: Duration = Duration::from_secs(40);
/// Delay between two restarts.
const RESTART_INTERVAL: Duration = Duration::from_secs(2);
/// Time after which a wait for replication fails.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Check the `carts` example through rolling restarts that come more often than its TTL
#[derive(Debug, Args)]
pub(crate) struct Carts {
    /// The compiled example [default: build it]
    #[arg(long)]
    program: Option<PathBuf>,
}

impl Carts {
    pub(crate) fn run(self) -> Result<()> {
        let shop = Shop::new(match self.program {
            Some(program) => program,
            None => build("carts", Profile::current())?,
        })?;
        let mut nodes = [shop.start(0)?, shop.start(1)?, shop.start(2)?];
        for node in &mut nodes {
            expect_line(node, "ready")?;
        }
        let active = ask(&mut nodes[1], "new bob")?;
        let abandoned = ask(&mut nodes[0], "new ann")?;
        let abandoned_at = Instant::now();
        add(&mut nodes[0], &abandoned, "pear")?;
        let show_abandoned = format!("show {abandoned}");
        let bobs_carts = format!(r#"["cart/{active}"]"#);
        await_reply(&mut nodes, "owner bob", &bobs_carts)?;
        await_reply(&mut nodes, "owner ann", &format!(r#"["cart/{abandoned}"]"#))?;

        let mut started_at = [abandoned_at; NODES.len()];
        let mut restarts = 0;
        while abandoned_at.elapsed() < TTL + RESTART_INTERVAL {
            let at = restarts % NODES.len();
            add(&mut nodes[at], &active, "apple")?;
            drop(nodes[at].child.stdin.take());
            let status = nodes[at].end()?;
            ensure!(status.success(), "{} stopped with {status}", NODES[at]);
            let uptime = std::mem::replace(&mut started_at[at], Instant::now()).elapsed();
            ensure!(uptime < TTL, "{} ran for longer than the TTL", NODES[at]);
            nodes[at] = shop.start(at)?;
            expect_line(&mut nodes[at], "ready")?;
            restarts += 1;

            let cart = ask(&mut nodes[at], &show_abandoned)?;
            let age = abandoned_at.elapsed();
            println!("{age:.0?}: {} has restarted, and shows {cart}", NODES[at]);
            ensure!(cart != "[]" || age >= TTL, "the cart has expired early");
            sleep(RESTART_INTERVAL);
        }
        for node in &mut nodes {
            let cart = ask(node, &show_abandoned)?;
            ensure!(cart == "[]", "the abandoned cart still has {cart}");
        }
        let apples = format!(r#"("apple", {restarts})"#);
        await_reply(&mut nodes, "owner ann", "[]")?;
        await_reply(&mut nodes, "owner bob", &bobs_carts)?;
        await_reply(
            &mut nodes,
            &format!("show {active}"),
            &format!("[{apples}]"),
        )?;
        await_reply(&mut nodes, "top", &format!(r#"[{apples}, ("pear", 1)]"#))?;
        println!("passed, with {restarts} restarts");
        Ok(())
    }
}

/// What the nodes keep through a restart.
struct Shop {
    program: PathBuf,
    directory: TempDir,
    addresses: [String; NODES.len()],
}

impl Shop {
    fn new(program: PathBuf) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        std::fs::write(directory.path().join("secret"), SECRET)?;
        let addresses = [free_address()?, free_address()?, free_address()?];
        Ok(Self {
            program,
            directory,
            addresses: addresses.map(|address| address.to_string()),
        })
    }

    fn start(&self, at: usize) -> Result<Process> {
        let mut addresses = self.addresses.clone();
        addresses.rotate_left(at);
        let mut command = Command::new(&self.program);
        command
            .arg(NODES[at])
            .arg(self.directory.path())
            .arg(self.directory.path().join("secret"))
            .arg(TTL.as_secs().to_string())
            .args(addresses)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        Ok(Process::start(&mut command, Some)?)
    }
}

fn ask(node: &mut Process, command: &str) -> Result<String> {
    node.say(command)?;
    Ok(node.line()?)
}

fn expect_line(node: &mut Process, expected: &str) -> Result<()> {
    let line = node.line()?;
    ensure!(line == expected, "expected {expected:?}, but got {line:?}");
    Ok(())
}

fn add(node: &mut Process, cart: &str, product: &str) -> Result<()> {
    node.say(&format!("add {cart} {product}"))?;
    expect_line(node, "ok")
}

/// Waits until all `nodes` answer `command` with `expected`.
fn await_reply(nodes: &mut [Process], command: &str, expected: &str) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    for (node, name) in nodes.iter_mut().zip(NODES) {
        while let reply = ask(node, command)?
            && reply != expected
        {
            let has_time = Instant::now() < deadline;
            ensure!(
                has_time,
                "{name}: `{command}` gives {reply}, not {expected}"
            );
            sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}
