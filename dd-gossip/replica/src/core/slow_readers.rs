//! Gives up transfers to read replicas whose links are slower than the writes.
//!
//! Such a read replica never catches up, but the snapshot for it grows until a cache has to evict.
//! Evictions replicate, so one bad link would take much of the cache from all members.

use std::time::Duration;

use crdt_core::holds;
use dd_gossip_types::{NodeId, Time};

use crate::core::Core;
use crate::core::outbound::frame_sizes;

/// Time for which a transfer is measured before it is judged, in units of
/// [`Timing::hold`](crate::Timing::hold). That covers a few round trips.
const MEASURED_HOLDS: u32 = 2;
/// Delay before the next attempt. It doubles with each one that is given up, up to the maximum.
const MIN_BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// The speed of the transfers to a read replica.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TransferPace {
    /// The beginning of the current measurement.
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

    /// Returns whether the transfer has sent less than has changed, for at least `min_time`. If so,
    /// postpones the next one.
    fn is_too_slow(&mut self, sample: Sample, min_time: Duration) -> bool {
        let start = self.start.filter(|start| start.sync == sample.sync);
        let start = *self.start.insert(start.unwrap_or(sample));
        if sample.at < start.at + min_time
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
    /// Implements [`Replica::abandon_slow_transfers`](crate::Replica::abandon_slow_transfers).
    pub(crate) fn abandon_slow_transfers(&mut self, now: Time) -> Vec<(NodeId, Duration)> {
        let (changed, min_time) = (
            self.bytes_changed(),
            self.config.timing.hold * MEASURED_HOLDS,
        );
        // Count each frame as full. A reconciliation sends small ones while it indexes its events.
        let frame_size = frame_sizes(&self.config).chunk as u64;
        let mut abandoned = Vec::new();
        for peer in self.peers.values_mut() {
            let Some(process) = peer.process.as_mut().filter(|it| it.is_reader()) else {
                continue;
            };
            let outgoing = &mut process.outgoing;
            let sync = outgoing.sync.as_ref().filter(|it| it.needs_values());
            let Some(sync) = sync.filter(|it| it.waits_since().is_none()) else {
                outgoing.pace.start = None;
                continue;
            };
            let sample = Sample {
                sync: sync.id(),
                at: now,
                sent: outgoing.partial_frames * frame_size,
                changed,
            };
            if outgoing.pace.is_too_slow(sample, min_time) {
                (outgoing.sync, outgoing.base) = (None, None);
                process.wants_sync = true;
                abandoned.push((peer.node.clone(), outgoing.pace.backoff));
            }
        }
        self.counts.sessions_broken += abandoned.len() as u64;
        abandoned
    }
}
