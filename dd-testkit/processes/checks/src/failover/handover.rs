//! What idle clients and workers see of a planned stop of the primary.

use anyhow::{Context, Result, ensure};
use dd_processes::cluster::NODES;
use dd_testkit::process::Process;

use super::cli::{Cli, Endpoint};

/// Clients that have connected before the stop.
pub(super) struct Witnesses {
    /// On each node that stays up, a client that reconnects as soon as its connection is closed.
    idle: Vec<(usize, Process)>,
    /// On each node, a worker whose queue is never empty.
    workers: Vec<Process>,
}

impl Witnesses {
    pub(super) fn connect(endpoints: &[Endpoint], primary: usize) -> Result<Self> {
        Cli::new(&endpoints[primary]).insist("RPUSH backlog job")?;
        let (mut idle, mut workers) = (Vec::new(), Vec::new());
        for endpoint in endpoints {
            let take = "-r -1 -i 0.02 BLMOVE backlog backlog LEFT RIGHT 0.2";
            let mut worker = endpoint.start_cli_with(&Vec::from_iter(take.split(' ')))?;
            let first = worker.line()?;
            ensure!(first == "\"job\"", "a worker got {first}");
            workers.push(worker);
            if endpoint.host != primary {
                let mut client = endpoint.start_cli()?;
                client.say("PING\nBLPOP nothing 0\nECHO reconnected")?;
                client.line().context("waiting for PONG")?;
                idle.push((endpoint.host, client));
            }
        }
        Ok(Self { idle, workers })
    }

    /// Fails if a first reconnect has failed, or a worker was told that its queue is empty.
    pub(super) fn check(self) -> Result<()> {
        let mut failures = Vec::new();
        for (host, mut client) in self.idle {
            let (_closed, reply) = (client.line()?, client.line()?);
            if reply != "\"reconnected\"" {
                failures.push(format!("the first reconnect at {} failed", NODES[host]));
            }
        }
        for (name, mut worker) in NODES.iter().zip(self.workers) {
            if worker.kill()?.iter().any(|line| line == "NULL") {
                failures.push(format!(
                    "a worker at {name} timed out while jobs were waiting"
                ));
            }
        }
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    }
}
