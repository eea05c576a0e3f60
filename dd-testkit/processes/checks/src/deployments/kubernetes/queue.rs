//! Runs a job queue through the chart's primary Service, with TLS, while pods come and go.
//!
//! The clients run in the background from [`start`] to [`stop`], and every [`step`] between the two
//! checks their history. `queue.sh` has the clients and the checks.

use anyhow::Result;

use super::HELPERS;
use crate::deployments::documented;
use crate::deployments::sandbox::Sandbox;

const FUNCTIONS: &str = ". /source/dd-testkit/processes/checks/src/deployments/kubernetes/queue.sh";

/// Enables TLS and the primary port on the running release, and starts the clients.
pub(super) fn start(sandbox: &Sandbox) -> Result<()> {
    let tls = documented("deploying.md", "--redis-cert")?;
    let enable = documented("deploying.md", "primary.enabled=true")?;
    let script = format!(
        "{HELPERS}{FUNCTIONS}
        add_certificate; change '{tls}'\n{enable}
        intact; start_clients"
    );
    sandbox.step("enable TLS and the primary port", &script)
}

/// Ends the primary in three ways, each of which must cause an election.
pub(super) fn test_failovers(sandbox: &Sandbox) -> Result<()> {
    for (name, script) in [
        ("a rollout", "change podAnnotations.revision=second"),
        ("delete the primary's pod", "kubectl delete pod $primary"),
        ("kill the primary's process", "crash $primary"),
    ] {
        let script = format!(
            "eventually 'replication primary_node'
            primary=$(replication primary_node); term=$(replication primary_term)
            {script}
            eventually '[ $(replication primary_term) -gt $term ]'; intact"
        );
        step(sandbox, name, &script)?;
    }
    Ok(())
}

/// Runs `script`, checks that the queue has survived it, and prints what the clients saw.
pub(super) fn step(sandbox: &Sandbox, name: &str, script: &str) -> Result<()> {
    let script = format!(
        "{HELPERS}{FUNCTIONS}
        begin=$EPOCHREALTIME\n{script}
        check_queue; summarize $begin > ~/summary"
    );
    sandbox.step(name, &script)?;
    let summary = std::fs::read_to_string(sandbox.steps_dir().join("summary"))?;
    print!("      {summary}");
    Ok(())
}

pub(super) fn stop(sandbox: &Sandbox) -> Result<()> {
    let script = format!("{HELPERS}{FUNCTIONS}\nstop_clients");
    sandbox.step("stop the queue's clients", &script)
}
