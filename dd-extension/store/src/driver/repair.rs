//! Resets a replica that has found itself damaged.

use std::time::{Duration, SystemTime};

use dd_gossip::{Changed, Damage};
use tokio::time::Instant;

use crate::driver::Driver;
use crate::host;
use crate::store::status::Repair;
use crate::wall_clock::wall;

/// A store resets its replica at most so often. Damage that comes back sooner has a cause that a reset does not mend.
const REPAIR_EVERY: Duration = Duration::from_secs(60 * 60);
/// A virtual machine may be set back several times, and cuts itself off until it is repaired. A peer that lies can make
/// a store catch up so often.
const SET_BACK_EVERY: Duration = Duration::from_secs(60);
/// A reader that has to begin anew takes nothing until it does, and no fault is behind that.
const AHEAD_EVERY: Duration = Duration::from_secs(60);
/// Repairs that are kept for the status, at most; the latest ones.
pub(crate) const MAX_REPAIRS: usize = 16;

/// How long a repair is not followed by another one.
fn every(damage: Damage) -> Duration {
    match damage {
        Damage::SetBack => SET_BACK_EVERY,
        Damage::Ahead => AHEAD_EVERY,
        _ => REPAIR_EVERY,
    }
}

/// Where a driver is with repairs.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    last: Option<Instant>,
    /// Damage that could not be repaired yet.
    pub(crate) waits: Option<Damage>,
    /// The new replica has not caught up yet: what it lacks is no news for subscribers.
    pub(crate) under_way: bool,
}

impl Repairs {
    /// Whether the last repair is too short a time ago for another one.
    fn is_soon(&self, damage: Damage) -> bool {
        // After a partition it may hear of one seal after the other. That comes to an end, and no fault is behind it.
        let last = self.last.filter(|_| damage != Damage::Sealed);
        last.is_some_and(|last| last.elapsed() < every(damage))
    }
}

impl Driver {
    /// Makes the replica anew, as after a restart of the process, and lets it catch up.
    pub(crate) fn repair(&mut self, damage: Damage) {
        let node = self.store.node.clone();
        let soon = self.repairs.is_soon(damage);
        if soon || !self.can_catch_up() {
            let why = if soon {
                "it was repaired a short time ago: look for the cause, and start the process anew"
            } else {
                "no member is connected that it could catch up with"
            };
            log!(error, %node, ?damage, "this replica is damaged and goes on: {why}");
            self.repairs.waits = Some(damage);
            return;
        }
        let nonce = match host::random() {
            Ok(nonce) => nonce,
            Err(error) => {
                log!(error, %node, %error, "this replica is damaged and goes on: no random numbers");
                return;
            }
        };
        let (now, members) = (self.store.now(), self.wire.members());
        let mut replica = self.store.replica.write();
        let unshared = replica.unshared();
        if damage == Damage::Sealed {
            log!(error, %node, unshared, "others had removed this node, and it was away for too long: it begins anew with their data. `unshared` of its own writes were on no other node; if it has a folder they are kept there in a file `aside-…`, and `dd-node merge-aside` merges them back in");
        } else if damage == Damage::Ahead {
            log!(warn, %node, "this reader has changes that were lost with the last member that had them: it begins anew");
        } else {
            log!(error, %node, ?damage, unshared, "this replica is damaged and made anew from its peers");
        }
        *replica = replica.reset(node.incarnation(wall(), nonce as u16), nonce, now);
        *self.store.replica_id.lock() = replica.replica_id();
        replica.set_wall(self.store.now(), wall());
        replica.set_members(now, &members);
        for (peer, waiting) in &mut self.peers {
            *waiting = None;
            replica.handle_connected(now, peer);
        }
        drop(replica);
        self.store.ready.send_replace(false);
        if damage != Damage::Sealed {
            self.repairs.last = Some(Instant::now());
        }
        self.repairs.under_way = true;
        self.repairs.waits = None;
        let mut repairs = self.store.repairs.lock();
        if repairs.len() == MAX_REPAIRS {
            repairs.pop_front();
        }
        repairs.push_back(Repair {
            at: SystemTime::now(),
            damage,
            unshared,
        });
    }

    /// Tries again what could not be repaired at once, when it may.
    pub(crate) fn repair_later(&mut self) {
        if let Some(damage) = self.repairs.waits
            && !self.repairs.is_soon(damage)
            && self.can_catch_up()
        {
            self.repairs.waits = None;
            self.repair(damage);
        }
    }

    /// Whether a connected peer has what a new replica would lack. Where only readers are left, this one has the only copy that
    /// counts.
    fn can_catch_up(&self) -> bool {
        self.store.replica.read().can_catch_up()
    }

    /// The first catch-up is done, of a new store or of one that was repaired.
    pub(crate) fn caught_up(&mut self) {
        log!(info, node = %self.store.node, "caught up");
        self.store.ready.send_replace(true);
        if std::mem::take(&mut self.repairs.under_way) {
            self.store.diverged.lock().clear();
            self.store.subscribers.changed(&Changed::All);
        }
    }
}
