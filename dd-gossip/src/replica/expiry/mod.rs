//! Key expiry: absolute deadlines (TTL) and idle timeouts.
//!
//! # Deadlines
//!
//! A key's deadline is stored next to its values, in an [expiry record](crate::keyspace::lifetime).
//! Once the deadline passes, the key is hidden. Its values are
//! [deleted](crate::replica::expiry::expired_keys) later, when no more events for them can arrive. All
//! members use the [cluster clock](crate::replica::expiry::cluster_clock), so a single wrong clock can
//! neither expire a key nor keep it alive.
//!
//! A newly started process may have a wrong clock. Until it has compared clocks with a majority of
//! members, or has run for ten seconds, it only expires keys whose deadlines it wrote itself. Reads
//! also hide keys that are past other deadlines, but nothing is deleted because of those.
//!
//! # Idle timeouts
//!
//! Idle timeouts are configured per key prefix and kept in the store. Each node measures a key's
//! idle time on its own monotonic clock, from the last change that it saw. After a restart, the
//! timer starts when the key is loaded or arrives from a peer. A key may therefore expire late, but
//! never early.
//!
//! # Deletion
//!
//! The live member with the lowest name deletes expired keys, after [polling the other
//! members](crate::replica::expiry::delete_barrier). Each subsequent member waits longer than its predecessor, by
//! five seconds for deadlines and one second for idle timeouts, and usually finds nothing left to
//! do. While the owner of an owned key is a member, no other node deletes that key, because the
//! owner would write it again.

pub(super) mod clock_exchange;
pub(super) mod cluster_clock;
pub(super) mod delete_barrier;
pub(super) mod expired_keys;
pub(super) mod local_deadlines;
pub(super) mod owned;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crdt_core::{LwwMap, LwwMapEdit, Name, Timestamp, holds};

use crate::keyspace::key_names::{DEADLINE, DEADLINES, IDLE};
use crate::keyspace::lifetime::{NEVER, has_value, word_of, write_word};
use crate::keyspace::values::Moment;
use crate::replica::Replica;
use crate::replica::expiry::cluster_clock::{ClusterClock, agree};
use crate::replica::expiry::expired_keys::ExpiredKeys;
use crate::replica::expiry::local_deadlines::OwnDeadlines;
use crate::replica::expiry::owned::TURN;
use crate::replica::local::transaction::Lives;
use crate::replica::local::update_error::{
    MAX_FAMILY, MIN_IDLE, UpdateError, check_family, check_key,
};
use crate::time::Time;

/// Log filters refer to this name, so it does not follow the module path.
const LOG_TARGET: &str = "dd_gossip::replica::expiry";

/// Maximum number of key prefixes that can have an idle timeout.
pub const MAX_IDLE_FAMILIES: usize = 256;
/// Maximum idle timeout, about 100 years.
pub const MAX_IDLE: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

type Families = LwwMap<Vec<u8>, u64>;

/// Maximum number of keys hidden per step when many expire together. Clients are blocked during a
/// step.
const BATCH: usize = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct Expiry {
    /// The deadlines that this process wrote while the cluster clock or the local clock may have
    /// been wrong.
    pub(crate) own_deadlines: OwnDeadlines,
    /// How many milliseconds our estimate of the cluster clock has shifted forward since
    /// `own_deadlines` were written.
    off: i64,
    /// Whether any key in the store has ever had a deadline.
    is_used: bool,
    words: BTreeMap<Name, Word>,
    by_deadline: BTreeSet<(u64, Name)>,
    /// Number of keys that have an expiry record but no visible value.
    hidden: usize,
    pub(crate) expired_keys: ExpiredKeys,
    idle: BTreeMap<Name, Duration>,
    /// For each key with an idle timeout, when it last changed and when it expires.
    pub(crate) changed: BTreeMap<Name, (Time, Time)>,
    pub(crate) by_end: BTreeSet<(Time, Name)>,
    /// Earliest time of the next check for data to delete.
    wait: Time,
}

/// A key's expiry record, as last read from the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Word {
    at: u64,
    /// Whether the key has a visible value.
    shows: bool,
    /// When the key last changed, if it has data awaiting deletion.
    since: Option<Time>,
}

impl Expiry {
    /// Updates the indexes for `key`. `word` holds its expiry record and whether it has a visible
    /// value, or is `None` if the key has no record.
    fn set_word(&mut self, now: Time, key: &Name, word: Option<(u64, bool)>) {
        let former = self.words.get(key).copied();
        let is_same = |former: Word| word == Some((former.at, former.shows));
        // If the key awaits deletion, any change restarts the wait, because the other members must
        // receive that change first.
        if former.is_some_and(|former| former.since.is_none() && is_same(former)) {
            return;
        }
        if let Some(Word { at, shows, since }) = self.words.remove(key) {
            self.hidden -= usize::from(!shows);
            match since {
                None => self.by_deadline.remove(&(at, key.clone())),
                Some(since) => self.expired_keys.waiting.remove(&(since, key.clone())),
            };
        }
        let Some((at, shows)) = word else { return };
        self.is_used = true;
        self.hidden += usize::from(!shows);
        let ends = shows && at < NEVER;
        let since = (!ends).then_some(now);
        match since {
            None => self.by_deadline.insert((at, key.clone())),
            Some(since) => self.expired_keys.waiting.insert((since, key.clone())),
        };
        self.words.insert(key.clone(), Word { at, shows, since });
    }

    /// Returns the moment at which values are read, given the local wall clock `wall`.
    pub(crate) fn moment(&self, clock: &ClusterClock, wall: u64) -> Moment {
        if !self.is_used {
            return Moment::default();
        }
        let hidden = self.hidden;
        let moment = clock.moment(wall);
        Moment { hidden, ..moment }
    }

    fn set_changed(&mut self, key: &Name, changed: Option<Time>) {
        if let Some((_, end)) = self.changed.remove(key) {
            self.by_end.remove(&(end, key.clone()));
        }
        if let Some((at, lasts)) = changed.zip(self.lasts(key)) {
            let end = at + lasts;
            self.changed.insert(key.clone(), (at, end));
            self.by_end.insert((end, key.clone()));
        }
    }

    /// Returns the idle timeout of the longest prefix that matches `key`.
    fn lasts(&self, key: &[u8]) -> Option<Duration> {
        let families = self.idle.iter().rev();
        let mut families = families.filter(|(prefix, _)| key.starts_with(prefix));
        families.next().map(|(_, lasts)| *lasts)
    }

    /// Returns the key prefixes to watch for changes.
    pub(crate) fn prefixes(&self) -> impl Iterator<Item = Name> + '_ {
        self.idle.keys().cloned().chain([Name::new(IDLE)])
    }
}

impl Replica {
    /// Returns the number of visible keys that have a deadline.
    pub fn ending_keys(&self) -> usize {
        self.expiry.by_deadline.len()
    }

    /// Returns the keys whose expired values or obsolete expiry records await deletion. The expired
    /// ones are hidden, although no event records their expiry.
    pub fn ended_keys(&self) -> impl Iterator<Item = &Name> {
        self.expiry.expired_keys.waiting.iter().map(|(_, key)| key)
    }

    /// Returns the moment at which values are read, using the wall clock as it was last set.
    pub(crate) fn latest_moment(&self) -> Moment {
        let clock = &self.cluster_clock;
        self.expiry.moment(clock, clock.latest())
    }

    /// Records that our estimate of the cluster clock shifted forward by `by` milliseconds.
    pub(crate) fn note_off(&mut self, by: i64) {
        if !self.expiry.own_deadlines.by_key().is_empty() {
            self.expiry.off = self.expiry.off.saturating_add(by);
        }
    }

    /// Returns whether the deadlines that this process wrote are off by at least the clock
    /// tolerance, and so must be rewritten.
    pub(crate) fn has_to_restate(&self) -> bool {
        !agree(self.expiry.off, 0)
    }

    /// Returns whether the deadline `at` of `key` has passed. While the cluster time is unknown,
    /// only deadlines that this process wrote can pass.
    pub(crate) fn has_passed(&self, now: Time, key: &Name, at: u64) -> bool {
        let is_own = || self.expiry.own_deadlines.by_key().get(key) == Some(&at);
        let wall = self.cluster_clock.wall(now);
        let wall = wall.filter(|_| self.knows_time(now) || is_own());
        wall.is_some_and(|wall| at <= self.cluster_clock.offset().to_members(wall))
    }

    /// Returns whether an expired value may be deleted without a trusted clock. A deadline that
    /// this process wrote moves with every correction of the clock, so it cannot pass early.
    pub(crate) fn is_own_undisputed_deadline(&self, key: &Name, at: u64) -> bool {
        let is_own = self.expiry.own_deadlines.by_key().get(key) == Some(&at);
        is_own && !self.cluster_clock.is_disputed()
    }

    /// Re-evaluates every deadline after the cluster clock has changed.
    pub(crate) fn note_all_words(&mut self, now: Time) {
        let keys: Vec<Name> = self.expiry.words.keys().cloned().collect();
        keys.iter().for_each(|key| self.note_word(now, key));
    }

    /// Rewrites the deadlines that this process wrote, to match the corrected cluster clock.
    pub(crate) fn restate_deadlines(&mut self, now: Time) {
        let off = std::mem::take(&mut self.expiry.off);
        let own = std::mem::take(&mut self.expiry.own_deadlines);
        let mut restated = OwnDeadlines::default();
        // Otherwise a key such as a session would keep a deadline computed from the wrong clock.
        for (key, at) in own
            .by_key()
            .iter()
            .filter(|_| holds!("clock-step-rewrites-deadlines"))
        {
            if self.expiry.words.get(key).is_none_or(|word| word.at != *at) {
                continue; // the deadline has since been changed or removed
            }
            let at = at.saturating_add_signed(off).min(NEVER - 1);
            // Don't advance the record's timestamp to the present, so that later writes from other
            // nodes still win.
            let written: Result<(), UpdateError> = self.write(now, Timestamp::ZERO, |tx| {
                write_word(tx, key, at);
                Ok(())
            });
            match written {
                Ok(()) => restated.set(key.clone(), at),
                Err(error) => {
                    tracing::warn!(target: LOG_TARGET, %error, "a key ends by a wrong clock")
                }
            }
        }
        self.expiry.own_deadlines = restated;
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
    pub fn expire_at(
        &mut self,
        now: Time,
        wall: u64,
        key: &[u8],
        deadline: Option<u64>,
    ) -> Result<bool, UpdateError> {
        check_key(key)?;
        let clock = self.clock.read(&mut || wall);
        let lives = self.lives(now, wall);
        self.run_transaction(now, clock, Some(lives), false, |tx| {
            Ok(tx.expire_at(key, deadline))
        })
    }

    /// Returns the deadline of `key` on the local clock, in milliseconds since the Unix epoch, or
    /// `None` if the key has no deadline or no visible value.
    pub fn deadline(&self, key: &[u8]) -> Option<u64> {
        let word = self.expiry.words.get(key);
        let word = word.filter(|word| word.shows && word.at < NEVER)?;
        Some(self.cluster_clock.offset().to_own(word.at))
    }

    /// Returns the expiry state that a transaction needs, given the local wall clock `wall`.
    pub(crate) fn lives(&self, now: Time, wall: u64) -> Lives {
        Lives {
            wall: self.cluster_clock.offset().to_members(wall),
            has_compared: self.has_compared(),
            trusts_clock: self.trusts_clock(),
            knows_time: self.knows_time(now),
            clock: self.cluster_clock.offset(),
            hidden: self.expiry.hidden,
            is_used: self.expiry.is_used,
            is_away: self.expiry.is_used && self.is_anybody_away(),
        }
    }

    /// Returns whether any key has ever had a deadline.
    pub(crate) fn has_deadlines(&self) -> bool {
        self.expiry.is_used
    }

    /// Returns whether the deadline of `key` has passed at the local time `wall`, in which case the
    /// key must be hidden.
    pub fn is_over(&self, key: &[u8], wall: u64) -> bool {
        let word = self.expiry.words.get(key);
        word.is_some_and(|word| word.at <= self.cluster_clock.offset().to_members(wall))
    }

    /// Sets the idle timeout of keys that start with `prefix`, or removes it if `lasts` is `None`.
    /// Such a key expires once it has not been written for `lasts`.
    ///
    /// The timeout must be at least [`MIN_IDLE`]. It is rounded up to whole milliseconds and capped
    /// at [`MAX_IDLE`].
    ///
    /// # Errors
    ///
    /// * [`UpdateError::Idle`] if `lasts` is too short.
    /// * [`UpdateError::Family`] if `prefix` is empty or too long.
    /// * [`UpdateError::Reserved`] if `prefix` is reserved for the store's internal keys.
    /// * [`UpdateError::TooManyFamilies`] if too many prefixes already have an idle timeout.
    pub fn expire_idle(
        &mut self,
        now: Time,
        wall: u64,
        prefix: &[u8],
        lasts: Option<Duration>,
    ) -> Result<(), UpdateError> {
        if let Some(lasts) = lasts.filter(|lasts| *lasts < MIN_IDLE) {
            return Err(UpdateError::Idle(lasts));
        }
        // Normalize to the stored form before comparing.
        let lasts = lasts.map(|lasts| lasts.min(MAX_IDLE).as_nanos().div_ceil(1_000_000));
        let lasts = lasts.map(|millis| Duration::from_millis(millis as u64));
        let known = self.expiry.idle.get(prefix).copied();
        if known == lasts {
            return Ok(());
        }
        // Updating an existing prefix does not count against the limit.
        let others = self.expiry.idle.len() - usize::from(known.is_some());
        check_family(prefix, others, MAX_IDLE_FAMILIES)?;
        let clock = self.clock.read(&mut || wall);
        let change = |families: &mut LwwMapEdit<'_, Vec<u8>, u64>| {
            match lasts {
                Some(lasts) => families.insert(&prefix.to_vec(), &(lasts.as_millis() as u64)),
                None => drop(families.remove(&prefix.to_vec())),
            }
            Ok::<_, UpdateError>(())
        };
        self.write_at::<Families, _, _>(now, clock, IDLE, change)
    }

    /// Starts the wait for other members' clocks, and builds the expiry indexes from the stored
    /// state.
    pub(crate) fn begin_expiry(&mut self, now: Time) {
        self.cluster_clock.start(now);
        self.read_idle(now);
        for key in self.keys.keys_with(DEADLINE) {
            self.note_word(now, &key);
        }
    }

    /// Handles a change to a watched `key`. Returns `true` if it is the key that stores the idle
    /// timeouts, in which case the change does not concern owned keys.
    pub(crate) fn note_for_expiry(&mut self, now: Time, key: &Name) -> bool {
        if key.as_bytes() == IDLE {
            self.read_idle(now);
            self.mark_keys();
            return true;
        }
        self.note_word(now, key);
        if self.expiry.lasts(key).is_some() {
            let place = self.keys.store().root().children().get(key);
            let stands = place.is_some_and(|place| has_value(place.children()));
            self.expiry.set_changed(key, stands.then_some(now));
        }
        false
    }

    pub(crate) fn note_word(&mut self, now: Time, key: &Name) {
        if key.as_bytes() == DEADLINES {
            self.expiry.is_used = true;
            self.keys.set_moment(self.latest_moment());
            return;
        }
        let place = self.keys.store().root().children().get(key);
        let word = place.and_then(|place| {
            let at = word_of(place.children())?;
            let shows = has_value(place.children()) && !self.has_passed(now, key, at);
            Some((at, shows))
        });
        let showed = self.expiry.words.get(key).is_some_and(|word| word.shows);
        let has_value = || place.is_some_and(|place| has_value(place.children()));
        let has_expired = showed && word.is_some_and(|(_, shows)| !shows) && has_value();
        self.counts.keys_expired += u64::from(has_expired);
        let said = word.map(|(at, _)| at);
        self.expiry.own_deadlines.compare(key, said);
        self.expiry.set_word(now, key, word);
        self.keys.set_moment(self.latest_moment());
    }

    fn read_idle(&mut self, now: Time) {
        self.expiry.expired_keys.look_at_idle_keys_again();
        let all = self.view::<Families>(IDLE);
        let usable = |(prefix, lasts): (Vec<u8>, Result<u64, _>)| {
            let prefix = Some(prefix).filter(|p| (1..=MAX_FAMILY).contains(&p.len()))?;
            // Other nodes may have written an out-of-range value.
            let lasts = Duration::from_millis(lasts.ok()?).clamp(MIN_IDLE, MAX_IDLE);
            Some((Name::new(prefix.as_slice()), lasts))
        };
        let idle = all.iter().filter_map(usable).take(MAX_IDLE_FAMILIES);
        self.expiry.idle = idle.collect();
        for (key, (changed, _)) in self.expiry.changed.clone() {
            self.expiry.set_changed(&key, Some(changed));
        }
        for prefix in self.expiry.idle.clone().into_keys() {
            for key in self.keys.keys(&prefix, None, usize::MAX) {
                if !self.expiry.changed.contains_key(&key) {
                    self.expiry.set_changed(&key, Some(now));
                }
            }
        }
    }

    /// Returns when [`delete_expired`](Self::delete_expired) next has work to do.
    pub(crate) fn poll_expiry(&self) -> Option<Time> {
        if self.has_to_restate() {
            return Some(Time::ZERO);
        }
        let deletes = self.poll_deletes().map(|at| at.max(self.expiry.wait));
        deletes.into_iter().chain(self.poll_deadlines()).min()
    }

    /// Returns when the next deadline passes.
    pub(crate) fn poll_deadlines(&self) -> Option<Time> {
        let expiry = &self.expiry;
        let passes = |at: u64| self.cluster_clock.time_of(at);
        let first = expiry.by_deadline.first();
        let first = first.and_then(|(at, _)| passes(*at));
        if self.has_compared() {
            return first;
        }
        let alone = first.map(|at| at.max(self.cluster_clock.alone_at()));
        let own = expiry.own_deadlines.next().and_then(passes);
        alone.into_iter().chain(own).min()
    }

    /// Hides keys whose deadline has passed, and deletes them once that is safe.
    pub(crate) fn delete_expired(&mut self, now: Time) {
        if self.poll_expiry().is_none_or(|due| now < due) {
            return;
        }
        // Members may have come or gone since the last reading.
        self.update_cluster_clock(now, 0);
        if self.has_to_restate() {
            self.restate_deadlines(now);
        }
        self.hide_what_is_over(now);
        if self.cluster_clock.is_settled(now) {
            (self.expiry.own_deadlines, self.expiry.off) = Default::default();
        }
        if now >= self.expiry.wait {
            let more = self.delete_what_ended(now);
            self.expiry.wait = if more { now } else { now + TURN };
        }
    }

    /// Hides a batch of keys whose deadline has passed, and notifies subscribers. If more remain,
    /// [`poll_deadlines`](Self::poll_deadlines) returns a time that is already due.
    pub(crate) fn hide_what_is_over(&mut self, now: Time) {
        let Some(wall) = self.cluster_clock.wall(now) else {
            return;
        };
        let wall = self.cluster_clock.offset().to_members(wall);
        let (has_compared, knows_time) = (self.has_compared(), self.knows_time(now));
        let next = |expiry: &mut Expiry| {
            let own = (!has_compared).then(|| expiry.own_deadlines.take_passed(wall));
            let first = expiry.by_deadline.first();
            let passed = first.filter(|(at, _)| knows_time && *at <= wall);
            own.flatten().or(passed.map(|(_, key)| key.clone()))
        };
        for _ in 0..BATCH {
            let Some(key) = next(&mut self.expiry) else {
                break;
            };
            self.note_word(now, &key);
            self.keys.note_change(key);
        }
    }
}
