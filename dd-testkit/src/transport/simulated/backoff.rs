//! Delays redials after connections that close at once, as the QUIC transport does.

use std::collections::BTreeMap;
use std::time::Duration;

use dd_gossip::NodeId;
use tokio::time::Instant;

/// A connection that closes sooner than this counts as a failure.
const MIN_LIFETIME: Duration = Duration::from_secs(1);
/// The delay after the second failure in a row. It doubles up to [`MAX_DELAY`].
const MIN_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Backoffs {
    opened_at: BTreeMap<NodeId, Instant>,
    /// The delay after each peer's next failure.
    next_delay: BTreeMap<NodeId, Duration>,
    /// The peers that must not be dialled, and until when.
    paused_until: BTreeMap<NodeId, Instant>,
}

impl Backoffs {
    pub(super) fn record_open(&mut self, peer: &NodeId) {
        self.opened_at.insert(peer.clone(), Instant::now());
    }

    /// Records that the connection to `peer` has closed. Returns whether a pause begins.
    pub(super) fn record_close(&mut self, peer: &NodeId) -> bool {
        let opened_at = self.opened_at.remove(peer);
        if self.is_paused(peer) {
            return false;
        }
        if opened_at.is_some_and(|at| at.elapsed() >= MIN_LIFETIME) {
            self.next_delay.remove(peer);
            return false;
        }
        let Some(delay) = self.next_delay.get_mut(peer) else {
            self.next_delay.insert(peer.clone(), MIN_DELAY);
            return false;
        };
        self.paused_until
            .insert(peer.clone(), Instant::now() + *delay);
        *delay = MAX_DELAY.min(*delay * 2);
        true
    }

    pub(super) fn is_paused(&self, peer: &NodeId) -> bool {
        self.paused_until.contains_key(peer)
    }

    pub(super) fn next_end(&self) -> Option<Instant> {
        self.paused_until.values().min().copied()
    }

    /// Ends the pauses that are over at `now`, and returns their peers.
    pub(super) fn take_ended(&mut self, now: Instant) -> Vec<NodeId> {
        let ended = self.paused_until.extract_if(.., |_, until| *until <= now);
        ended.map(|(peer, _)| peer).collect()
    }
}
