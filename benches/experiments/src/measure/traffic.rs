//! Counts the traffic between in-process nodes.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use dd_extension::types::PnCounter;
use dd_extension::{Key, Store};

use super::report::median;
use super::threads::{Node, equal};

/// Time allowed for a node to wake up and handle pending work.
const WAKEUP_DELAY: Duration = Duration::from_millis(20);
/// A key that is never written.
const UNUSED_KEY: Key<PnCounter> = Key::new("nothing");

/// Traffic totals across all nodes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sent {
    /// Number of digest frames, which ask whether contexts are equal.
    pub(crate) digests: u64,
    /// Bytes of frames that the replicas passed to the transport.
    pub(crate) frames: u64,
    /// All bytes passed to the transport, including membership packets.
    pub(crate) packets: u64,
    /// Bytes of UDP datagrams, including QUIC overhead.
    pub(crate) udp: u64,
}

/// Traffic per second across all nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rates {
    pub(crate) digests: f64,
    pub(crate) frames: f64,
    pub(crate) packets: f64,
    pub(crate) udp: f64,
}

impl Sent {
    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            digests: self.digests - earlier.digests,
            frames: self.frames - earlier.frames,
            packets: self.packets - earlier.packets,
            udp: self.udp - earlier.udp,
        }
    }
}

/// Returns the traffic of `nodes` so far.
pub(crate) fn sent(nodes: &[Node]) -> Result<Sent> {
    // A node only refreshes its transport counters when it wakes up. Deleting a nonexistent key
    // wakes it, provided that the key has a subscriber.
    let mut subscribers = Vec::new();
    for Node { store, .. } in nodes {
        subscribers.push(store.subscribe(&UNUSED_KEY)?);
        store.delete(&UNUSED_KEY)?;
    }
    sleep(WAKEUP_DELAY);
    drop(subscribers);
    let mut sum = Sent::default();
    for Node { store, .. } in nodes {
        let status = store.status()?;
        sum.digests += status.replica.counts.sent.digest.frames;
        sum.frames += status.replica.counts.bytes_sent;
        sum.packets += status.transport.bytes_sent;
        sum.udp += status.transport.wire_bytes_sent;
    }
    Ok(sum)
}

/// Measures the idle traffic per second over `span`.
pub(crate) fn idle(nodes: &[Node], span: Duration) -> Result<Rates> {
    let (before, began) = (sent(nodes)?, Instant::now());
    sleep(span);
    let (sent, took) = (sent(nodes)?.since(before), began.elapsed().as_secs_f64());
    let rate = |count: u64| count as f64 / took;
    Ok(Rates {
        digests: rate(sent.digests),
        frames: rate(sent.frames),
        packets: rate(sent.packets),
        udp: rate(sent.udp),
    })
}

/// Applies `count` changes one at a time.
///
/// Returns three medians: the milliseconds until all nodes have a change, the frame bytes, and
/// the UDP bytes in excess of `idle`. Traffic is counted until `settle` after convergence.
pub(crate) fn changes(
    nodes: &[Node],
    count: usize,
    settle: Duration,
    idle: &Rates,
    change: impl Fn(&Store, usize) -> Result<()>,
) -> Result<[f64; 3]> {
    let (mut times, mut frames, mut udp) = (Vec::new(), Vec::new(), Vec::new());
    for at in 0..count {
        let (before, began) = (sent(nodes)?, Instant::now());
        change(&nodes[0].store, at)?;
        equal(nodes)?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
        sleep(settle);
        let sent = sent(nodes)?.since(before);
        frames.push(sent.frames as f64);
        udp.push(sent.udp as f64 - idle.udp * began.elapsed().as_secs_f64());
    }
    Ok([times, frames, udp].map(median))
}
