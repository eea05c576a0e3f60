//! An idle timeout that was set on the console of an earlier release. The new release reports it, until
//! `expire-all` replaces it with TTLs.

use anyhow::{Context, Result, ensure};
use dd_processes::cluster::{Cluster, NODES, PollTimeout, fetch_json};

use super::load::send;

const PREFIX: &str = "cart:";
const KEYS: usize = 20;
/// The idle timeout, and later the TTL. It outlasts the run.
const SECONDS: i64 = 86_400;

/// Sets the timeout and writes its keys, unless the release has no idle timeouts. Returns whether it
/// has.
pub(super) fn set(cluster: &mut Cluster) -> Result<bool> {
    let node = cluster.node(0)?;
    if !node.help()?.iter().any(|line| line.contains("expire-idle")) {
        return Ok(false);
    }
    node.ask(&format!("expire-idle {PREFIX} {SECONDS}"))?;
    let writes = Vec::from_iter((0..KEYS).map(|key| format!("SADD {PREFIX}{key} apple")));
    send(&mut node.client()?, &writes)?;
    Ok(true)
}

/// Checks the report of the nodes, which are all new, and follows its remedy.
pub(super) fn replace(cluster: &mut Cluster) -> Result<()> {
    await_report(cluster, true)?;
    check_keys(cluster, false)?;
    let reply = (cluster.node(0)?).ask(&format!("expire-all {PREFIX} {SECONDS}"))?;
    ensure!(
        reply.ends_with(&format!(" {KEYS}")),
        "expire-all replied: {reply}"
    );
    cluster.await_converged(&cluster.all())?;
    await_report(cluster, false)?;
    check_keys(cluster, true)?;
    println!("all nodes reported the idle timeout, until expire-all gave its {KEYS} keys a TTL");
    Ok(())
}

/// Checks that each node has all keys, and that they have a TTL exactly if `have_ttl` is set.
pub(super) fn check_keys(cluster: &mut Cluster, have_ttl: bool) -> Result<()> {
    let expected = match have_ttl {
        true => SECONDS - 3600..=SECONDS + 1,
        false => -1..=-1,
    };
    let reads = Vec::from_iter((0..KEYS).map(|key| format!("TTL {PREFIX}{key}")));
    for (at, name) in NODES.iter().enumerate() {
        let replies = send(&mut cluster.node(at)?.client()?, &reads)?;
        for (read, reply) in reads.iter().zip(replies) {
            let ttl = reply.strip_prefix(':').and_then(|ttl| ttl.parse().ok());
            ensure!(
                ttl.is_some_and(|ttl| expected.contains(&ttl)),
                "a TTL is wrong: {read} is {reply} on {name}, not {expected:?}"
            );
        }
    }
    Ok(())
}

fn await_report(cluster: &Cluster, is_expected: bool) -> Result<()> {
    let timeout = PollTimeout::begin();
    for node in cluster.nodes() {
        loop {
            let status = fetch_json(node.page()?, "/status.json")?;
            let problems = status["problems"].as_array();
            let problems = problems.context("the status has no problems")?;
            if problems
                .iter()
                .any(|it| it["kind"] == "idle_timeout_ignored")
                == is_expected
            {
                break;
            }
            timeout.wait(format_args!("{} reports {problems:?}", node.name))?;
        }
    }
    Ok(())
}
