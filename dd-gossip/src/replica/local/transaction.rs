//! Transactions: atomic local updates of several keys.
//!
//! Transactions also maintain expiry records. A key's *life* begins with a write to a key that has
//! no visible value, and starts without a deadline. If the key has an expiry record, or one may
//! still arrive from an absent member, the write overrides it with `NEVER`.

mod salvage;

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use crdt_core::kernel::{self, NodeRef, Savepoint};
use crdt_core::{Crdt, Name, Shape, Timestamp, holds};

use crate::keyspace::key_names::{DEADLINE, DEADLINES};
use crate::keyspace::lifetime::{
    MembersClock, NEVER, TAKEN, has_value, remove_values, repeat_word, word_of, write_word,
};
use crate::keyspace::paths::Paths;
use crate::keyspace::values::{KeyValues, Moment, Values};
use crate::replica::Replica;
use crate::replica::expiry::local_deadlines::ByKey;
use crate::replica::local::update_error::{UpdateError, check_key};
use crate::replica::local::writes::Refused;
use crate::time::Time;

/// A transaction in progress. See [`Replica::transaction`].
#[derive(Debug)]
pub struct Transaction<'a> {
    inner: kernel::Transaction<'a>,
    notes: &'a mut Notes,
}

/// The expiry state that a transaction needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lives {
    /// The current cluster time.
    pub(crate) wall: u64,
    /// Whether our clock has been compared with the clocks of most members.
    pub(crate) has_compared: bool,
    /// The cluster clock is confirmed and undisputed.
    pub(crate) trusts_clock: bool,
    /// Whether any deadline may expire, rather than only those written by this process.
    pub(crate) knows_time: bool,
    pub(crate) clock: MembersClock,
    /// Number of keys with no visible value.
    pub(crate) hidden: usize,
    /// Whether any key in the store has ever had a deadline.
    pub(crate) is_used: bool,
    /// Whether a member is absent.
    pub(crate) is_away: bool,
}

/// A transaction's bookkeeping, apart from its writes.
#[derive(Debug)]
struct Notes {
    /// `None` if deadlines are ignored.
    lives: Option<Lives>,
    /// The edit whose outcome is not yet known.
    open: Option<OpenEdit>,
    /// The modified keys that have an expiry record, and whether each was hidden beforehand.
    touched: BTreeMap<Name, bool>,
    /// Deadlines that this process wrote based on its local clock. `new_deadlines` holds the ones
    /// added by this transaction.
    own_deadlines: ByKey,
    new_deadlines: Vec<(Name, u64)>,
    /// The error for the first invalid key.
    refused: OnceCell<UpdateError>,
    paths: Paths,
    is_syncing: bool,
}

/// The edit most recently handed to the caller.
#[derive(Debug)]
struct OpenEdit {
    key: Name,
    shows: bool,
    /// The key's expiry record before the edit.
    word: Option<u64>,
    /// Savepoint from before the expiry record and expired values were cleared for this edit.
    cleared: Option<Savepoint>,
    /// The transaction's event count before the edit.
    events: u64,
}

/// A key's value and expiry status.
#[derive(Clone, Copy, Debug, Default)]
struct Look {
    has_value: bool,
    word: Option<u64>,
    /// Whether the deadline is known to have passed.
    is_over: bool,
    /// Whether the deadline has passed by the local clock, which reads use even while the cluster
    /// time is unknown.
    is_hidden: bool,
}

impl Look {
    fn shows(self) -> bool {
        self.has_value && !self.is_over
    }
}

impl Transaction<'_> {
    /// Returns an editor for the value of type `T` at `key`. An expired value starts out empty. If
    /// `key` is invalid, the whole transaction fails when its closure returns.
    pub fn edit<T: Crdt>(&mut self, key: &[u8]) -> T::Edit<'_> {
        self.settle(None);
        if self.check(key) && self.notes.lives.is_some_and(|lives| lives.is_used) {
            self.open(key);
        }
        T::edit(self.inner.at_path(self.notes.paths.of::<T>(key)))
    }

    /// Returns the value of type `T` at `key`, including this transaction's writes. An expired
    /// value is empty. An invalid key fails the transaction, as in [`edit`](Self::edit).
    pub fn view<T: Crdt>(&self, key: &[u8]) -> T::View<'_> {
        T::view(self.value(key, &Shape::of::<T>()))
    }

    /// Returns the tree for `shape` at `key`, including this transaction's writes, or `None` if it
    /// is absent or expired. An invalid key fails the transaction, as in [`edit`](Self::edit).
    pub fn value(&self, key: &[u8], shape: &Shape) -> Option<NodeRef<'_>> {
        if !self.check(key) {
            return None;
        }
        let value = self.inner.node(&[Name::new(key), shape.name().clone()])?;
        let ends = self.notes.lives.is_some_and(|lives| lives.is_used);
        (!ends || self.look(key).shows()).then_some(value)
    }

    /// Returns the causal context. It may lack the newest events of this transaction.
    pub fn context(&self) -> &crdt_core::Context {
        self.inner.context()
    }

    /// Returns true if a long sync is applied only in part; see [`Replica::syncing`].
    pub fn is_syncing(&self) -> bool {
        self.notes.is_syncing
    }

    /// Returns all values, including this transaction's writes.
    #[inline]
    pub fn values(&self) -> Values<'_> {
        let lives = self.notes.lives.filter(|lives| lives.is_used);
        let moment = lives.map(|lives| Moment {
            wall: lives.wall.max(1),
            clock: lives.clock,
            hidden: lives.hidden,
        });
        let values = Values::new(self.inner.node(&[]), moment.unwrap_or_default());
        values.with_touched(&self.notes.touched)
    }

    /// Deletes all observed values at `key`, of every type. Returns `true` if any was visible.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        self.settle(None);
        let look = self.look(key);
        if !self.check(key) || !look.shows() || look.is_hidden {
            return false;
        }
        if look.word.is_some() {
            self.touch(key);
        }
        remove_values(&mut self.inner, key)
    }

    /// Like [`delete`](Self::delete), for a key owned by another member. Writes `TAKEN`, so that
    /// the owner knows the deletion is intentional.
    pub(crate) fn take(&mut self, key: &[u8]) -> bool {
        let was_there = self.delete(key);
        if was_there {
            self.say(key, None, TAKEN);
        }
        was_there
    }

    /// Replaces the contents of `key` with `former`, taken from [another
    /// state](Replica::former_values). Concurrent writes from other nodes are preserved. Returns
    /// `true` if anything changed.
    pub fn put_back(&mut self, key: &[u8], former: KeyValues<'_>) -> bool {
        self.settle(None);
        let present = self.values().key(key);
        if !self.check(key) || present.is_some_and(|present| present.is_same_as(former)) {
            return false;
        }
        self.delete(key);
        if self.notes.lives.is_some_and(|lives| lives.is_used) {
            self.open(key);
        }
        for shape in former.shapes() {
            if let Some(place) = former.place(shape) {
                let path = [Name::new(key), Name::new(shape)];
                self.inner.at(&path).copy(place);
            }
        }
        self.begin_life(key, former.deadline());
        true
    }

    /// Sets the deadline of `key`, in milliseconds since the Unix epoch, or clears it if `deadline`
    /// is `None`.
    ///
    /// Returns `true` if the key has a value, including one written by this transaction. Otherwise
    /// does nothing and creates no event.
    pub fn expire_at(&mut self, key: &[u8], deadline: Option<u64>) -> bool {
        self.settle(deadline.and(Some(key)));
        let look = self.look(key);
        let stands = self.check(key) && look.shows() && !look.is_hidden;
        match deadline {
            _ if !stands => {}
            Some(at) => {
                let at = self.members_time(key, at);
                self.say(key, look.word, at);
            }
            // Normally we write `NEVER` instead. If the record is only removed, a deadline still in
            // flight would expire the key anyway.
            None if look.word.is_some() && !holds!("persist-writes-expiry-record") => {
                let word = [Name::new(key), Name::new(DEADLINE)];
                self.inner.at(&word).remove();
            }
            None if look.word.is_some() => self.say(key, look.word, NEVER),
            None => {}
        }
        stands
    }

    /// Makes this transaction atomically visible on other nodes, as
    /// [`transaction`](Replica::transaction) does, unless it ends up writing too many keys.
    pub fn make_atomic_if_few(&mut self) {
        self.inner.make_atomic_if_few();
    }

    /// Marks the value that this transaction wrote at `key` as a replacement, overriding any
    /// earlier expiry. It expires at `deadline`, in milliseconds since the Unix epoch, or never if
    /// that is `None`.
    pub fn begin_life(&mut self, key: &[u8], deadline: Option<u64>) {
        let is_used = self.notes.lives.is_some_and(|lives| lives.is_used);
        if deadline.is_none() && !is_used {
            return;
        }
        self.settle(Some(key));
        let look = self.look(key);
        let stands = self.check(key) && look.shows();
        let is_away = self.notes.lives.is_some_and(Lives::may_be_told);
        match deadline {
            _ if !stands => {}
            // Always write a new record. One that predates the value could lose to a record that
            // has not arrived yet.
            Some(at) => {
                let at = self.members_time(key, at);
                self.say(key, None, at);
            }
            None if look.word.is_some() || is_away => self.say(key, None, NEVER),
            None => {}
        }
    }

    /// Like [`begin_life`](Self::begin_life) without a deadline, but also overrules an earlier
    /// deadline that a connected node wrote concurrently. Costs one event, and nothing in a store
    /// that has never had a deadline.
    pub fn begin_endless_life(&mut self, key: &[u8]) {
        if self.notes.lives.is_some_and(|lives| lives.is_used) {
            self.settle(Some(key));
            if self.check(key) && self.look(key).shows() {
                self.say(key, None, NEVER);
            }
        }
    }

    /// Writes `word` as the expiry record of `key`, unless it equals `former`.
    fn say(&mut self, key: &[u8], former: Option<u64>, word: u64) {
        if former == Some(word) {
            return;
        }
        self.touch(key);
        write_word(&mut self.inner, key, word);
        if let Some(lives) = &mut self.notes.lives
            && !std::mem::replace(&mut lives.is_used, true)
        {
            write_word(&mut self.inner, DEADLINES, NEVER);
        }
    }

    /// Converts the deadline `own` of `key` from the local clock to cluster time.
    fn members_time(&mut self, key: &[u8], own: u64) -> u64 {
        let lives = self.notes.lives;
        let clock = lives.map(|lives| lives.clock).unwrap_or_default();
        let at = clock.to_members(own);
        // Remember the deadline, so that it can be rewritten if the clock is corrected.
        if lives.is_some_and(Lives::may_be_wrong) {
            self.notes.new_deadlines.push((Name::new(key), at));
        }
        at
    }

    /// Returns the current value and expiry status of `key`.
    fn look(&self, key: &[u8]) -> Look {
        let Some(place) = self.inner.node(&[Name::new(key)]) else {
            return Look::default();
        };
        let places = place.children();
        let (has_value, word) = (has_value(places), word_of(places));
        let lives = self.notes.lives.filter(|lives| lives.is_used);
        let is_hidden = lives.is_some_and(|lives| word.is_some_and(|at| at <= lives.wall));
        let is_own = || self.notes.own_deadlines.get(key).copied() == word;
        let is_over = is_hidden && (lives.is_some_and(|lives| lives.knows_time) || is_own());
        Look {
            has_value,
            word,
            is_over,
            is_hidden,
        }
    }

    /// Records whether a key with an expiry record is hidden, before the transaction changes that.
    fn touch(&mut self, key: &[u8]) {
        if !self.notes.touched.contains_key(key) {
            let look = self.look(key);
            let is_hidden = look.word.is_some() && !look.shows();
            self.notes.touched.insert(Name::new(key), is_hidden);
        }
    }

    /// Starts an edit of `key`, first clearing any expired contents.
    fn open(&mut self, key: &[u8]) {
        let look = self.look(key);
        if look.word.is_some() {
            self.touch(key);
        }
        let (key, before) = (Name::new(key), self.inner.savepoint());
        let is_cleared = !look.shows() && self.inner.at(std::slice::from_ref(&key)).remove();
        self.notes.open = Some(OpenEdit {
            key,
            shows: look.shows(),
            word: look.word,
            cleared: is_cleared.then_some(before),
            events: self.inner.events(),
        });
    }

    /// Finishes the open edit. Only now can we tell whether it began a new life. `told` is a key
    /// whose expiry record the caller is about to write.
    #[inline]
    fn settle(&mut self, told: Option<&[u8]>) {
        if let Some(open) = self.notes.open.take() {
            self.close(open, told);
        }
    }

    fn close(&mut self, open: OpenEdit, told: Option<&[u8]>) {
        if self.inner.events() == open.events {
            // Nothing was written, so restore the expired values. Another node may extend their
            // deadline.
            if let Some(before) = &open.cleared {
                self.inner.go_back(before);
            }
            return;
        }
        let look = self.look(&open.key);
        let is_away = self.notes.lives.is_some_and(Lives::may_be_told);
        let repeats = self.notes.lives.is_some_and(|lives| !lives.has_compared);
        let repeats = repeats && look.has_value && holds!("write-repeats-unconfirmed-deadline");
        let begins = look.has_value && !open.shows;
        let deadline = open.word.filter(|at| *at < NEVER);
        // Otherwise a late deadline for the previous value would expire the new one.
        let had_word = holds!("new-value-clears-old-ttl") && open.word.is_some();
        if begins && (had_word || is_away) && told != Some(&open.key) {
            self.say(&open.key, None, NEVER);
        } else if let (false, None, Some(at)) = (look.has_value, look.word, deadline) {
            // The edit left no value, so restore the deadline.
            self.say(&open.key, None, at);
        } else if repeats && told != Some(&open.key) && look.word.is_some_and(|at| at < NEVER) {
            // The key may already have expired and been cleared on another node. Without a
            // deadline, this write would stay there forever.
            repeat_word(&mut self.inner, &open.key);
        } else if !look.has_value && look.word.is_some_and(|word| word >= NEVER) {
            let word = [open.key, Name::new(DEADLINE)];
            self.inner.at(&word).remove();
        }
    }

    /// Runs `part` as a nested transaction. If it fails, uses an invalid key or exceeds a limit,
    /// its writes are rolled back and the outer transaction can continue.
    ///
    /// # Errors
    ///
    /// Returns the closure's error, or an [`UpdateError`] for an invalid key or an exceeded limit.
    pub fn attempt<R, E: From<UpdateError>>(
        &mut self,
        part: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        self.settle(None);
        let notes = &mut *self.notes;
        let (lives, deadlines) = (notes.lives, notes.new_deadlines.len());
        let done = self.inner.attempt(|inner| {
            let inner = inner.reborrow();
            let notes = &mut *notes;
            Transaction { inner, notes }.run(part)
        });
        if done.is_err() {
            notes.open = None;
            notes.lives = lives;
            notes.new_deadlines.truncate(deadlines);
        }
        done.map_err(Refused::into_error)
    }

    /// Runs the closure, and fails if it used an invalid key.
    fn run<R, E: From<UpdateError>>(
        &mut self,
        run: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
    ) -> Result<R, Refused<E>> {
        let done = run(self);
        if done.is_ok() {
            self.settle(None);
        }
        match self.notes.refused.take() {
            Some(error) if done.is_ok() => Err(Refused::Caller(error.into())),
            _ => done.map_err(Refused::Caller),
        }
    }

    /// Returns the number of events created so far.
    pub fn events(&self) -> u64 {
        self.inner.events()
    }

    /// Returns `true` if the most recently set register is known to be the only entry under its
    /// key.
    #[inline]
    pub fn is_only_value(&self) -> bool {
        self.inner.is_only_place()
    }

    /// Reborrows the transaction for a shorter lifetime.
    pub fn reborrow(&mut self) -> Transaction<'_> {
        Transaction {
            inner: self.inner.reborrow(),
            notes: self.notes,
        }
    }

    #[inline]
    fn check(&self, key: &[u8]) -> bool {
        match check_key(key) {
            Ok(()) => true,
            Err(error) => {
                self.notes.refused.get_or_init(|| error);
                false
            }
        }
    }
}

impl Lives {
    /// Returns `true` if our estimate of the cluster clock may later be corrected.
    fn may_be_wrong(self) -> bool {
        !self.trusts_clock || self.clock.ahead != 0
    }

    /// Returns `true` if an absent member may have written a deadline that we have not seen. A
    /// store that has never had a deadline skips the extra expiry records.
    fn may_be_told(self) -> bool {
        holds!("new-value-clears-ttl-of-absent-member") && self.is_away && self.is_used
    }
}

impl Replica {
    /// Atomically updates several keys. All writes share one timestamp. See
    /// [`update`](Self::update) for `wall`.
    ///
    /// On every node, the writes become visible together, except where a key already has a newer
    /// value. This holds even if the events arrive through other nodes, in pieces, after a network
    /// partition, or in a reconciliation.
    ///
    /// There are no other guarantees. Nothing is locked or compared, and concurrent transactions
    /// merge write by write. As with any two updates, a node may see the later of two transactions
    /// first.
    ///
    /// Every node stores a transaction's paths until all nodes have its events. Beyond
    /// [`MAX_TRANSACTIONS`](crate::MAX_TRANSACTIONS), nodes that are behind get a reconciliation.
    ///
    /// # Errors
    ///
    /// Returns the closure's error, or an [`UpdateError`] for the first invalid key or an exceeded
    /// limit, including the limit of [`MAX_LINK_PATHS`](crdt_core::kernel::MAX_LINK_PATHS) keys.
    /// Nothing is written on error, or if the closure panics.
    pub fn transaction<R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        wall: u64,
        run: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        self.run_with_expiry(now, wall, true, run)
    }

    /// Like [`transaction`](Self::transaction), but other nodes may see the writes one at a time.
    /// This adds no overhead on those nodes, and allows any number of keys.
    ///
    /// # Errors
    ///
    /// See [`transaction`](Self::transaction).
    pub fn update_keys<R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        wall: u64,
        run: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        self.run_with_expiry(now, wall, false, run)
    }

    /// Like [`transaction`](Self::transaction), but with a timestamp from the caller's clock.
    /// Ignores deadlines.
    ///
    /// # Errors
    ///
    /// See [`transaction`](Self::transaction).
    pub fn transaction_at<R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        clock: Timestamp,
        run: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        self.run_transaction(now, clock, None, true, run)
    }

    /// Runs a transaction that takes its timestamp from `wall` and respects deadlines.
    pub(crate) fn run_with_expiry<R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        wall: u64,
        is_seen_together: bool,
        run: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        let clock = self.clock.read(&mut || wall);
        let lives = self
            .deadlines
            .expiry_context(now, wall, &self.cluster_clock, &self.peers);
        self.run_transaction(now, clock, Some(lives), is_seen_together, run)
    }

    pub(crate) fn run_transaction<R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        clock: Timestamp,
        lives: Option<Lives>,
        is_seen_together: bool,
        run: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        // Correct old deadlines first, because the ones this transaction writes need no correction.
        if self.deadlines.local().need_rewrite() {
            self.restate_deadlines(now);
        }
        let mut notes = Notes {
            lives,
            open: None,
            touched: BTreeMap::new(),
            own_deadlines: Arc::clone(self.deadlines.local().by_key()),
            new_deadlines: Vec::new(),
            refused: OnceCell::new(),
            paths: std::mem::take(&mut self.keys.paths),
            is_syncing: self.syncing().0,
        };
        let value = self.write(now, clock, |inner| {
            if is_seen_together {
                inner.make_atomic();
            }
            let mut transaction = Transaction {
                inner: inner.reborrow(),
                notes: &mut notes,
            };
            transaction.run(run)
        })?;
        self.keys.paths = notes.paths;
        drop(notes.own_deadlines);
        for (key, at) in notes.new_deadlines {
            self.deadlines.local_mut().set(key, at);
        }
        if !self.deadlines.local().by_key().is_empty() {
            for key in notes.touched.keys() {
                self.note_word(now, key);
            }
        }
        self.make_room_for_transactions(now);
        Ok(value)
    }
}
