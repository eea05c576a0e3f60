//! Small, steady writes that show whether ordinary clients are affected by a scenario.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use dd_testkit::redis::Client;
use xtask::cluster::NODES;

use super::Run;
use super::nodes::{Nodes, wait_until};

const PROBE_INTERVAL: Duration = Duration::from_millis(10);
const PROBE: &str = "SET probe 1";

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
    let is_done = &AtomicBool::new(false);
    scope(|scope| {
        let spawn = |client| scope.spawn(move || probe(client, is_done));
        let probes: Vec<_> = clients.into_iter().map(spawn).collect();
        let result = work(nodes);
        is_done.store(true, Ordering::Relaxed);
        let mut slowest = Duration::ZERO;
        for (at, probe) in probed.iter().zip(probes) {
            match probe.join().unwrap_or_else(|_| Err(anyhow!("panicked"))) {
                Ok(latency) => slowest = slowest.max(latency),
                Err(error) => run.check(false, format!("probe of {}: {error:#}", NODES[*at])),
            }
        }
        run.note(format!("slowest probe: {slowest:.0?}"));
        result
    })
}

/// Writes until `is_done`, and returns the highest latency.
fn probe(mut client: Client, is_done: &AtomicBool) -> Result<Duration> {
    let (mut sent, mut errors, mut slowest) = (0, Vec::new(), Duration::ZERO);
    while !is_done.load(Ordering::Relaxed) {
        let began = Instant::now();
        let reply = client.ask(PROBE)?;
        slowest = slowest.max(began.elapsed());
        sent += 1;
        if reply != "+OK" {
            errors.push(reply);
        }
        sleep(PROBE_INTERVAL);
    }
    if let Some(first) = errors.first() {
        bail!("{} of {sent} writes failed: {first}", errors.len());
    }
    Ok(slowest)
}

/// Waits until every running node accepts a write, and returns how long that took.
pub(super) fn await_writable(nodes: &mut Nodes<'_>) -> Result<Duration> {
    let began = Instant::now();
    for at in nodes.alive() {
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
