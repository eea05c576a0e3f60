//! Measures how the last node of a [`Scenario`] catches up.

use std::collections::VecDeque;

use dd_gossip::{Confirm, Consistency, Refresh, Replica};

use crate::measure::costs::Figures;
use crate::measure::costs::scenario::Scenario;
use crate::measure::sites::FULL_RATE;

// All times are in milliseconds.
/// The interval of the measurements.
const SAMPLE: u64 = 100;
/// A node is current while it has all writes that are older than this and a round trip.
const MAX_LAG: u64 = 250;
/// A run ends once the node has been current for this long.
const PROOF: u64 = 12_000;
/// A run also ends if the node is not current after this time.
const LIMIT: u64 = 40_000;
/// The period at the end of a run whose largest lag is reported.
const END: u64 = 10_000;
/// The store's default deadline of a majority call.
const DEADLINE: u64 = 3000;

/// A majority write and a majority read for each sample.
#[derive(Default)]
struct MajorityCalls {
    open: Vec<(u64, Confirm, Refresh)>,
    failed: u64,
}

impl MajorityCalls {
    fn sample(&mut self, replica: &mut Replica, at: u64) -> Result<(), String> {
        let needed = Consistency::majority().needed(replica.nodes());
        self.open.retain(|&(began, write, read)| {
            let nodes = (replica.confirmed_by(write).len()).min(replica.refreshed_by(read).len());
            let is_open = nodes < needed && at < began + DEADLINE;
            if !is_open {
                self.failed += u64::from(nodes < needed);
                replica.end_confirm(write);
                replica.end_refresh(read);
            }
            is_open
        });
        let write = replica.begin_confirm_at(Consistency::majority());
        let write = write.map_err(|error| error.to_string())?;
        let read = replica.begin_refresh().map_err(|error| error.to_string())?;
        self.open.push((at, write, read));
        Ok(())
    }
}

pub(super) fn measure(mut scenario: Scenario) -> Result<Figures, String> {
    let (last, crossed) = (scenario.last(), scenario.sites.bytes_to_far());
    let before = scenario.sites.node(last).counts();
    let max_lag = MAX_LAG + 2 * scenario.options["delay"];
    // The contexts of the first member that the node has not reached yet.
    let mut lacking = VecDeque::new();
    let (mut probes, mut latencies, mut lags) = (Vec::new(), Vec::new(), Vec::new());
    let (mut ready, mut current, mut calls) = (None, None, MajorityCalls::default());
    let (mut at, mut bytes) = (0, 0);
    while at < current.map_or(LIMIT, |(since, _)| since + PROOF) {
        let sites = &mut scenario.sites;
        sites.set(0, &format!("probe:{at}"), 1, None)?;
        probes.push(at);
        lacking.push_back((at, sites.node(0).context().unsealed()));
        if scenario.options["majority"] > 0 {
            sites.with(0, |replica, _| calls.sample(replica, at))??;
        }
        scenario.work(SAMPLE)?;
        at += SAMPLE;
        bytes = scenario.sites.bytes_to_far() - crossed;

        let node = scenario.sites.node(last);
        while lacking.pop_front_if(|it| node.has_seen(&it.1)).is_some() {}
        let lag = lacking.front().map_or(0, |(since, _)| at - since);
        lags.push(lag);
        let is_visible = |n: &mut u64| !node.shapes(format!("probe:{n}").as_bytes()).is_empty();
        latencies.extend(probes.extract_if(.., is_visible).map(|n| (n, at - n)));
        ready = ready.or(node.is_caught_up().then_some(at));
        current = (lag <= max_lag && lag < at).then(|| current.unwrap_or((at, bytes)));
    }
    let after = scenario.sites.node(last).counts();
    latencies.extend(probes.iter().map(|n| (*n, at - n)));
    latencies.retain(|(n, _)| current.is_none_or(|(since, _)| *n < since));
    latencies.sort_by_key(|(_, latency)| *latency);
    let end_lags = lags.iter().rev().take((END / SAMPLE) as usize);
    let reconciliations = after.comparisons_received - before.comparisons_received;
    await_convergence(scenario)?;
    Ok(vec![
        ("ready_ms", ready),
        ("current_ms", current.map(|(at, _)| at)),
        ("kB", Some(current.map_or(bytes, |it| it.1) / 1000)),
        ("then_kB", current.map(|it| (bytes - it.1) / 1000)),
        ("p50_ms", latencies.get(latencies.len() / 2).map(|it| it.1)),
        ("end_lag_ms", end_lags.copied().max()),
        ("reconciliations", Some(reconciliations)),
        ("outage_ms", Some(calls.failed * SAMPLE)),
    ])
}

/// Stops the writes, and checks that the first and the last node end up equal.
fn await_convergence(mut scenario: Scenario) -> Result<(), String> {
    scenario.sites.set_rate(FULL_RATE);
    for _ in 0..LIMIT / SAMPLE {
        scenario.sites.run(SAMPLE)?;
        let [first, last] = [0, scenario.last()].map(|at| {
            let status = scenario.sites.with(at, |replica, _| replica.status());
            status.map(|it| (it.context_hash, it.fingerprint))
        });
        if first? == last? {
            return Ok(());
        }
    }
    Err("the nodes did not converge".to_owned())
}
