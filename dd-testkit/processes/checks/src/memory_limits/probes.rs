//! Small, steady writes that show whether ordinary clients are affected by a scenario.

use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::scope;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use dd_processes::cluster::NAMES;
use dd_testkit::redis::Client;

use super::Run;
use super::load::missing;
use super::nodes::{Nodes, wait_until};

const PROBE_INTERVAL: Duration = Duration::from_millis(25);
pub(super) const PROBE: &str = "SET probe 1";

/// Runs `work` while a client writes to each of the nodes `probed`. Fails the scenario if any of
/// these writes fails.
pub(super) fn unaffected<T>(
    run: &Run,
    nodes: &mut Nodes<'_>,
    probed: &[usize],
    work: impl FnOnce(&mut Nodes<'_>) -> Result<T>,
) -> Result<T> {
    let clients = probed.iter().map(|at| nodes.client(*at));
    let clients: Vec<Client> = clients.collect::<Result<_>>()?;
    scope(|scope| {
        // Dropping a sender stops its probe, which therefore also ends if `work` panics.
        let spawn = |client| {
            let (working, signal) = channel();
            (working, scope.spawn(move || probe(client, &signal)))
        };
        let (working, probes): (Vec<_>, Vec<_>) = clients.into_iter().map(spawn).unzip();
        let result = work(nodes);
        drop(working);
        let mut slowest = Duration::ZERO;
        for (at, probe) in probed.iter().zip(probes) {
            match probe.join().unwrap_or_else(|_| Err(anyhow!("panicked"))) {
                Ok(latency) => slowest = slowest.max(latency),
                Err(error) => run.check(false, format!("probe of {}: {error:#}", NAMES[*at])),
            }
        }
        run.note(format!("slowest probe {slowest:.0?}"));
        result
    })
}

/// Writes until the sender of `signal` is dropped, and returns the highest latency.
fn probe(mut client: Client, signal: &Receiver<()>) -> Result<Duration> {
    let (mut sent, mut errors, mut slowest) = (0, Vec::new(), Duration::ZERO);
    while signal.recv_timeout(PROBE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let began = Instant::now();
        let reply = client.ask(PROBE)?;
        slowest = slowest.max(began.elapsed());
        sent += 1;
        if reply != "+OK" {
            errors.push(reply);
        }
    }
    if let Some(first) = errors.first() {
        bail!("{} of {sent} writes failed: {first}", errors.len());
    }
    Ok(slowest)
}

/// Waits until every running node accepts a write, and returns how long that took.
pub(super) fn await_writable(nodes: &mut Nodes<'_>) -> Result<Duration> {
    let began = Instant::now();
    for at in nodes.cluster.alive() {
        let mut client = nodes.client(at)?;
        wait_until("writes resume", || Ok(client.ask(PROBE)? == "+OK"))?;
    }
    Ok(began.elapsed())
}

/// Fails unless the first node rejects writes.
pub(super) fn ensure_full(nodes: &mut Nodes<'_>) -> Result<()> {
    let reply = nodes.client(0)?.ask(PROBE)?;
    ensure!(reply.starts_with("-OOM"), "a full store replied {reply}");
    Ok(())
}

/// Checks that each running node has the first `count` keys under `prefix`.
pub(super) fn check_none_lost(
    run: &Run,
    nodes: &mut Nodes<'_>,
    prefix: &str,
    count: u64,
) -> Result<()> {
    let mut lost = 0;
    for at in nodes.cluster.alive() {
        lost = lost.max(missing(nodes.client(at)?, prefix, count)?);
    }
    run.check(lost == 0, format!("{lost} of {count} {prefix}* lost"));
    Ok(())
}
