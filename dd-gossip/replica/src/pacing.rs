//! When pushes are sent, and how far each peer has come.

use std::time::Duration;

use dd_gossip_sync::{DuePush, MadePush};
use dd_gossip_types::{NodeId, Time};

use crate::Replica;
use crate::core::backlog_limits::BacklogLimits;
use crate::core::lag::PushProgress;

/// # Pacing and backpressure
impl Replica {
    /// Pushes local events immediately, without further batching, and also those that are held back
    /// for a peer that is catching up. Peers that we don't push to are asked to confirm that they
    /// have the events.
    pub fn push_now(&mut self, now: Time) {
        self.core.push_now(now);
        self.quorum.request_remote_confirmations(&mut self.core);
    }

    /// Skips the push interval for each peer that has acknowledged all earlier pushes. Call this
    /// while writers wait for acknowledgements, because they add nothing to the batch meanwhile.
    ///
    /// Returns `true` if a frame is now due.
    pub fn expedite_pushes(&mut self) -> bool {
        self.core.peers.expedite_pushes()
    }

    /// Returns the push that is due for `node`, if it is a large one. O(1).
    ///
    /// Building it in [`poll_transmit`](Self::poll_transmit) would block writers. A caller that
    /// keeps the replica behind a lock can instead [build](DuePush::make) the push without the lock
    /// and pass it to [`begin_push`](Self::begin_push).
    pub fn large_push(&self, now: Time, node: &NodeId) -> Option<DuePush> {
        self.core.large_push(now, node)
    }

    /// Queues a push from [`large_push`](Self::large_push) as the next data for `node`.
    ///
    /// The replica may have been used in any way in between. An outdated `push` is dropped.
    pub fn begin_push(&mut self, now: Time, node: &NodeId, push: MadePush) {
        self.core.begin_push(now, node, push);
    }

    /// Returns the slow start of a sync to `node`, if one is due: the search for overlapping
    /// transactions. Running it without the lock saves [`poll_transmit`](Self::poll_transmit) the
    /// work. This has no stable API.
    #[doc(hidden)]
    #[inline]
    pub fn defer_sync_search(&mut self, now: Time, node: &NodeId) -> Option<impl FnOnce() + use<>> {
        self.core.defer_sync_search(now, node)
    }

    /// Returns whether all local writes have been handed to the transport for `node`, or `node`
    /// already has them.
    ///
    /// Also returns `true` for a disconnected peer, to which nothing can be sent, and for a read
    /// replica, which is never waited for. For a peer in another region, it is enough that one
    /// member outside our region has the writes. They then survive this node and its region, and
    /// reach the remaining regions through their gateways or anti-entropy.
    pub fn has_sent_all(&self, node: &NodeId) -> bool {
        self.core.has_sent_all(node)
    }

    /// Like [`has_sent_all`](Self::has_sent_all), but the peer must have confirmed receipt.
    pub fn has_received_all(&self, node: &NodeId) -> bool {
        self.core.has_received_all(node)
    }

    /// Returns how many events of this incarnation another member is known to have, without a gap,
    /// or `None` if there is no other member. The frames that were sent to a peer count if
    /// `is_delivered` accepts it. This has no stable API.
    #[doc(hidden)]
    pub fn events_on_members(&self, is_delivered: impl Fn(&NodeId) -> bool) -> Option<u64> {
        let (own, written) = (self.core.config.replica, self.events_written());
        let members = self.core.peers.values().filter(|peer| peer.member);
        let events = members.map(|peer| match &peer.process {
            // It claims to have all our events, but accepts none.
            Some(process) if process.known.whole().is_sealed(own) => 0,
            Some(process) if is_delivered(&peer.node) && process.was_sent(own, written) => written,
            Some(process) => process.known.prefix(own),
            None => (peer.last_context.get(own)).map_or(0, |seqs| seqs.next_missing(1) - 1),
        });
        events.max().filter(|_| !self.is_reader())
    }

    /// Replaces the default limits, also after a reset. This has no stable API.
    #[doc(hidden)]
    pub fn set_backlog_limits(&mut self, limits: BacklogLimits) {
        self.core.settings.backlog_limits = limits;
    }

    /// Returns the number of events that this incarnation has created.
    pub fn events_written(&self) -> u64 {
        self.core.keys.context().max(self.core.config.replica)
    }

    /// Returns the total size of the payloads that this incarnation has written, in bytes.
    pub fn bytes_written(&self) -> u64 {
        self.core.keys.bytes_written()
    }

    /// Returns the progress of the connected members of this region, and of the read replicas that
    /// this replica feeds, ordered by name.
    pub fn peer_progress(&self) -> impl Iterator<Item = (&NodeId, PushProgress)> {
        self.core.peer_progress()
    }

    /// Records `lag`, the age of our oldest event that `node` has not acknowledged. Both nodes show
    /// it in their status, so the peer is told whenever the number of whole seconds changes.
    ///
    /// Returns `true` if a frame for the peer is now due.
    pub fn set_peer_lag(&mut self, node: &NodeId, lag: Duration) -> bool {
        self.core.set_peer_lag(node, lag)
    }
}
