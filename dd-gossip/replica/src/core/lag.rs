//! Replication lag: how far each peer is behind this replica's own events.
//!
//! The replica only counts events. Its driver knows when they were written, so the driver derives
//! the lag and applies backpressure. A peer can't see the events that have not reached it, so the
//! replica tells the peer how far behind it is.

use std::time::Duration;

use dd_gossip_types::{NodeId, Time};

use crate::core::Core;
use crate::core::peer::control_queue::ControlFrame;

/// A peer's lag is rounded down to a multiple of this many milliseconds, so that the lag of a
/// healthy peer stays at zero.
const LAG_RESOLUTION_MS: u64 = 100;

/// A peer's progress through this replica's own events. See
/// [`Replica::peer_progress`](crate::Replica::peer_progress).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PushProgress {
    /// When the peer's current process identified itself on this connection.
    pub since: Time,
    /// The sequence number of our newest event that has been sent to the peer, or is part of the
    /// transfer in progress.
    pub sent: u64,
    /// The sequence number up to which the peer is known to have all our events.
    pub acknowledged: u64,
    /// Whether the peer is a member that is past its first sync on this connection, and is not
    /// waiting for an abandoned reconciliation.
    pub is_synced_member: bool,
    /// How long an event may wait for the next push.
    pub push_interval: Duration,
}

impl Core {
    /// Implements [`Replica::peer_progress`](crate::Replica::peer_progress).
    pub(crate) fn peer_progress(&self) -> impl Iterator<Item = (&NodeId, PushProgress)> {
        let own = self.config.replica;
        self.peers.values().filter_map(move |peer| {
            let process = peer.process.as_ref()?;
            if peer.in_remote_region || !process.is_pushed_to() {
                return None;
            }
            let base = &process.outgoing.base;
            let progress = PushProgress {
                since: process.since,
                sent: process.sent().map_or(0, |sent| sent.max(own)),
                acknowledged: process.known.prefix(own),
                is_synced_member: peer.member && !process.is_reader() && base.is_some(),
                push_interval: self.config.timing.flush,
            };
            Some((&peer.node, progress))
        })
    }

    /// Implements [`Replica::set_peer_lag`](crate::Replica::set_peer_lag).
    pub(crate) fn set_peer_lag(&mut self, node: &NodeId, lag: Duration) -> bool {
        let millis = u64::try_from(lag.as_millis()).unwrap_or(u64::MAX);
        let lag = Duration::from_millis(millis - millis % LAG_RESOLUTION_MS);
        // Check for a change before borrowing the peer mutably, because a mutable borrow makes the
        // driver poll the peer.
        let process = self.peers.process(node);
        if process.is_none_or(|process| process.push.lag == lag) {
            return false;
        }
        let Ok(process) = self.peers.process_mut(node) else {
            return false;
        };
        let is_due = process.push.lag.as_secs() != lag.as_secs();
        process.push.lag = lag;
        process.control.add_if(is_due, ControlFrame::Features);
        is_due
    }
}
