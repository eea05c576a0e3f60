//! Measures the per-node cost of continuous writes in a large, fully connected cluster.

mod start;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use crdt_core::LwwRegister;
use dd_gossip::{NodeId, Replica, Time, UpdateError};

use crate::measure::config;

pub use start::{Started, start};

/// Time resolution. Everything within a tick is simultaneous, and frames arrive on the next tick.
const TICK: Duration = Duration::from_millis(1);
/// Ticks per second.
const TICKS: usize = 1000;

/// Average costs per node.
#[derive(Clone, Copy, Debug)]
pub struct Costs {
    /// Bytes sent per node per second.
    pub bytes: f64,
    /// Processing time per node per second.
    pub work: Duration,
    /// Cluster-wide bytes needed to confirm one write with a majority, excluding the push itself.
    pub confirmed: u64,
}

/// Runs `nodes` nodes, of which the first `writers` overwrite a number once per second, at staggered
/// times.
///
/// # Errors
///
/// Returns a message if a replica fails, a write is not confirmed, or the nodes do not converge.
pub fn write(nodes: usize, writers: usize, seconds: usize) -> Result<Costs, String> {
    let make = |at| Ok(Replica::new(config(at, nodes)?, Time::ZERO));
    let mut all: Vec<Replica> = (0..nodes).map(make).collect::<Result<_, String>>()?;
    let names: Vec<NodeId> = all.iter().map(|replica| replica.node().clone()).collect();
    for (at, replica) in all.iter_mut().enumerate() {
        for peer in names.iter().filter(|name| **name != names[at]) {
            replica.handle_connected(Time::ZERO, peer);
        }
    }
    let (mut frames, mut begun) = (Vec::new(), None);
    // Three phases: warm up until all nodes have met and pushed, measure, then let the cluster
    // settle.
    let (from, to, end) = (5 * TICKS, (5 + seconds) * TICKS, (25 + seconds) * TICKS);
    for tick in 0..end {
        let now = Time::ZERO + TICK * tick as u32;
        if tick == from {
            begun = Some((Instant::now(), sent(&all)));
        }
        if tick == to {
            break;
        }
        frames = step(&mut all, &names, now, frames, |at| {
            at < writers && (tick + at * TICKS / nodes).is_multiple_of(TICKS)
        })?;
    }
    let (began, before) = begun.ok_or("nothing was measured")?;
    let (work, after) = (began.elapsed(), sent(&all));
    let each = |bytes: u64| bytes as f64 / (nodes * seconds) as f64;
    let mut costs = Costs {
        bytes: each(after - before),
        work: work / (nodes * seconds) as u32,
        confirmed: 0,
    };
    let (before, mut confirm) = (query_bytes(&all), None);
    for tick in to..end {
        let now = Time::ZERO + TICK * tick as u32;
        // Keep the regular writes going until a majority has confirmed node 0's write.
        let is_confirmed = costs.confirmed > 0;
        frames = step(&mut all, &names, now, frames, |at| {
            let writes = at < writers && (tick + at * TICKS / nodes).is_multiple_of(TICKS);
            writes && !is_confirmed || tick == to && at == 0
        })?;
        let needed = nodes / 2 + 1;
        if confirm.is_none() {
            let begun = all[0].begin_confirm(needed);
            confirm = Some(begun.map_err(|error| error.to_string())?);
        }
        let by = confirm.map_or(0, |confirm| all[0].confirmed_by(confirm).len());
        if !is_confirmed && by >= needed {
            costs.confirmed = (query_bytes(&all) - before).max(1);
        }
    }
    if costs.confirmed == 0 {
        return Err("a write was not confirmed".to_owned());
    }
    let mut hashes = all.iter_mut().map(|replica| replica.status().context_hash);
    let first = hashes.next();
    match hashes.all(|hash| Some(hash) == first) {
        true => Ok(costs),
        false => Err("the nodes did not converge".to_owned()),
    }
}

/// Returns the total bytes sent by all nodes.
fn sent(all: &[Replica]) -> u64 {
    all.iter().map(|replica| replica.counts().bytes_sent).sum()
}

/// Returns the total bytes of queries and answers sent by all nodes.
fn query_bytes(all: &[Replica]) -> u64 {
    let bytes = |replica: &Replica| {
        let sent = replica.counts().sent;
        sent.query.bytes + sent.answer.bytes
    };
    all.iter().map(bytes).sum()
}

/// A frame in flight, as (sender, receiver, bytes).
type Sent = (usize, usize, Bytes);

fn step(
    all: &mut [Replica],
    names: &[NodeId],
    now: Time,
    frames: Vec<Sent>,
    writes: impl Fn(usize) -> bool,
) -> Result<Vec<Sent>, String> {
    let mut is_touched = vec![false; all.len()];
    for (from, to, frame) in frames {
        let handled = all[to].handle_frame(now, &names[from], &frame);
        handled.map_err(|error| error.to_string())?;
        is_touched[to] = true;
    }
    let mut sent = Vec::new();
    let place: BTreeMap<&NodeId, usize> = names.iter().zip(0..).collect();
    for (at, replica) in all.iter_mut().enumerate() {
        if writes(at) {
            let wall = now.since_start().as_millis() as u64;
            let written = replica.transaction::<_, UpdateError>(now, wall, |tx| {
                (tx.edit::<LwwRegister<u64>>(names[at].as_str().as_bytes())).set(&wall);
                Ok(())
            });
            written.map_err(|error| error.to_string())?;
            is_touched[at] = true;
        }
        if replica.poll_timeout() <= now {
            replica.handle_timeout(now);
            is_touched[at] = true;
        }
        while replica.poll_event().is_some() {}
        if is_touched[at] {
            let ready: Vec<NodeId> = replica.ready_peers().cloned().collect();
            for peer in ready {
                while let Some(frame) = replica.poll_transmit(now, &peer) {
                    sent.push((at, place[&peer], frame));
                }
            }
        }
    }
    Ok(sent)
}
