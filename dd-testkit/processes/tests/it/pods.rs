//! Starts, stops and restarts three nodes with the same command line, like containers.
//!
//! The nodes have no stdin, run as PID 1 of their own namespace where the system allows it, and get
//! a different address on every start. As in a pod, the name and address come from environment
//! variables.

use std::ffi::OsString;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use dd_processes::cluster::{Cluster, NODES, Node, PollTimeout, Settings, fetch_json};
use dd_testkit::{Rng, free_address};
use tempfile::NamedTempFile;

use crate::run;

/// Number of rounds, each of which restarts some of the nodes.
const ROUNDS: usize = 20;
/// The command that runs its further arguments as PID 1.
const AS_PID_1: [&str; 4] = ["unshare", "--pid", "--fork", "--kill-child"];

#[test]
fn without_disks_all_but_one_can_restart() -> Result<()> {
    run(|settings| restart(settings, &["ready", "add hits 1"]))
}

#[test]
fn with_disks_all_can_restart_before_they_converge() -> Result<()> {
    run(|mut settings| {
        settings.disks = true;
        restart(settings, &["ready", "add hits 1", "persist"])
    })
}

/// Restarts random nodes, which run the commands `lines` on every start.
fn restart(mut settings: Settings, lines: &[&str]) -> Result<()> {
    let file = NamedTempFile::new()?;
    std::fs::write(&file, lines.join("\n") + "\n")?;
    if can_run_as_pid_1() {
        settings.wrapper = AS_PID_1.map(OsString::from).into();
    } else {
        dd_processes::skip::skip("running as PID 1", "no PID namespace can be created")?;
    }
    let has_disks = settings.disks;
    let mut cluster = Cluster::prepare(Settings {
        secret: Some("a secret"),
        status_pages: true,
        redis: true,
        options: vec![format!("--file={}", file.path().display())],
        ..settings
    })?;
    let mut unused = NODES
        .iter()
        .map(|_| free_address())
        .collect::<Result<Vec<_>, _>>()?;
    let mut order = cluster.all();
    start(&mut cluster, &order, lines)?;
    // The unused addresses don't answer, and so would have prevented the bootstrap.
    cluster.settings.seeds = Some(cluster.listen.iter().chain(&unused).copied().collect());
    let mut confirmed = order.len();
    settle(&cluster, confirmed)?;
    let max_stopped = NODES.len() - usize::from(!has_disks);
    let mut random = Rng::new(1);
    for _ in 0..ROUNDS {
        random.shuffle(&mut order);
        let stopped = &order[..1 + random.below(max_stopped)];
        for &at in stopped {
            if random.chance(50) {
                cluster.stop_by_signal(at, "KILL")?;
            } else {
                cluster.terminate(at)?;
            }
            std::mem::swap(&mut cluster.listen[at], &mut unused[0]);
            unused.rotate_left(1);
        }
        start(&mut cluster, stopped, lines)?;
        confirmed += stopped.len();
        if !has_disks || random.chance(50) {
            settle(&cluster, confirmed)?;
        }
    }
    settle(&cluster, confirmed)
}

/// Starts `nodes` concurrently, and waits until each has run the commands `lines` and had a write
/// confirmed by a majority.
fn start(cluster: &mut Cluster, nodes: &[usize], lines: &[&str]) -> Result<()> {
    for &at in nodes {
        cluster.begin_with(at, |command| {
            command.stdin(Stdio::null());
        })?;
    }
    for &at in nodes {
        let pod = cluster.node(at)?;
        pod.await_serving()?;
        for line in lines {
            let response = pod.answer()?;
            ensure!(
                response.starts_with("ok "),
                "{}> {line}: {response}",
                pod.name
            );
        }
        // Unlike `confirm`, `WAIT` has no deadline that a busy machine could miss.
        let mut client = pod.client()?;
        let written = client.ask("SET started yes")?;
        let peers = client.ask("WAIT 1 0")?;
        ensure!(
            written == "+OK" && matches!(peers.as_str(), ":1" | ":2"),
            "{} replied {written} and {peers}",
            pod.name
        );
    }
    Ok(())
}

/// Waits until all three nodes form one cluster and have all `confirmed` writes.
fn settle(cluster: &Cluster, confirmed: usize) -> Result<()> {
    let expected = ((NODES.len(), NODES.len()), Some(confirmed as u64));
    let timeout = PollTimeout::begin();
    loop {
        let mut seen = Vec::new();
        for pod in cluster.nodes() {
            seen.push((members(pod)?, hits(pod)?));
        }
        if seen == [expected; NODES.len()] {
            return Ok(());
        }
        timeout.wait(format_args!(
            "the members and hits are {seen:?}, not {expected:?}"
        ))?;
    }
}

/// Returns how many members `pod` considers up, and how many have not left or been removed.
fn members(pod: &Node) -> Result<(usize, usize)> {
    let status = fetch_json(pod.page()?, "/status.json")?;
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
    let value = fetch_json(pod.page()?, "/value.json?key=hits")?;
    let value = &value["values"][0]["value"];
    Ok(value.as_u64().or_else(|| value.as_str()?.parse().ok()))
}

/// Returns whether we are allowed to run a process as PID 1 of a new namespace.
fn can_run_as_pid_1() -> bool {
    let mut command = Command::new(AS_PID_1[0]);
    command.args(&AS_PID_1[1..]).arg("true");
    let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}
