//! Decides whether a deadline that has passed by our clock can be believed.
//!
//! Another node may have extended the key while this one was paused, behind or cut off. An edit
//! would then erase live data, because it clears an expired value. The *horizon* is the time at
//! which the latest completed read from a majority began, and a deadline is believed if it is at
//! most [`SLACK`] later.
//!
//! An update can't wait for a read, so reads begin just under that time before a deadline. A replica
//! makes none while it believes all deadlines up to then.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crdt_core::kernel::ChildrenRef;
use crdt_core::{Timestamp, holds};
use dd_gossip_keyspace::expiry_record::expiry_timestamp;
use dd_gossip_types::Time;

use crate::core::Core;
use crate::expiry::Expiry;
use crate::expiry::context::ExpiryContext;
use crate::expiry::unshared_keys::UnsharedKeys;
use crate::quorum::{Quorum, Refresh};

/// How far beyond the horizon a deadline is believed. An extension in that time can be lost.
const SLACK: Duration = Duration::from_secs(1);
/// How long before a deadline its read begins. The rest of the slack covers the rounding of clocks.
const LEAD: Duration = Duration::from_millis(950);
/// Minimum time between the starts of two reads, however slow they are.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which reads are checked without input, because silence can complete them too.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of reads in progress. That is enough for round trips of 800 ms.
const MAX_READS: usize = 8;
/// When a read is given up. It can get stuck on reported events that were lost in a crash.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The time at which a read from a majority began. See
/// [`Replica::renew_horizon`](crate::Replica::renew_horizon).
///
/// It has both clocks, because the wall clock can be set back, and the monotonic clock stops while
/// the machine is suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Horizon {
    at: Time,
    wall: u64,
}

impl Horizon {
    /// Returns the time since the read began.
    pub fn age(self, now: Time) -> Duration {
        now.since(self.at)
    }

    /// Returns the latest deadline that is believed, by the local clock, which shows `wall`.
    pub fn believed_until(self, now: Time, wall: u64) -> u64 {
        let began = match holds!("horizon-moves-back-with-clock") {
            true => self.wall.min(wall.saturating_sub(millis(self.age(now)))),
            false => self.wall,
        };
        began.saturating_add(millis(SLACK))
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The reads that advance the horizon.
#[derive(Clone, Debug, Default)]
pub(super) struct HorizonReads {
    completed: Option<Horizon>,
    /// How long the `completed` read took.
    round_trip: Duration,
    /// The reads in progress, oldest first.
    pending: VecDeque<(Refresh, Horizon)>,
}

impl HorizonReads {
    fn latest(&self) -> Option<Horizon> {
        self.pending.back().map(|(_, it)| *it).or(self.completed)
    }

    /// Returns how soon a read must follow the previous one, to complete before that is too old.
    fn interval(&self) -> Duration {
        (SLACK.saturating_sub(self.round_trip) / 2).max(MIN_INTERVAL)
    }
}

/// What a transaction knows about the extensions that other nodes may have made.
#[derive(Clone, Debug)]
pub(crate) struct KnownExtensions {
    horizon: Option<Horizon>,
    now: Time,
    pub(crate) unshared_keys: Option<Arc<UnsharedKeys>>,
}

impl KnownExtensions {
    /// Returns whether no other node can have extended the `deadline` of `key`, which has passed.
    pub(crate) fn rules_out(
        &self,
        expiry: ExpiryContext,
        key: &[u8],
        contents: ChildrenRef<'_>,
        deadline: u64,
    ) -> bool {
        let wall = expiry.clock.to_local_time(expiry.wall);
        let believed_until = self.horizon.map(|it| it.believed_until(self.now, wall));
        // The deadline has overridden all extensions from before it was set. Deadlines are rounded up
        // and `set_at` is rounded down, so allow one more millisecond.
        let set_at = expiry_timestamp(contents).map_or(0, |it| Timestamp::from_bits(it).millis());
        let rounding = u64::from(holds!("short-ttl-allows-for-rounding"));
        believed_until >= Some(expiry.clock.to_local_time(deadline))
            || deadline <= set_at.saturating_add(millis(SLACK) + rounding)
            || self
                .unshared_keys
                .as_ref()
                .is_some_and(|keys| keys.contains(key) && holds!("unshared-key-needs-no-horizon"))
    }
}

impl Expiry {
    /// Returns `None` if all deadlines are believed.
    #[inline]
    pub(crate) fn known_extensions(&self, core: &Core, now: Time) -> Option<KnownExtensions> {
        let reads = self.horizon.as_ref().filter(|_| !core.peers.is_empty())?;
        Some(KnownExtensions {
            horizon: reads.completed,
            now,
            unshared_keys: self.unshared_keys.clone(),
        })
    }

    /// Returns when a read should begin for the first deadline that `horizon` does not cover.
    fn read_due_after(&self, horizon: Option<Horizon>, now: Time) -> Option<Time> {
        let (clock, wall) = (&self.cluster_clock, self.cluster_clock.wall(now)?);
        let believed_until = horizon.map_or(0, |it| it.believed_until(now, wall));
        let is_beyond = |at| wall.saturating_sub(millis(now.since(at))) > believed_until;
        if self.deadlines.last_expiry().is_some_and(is_beyond) {
            return Some(now);
        }
        let believed_until = clock.offset().to_cluster_time(believed_until);
        let deadline = self.deadlines.first_after(believed_until)?;
        clock.time_of(match holds!("horizon-is-renewed-ahead") {
            true => deadline.saturating_sub(millis(LEAD)),
            false => deadline,
        })
    }

    /// Implements [`Replica::renew_horizon`](crate::Replica::renew_horizon).
    pub(crate) fn renew_horizon(
        &mut self,
        core: &mut Core,
        quorum: &mut Quorum,
        now: Time,
    ) -> Option<Time> {
        let mut reads = self.horizon.take().unwrap_or_default();
        self.update_unshared_keys(core);
        self.finish_reads(core, quorum, &mut reads, now);
        if self
            .next_read(core, &reads, now)
            .is_some_and(|at| at <= now)
            && let Some(wall) = self.cluster_clock.wall(now)
        {
            let read = quorum.query_all(core);
            reads.pending.push_back((read, Horizon { at: now, wall }));
            self.finish_reads(core, quorum, &mut reads, now);
        }
        let check = reads.pending.front().map(|_| now + CHECK_INTERVAL);
        let due = self
            .next_read(core, &reads, now)
            .into_iter()
            .chain(check)
            .min();
        self.horizon = Some(reads);
        due
    }

    pub(crate) fn horizon(&self) -> Option<Horizon> {
        self.horizon.as_ref()?.completed
    }

    /// Implements [`Replica::lacks_horizon`](crate::Replica::lacks_horizon).
    pub(crate) fn lacks_horizon(&self, now: Time) -> bool {
        let horizon = self.horizon();
        let due = self.read_due_after(horizon, now);
        due.is_some_and(|at| at <= now) && horizon.is_none_or(|it| it.age(now) >= LEAD)
    }

    fn next_read(&self, core: &Core, reads: &HorizonReads, now: Time) -> Option<Time> {
        if !self.has_deadlines() || !core.is_loaded() || reads.pending.len() == MAX_READS {
            return None;
        }
        let latest = reads.latest();
        let covered = latest.filter(|_| holds!("unused-horizon-is-not-renewed"));
        let due = self.read_due_after(covered, now)?;
        Some(latest.map_or(due, |it| due.max(it.at + reads.interval())))
    }

    /// Ends the reads that have completed or timed out, and those that a later one has overtaken.
    fn finish_reads(&self, core: &Core, quorum: &mut Quorum, reads: &mut HorizonReads, now: Time) {
        let pending = &mut reads.pending;
        let is_complete = |(read, _): &(Refresh, Horizon)| {
            let knows_time = self.cluster_clock.knows_time(now, &core.peers);
            quorum.has_heard_majority(core, now, *read, knows_time)
        };
        let mut ended = pending.partition_point(|(_, it)| it.age(now) >= READ_TIMEOUT);
        if let Some(index) = pending.iter().rposition(is_complete) {
            let (_, horizon) = pending[index];
            (reads.completed, reads.round_trip) = (Some(horizon), horizon.age(now));
            ended = ended.max(index + 1);
        }
        for (read, _) in pending.drain(..ended) {
            quorum.end_refresh(read);
        }
    }
}
