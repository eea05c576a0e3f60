//! Memory pressure: the state in which a replica stops keeping garbage for absent members.
//!
//! Tombstones, atomic groups and expired keys normally wait for a member that is down. Under
//! pressure, they only wait for the connected members, and the absent one catches up by
//! reconciliation. A member that is [unresponsive](Peer::has_missed_probe_in_silence) counts as
//! absent, because memory can run out before its connection times out. Deleting an expired *value*
//! can lose a key that an absent member has extended, so it is the last resort, and needs
//! [further conditions](ExpiredValuesKept).
//!
//! Pressure is local. The replica that is short of memory deletes by itself, on a faster schedule
//! than any replica without pressure, so it does not depend on the limits or versions of its peers.

use std::time::Duration;

use crdt_core::holds;

use crate::core::Core;
use crate::core::members::DELETION_STAGGER;

#[cfg(doc)]
use crate::core::peer::Peer;
use crate::expiry::Expiry;
use crate::memory_policy::MemoryPolicy;
use dd_gossip_types::{Share, Time};

/// Number of expired or deleted keys awaiting removal above which a replica is under [memory
/// pressure](crate::MemoryPolicy::is_under_pressure), even if it has no memory limit. At about 100
/// bytes for each key, this amounts to 64 MiB.
pub const MAX_WAITING: usize = 640 * 1024;

/// What the driver reports about this node's need for memory.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pressure {
    is_short: bool,
    is_idle: bool,
}

/// The pace at which expired keys are hidden and deleted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    /// Maximum number of keys per step. Clients are blocked during a step.
    pub(crate) batch: usize,
    /// Delay between two checks for data to delete.
    pub(crate) check_interval: Duration,
    /// How long a key must have had no visible value before the first member polls the others. This
    /// is also the tolerated clock skew between members.
    grace_period: Duration,
    /// How much longer a member waits for each connected member with a lower name.
    stagger: Duration,
    /// Maximum number of connected members with lower names that a member waits for.
    max_turns: u32,
}

const NORMAL: Pace = Pace {
    batch: 64,
    check_interval: DELETION_STAGGER,
    grace_period: Duration::from_secs(2),
    stagger: Duration::from_secs(5),
    max_turns: u32::MAX,
};

/// The pace of deleting expired keys while memory is short. A batch covers all keys that clients
/// can write between two steps. Members with lower names normally delete first, but may not be
/// short of memory, so we wait only briefly for them.
const UNDER_PRESSURE: Pace = Pace {
    batch: 1024,
    check_interval: Duration::from_millis(100),
    grace_period: Duration::from_secs(1),
    stagger: Duration::from_millis(500),
    max_turns: 2,
};

/// The reason why a replica under memory pressure keeps expired values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExpiredValuesKept {
    /// Fewer than half of the members respond and have a vote. The others may be extending the
    /// keys.
    Minority,
    /// The members' clocks disagree, and no majority decides between them.
    ClockDisputed,
    /// The clocks of a majority of all members have not agreed since this process started, or since
    /// its cluster clock jumped.
    ClockUnconfirmed,
    /// A connected member takes over five seconds to answer, or to deliver its writes, and the
    /// others are no majority without it. It may have extended the keys.
    SlowMember,
}

impl Expiry {
    /// Applies the parts of `policy` that this layer keeps.
    pub(crate) fn set_memory_policy(&mut self, core: &mut Core, now: Time, policy: &MemoryPolicy) {
        self.pressure.is_idle = policy.is_idle;
        let was_short = std::mem::replace(&mut self.pressure.is_short, policy.is_under_pressure);
        if policy.is_under_pressure && !was_short {
            core.record_progress(now);
            self.expired_keys.schedule_check(now);
        }
    }

    /// Returns true if this replica needs room, and has no safer way to make it than to delete
    /// expired values without an absent member.
    pub(crate) fn needs_room_of_expired_values(&self, support: Share) -> bool {
        let is_idle = self.pressure.is_idle && holds!("idle-node-keeps-expired-values");
        // A full cache is always under pressure, so both halves of a split cluster would delete.
        let has_majority = support == Share::Majority && holds!("majority-expires-before-evicting");
        let evicts =
            self.can_evict() && !has_majority && holds!("eviction-precedes-unconfirmed-expiry");
        !is_idle && !evicts
    }

    /// Implements [`Replica::expired_values_kept`](crate::Replica::expired_values_kept).
    pub(crate) fn expired_values_kept(&self, core: &Core) -> Option<ExpiredValuesKept> {
        let is_affected =
            self.is_under_pressure() && !core.is_reader() && self.deadlines.hidden_count() > 0;
        if !is_affected {
            return None;
        }
        // With all members present, the usual rules delete expired values.
        let is_stuck = core
            .peers
            .values()
            .any(|it| it.is_unconnected_member() || it.has_missed_probe())
            || !self.cluster_clock.allows_deletion(&core.peers);
        let is_overdue = self.delete_barrier.is_overdue();
        self.reason_to_keep_expired_values(core, self.delete_barrier.support())
            .filter(|_| is_stuck)
            .or(is_overdue.then_some(ExpiredValuesKept::SlowMember))
    }

    pub(crate) fn is_under_pressure(&self) -> bool {
        let is_short = self.pressure.is_short || self.deadlines.hidden_count() > MAX_WAITING;
        is_short && holds!("pressure-skips-absent-members")
    }

    /// Returns why expired values that an absent member may have must not be deleted, even under
    /// pressure.
    pub(crate) fn reason_to_keep_expired_values(
        &self,
        core: &Core,
        support: Share,
    ) -> Option<ExpiredValuesKept> {
        let clock = &self.cluster_clock;
        if core.peers.member_count() == 1 {
            None
        } else if support == Share::Minority && holds!("pressure-needs-half-of-members") {
            Some(ExpiredValuesKept::Minority)
        } else if clock.is_disputed() && holds!("pressure-needs-undisputed-clock") {
            Some(ExpiredValuesKept::ClockDisputed)
        } else if !clock.has_majority_agreed() && holds!("pressure-needs-agreed-clocks") {
            Some(ExpiredValuesKept::ClockUnconfirmed)
        } else {
            None
        }
    }

    pub(crate) fn expiry_pace(&self) -> Pace {
        match self.is_under_pressure() {
            true => UNDER_PRESSURE,
            false => NORMAL,
        }
    }

    /// Returns how long a key must have had no visible value before this node polls the others.
    /// Members with lower names poll earlier.
    pub(crate) fn grace_period(&self, core: &Core) -> Duration {
        let pace = self.expiry_pace();
        let turns = core.peers.deletion_turn(&core.config);
        pace.grace_period + pace.stagger * turns.min(pace.max_turns)
    }
}
