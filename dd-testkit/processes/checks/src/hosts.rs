//! `cargo xtask hosts`: changes the host of a running node, which must report that.
//!
//! Each node runs in its own network and mount namespaces, so this needs root on Linux.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dd_processes::cargo::{Profile, build};
use dd_processes::skip::skip;
use dd_testkit::process::{Process, node_command};
use serde_json::Value;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than a node takes to look at its host.
const QUIET_TIME: Duration = Duration::from_secs(3);

pub(crate) fn run() -> Result<()> {
    let probe = Command::new("unshare")
        .args(["--net", "--mount", "true"])
        .output();
    if !probe.is_ok_and(|it| it.status.success()) {
        return skip("the changing hosts", "namespaces need root on Linux");
    }
    let program = build("dd-node", Profile::Tests)?;
    lost_address(&program).context("a lost address")?;
    primary_without_address(&program).context("a primary without its address")?;
    shrunk_memory(&program).context("less memory")?;
    no_inodes(&program).context("exhausted inodes")?;
    println!("The node has reported each change of its host.");
    Ok(())
}

fn lost_address(program: &Path) -> Result<()> {
    const FLOATING: &str = "ip address add 10.9.0.7/32 dev lo";
    for any_bind in [0, 1] {
        // The default route makes the floating address the one that the node advertises.
        let set_up = format!(
            "{FLOATING} && ip route add default dev lo src 10.9.0.7 && \
             echo {any_bind} >/proc/sys/net/ipv4/ip_nonlocal_bind"
        );
        let node = Node::start(program, &set_up, "")?;
        node.shell(&FLOATING.replace("add ", "delete "))?;
        node.wait_for("address_lost", Some("no longer has 10.9.0.7"))?;
        node.shell(FLOATING)?;
        node.wait_for("address_lost", None)?;
    }
    let behind_nat = Node::start(program, "true", "--advertise 10.9.0.8:7400")?;
    std::thread::sleep(QUIET_TIME);
    ensure!(
        behind_nat.problem("address_lost")?.is_none(),
        "a NAT is reported"
    );
    Ok(())
}

/// Takes the address away from the primary of three nodes, and then ends its successor. The third node
/// must take over, although it would be the first one's turn.
fn primary_without_address(program: &Path) -> Result<()> {
    const SCRIPT: &str = r#"
        ip link set lo up
        trap 'kill $(jobs -p); wait' EXIT
        for n in 1 2 3; do ip address add 10.9.0.$n/32 dev lo; done
        for n in 1 2 3; do
            "$0" --secret-file secret --node n$n --nodes 3 --in-memory --listen 0.0.0.0:740$n \
                --advertise 10.9.0.$n:740$n --seed 10.9.0.1:7401,10.9.0.2:7402,10.9.0.3:7403 \
                --redis 127.0.0.1:638$n --redis-primary 0.0.0.0:648$n </dev/null &>n$n.log &
            pids[n]=$!
        done
        info() { timeout 10 redis-cli -p 648$1 info replication 2>&1; }
        primary() { info $1 | grep -oP 'primary_node:n\K.'; }
        fail() { cat n?.log >&2; exit 1; }
        eventually() { SECONDS=0; until "$@"; do ((SECONDS < 60)) || fail; sleep 0.2; done; }
        is_served() { old=$(primary 1); }
        eventually is_served
        ip address delete 10.9.0.$old/32 dev lo
        has_moved() { new=$(primary $((old % 3 + 1))) && [ $new != $old ]; }
        eventually has_moved
        kill ${pids[new]}
        third=$((6 - old - new))
        has_taken_over() { [ "$(primary $third)" = $third ]; }
        eventually has_taken_over
    "#;
    let folder = tempfile::tempdir()?;
    std::fs::write(folder.path().join("secret"), "0123456789abcdef".repeat(2))?;
    let mut command = node_command("unshare");
    command.args(["--net", "bash", "-c", SCRIPT]).arg(program);
    let status = command.current_dir(&folder).status()?;
    ensure!(status.success(), "the primary has not moved");
    Ok(())
}

/// Sets the memory as LXC does, which works with either version of cgroups.
fn shrunk_memory(program: &Path) -> Result<()> {
    let resize = |megabytes: u64| format!("echo MemTotal: {} kB >meminfo", megabytes * 1000);
    let set_up = format!("{} && mount --bind meminfo /proc/meminfo", resize(400));
    let node = Node::start(program, &set_up, "--advertise 127.0.0.1:7400")?;
    ensure!(
        node.problem("memory_shrunk")?.is_none(),
        "reported too early"
    );
    node.shell(&resize(100))?;
    node.wait_for("memory_shrunk", Some("now has 102 MB"))?;
    node.shell(&resize(400))?;
    node.wait_for("memory_shrunk", None)
}

fn no_inodes(program: &Path) -> Result<()> {
    const USE_ALL: &str = "for n in $(seq 100); do touch data/other-$n 2>/dev/null; done; true";
    let set_up = "mount -t tmpfs -o size=500m,nr_inodes=64,mode=700 tmpfs data";
    let mut node = Node::start(program, set_up, "--advertise 127.0.0.1:7400")?;
    node.process.say("persist")?;
    node.process.line()?;
    ensure!(node.problem("disk_low")?.is_none(), "reported too early");
    // Appending to the data file needs no inode.
    node.shell(USE_ALL)?;
    node.wait_for("disk_low", Some("0 free inodes"))?;
    // Rewriting it does, after another program has moved it away.
    node.shell("for file in data/*.dd; do mv $file data/other-old; done")?;
    node.process.say("add hits 1")?;
    node.wait_for("disk_fails", Some("no free inodes"))?;
    node.shell("rm data/other-*")?;
    node.wait_for("disk_fails", None)?;
    node.wait_for("disk_low", None)
}

/// A cluster of one node on a host of its own.
struct Node<'p> {
    process: Process,
    program: &'p Path,
    folder: TempDir,
}

impl<'p> Node<'p> {
    /// Runs the shell command `set_up` on a new host, and then a node with more `options`.
    fn start(program: &'p Path, set_up: &str, options: &str) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        std::fs::write(folder.path().join("secret"), "0123456789abcdef".repeat(2))?;
        let script = format!(
            "ip link set lo up && mkdir data && {set_up} && exec \"$0\" --secret-file secret \
             --node a --nodes 1 --listen 0.0.0.0:7400 --data data --control control {options}"
        );
        let mut command = node_command("unshare");
        command.args(["--net", "--mount", "sh", "-c", &script]);
        let mut process = Process::start(command.arg(program).current_dir(&folder), Some)?;
        process.line()?;
        // The reply shows that the node has finished its start.
        process.say("ready")?;
        process.line()?;
        Ok(Self {
            process,
            program,
            folder,
        })
    }

    /// Runs `script` on the node's host, in its working directory.
    fn shell(&self, script: &str) -> Result<()> {
        let id = self.process.child.id().to_string();
        let mut command = Command::new("nsenter");
        command.args([
            "--target", &id, "--net", "--mount", "--wd", "sh", "-c", script,
        ]);
        ensure!(command.status()?.success(), "`{script}` has failed");
        Ok(())
    }

    /// Returns the node's report of the problem `kind`, if it has one.
    fn problem(&self, kind: &str) -> Result<Option<String>> {
        let mut status = node_command(self.program);
        status.args(["status", "--json", "--control", "control"]);
        let status: Value =
            serde_json::from_slice(&status.current_dir(&self.folder).output()?.stdout)?;
        let problems = status["problems"].as_array().context("no problem list")?;
        let found = problems.iter().find(|it| it["kind"] == kind);
        Ok(found.map(Value::to_string))
    }

    /// Waits until the node reports `kind` with `text`, or without a `text`, until it no longer
    /// does.
    fn wait_for(&self, kind: &str, text: Option<&str>) -> Result<()> {
        let began = Instant::now();
        loop {
            let report = self.problem(kind)?;
            match (&report, text) {
                (Some(report), Some(text)) if report.contains(text) => return Ok(()),
                (None, None) => return Ok(()),
                _ => ensure!(
                    began.elapsed() < TIMEOUT,
                    "expected {text:?} for {kind}, but found {report:?}"
                ),
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}
