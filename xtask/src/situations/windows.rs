//! Checks that rate limiter windows expire while one node is suspended half of the time.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use dd_testkit::redis::Client;

use super::Environment;
use xtask::cluster::{Cluster, PollTimeout, Settings};

/// How long the rate limiters run.
const DURATION: Duration = Duration::from_secs(120);
/// The last node is alternately suspended and resumed for this duration.
const STALL_DURATION: Duration = Duration::from_millis(500);
/// Number of rate-limited users. Each has a one-second window.
const USERS: u64 = 200;

pub(super) fn expire_while_a_node_stalls(env: &Environment) -> Result<String> {
    let mut cluster = Cluster::prepare(Settings {
        redis: true,
        ..env.settings(3)
    })?;
    cluster.spawn_all()?;
    let mut clients = Vec::new();
    for at in cluster.all() {
        clients.push(Client::connect(cluster.node(at)?.redis()?)?);
    }
    let (end, counted) = (Instant::now() + DURATION, AtomicU64::new(0));
    let last = cluster.node(2)?;
    scope(|threads| {
        let limit = |client: &mut Client, mut user: u64| -> Result<()> {
            while Instant::now() < end {
                user = user * 7 % (USERS + 11);
                let key = format!("window:{user}");
                let count = client.ask(&format!("INCR {key}"))?;
                ensure!(count.starts_with(':'), "unexpected reply to INCR: {count}");
                if count == ":1" {
                    client.ask(&format!("EXPIRE {key} 1"))?;
                }
                counted.fetch_add(1, Ordering::Relaxed);
                sleep(Duration::from_millis(1));
            }
            Ok(())
        };
        let clients = clients.iter_mut().zip(1..);
        let limiters: Vec<_> = clients
            .map(|(client, user)| threads.spawn(move || limit(client, user)))
            .collect();
        while Instant::now() < end {
            last.stall(STALL_DURATION)?;
            sleep(STALL_DURATION);
        }
        for limiter in limiters {
            match limiter.join() {
                Ok(done) => done?,
                Err(_) => bail!("a limiter panicked"),
            }
        }
        Ok(())
    })?;
    let timeout = PollTimeout::begin();
    loop {
        let mut left = BTreeSet::new();
        for client in &mut clients {
            left.insert(client.ask("KEYS *")?);
        }
        left.remove("*[]");
        if left.is_empty() {
            break;
        }
        timeout.wait(format_args!("these windows never expired: {left:?}"))?;
    }
    cluster.await_equal(&[0, 1, 2])?;
    Ok(format!(
        "{} calls were counted, and every window expired on every node",
        counted.into_inner()
    ))
}
