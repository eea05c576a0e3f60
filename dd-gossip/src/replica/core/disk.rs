//! Tracks which events have been persisted. The disk is treated like a member: tombstones are not
//! collected until it has them.

use crdt_core::{Context, ReplicaId, holds};

use crate::config::Config;
use crate::disk::reader::Restored;
use crate::disk::snapshot::{DiskSnapshot, PersistedState, RewriteEpoch};
use crate::replica::Replica;
use crate::replica::core::peer::control_queue::ControlFrame;
use crate::replica::core::read_replicas::Role;
use crate::{ClusterId, Time};

/// The events that have been persisted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    /// The persisted events, excluding commits logged while a new snapshot file is being written.
    /// Only their tombstones may be collected. `None` if the node has no disk.
    kept: Option<Context>,
    /// All persisted events, including commits logged while a new snapshot file is being written.
    written: Context,
    /// Whether a write must be on a node's disk to count as confirmed by that node.
    acknowledges: bool,
    /// Whether the disk [has failed or stalled](Replica::set_disk_sick).
    is_sick: bool,
}

impl Disk {
    pub(crate) fn kept(&self) -> Option<&Context> {
        self.kept.as_ref()
    }

    pub(crate) fn is_sick(&self) -> bool {
        self.is_sick
    }

    pub(crate) fn acknowledges(&self) -> bool {
        self.acknowledges
    }

    /// Returns `true` if this node's copy of `events` counts towards a write quorum, because the
    /// events are on disk or the quorum does not require persistence.
    pub(crate) fn confirms(&self, events: &Context) -> bool {
        !self.acknowledges || events.is_subset(&self.written)
    }

    /// Returns the persisted events that originate from `replica`, or `None` if there are none or
    /// `replica` is sealed (its context entry was compacted after it ended).
    pub(crate) fn events_of(&self, replica: ReplicaId) -> Option<Context> {
        let events = self.written.restrict([replica]);
        (!events.is_empty() && !events.is_sealed(replica)).then_some(events)
    }

    /// Returns the state to use after a reset. The existing files belong to the previous replica,
    /// so no event counts as persisted.
    pub(crate) fn reset(&self) -> Self {
        Self {
            kept: self.kept.as_ref().map(|_| Context::new()),
            written: Context::new(),
            acknowledges: self.acknowledges,
            is_sick: self.is_sick,
        }
    }

    /// Returns `true` if every event we have seen from a node's incarnations up to `last` is
    /// persisted, or if there is no disk.
    pub(crate) fn has_events_up_to(&self, last: ReplicaId, here: &Context) -> bool {
        let digest = |context: &Context| context.digest_up_to(last);

        // Sealing marks all events of these incarnations as seen. If some were not on disk, a power
        // failure could leave us with fewer events than were sealed, which forces a reset.
        let has_all =
            |disk| digest(disk) == digest(here) || !holds!("seal-reports-only-persisted-events");
        self.kept().is_none_or(has_all)
    }
}

impl Replica {
    /// Takes a snapshot of the whole state for writing to disk. O(1).
    pub fn disk_snapshot(&self) -> DiskSnapshot {
        DiskSnapshot {
            snapshot: self.keys.snapshot(),
            fingerprint: self.keys.fingerprint(),
            rewrite_epoch: RewriteEpoch {
                nonce: self.config.nonce,
                // A reconciliation removes values without creating events, so the log can't record
                // those removals. A change in this count forces a new snapshot file. Otherwise a
                // restart would load the removed values again.
                count: if holds!("reconciliation-forces-snapshot") {
                    self.keys.rewrites()
                } else {
                    0
                },
            },
            votes: false,
            replaced: self.keys.observer().replaced_beyond(&self.disk.written),
        }
    }

    /// Makes every later [snapshot](Self::disk_snapshot) list the writes that other nodes overwrote
    /// before they reached the disk. They are reported to
    /// [`Storage::note_replaced`](crate::Storage::note_replaced).
    pub fn note_replaced(&mut self) {
        self.keys.observer_mut().track_replaced();
    }

    /// Returns the ID of this replica's cluster.
    pub fn cluster(&self) -> &ClusterId {
        &self.config.cluster
    }

    /// Records that `kept` has been persisted.
    ///
    /// The replica only starts waiting for the disk after the first call. Make that call before any
    /// write, passing the result of [`DiskLog::kept`](crate::DiskLog::kept).
    pub fn handle_kept(&mut self, now: Time, kept: &PersistedState) {
        if predates_reset(kept, self.config.nonce) {
            return;
        }
        self.disk.kept = Some(kept.context().clone());
        self.tombstone_gc.schedule(now, &self.keys);
        self.handle_written(kept);
    }

    /// Records that `kept` has been persisted while a new snapshot file is being written. Its
    /// writes now count towards write quorums, but their tombstones are still retained for the
    /// snapshot file.
    pub fn handle_written(&mut self, kept: &PersistedState) {
        if predates_reset(kept, self.config.nonce) {
            return;
        }
        self.disk.written = kept.context().clone();
        self.keys.observer_mut().prune_replaced(&self.disk.written);
        if self.disk.acknowledges {
            self.peers.queue_for_all(&ControlFrame::Kept);
            self.quorum
                .update_all_holders(&self.config, &self.disk, &mut self.peers);
        }
    }

    /// Sets whether commits to the disk are failing or have stalled.
    ///
    /// Tombstones don't wait for such a disk while memory is short or they exceed their
    /// [budget](Self::set_tombstone_budget). The next commit then writes a new snapshot file.
    pub fn set_disk_sick(&mut self, now: Time, is_sick: bool) {
        if !std::mem::replace(&mut self.disk.is_sick, is_sick) && is_sick {
            self.tombstone_gc.schedule(now, &self.keys);
        }
    }

    /// Counts a write as confirmed by a node only once it is on that node's disk. All members must
    /// enable this, because copies that peers hold only in memory are no longer counted.
    pub fn acknowledge_from_disk(&mut self) {
        self.disk.acknowledges = true;
    }

    /// Returns `true` if writes are [confirmed from disk](Self::acknowledge_from_disk) and some
    /// events have not reached the local disk yet.
    pub fn awaits_disk(&self) -> bool {
        !self.disk.confirms(self.keys.context())
    }

    /// Returns the number of events not yet persisted, or `None` if there is no disk.
    pub fn events_not_on_disk(&self) -> Option<u64> {
        let disk = self.disk.kept()?;
        Some(self.keys.context().difference(disk).len())
    }

    /// Creates a new incarnation from the state `restored` from this node's disk.
    ///
    /// The nonce in `config` must never have been used. The incarnation is raised above all earlier
    /// incarnations of the node, regardless of the clock.
    pub fn resume(config: Config, restored: Restored, now: Time) -> Self {
        Self::from_disk(config, restored, true, now)
    }

    /// Like [`resume`](Self::resume), for a node that may not have joined a cluster yet.
    pub(crate) fn from_disk(
        mut config: Config,
        restored: Restored,
        has_joined: bool,
        now: Time,
    ) -> Self {
        let context = restored.keys.context();
        let own = config.replica.node();
        let seen = context.iter().map(|(origin, _)| origin);
        let sealed = context.seals().iter().map(|(last, _)| last);
        let previous = seen.chain(sealed).filter(|previous| previous.node() == own);
        // Make the new incarnation number higher than all previous ones. If the clock was set back,
        // new events could otherwise reuse the IDs of old ones.
        if let Some(last) = previous.map(ReplicaId::incarnation).max()
            && last >= config.replica.incarnation()
            && holds!("resumed-incarnation-is-later")
        {
            // The incarnation number is a timestamp followed by 16 random bits. Advance the
            // timestamp by one millisecond and keep the random bits.
            let tail = config.replica.incarnation() & 0xffff;
            let later = ((last >> 16).saturating_add(1) << 16) | tail;
            config.replica = ReplicaId::new(own, later);
        }
        // If the restored state includes every write that this node acknowledged, the node can take
        // part in quorum reads without catching up first.
        config.bootstrap |= restored.votes;
        let mut replica =
            Self::from_key_space(config, restored.keys, Role::Member, has_joined, now);
        let has_data = !replica.keys.context().is_empty();
        replica.startup.set_has_data(has_data);
        replica
            .syncing
            .resume(&replica.config, replica.keys.context(), &mut replica.peers);
        replica.quorum.set_in_doubt(restored.is_in_doubt);
        replica
    }
}

/// Returns `true` if `kept` comes from a disk write that started before the replica was reset. A
/// reset gives the replica a new process nonce, so such a write carries a nonce that differs from
/// the current `nonce`.
fn predates_reset(kept: &PersistedState, nonce: u64) -> bool {
    kept.rewrite_epoch
        .is_some_and(|rewrite_epoch| rewrite_epoch.nonce != nonce)
}
