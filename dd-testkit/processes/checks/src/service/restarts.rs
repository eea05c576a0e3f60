//! Restarts, rollouts and stops of pods.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::pods::Pods;
use super::{Programs, manifest};

/// Pods with volumes keep their writes through restarts, also if they are cut off.
pub(super) fn with_volumes(programs: &Programs) -> Result<()> {
    let mut pods = Pods::new(programs, manifest::stateful_set()?, 3)?;
    pods.start(0..3)?;
    pods.under_load(|pods| {
        (0..3).try_for_each(|host| {
            pods.stop_cleanly([host])?;
            pods.start([host])
        })
    })?;

    cut_off_with_writes(&mut pods, 0)?;
    pods.stop([0])?;
    pods.network().cut(0, false)?;
    pods.start([0])?;
    pods.await_hits()?;

    (0..3).try_for_each(|host| pods.stop_cleanly([host]))?;
    pods.start(0..3)?;
    pods.await_hits()
}

/// Pods without volumes keep their writes through a rollout, or exit with 1.
pub(super) fn without_volumes(programs: &Programs) -> Result<()> {
    // The names come from host names here, and these are no valid node names.
    let mut variables = manifest::deployment()?;
    variables.remove("DD_NODE_NODE");
    variables.insert(
        "HOSTNAME".to_owned(),
        format!("{}.Example", manifest::POD_NAME),
    );
    let mut pods = Pods::new(programs, variables, 4)?;
    pods.start(0..3)?;
    pods.under_load(|pods| {
        (0..3).try_for_each(|old| {
            pods.start([(old + 3) % 4])?;
            pods.stop_cleanly([old])
        })
    })?;

    // The pods now run on the hosts 3, 0 and 1.
    cut_off_with_writes(&mut pods, 0)?;
    pods.signal(0, "TERM")?;
    sleep(Duration::from_secs(3));
    pods.network().cut(0, false)?;
    ensure!(pods.await_exit(0)?.success(), "{}", pods.log(0)?);
    pods.await_hits()?;

    cut_off_with_writes(&mut pods, 1)?;
    pods.signal(1, "TERM")?;
    let status = pods.await_exit(1)?;
    ensure!(status.code() == Some(1), "a pod lost writes, with {status}");
    pods.await_log(1, "they are lost")
}

/// A pod leaves its writes with a `dd-node` that has the same variables.
pub(super) fn beside_server(programs: &Programs) -> Result<()> {
    let mut variables = manifest::deployment()?;
    variables.insert("DD_NODE_NODES".to_owned(), "2".to_owned());
    let mut pods = Pods::new(programs, variables.clone(), 1)?;
    variables.insert("DD_NODE_LISTEN".to_owned(), "0.0.0.0:7400".to_owned());
    pods.seed_name.list(pods.spare_host(), true)?;
    let mut server = pods.start_server("server", &variables)?;
    pods.start([0])?;
    pods.write_during(|pods| {
        sleep(Duration::from_secs(1));
        pods.stop_cleanly([0])
    })?;
    server.line().context("dd-node did not start")?;
    server.say("get hits")?;
    let reply = server.line()?;
    let hits = reply.rsplit(' ').next().and_then(|it| it.parse().ok());
    let is_whole = hits.is_some_and(|hits| pods.hits.allows(hits));
    ensure!(is_whole, "expected {:?}, but got {reply}", pods.hits);
    Ok(())
}

/// A pod obeys SIGTERM while it looks for its cluster, and while it loads.
pub(super) fn before_readiness(programs: &Programs) -> Result<()> {
    let mut pods = Pods::new(programs, manifest::deployment()?, 6)?;
    pods.spawn([0])?;
    pods.await_log(0, "waiting")?;
    pods.stop([0])?;

    pods.start(0..3)?;
    pods.fill()?;
    pods.under_load(|pods| {
        pods.start_loading(3..6)?;
        pods.await_members(3, 0)?;
        (3..6).try_for_each(|host| pods.ensure_unready(host))?;
        (3..6).try_for_each(|host| pods.signal(host, "TERM"))?;
        for host in 3..6 {
            ensure!(pods.await_exit(host)?.success(), "{}", pods.log(host)?);
        }
        pods.await_members(3, 0)
    })?;
    pods.await_problems(&[])
}

fn cut_off_with_writes(pods: &mut Pods, host: usize) -> Result<()> {
    pods.network().cut(host, true)?;
    for _ in 0..20 {
        let reply = pods.client.hits(host, "POST")?;
        reply.context("a write got no reply")?;
        pods.hits.accepted += 1;
    }
    Ok(())
}
