//! Gives up transfers to read replicas whose links are slower than the writes.
//!
//! Such a read replica never catches up, but the snapshot for it grows until a cache has to evict.
//! Evictions replicate, so one bad link would take much of the cache from all members.

use std::time::Duration;

use crdt_core::holds;
use dd_gossip_types::{NodeId, Time};

use crate::core::Core;
use crate::core::outbound::frame_sizes;
use crate::core::peer::Peer;

/// Age at which a transfer can be judged, in units of [`Timing::hold`](crate::Timing::hold). That
/// covers a few round trips.
const MIN_AGE_IN_HOLDS: u32 = 2;
/// Delay before the next attempt. It doubles with each one that is given up, up to the maximum.
const MIN_BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// The speed of the transfers to a read replica.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TransferPace {
    /// The totals when the current transfer began. A burst of writes must not condemn a transfer that
    /// has been fast enough so far.
    start: Option<Sample>,
    /// Zero unless the last transfer was given up.
    backoff: Duration,
    retry_at: Time,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    sync: u64,
    at: Time,
    /// Running totals of the bytes sent to the read replica, and of those changed in the store.
    sent: u64,
    changed: u64,
}

impl TransferPace {
    pub(super) fn may_start(&self, now: Time) -> bool {
        now >= self.retry_at || !holds!("slow-read-replica-backs-off")
    }

    /// Returns whether the transfer is `min_age` old, and has sent less than has changed. If so,
    /// postpones the next one.
    fn is_too_slow(&mut self, sample: Sample, min_age: Duration) -> bool {
        let Some(start) = self.start.filter(|start| start.sync == sample.sync) else {
            return false;
        };
        if sample.at < start.at + min_age
            || sample.sent - start.sent >= sample.changed - start.changed
        {
            return false;
        }
        self.backoff = (self.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
        self.retry_at = sample.at + self.backoff;
        true
    }

    /// Resets the backoff, because a transfer has ended.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }
}

impl Core {
    /// Returns the current totals, if a transfer to the read replica `node` keeps a snapshot.
    fn sample_transfer(&self, now: Time, node: &NodeId) -> Option<Sample> {
        let outgoing = &self
            .peers
            .process(node)
            .filter(|it| it.is_reader())?
            .outgoing;
        let sync = outgoing.sync.as_ref().filter(|it| it.needs_values())?;
        Some(Sample {
            sync: sync.id(),
            at: now,
            // Count each frame as full. A reconciliation sends small ones while it indexes its events.
            sent: outgoing.partial_frames * frame_sizes(&self.config).chunk as u64,
            changed: self.bytes_changed(),
        })
    }

    /// Starts to measure the transfer to `node`, if that is new. Call this after each of its frames
    /// but the last.
    pub(super) fn measure_transfer(&mut self, now: Time, node: &NodeId) {
        if let Some(sample) = self.sample_transfer(now, node)
            && let Ok(process) = self.peers.process_mut(node)
        {
            let start = &mut process.outgoing.pace.start;
            *start = start.filter(|it| it.sync == sample.sync).or(Some(sample));
        }
    }

    /// Implements [`Replica::abandon_slow_transfers`](crate::Replica::abandon_slow_transfers).
    pub(crate) fn abandon_slow_transfers(&mut self, now: Time) -> Vec<(NodeId, Duration)> {
        let min_age = self.config.timing.hold * MIN_AGE_IN_HOLDS;
        let sample =
            |peer: &Peer| Some((peer.node.clone(), self.sample_transfer(now, &peer.node)?));
        let mut abandoned = Vec::new();
        for (node, sample) in Vec::from_iter(self.peers.values().filter_map(sample)) {
            if let Ok(process) = self.peers.process_mut(&node)
                && process.outgoing.pace.is_too_slow(sample, min_age)
            {
                (process.outgoing.sync, process.outgoing.base) = (None, None);
                process.wants_sync = true;
                abandoned.push((node, process.outgoing.pace.backoff));
            }
        }
        self.counts.sessions_broken += abandoned.len() as u64;
        abandoned
    }
}
