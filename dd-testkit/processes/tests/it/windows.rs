//! Checks that rate limiter windows expire while one node is suspended half of the time.

use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Result, ensure};
use dd_processes::cluster::{Cluster, PollTimeout, Settings};
use dd_testkit::redis::Client;

use crate::{C, run};

/// Number of times that node c is suspended.
const STALLS: usize = 20;
const CALL_INTERVAL: Duration = Duration::from_millis(1);
/// Node c is alternately suspended and resumed for this duration.
const STALL_DURATION: Duration = Duration::from_millis(500);
/// Number of rate-limited users, each with a one-second window. A prime, to scatter the calls.
const USERS: usize = 211;

#[test]
fn every_window_expires_although_a_node_stalls() -> Result<()> {
    run(|settings| {
        // With fast probes, the stalls also make the other nodes suspect c.
        let mut cluster = Cluster::start(Settings {
            redis: true,
            fast_probes: true,
            ..settings
        })?;
        scope(|threads| {
            let mut limiters = Vec::new();
            let mut senders = Vec::new();
            for at in cluster.all() {
                let client = cluster.ready_client(at)?;
                let (sender, running) = channel();
                senders.push(sender);
                limiters.push(threads.spawn(move || limit(client, at + 1, &running)));
            }
            for _ in 0..STALLS {
                for signal in ["STOP", "CONT"] {
                    cluster.node(C)?.signal(signal)?;
                    sleep(STALL_DURATION);
                }
            }
            drop(senders);
            limiters
                .into_iter()
                .try_for_each(|limiter| limiter.join().expect("a limiter panicked"))
        })?;
        cluster.await_converged(&cluster.all())?;
        let timeout = PollTimeout::begin();
        for node in cluster.nodes() {
            let mut client = node.client()?;
            loop {
                let left = client.ask("KEYS *")?;
                if left == "*[]" {
                    break;
                }
                timeout.wait(format_args!("these windows never expired: {left}"))?;
            }
        }
        cluster.await_converged(&cluster.all())
    })
}

/// Counts calls in fixed windows, starting with `user`, until the sender of `running` is dropped.
/// The first call of a window sets its TTL.
fn limit(mut client: Client, mut user: usize, running: &Receiver<()>) -> Result<()> {
    while running.recv_timeout(CALL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        user = user * 7 % USERS;
        let count = client.ask(&format!("INCR window:{user}"))?;
        ensure!(count.starts_with(':'), "unexpected reply to INCR: {count}");
        if count == ":1" {
            client.ask(&format!("EXPIRE window:{user} 1"))?;
        }
    }
    Ok(())
}
