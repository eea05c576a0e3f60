//! The replica and its disk, which is waited for as a member is: tombstones are kept for it.

use crdt_core::{Context, ReplicaId, holds};

use crate::ClusterId;
use crate::config::Config;
use crate::disk::reader::Restored;
use crate::disk::snapshot::{DiskSnapshot, Kept, Leaps};
use crate::replica::Replica;
use crate::replica::peer::due::Due;
use crate::replica::readers::Role;
use crate::time::Time;

/// The events on disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    /// Those in files that stay: tombstones are kept for them. `None` without a disk.
    kept: Option<Context>,
    /// The same with commits that were made while a new base is written.
    written: Context,
    /// Writes are confirmed by disks.
    acknowledges: bool,
}

impl Disk {
    pub(super) fn kept(&self) -> Option<&Context> {
        self.kept.as_ref()
    }

    pub(super) fn acknowledges(&self) -> bool {
        self.acknowledges
    }

    /// Returns true if this node has its own writes where they count.
    pub(super) fn confirms(&self, events: &Context) -> bool {
        !self.acknowledges || events.is_subset(&self.written)
    }

    /// The events of a peer's process that are on disk, if there is anything to tell it.
    pub(super) fn events_of(&self, replica: ReplicaId) -> Option<Context> {
        let events = self.written.restrict([replica]);
        (!events.is_empty() && !events.is_sealed(replica)).then_some(events)
    }

    /// The state after a reset: the files are those of the replica before.
    pub(super) fn reset(&self) -> Self {
        Self {
            kept: self.kept.as_ref().map(|_| Context::new()),
            written: Context::new(),
            acknowledges: self.acknowledges,
        }
    }
}

impl Replica {
    /// Everything at this moment, to be written to disk. O(1).
    pub fn disk_snapshot(&self) -> DiskSnapshot {
        DiskSnapshot {
            snapshot: self.keys.freeze(),
            fingerprint: self.keys.fingerprint(),
            leaps: Leaps {
                nonce: self.config.nonce,
                // A start would otherwise read the values that a reconciliation has ended: no event in the file says so.
                count: if holds!("diskleaps") {
                    self.keys.rewrites()
                } else {
                    0
                },
            },
            votes: false,
            replaced: self.keys.followed().replaced_beyond(&self.disk.written),
        }
    }

    /// From now on each [snapshot](Self::disk_snapshot) names writes that the disk never had, because those of other nodes
    /// replaced them before: [`Files::note_replaced`](crate::Files::note_replaced) is told of them.
    pub fn note_replaced(&mut self) {
        self.keys.followed_mut().note_replaced();
    }

    /// The cluster that the replica belongs to.
    pub fn cluster(&self) -> &ClusterId {
        &self.config.cluster
    }

    /// So much is on disk by now. From the first call on the disk is waited for, so the first one is made before anything
    /// is written: with what [`DiskLog::kept`](crate::DiskLog::kept) returns then.
    pub fn handle_kept(&mut self, now: Time, kept: &Kept) {
        if self.is_of_former(kept) {
            return;
        }
        self.disk.kept = Some(kept.context().clone());
        self.schedule_forgetting(now);
        self.handle_written(kept);
    }

    /// So much is on disk while a new base is written. Writes are confirmed by it, but tombstones are still kept for the base.
    pub fn handle_written(&mut self, kept: &Kept) {
        if self.is_of_former(kept) {
            return;
        }
        self.disk.written = kept.context().clone();
        self.keys.followed_mut().forget_replaced(&self.disk.written);
        if self.disk.acknowledges {
            self.tell_kept();
            self.ask_holders_again();
        }
    }

    /// Returns true if it was under way when the replica was reset: it is the state of the one before.
    fn is_of_former(&self, kept: &Kept) -> bool {
        let replica = kept.leaps.map(|leaps| leaps.nonce);
        replica.is_some_and(|nonce| nonce != self.config.nonce)
    }

    /// From now on a write counts as confirmed by a node when it is on that node's disk. All members have to do so: what others
    /// have in memory alone counts for nothing here.
    pub fn acknowledge_from_disk(&mut self) {
        self.disk.acknowledges = true;
    }

    /// Returns true if writes are confirmed [by disks](Self::acknowledge_from_disk) and the one here lacks some events.
    pub fn awaits_disk(&self) -> bool {
        !self.disk.confirms(self.keys.context())
    }

    /// Tells all peers what is on disk.
    fn tell_kept(&mut self) {
        for process in self.peers.processes_mut() {
            process.due.add(Due::Kept);
        }
    }

    /// The number of events that are not on disk; `None` if there is none.
    pub fn events_not_on_disk(&self) -> Option<u64> {
        let disk = self.disk.kept()?;
        Some(self.keys.context().difference(disk).len())
    }

    /// A replica that goes on with the state of its node's disk, as a new incarnation: the nonce in `config` must never have
    /// been used. The incarnation is raised above all earlier ones of the node, whatever its clock says.
    pub fn resume(mut config: Config, restored: Restored, now: Time) -> Self {
        let context = restored.keys.context();
        let own = config.replica.node();
        let seen = context.iter().map(|(origin, _)| origin);
        let sealed = context.seals().iter().map(|(last, _)| last);
        let former = seen.chain(sealed).filter(|former| former.node() == own);
        // A clock that was set back would otherwise give new events the names of old ones.
        if let Some(last) = former.map(ReplicaId::incarnation).max()
            && last >= config.replica.incarnation()
            && holds!("diskclock")
        {
            // A millisecond later, with the random tail that it has.
            let tail = config.replica.incarnation() & 0xffff;
            let later = ((last >> 16).saturating_add(1) << 16) | tail;
            config.replica = ReplicaId::new(own, later);
        }
        // It has what its node acknowledged before.
        config.bootstrap |= restored.votes;
        let mut replica = Self::over(config, restored.keys, Role::Member, now);
        replica.start.has_resumed = true;
        replica.resume_syncing();
        replica.quorum.is_in_doubt = restored.is_in_doubt;
        replica
    }

    /// Returns true if the disk has all events of these incarnations that were seen here, or there is no disk.
    pub(super) fn is_on_disk(&self, last: ReplicaId) -> bool {
        let digest = |context: &Context| context.digest_up_to(last);
        let disk = self.disk.kept();
        // A loss of power would otherwise leave a replica with less than was sealed, which has to be reset.
        let has_all = |disk| digest(disk) == digest(self.keys.context()) || !holds!("diskseals");
        disk.is_none_or(has_all)
    }
}
