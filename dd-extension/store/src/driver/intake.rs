//! Keeps data from peers from taking the process past its memory ceiling.
//!
//! Replicated writes are never rejected, but in two situations they take far more memory than they
//! add to the store. If the process is then close to its ceiling, it ignores them for a while:
//!
//! * A snapshot keeps the values that they overwrite. We request the writes again when the snapshot
//!   is gone. See [`snapshots`](super::snapshots).
//! * A reconciliation stages the new data next to the old. Once its sender has all our events, we
//!   drop the old data and catch up from an empty store.

use std::sync::atomic::Ordering;

use dd_gossip::{NodeId, Replica, Time};

use crate::driver::Driver;
use crate::driver::snapshots::Shortage;
use crate::host;

/// The replica is only reset to free memory if its old data and the incoming data each take at
/// least the memory ceiling divided by this number. Otherwise something else is using the memory.
const MIN_SHARE_DIVISOR: u64 = 8;
/// Bytes that a reconciliation takes in the store, per byte received.
const COMMIT_GROWTH: u64 = 2;

impl Driver {
    /// Returns the snapshots in use if the process is short of memory. A shortage begins before the
    /// node would reject its clients' writes.
    pub(super) fn shortage(&self, now: Time, replica: &Replica) -> Option<Shortage> {
        let (memory, disk) = (&self.store.memory, self.store.disk.as_deref());
        let is_short = memory.ceiling().is_some() && memory.reservable(now) == 0;
        is_short.then(|| Shortage {
            is_critical: memory.is_critical(now),
            is_compacting: disk
                .is_some_and(|disk| disk.is_writing_snapshot.load(Ordering::Relaxed)),
            is_appending: disk.is_some_and(|disk| disk.is_committing.load(Ordering::Relaxed)),
            committed_at: disk.map_or(Time::ZERO, |disk| *disk.committed_at.lock()),
            is_sending: replica.is_sending(),
            is_staging: replica.staged_bytes().is_some(),
        })
    }

    /// Pauses or resumes incoming data and removals. Returns true if it reset `replica`.
    pub(super) fn limit_intake(&self, now: Time, replica: &mut Replica) -> bool {
        let (memory, node) = (&self.store.memory, &self.store.node);
        let Some(ceiling) = memory.ceiling() else {
            return false;
        };
        replica.set_memory_ceiling(Some(ceiling));
        let disk = self.store.disk.as_ref();
        let is_writing = disk.is_some_and(|disk| disk.is_writing_snapshot.load(Ordering::Relaxed));
        let sender = sender_of_second_copy(replica, ceiling);
        if let Some(disk) = disk {
            disk.is_staging_copy
                .store(sender.is_some(), Ordering::Relaxed);
        }
        let lacks_room = sender.is_some() && memory.is_critical(now);
        // A reconciliation is applied in one step, which can't reuse memory that a snapshot keeps.
        let may_not_fit = || {
            let staged = replica.staged_bytes().map_or(0, |(_, bytes)| bytes);
            is_writing && sender.is_some() && staged * COMMIT_GROWTH > memory.reservable(now)
        };
        let pauses_intake = self.pause.intake || lacks_room || may_not_fit();
        replica.pause_intake(now, pauses_intake);
        replica.pause_removals(pauses_intake || self.pause.local);
        // We can only drop our data once the sending peer has all our events. That happens soon,
        // because this node already rejects client writes that would grow the store.
        let Some(peer) = sender.filter(|peer| lacks_room && replica.is_contained_in(peer)) else {
            return false;
        };
        match host::random() {
            Ok(nonce) => {
                log!(warn, %node, %peer, "not enough memory to catch up next to the old data, all \
                    of which the peer has seen: dropping it and catching up from an empty store");
                self.replace_replica(now, replica, nonce);
                true
            }
            Err(error) => {
                log!(error, %node, %error, "cannot catch up: failed to get random numbers");
                false
            }
        }
    }
}

/// Returns the peer that is sending us a large reconciliation, if our store is large too. We then
/// hold two copies of the data until the reconciliation is committed.
fn sender_of_second_copy(replica: &Replica, ceiling: u64) -> Option<NodeId> {
    let (peer, staged) = replica.staged_bytes()?;
    (staged.min(replica.data_bytes()) >= ceiling / MIN_SHARE_DIVISOR).then(|| peer.clone())
}
