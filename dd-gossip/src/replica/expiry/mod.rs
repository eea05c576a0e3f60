//! Key expiry: absolute deadlines (TTL) and idle timeouts.
//!
//! # Deadlines
//!
//! A key's deadline is stored next to its values, in an [expiry
//! record](crate::keyspace::expiry_record) and indexed in [`deadlines`]. Once the deadline passes,
//! the key is hidden. Its values are [deleted](expired_keys) later, when no more events for them
//! can arrive. All members use the [cluster clock](cluster_clock), so a single wrong clock can
//! neither expire a key nor keep it alive.
//!
//! A newly started process may have a wrong clock. Until it has compared clocks with a majority of
//! members, or has run for ten seconds, it only expires keys whose deadlines it wrote itself. Reads
//! also hide keys that are past other deadlines, but nothing is deleted because of those.
//!
//! # Idle timeouts
//!
//! [Idle timeouts](idle_timeouts) are configured per key prefix and kept in the store. Each node
//! measures a key's idle time on its own monotonic clock, from the last change that it saw. After a
//! restart, the timer starts when the key is loaded or arrives from a peer. A key may therefore
//! expire late, but never early.
//!
//! # Deletion
//!
//! The live member with the lowest name deletes expired keys, after [polling the other
//! members](delete_barrier). Each subsequent member waits longer than its predecessor, by
//! five seconds for deadlines and one second for idle timeouts, and usually finds nothing left to
//! do. While the owner of an owned key is a member, no other node deletes that key, because the
//! owner would write it again.
//!
//! A replica that is short of memory [deletes sooner](pressure), and can [evict](eviction) keys
//! before their deadline.

mod chunked_map;
pub(super) mod clock_exchange;
pub(super) mod cluster_clock;
pub(super) mod deadlines;
pub(super) mod delete_barrier;
pub(super) mod eviction;
pub(super) mod expired_keys;
pub(super) mod idle_timeouts;
pub(super) mod local_deadlines;
pub(super) mod owned;
pub(super) mod pressure;

use crdt_core::{Name, Timestamp, holds};

use crate::Time;
use crate::keyspace::databases::Database;
use crate::keyspace::expiry_record::{NEVER, correct_expiry, expiry_of};
use crate::keyspace::key_names::{DEADLINE, IDLE};
use crate::keyspace::values::ReadTime;
use crate::replica::Replica;
use crate::replica::core::intake::REMOVAL_RETRY_INTERVAL;
use crate::replica::core::update_error::{UpdateError, check_key};
use crate::replica::expiry::local_deadlines::LocalDeadlines;

/// The log target. It differs from the module path so that existing log filters keep working.
const LOG_TARGET: &str = "dd_gossip::replica::expiry";

impl Replica {
    /// Limits the memory for "never" records to 5 % of `memory_limit` bytes.
    ///
    /// A write that replaces a value records that it never expires, so that it does not inherit a
    /// concurrent deadline. Beyond the cap, only keys that already have an expiry record get one.
    pub fn cap_never_records(&mut self, memory_limit: u64) {
        self.deadlines.cap_never_records(memory_limit);
    }

    /// Returns the number of visible keys that have a deadline.
    pub fn expiring_key_count(&self) -> usize {
        self.deadlines.expiring_count()
    }

    /// Returns the number of visible keys with a deadline under the [prefixes](Database::prefix) of
    /// `database`.
    pub fn expiring_key_count_in(&self, database: Database) -> usize {
        self.deadlines.expiring_count_in(database)
    }

    /// Returns the keys whose expired values or obsolete expiry records await deletion. Expired
    /// keys are already hidden from reads, although no delete has been written for them yet.
    pub fn ended_keys(&self) -> impl Iterator<Item = &Name> {
        self.deadlines.waiting_after(None).map(|(_, key)| key)
    }

    /// Returns the time against which reads check whether a key has expired. It is based on the
    /// most recent wall-clock reading passed to `set_wall`.
    pub(crate) fn latest_moment(&self) -> ReadTime {
        let clock = &self.cluster_clock;
        self.deadlines.read_time(clock, clock.latest())
    }

    /// Re-evaluates every deadline after the cluster clock has changed.
    pub(crate) fn reindex_all_expiry(&mut self, now: Time) {
        let keys: Vec<Name> = self.deadlines.keys().cloned().collect();
        keys.iter().for_each(|key| self.reindex_expiry(now, key));
    }

    /// Rewrites the deadlines that this process wrote, to match the corrected cluster clock.
    pub(crate) fn rewrite_deadlines(&mut self, now: Time) {
        let own = std::mem::take(self.deadlines.local_mut());
        let mut rewritten = LocalDeadlines::default();
        // Without the rewrite, a key such as a session would keep a deadline computed from the
        // wrong clock.
        for (key, at) in own
            .by_key()
            .iter()
            .filter(|_| holds!("clock-step-rewrites-deadlines"))
        {
            if self.stored_expiry(key) != Some(*at) {
                continue; // The deadline has since been changed or removed.
            }
            let at = own.corrected(*at);
            let written: Result<(), UpdateError> = self.write(now, Timestamp::ZERO, |tx| {
                correct_expiry(tx, key, at);
                Ok(())
            });
            match written {
                Ok(()) => rewritten.set(key.clone(), at),
                Err(error) => {
                    tracing::warn!(target: LOG_TARGET, %error, "failed to rewrite deadline after a clock correction");
                }
            }
        }
        *self.deadlines.local_mut() = rewritten;
    }

    /// Sets the deadline of `key`, in milliseconds since the Unix epoch, or clears it if `deadline`
    /// is `None`.
    ///
    /// Returns `true` if the key has a value. Otherwise does nothing and creates no event.
    ///
    /// # Errors
    ///
    /// Returns an [`UpdateError`] if `key` is invalid or the write fails. Nothing is written on
    /// error.
    #[doc(alias = "TTL")]
    pub fn expire_at(
        &mut self,
        now: Time,
        wall: u64,
        key: &[u8],
        deadline: Option<u64>,
    ) -> Result<bool, UpdateError> {
        check_key(key)?;
        self.run_with_expiry(now, wall, false, |tx| Ok(tx.expire_at(key, deadline)))
    }

    /// Returns the deadline of `key` on the local clock, in milliseconds since the Unix epoch, or
    /// `None` if the key has no deadline or no visible value.
    pub fn deadline(&self, key: &[u8]) -> Option<u64> {
        let at = self.stored_expiry(key).filter(|at| *at < NEVER)?;
        let is_visible = !self.deadlines.is_hidden(&Name::new(key));
        is_visible.then(|| self.cluster_clock.offset().to_local_time(at))
    }

    /// Returns the cluster time in the expiry record of `key`, even if the key is hidden.
    fn stored_expiry(&self, key: &[u8]) -> Option<u64> {
        if !self.deadlines.is_used() {
            return None;
        }
        expiry_of(self.keys.store().root().children().get(key)?.children())
    }

    /// Returns whether the deadline of `key` has passed at the local time `wall`, in which case the
    /// key must be hidden.
    pub fn is_expired(&self, key: &[u8], wall: u64) -> bool {
        let expires_at = self.stored_expiry(key);
        expires_at.is_some_and(|at| at <= self.cluster_clock.offset().to_cluster_time(wall))
    }

    /// Starts the wait for other members' clocks, and builds the expiry indexes from the stored
    /// state.
    pub(crate) fn load_expiry(&mut self, now: Time) {
        self.cluster_clock.start(now);
        self.idle.load(now, &self.keys);
        for key in self.keys.keys_with(DEADLINE) {
            self.reindex_expiry(now, &key);
        }
    }

    /// Updates the expiry indexes after a change to `key`. `replaced` lists the deadlines that the
    /// change overwrote or removed. Returns `true` if `key` is the internal key that stores the
    /// idle timeouts, so that the caller need not check whether it is an owned key.
    pub(crate) fn update_expiry(&mut self, now: Time, key: &Name, replaced: &[u64]) -> bool {
        if key.as_bytes() == IDLE {
            self.expired_keys.rescan_idle();
            self.idle.load(now, &self.keys);
            self.update_watched_prefixes();
            return true;
        }
        self.reindex_changed_expiry(now, key, replaced);
        self.idle.handle_change(now, key, &self.keys);
        false
    }

    /// Returns when [`delete_expired`](Self::delete_expired) next has work to do.
    pub(crate) fn poll_expiry(&self) -> Option<Time> {
        if self.deadlines.local().need_rewrite() || self.must_evict() {
            return Some(Time::ZERO);
        }
        let deletes = self
            .next_deletion()
            .map(|at| at.max(self.expired_keys.next_check()));
        let deadline = self
            .deadlines
            .poll_timeout(&self.cluster_clock, &self.peers);
        deletes.into_iter().chain(deadline).min()
    }

    /// Hides keys whose deadline has passed, and deletes them once that is safe.
    pub(crate) fn delete_expired(&mut self, now: Time) {
        if self.poll_expiry().is_none_or(|due| now < due) {
            return;
        }
        // Recompute the cluster clock, because members may have joined or left since the last clock
        // reading.
        self.update_cluster_clock(now, 0);
        if self.deadlines.local().need_rewrite() {
            self.rewrite_deadlines(now);
        }
        self.hide_expired(now);
        if self.cluster_clock.is_settled(now) {
            *self.deadlines.local_mut() = LocalDeadlines::default();
        }
        if now >= self.expired_keys.next_check() {
            let next = if self.intake.are_removals_paused() {
                now + REMOVAL_RETRY_INTERVAL
            } else if self.delete_due_keys(now) {
                now
            } else {
                now + self.expiry_pace().check_interval
            };
            self.expired_keys.schedule_check(next);
        }
        self.evict(now);
    }

    /// Hides a batch of keys whose deadline has passed, and notifies subscribers. If more remain,
    /// [`deadlines::Deadlines::poll_timeout`] returns a time that is already due.
    pub(crate) fn hide_expired(&mut self, now: Time) {
        for _ in 0..self.expiry_pace().batch {
            let Some((at, key)) = self
                .deadlines
                .next_passed(now, &self.cluster_clock, &self.peers)
            else {
                break;
            };
            self.reindex_changed_expiry(now, &key, &[at]);
            self.keys.record_change(key);
        }
    }

    /// Updates the deadline index for `key`, whose expiry record has not changed since it was
    /// indexed.
    pub(crate) fn reindex_expiry(&mut self, now: Time, key: &Name) {
        self.reindex_changed_expiry(now, key, &[]);
    }

    /// Updates the deadline index for `key`, which may be indexed under the `replaced` deadlines.
    fn reindex_changed_expiry(&mut self, now: Time, key: &Name, replaced: &[u64]) {
        let (clock, keys, peers) = (&self.cluster_clock, &self.keys, &self.peers);
        let has_expired = self
            .deadlines
            .reindex(now, key, replaced, clock, keys, peers);
        self.counts.keys_expired += u64::from(has_expired);
        self.keys.set_read_time(self.latest_moment());
    }
}
