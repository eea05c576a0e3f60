//! Resets a replica that has the late writes of a former primary. That is routine, and no repair.

use std::sync::atomic::Ordering;

use dd_gossip::disk::Restored;
use dd_gossip::{Replica, Time};

use crate::driver::Driver;
use crate::state::disk::Reread;

impl Driver {
    /// Empties the replica, so that it loads the new primary's data.
    pub(super) fn discard(&mut self) {
        let Some(nonce) = self.new_nonce() else {
            return;
        };
        let mut replica = self.store.replica.blocking_write();
        log!(warn, node = %self.store.node, "discarding the unacknowledged writes of a former primary, and loading the data again");
        self.store
            .diagnostics
            .discards
            .fetch_add(1, Ordering::Relaxed);
        self.replace_replica(self.store.now(), &mut replica, nonce);
        drop(replica);
        self.begin_resync();
    }

    /// Gives up a discard that has no peer left to load from, as a restart would.
    pub(super) fn abandon_discard(&mut self) {
        if let Some(disk) = &self.store.disk {
            return disk.request_reread();
        }
        let mut replica = self.store.replica.blocking_write();
        let is_replaced = self.resume_from(None, self.store.now(), &mut replica);
        drop(replica);
        if is_replaced {
            self.begin_resync();
        }
    }

    /// Replaces `replica` if the disk writer has read its files again. Returns whether it did.
    pub(super) fn return_to_disk(&self, now: Time, replica: &mut Replica) -> bool {
        let Some(mut reread) = self.store.disk.as_ref().map(|disk| disk.reread.lock()) else {
            return false;
        };
        let Reread::Done(restored) = &mut *reread else {
            return false;
        };
        let restored = restored.take().map(|it| *it);
        *reread = Reread::Idle;
        drop(reread);
        self.resume_from(restored, now, replica)
    }

    fn resume_from(&self, restored: Option<Restored>, now: Time, replica: &mut Replica) -> bool {
        let Some(nonce) = replica.is_discarding().then(|| self.new_nonce()).flatten() else {
            return false;
        };
        log!(warn, node = %self.store.node, "no member with the new primary's data is left: continuing as after a restart");
        let resume = |old: &Replica, id| old.abandon_discard(restored, id, nonce, now);
        self.replace_replica_with(now, replica, nonce, resume);
        true
    }
}
