//! The last part of the demo: a job queue on the primary port outlives the primary.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Result, ensure};
use dd_processes::cluster::{Cluster, NODES, PollTimeout, Settings};
use dd_testkit::redis::Client;

use super::claim;

/// Starts a new cluster of `program`, queues a job, kills the primary and reads the job.
pub(super) fn run(program: Option<PathBuf>) -> Result<()> {
    let mut cluster = Cluster::prepare(Settings {
        redis: true,
        primary: true,
        program,
        ..Settings::default()
    })?;
    cluster.spawn_all()?;
    let old = cluster.await_primary()?;
    let via = (old + 1) % NODES.len();
    let port = cluster.node(via)?.primary_port()?.to_owned();
    println!(
        "\nStarted three nodes with --redis-primary. {} forwards Redis clients to the primary, {}.",
        NODES[via], NODES[old]
    );
    ask(&port, via, "LPUSH jobs send-invoice")?;
    let id = ask(&port, via, "INCR id")?;

    cluster.kill(old)?;
    println!("  Killed {} with SIGKILL.", NODES[old]);
    let killed = Instant::now();
    let new = cluster.await_primary()?;
    let job = ask(&port, via, "LINDEX jobs -1")?;
    let time = killed.elapsed().as_secs_f64();
    let next = ask(&port, via, "INCR id")?;
    ensure!(job == "\"send-invoice\"", "the job is lost");
    ensure!(
        next[1..].parse::<u64>()? > id[1..].parse()?,
        "an ID repeats"
    );
    claim(&format!(
        "{} took over in {time:.2} s, with fast failure detection. It has the job, and no ID repeats.",
        NODES[new]
    ));
    cluster.stop()
}

/// Sends `command` to `port`, the primary port of node `via`. Reconnects until there is a reply.
fn ask(port: &str, via: usize, command: &str) -> Result<String> {
    let timeout = PollTimeout::begin();
    loop {
        match Client::connect(port)?.ask(command) {
            Ok(reply) => {
                println!("    {}> {command:<24} {reply}", NODES[via]);
                return Ok(reply);
            }
            Err(error) => timeout.wait(format_args!("{command} still fails: {error}"))?,
        }
    }
}
