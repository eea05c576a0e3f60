//! Gives two clusters with the same name but different certificate authorities each other's
//! addresses.

use anyhow::{Result, ensure};
use tempfile::TempDir;

use super::Environment;
use xtask::cluster::{PollTimeout, make_certificates};

/// Part of the warning that each side must log about the other.
const EXPECTED_WARNING: &str = "configure both nodes with the same authority";

pub(super) fn refuse_each_other(env: &Environment) -> Result<String> {
    let one = make_certificates(&["a", "b"])?;
    let two = make_certificates(&["c", "d", "e"])?;
    let start = |name, certs: &TempDir, seeds: &[_]| env.node(name, certs.path(), seeds);
    let (a, at_a) = start("a", &one, &[])?;
    let (c, at_c) = start("c", &two, &[])?;
    let (b, _) = start("b", &one, &[at_a, at_c])?;
    let (d, _) = start("d", &two, &[at_c, at_a])?;
    // The only seed of e is in the other cluster, so e fails to join.
    let joined = start("e", &two, &[at_a]);
    ensure!(
        joined.is_err(),
        "e joined a cluster with a different certificate authority"
    );
    let mut nodes = [a, b, c, d];
    for (at, line) in [(0, "set motd one"), (2, "set motd two")] {
        nodes[at].ask(line)?;
    }
    for (at, value) in [(1, "one"), (3, "two")] {
        nodes[at].ask("ready")?;
        let value = format!("lww_register {value}");
        nodes[at].request_until("get motd", |response| response == Ok(&value))?;
    }
    await_refusals(env, &["a", "b", "c", "d", "e"])?;
    for node in &mut nodes {
        let members = node.ask("members")?;
        let (own, others) = match node.name {
            "a" | "b" => (["a ", "b "], ["c ", "d "]),
            _ => (["c ", "d "], ["a ", "b "]),
        };
        let has = |member: &str| {
            let list = members.split_once(": ").map_or("", |(_, list)| list);
            list.split("; ").any(|entry| entry.starts_with(member))
        };
        ensure!(
            own.iter().all(|member| has(member)) && !others.iter().any(|member| has(member)),
            "{} has unexpected members: {members}",
            node.name
        );
        ensure!(
            node.stop_with("quit")?,
            "{} did not exit cleanly",
            node.name
        );
    }
    Ok(format!(
        "nodes with different certificate authorities rejected each other, logged the advice to \
         {EXPECTED_WARNING}, and kept separate members and values"
    ))
}

/// Waits until each node in `names` has logged why a connection was refused.
fn await_refusals(env: &Environment, names: &[&str]) -> Result<()> {
    let timeout = PollTimeout::begin();
    loop {
        let lines = env.transcript.lines();
        let has_said = |name: &&&str| {
            let begin = format!("{name}: ");
            lines
                .iter()
                .any(|line| line.starts_with(&begin) && line.contains(EXPECTED_WARNING))
        };
        let silent: Vec<_> = names.iter().filter(|name| !has_said(name)).collect();
        if silent.is_empty() {
            return Ok(());
        }
        timeout.wait(format_args!(
            "{silent:?} did not log why they reject connections"
        ))?;
    }
}
