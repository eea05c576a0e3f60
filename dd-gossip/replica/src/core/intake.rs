//! Lets the driver limit the memory that incoming data and snapshots take.
//!
//! The replica can't measure the process, so the driver decides when to act. The exceptions are
//! long steps and the scrub, for which the replica estimates what a snapshot would cost.

use std::time::Duration;

use crdt_core::holds;
use dd_gossip_keyspace::StaleViewGuard;
use dd_gossip_sync::wire::frame::SyncKind;
use dd_gossip_sync::{OutgoingSync, PackedUnits};
use dd_gossip_types::{FrameError, NodeId, Time};

use crate::core::Core;
use crate::core::peer::Peer;
use crate::core::peer::control_queue::ControlFrame;
use crate::core::pushes::MAX_PUSH_EVENTS;
use crate::memory_policy::{MemoryPolicy, MemoryReadings, StagedTransfers};

const LOG_TARGET: &str = "dd_gossip::replica::core::intake";

/// Interval at which a postponed removal is retried. It is short, because so are the gaps between
/// two pauses.
pub(crate) const REMOVAL_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Bytes that one event may copy from a snapshot, apart from a large value: one block of the tree.
pub const COPY_PER_EVENT: u64 = 8 * 1024;
/// Bytes that a small event takes in a message.
const ENCODED_EVENT_BYTES: usize = 16;
/// Bytes that a transfer may stage even if a larger one is under way. This is enough to judge its
/// speed.
const MAX_DUPLICATE_BYTES: usize = 1024 * 1024;
/// How many times faster than a larger transfer a transfer must be to continue next to it.
const OVERTAKING_FACTOR: u128 = 2;
/// A transfer that has stalled or was overtaken stays until another has staged its size divided by
/// this. It may still resume meanwhile, and would then end first.
const DISPLACING_DIVISOR: u128 = 8;
/// The least that the other must have staged. Two senders with short pauses could otherwise keep
/// displacing each other.
const MIN_DISPLACING_BYTES: u128 = 2 * MAX_DUPLICATE_BYTES as u128;

/// How far a staged transfer has got.
#[derive(Clone, Copy)]
struct Progress {
    bytes: u128,
    age_micros: u128,
    is_stalled: bool,
}

impl Progress {
    /// Returns the progress of the transfer from `peer`, if that has staged enough to be judged. It
    /// has stalled if no frame has arrived for `patience`.
    fn of(peer: &Peer, now: Time, patience: Duration) -> Option<Self> {
        let incoming = &peer.process.as_ref()?.catch_up.incoming;
        let bytes = incoming.staged()?.bytes();
        (bytes > MAX_DUPLICATE_BYTES).then_some(Self {
            bytes: bytes as u128,
            age_micros: now.since(incoming.began()?).as_micros(),
            is_stalled: !incoming.is_catching_up(now.before(patience)),
        })
    }

    /// Returns false if this transfer has stalled, or is much slower than `other`. A member behind a
    /// slow link must not hold up the others.
    fn keeps_up(self, other: Self) -> bool {
        let is_fast =
            self.bytes * other.age_micros * OVERTAKING_FACTOR >= other.bytes * self.age_micros;
        !self.is_stalled && (is_fast || !holds!("faster-transfer-overtakes"))
    }

    fn displaces(self, other: Self) -> bool {
        !other.keeps_up(self)
            && self.bytes >= MIN_DISPLACING_BYTES.max(other.bytes / DISPLACING_DIVISOR)
            && holds!("stalled-transfer-is-discarded")
    }
}

impl Core {
    /// Stores `policy`. If it ends a pause of the intake, requests the events that were ignored.
    pub(crate) fn set_memory_policy(&mut self, now: Time, policy: MemoryPolicy) {
        let previous = std::mem::replace(&mut self.memory_policy, policy);
        if previous.pauses_intake && !policy.pauses_intake {
            self.resume_intake(now);
        }
    }

    fn resume_intake(&mut self, now: Time) {
        self.peers.resume_deferred_requests();
        let ignored = self.peers.values().filter(|peer| {
            let process = peer.process.as_ref();
            process.is_some_and(|process| process.catch_up.has_dropped_frames)
        });
        let ignored: Vec<NodeId> = ignored.map(|peer| peer.node.clone()).collect();
        for node in &ignored {
            if let Ok(process) = self.peers.process_mut(node) {
                process.catch_up.has_dropped_frames = false;
            }
            // The peer is up, so this can't fail.
            let _ = self.restart_sync(now, node);
        }
    }

    /// Implements [`Replica::memory_readings`](crate::Replica::memory_readings).
    pub(crate) fn memory_readings(&self) -> MemoryReadings {
        MemoryReadings {
            is_sending: self.is_sending(),
            events: self.keys.context().len(),
            bytes_changed: self.bytes_changed(),
            staged: self
                .largest_staged()
                .map(|(sender, bytes)| StagedTransfers {
                    sender: sender.clone(),
                    sender_has_all: self.is_contained_in(sender),
                    bytes,
                    values: self.all_staged().map(PackedUnits::value_count).sum(),
                    events: self.staged_events(),
                }),
            lacks_room_to_catch_up: self.lacks_room_to_catch_up(),
        }
    }

    /// Returns [`MemoryReadings::bytes_changed`].
    pub(super) fn bytes_changed(&self) -> u64 {
        self.keys.bytes_written() + self.counts.bytes_received
    }

    fn is_sending(&self) -> bool {
        self.peers
            .processes()
            .filter_map(|process| process.outgoing.sync.as_ref())
            .any(OutgoingSync::needs_values)
    }

    /// Implements [`Replica::abandon_transfers`](crate::Replica::abandon_transfers).
    pub(crate) fn abandon_transfers(&mut self) -> Vec<NodeId> {
        let mut receivers = Vec::new();
        for peer in self.peers.values_mut() {
            let Some(process) = &mut peer.process else {
                continue;
            };
            if let Some(sync) = process.outgoing.sync.take_if(|sync| sync.needs_values()) {
                // Stop pushing until the peer asks. Otherwise the next write would start the
                // reconciliation over, and we would never be without a snapshot.
                if sync.kind() == SyncKind::Reconciliation
                    && holds!("abandoned-reconciliation-awaits-request")
                {
                    process.outgoing.base = None;
                }
                process.control.add(ControlFrame::Digest);
                receivers.push(peer.node.clone());
            }
        }
        self.counts.sessions_broken += receivers.len() as u64;
        receivers
    }

    /// Keeps the node from staging the same data twice, after a frame from `node`. Discards either
    /// that transfer, or those that it displaces. We ask their senders for the rest afterwards.
    ///
    /// We only ask one peer at a time, but turn to another if that falls silent. Peers also start
    /// transfers on their own, when we are too far behind for a push. Each sends all that we lack.
    pub(super) fn discard_duplicate_transfers(
        &mut self,
        now: Time,
        node: &NodeId,
    ) -> Result<(), FrameError> {
        let progress = |peer: &Peer| Progress::of(peer, now, self.config.timing.hold);
        let Some(own) = self.peers.get(node).and_then(progress) else {
            return Ok(());
        };
        let others = self.peers.values().filter(|peer| peer.node != *node);
        let others = Vec::from_iter(others.filter_map(|it| Some((&it.node, progress(it)?))));
        let is_duplicate =
            |(_, other): &(_, Progress)| other.bytes > own.bytes && other.keeps_up(own);
        let discarded = if others.iter().any(is_duplicate) && holds!("one-transfer-is-staged") {
            vec![node.clone()]
        } else {
            let displaced = others.iter().filter(|(_, other)| own.displaces(*other));
            displaced.map(|(sender, _)| (*sender).clone()).collect()
        };
        for sender in &discarded {
            let catch_up = &mut self.peers.process_mut(sender)?.catch_up;
            catch_up.asked = None;
            catch_up.loss.excuse(None);
            self.restart_sync(now, sender)?;
        }
        Ok(())
    }

    /// Returns the sender and the size in bytes of the largest staged transfer.
    pub(crate) fn largest_staged(&self) -> Option<(&NodeId, u64)> {
        let staged = self.peers.values().filter_map(|peer| {
            let staged = peer.process.as_ref()?.catch_up.incoming.staged()?;
            Some((&peer.node, staged.bytes() as u64))
        });
        staged.max_by_key(|(_, bytes)| *bytes)
    }

    fn all_staged(&self) -> impl Iterator<Item = &PackedUnits> {
        let processes = self.peers.processes();
        processes.filter_map(|process| process.catch_up.incoming.staged())
    }

    /// Returns [`StagedTransfers::events`], or 0 if nothing is staged.
    pub(crate) fn staged_events(&self) -> u64 {
        self.peers
            .processes()
            .map(|process| process.catch_up.incoming.staged_events(self.keys.context()))
            .max()
            .unwrap_or(0)
    }

    /// Implements [`Replica::postpone_reconciliation`](crate::Replica::postpone_reconciliation).
    pub(crate) fn postpone_reconciliation(&mut self, now: Time, node: &NodeId, retry_at: Time) {
        self.abandon_incoming(node);
        if let Ok(process) = self.peers.process_mut(node) {
            process.catch_up.asked = None;
            process.catch_up.retry_at = Some(retry_at);
            process.catch_up.does_not_fit = true;
        }
        self.peers.resume_deferred_requests();
        self.update_caught_up(now);
    }

    /// Returns [`MemoryReadings::lacks_room_to_catch_up`].
    pub(crate) fn lacks_room_to_catch_up(&self) -> bool {
        self.peers.values().any(Peer::does_not_fit)
    }

    /// Returns true if `node` is known to have every event that we have.
    pub(crate) fn is_contained_in(&self, node: &NodeId) -> bool {
        let process = self.peers.process(node);
        process.is_some_and(|process| process.known.has_all(self.keys.context()))
    }

    /// Publishes a stale view for a step that applies many deltas, if there is enough memory. The
    /// view keeps the old version of every block that changes, which may be all of them. `staged` is
    /// the size of the deltas, and `index_bytes` that of the indexes that are derived from the data.
    pub(super) fn publish_stale_view_if_room(
        &self,
        staged: usize,
        index_bytes: usize,
    ) -> StaleViewGuard {
        match self.has_room_for_snapshot(u64::MAX, staged, index_bytes) {
            true => self.keys.publish_stale_view(),
            false => self.keys.stale_views().withhold(),
        }
    }

    /// Publishes a stale view while a message of `bytes` is applied, if readers need one and there
    /// is enough memory.
    pub(super) fn publish_stale_view_for(&self, bytes: usize) -> Option<StaleViewGuard> {
        let events = (bytes / ENCODED_EVENT_BYTES) as u64;
        (self.keys.stale_views().is_wanted(bytes) && self.has_room_for_snapshot(events, 0, 0))
            .then(|| self.keys.publish_stale_view())
    }

    /// Abandons the transfers to peers and revokes views, if their snapshots may not fit once
    /// `events` have been applied in one step. The driver's thresholds only leave room for a step
    /// the size of a push.
    pub(super) fn make_room_for_step(&mut self, events: u64, index_bytes: usize) {
        if self.memory_policy.is_snapshot_room_strict
            && events > MAX_PUSH_EVENTS
            && !self.has_room_for_snapshot(events, 0, index_bytes)
            && holds!("long-step-abandons-transfers")
        {
            self.keys.stale_views().revoke();
            for peer in self.abandon_transfers() {
                tracing::warn!(target: LOG_TARGET, node = %self.config.node, %peer, events, "not enough memory to \
                    keep a snapshot for this peer while applying a backlog: it asks again");
            }
        }
    }

    /// Returns whether there is room for the blocks that `events` may copy from a snapshot, next to
    /// `extra` bytes of deltas or large values and `index_bytes` of indexes.
    pub(crate) fn has_room_for_snapshot(
        &self,
        events: u64,
        extra: usize,
        index_bytes: usize,
    ) -> bool {
        let data = (self.keys.store().heap_bytes() + index_bytes) as u64;
        let needed = data + data.min(events.saturating_mul(COPY_PER_EVENT)) + extra as u64;
        self.memory_policy
            .snapshot_room
            .is_none_or(|room| needed <= room)
    }
}
