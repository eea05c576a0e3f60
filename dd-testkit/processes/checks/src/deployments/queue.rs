//! Runs a job queue and competing locks through port 6379 while nodes come and go.
//!
//! The clients run in the background from [`Queue::start`] to [`Queue::stop`], and every step
//! between the two checks their history. `queue.sh` has the clients and the checks.

use anyhow::Result;

use super::sandbox::Sandbox;

/// Defines the functions of `queue.sh`.
pub(super) const FUNCTIONS: &str = ". /source/dd-testkit/processes/checks/src/deployments/queue.sh";

/// The running clients.
pub(super) struct Queue<'a> {
    sandbox: &'a Sandbox,
    /// The platform's shell functions, which precede every step.
    helpers: &'a str,
}

impl<'a> Queue<'a> {
    /// Starts the clients. `endpoints` are shell words, each a `HOST:PORT` that should lead to the
    /// primary. Every connection picks one at random.
    pub(super) fn start(sandbox: &'a Sandbox, helpers: &'a str, endpoints: &str) -> Result<Self> {
        let script = format!("{FUNCTIONS}\n{helpers}\nstart_clients {endpoints}");
        sandbox.step("start the clients of a queue and locks", &script)?;
        Ok(Self { sandbox, helpers })
    }

    /// Runs `script`, checks that jobs and locks have survived it, and prints what the clients saw.
    pub(super) fn step(&self, name: &str, script: &str) -> Result<()> {
        let script = format!(
            "{FUNCTIONS}\n{}
            begin=$EPOCHREALTIME\n{script}
            check_queue; summarize $begin > ~/summary",
            self.helpers
        );
        self.sandbox.step(name, &script)?;
        let summary = std::fs::read_to_string(self.sandbox.steps_dir().join("summary"))?;
        print!("      {summary}");
        Ok(())
    }

    /// Like [`Queue::step`], for a `script` that must cause an election. `$primary` is the name of
    /// the primary before it.
    pub(super) fn failover(&self, name: &str, script: &str) -> Result<()> {
        let script = format!(
            "eventually 'primary=$(replication primary_node) && term=$(replication primary_term)'
            {script}
            eventually '[ $(replication primary_term) -gt $term ]'"
        );
        self.step(name, &script)
    }

    pub(super) fn stop(self) -> Result<()> {
        let script = format!("{FUNCTIONS}\nstop_clients");
        self.sandbox.step("stop the clients", &script)
    }
}
