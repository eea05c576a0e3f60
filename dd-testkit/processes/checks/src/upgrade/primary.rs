//! Checks the primary ports between two steps. Each version has a turn as the primary while the
//! other one forwards.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use dd_processes::cluster::{Cluster, NODES};
use dd_testkit::redis::Client;

/// Returns whether the `dd-node` at `program` has a primary port.
pub(super) fn is_supported_by(program: &Path) -> Result<bool> {
    let help = Command::new(program).arg("--help").output();
    let help = help.with_context(|| format!("running {}", program.display()))?;
    Ok(String::from_utf8_lossy(&help.stdout).contains("--redis-primary"))
}

/// Checks that each node's port returns the ID after `last_id`, and delivers a job. Returns the
/// primary's name.
pub(super) fn check(cluster: &mut Cluster, last_id: &mut u64) -> Result<&'static str> {
    let primary = cluster.await_primary()?;
    for (at, name) in NODES.iter().enumerate() {
        *last_id += 1;
        let mut client = Client::connect(cluster.node(at)?.primary_port()?)?;
        for (command, expected) in [
            ("INCR primary:id", &*format!(":{last_id}")),
            ("RPUSH primary:jobs job", ":1"),
            ("BRPOP primary:jobs 10", r#"*["primary:jobs", "job"]"#),
        ] {
            let context = || format!("{command} on the primary port of {name}");
            let reply = client.ask(command).with_context(context)?;
            ensure!(reply == expected, "{} returned {reply}", context());
        }
    }
    Ok(NODES[primary])
}
