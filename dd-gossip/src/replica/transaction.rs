//! Transactions: local updates of several keys as one.
//!
//! They follow the lives of keys too. A life begins with the first write to a key that shows no value. It begins without a
//! deadline: if there is a word about the end of the key, or one of an absent member may come, the write says "never".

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
use crate::replica::own_deadlines::ByKey;
use crate::replica::update_error::{UpdateError, check_key};
use crate::replica::writes::Refused;
use crate::time::Time;

/// The changes of a transaction so far; see [`Replica::transaction`].
#[derive(Debug)]
pub struct Transaction<'a> {
    inner: kernel::Transaction<'a>,
    notes: &'a mut Notes,
}

/// The facts about deadlines that a transaction needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lives {
    /// The members' clock.
    pub(super) wall: u64,
    /// It was compared with those of most members.
    pub(super) has_compared: bool,
    /// The cluster clock is confirmed and undisputed.
    pub(super) trusts_clock: bool,
    /// All deadlines may pass, and not only those that this process wrote.
    pub(super) knows_time: bool,
    pub(super) clock: MembersClock,
    /// Number of keys that show nothing.
    pub(super) hidden: usize,
    /// Some key of the store had a deadline.
    pub(super) is_used: bool,
    /// A member is away.
    pub(super) is_away: bool,
}

/// Notes of a transaction beside its writes.
#[derive(Debug)]
struct Notes {
    /// `None` if deadlines are not looked at.
    lives: Option<Lives>,
    /// The edit whose outcome is not known yet.
    open: Option<OpenEdit>,
    /// The keys with a word that were changed, and whether each showed nothing before.
    touched: BTreeMap<Name, bool>,
    /// The deadlines that this process wrote by its own clock, and those of this transaction.
    own_deadlines: ByKey,
    new_deadlines: Vec<(Name, u64)>,
    /// The first key that was refused.
    refused: OnceCell<UpdateError>,
    paths: Paths,
    is_syncing: bool,
}

/// An edit that was given out last.
#[derive(Debug)]
struct OpenEdit {
    key: Name,
    shows: bool,
    /// The word that the key had.
    word: Option<u64>,
    /// Since then that word was removed for it, with ended values.
    cleared: Option<Savepoint>,
    /// The events before it.
    events: u64,
}

/// The state of a key.
#[derive(Clone, Copy, Debug, Default)]
struct Look {
    has_value: bool,
    word: Option<u64>,
    /// The deadline has passed.
    is_over: bool,
    /// It has by the own clock, by which reads go also while the members' one is not known.
    is_hidden: bool,
}

impl Look {
    fn shows(self) -> bool {
        self.has_value && !self.is_over
    }
}

impl Transaction<'_> {
    /// An edit of the value of type `T` under a key: of one whose deadline has passed, from empty. If the key is
    /// refused, so is the whole transaction when its closure returns.
    pub fn edit<T: Crdt>(&mut self, key: &[u8]) -> T::Edit<'_> {
        self.settle(None);
        if self.check(key) && self.notes.lives.is_some_and(|lives| lives.is_used) {
            self.open(key);
        }
        T::edit(self.inner.at_path(self.notes.paths.of::<T>(key)))
    }

    /// The value of type `T` under a key, with what this transaction did so far; empty if its deadline has passed. A key
    /// that is refused is so here too, as of [`edit`](Self::edit).
    pub fn view<T: Crdt>(&self, key: &[u8]) -> T::View<'_> {
        T::view(self.value(key, &Shape::of::<T>()))
    }

    /// The tree under a key for one shape, with what this transaction did so far; none if its deadline has passed. A key
    /// that is refused is so here too, as of [`edit`](Self::edit).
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

    /// All values, with what this transaction did so far.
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

    /// Deletes everything seen under a key, of every type. Returns whether there was anything to be seen.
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

    /// As [`delete`](Self::delete), of a key that another member owns, which is told that this is meant.
    pub(super) fn take(&mut self, key: &[u8]) -> bool {
        let was_there = self.delete(key);
        if was_there {
            self.say(key, None, TAKEN);
        }
        was_there
    }

    /// Puts what stood under a key in [another state](Replica::former_values) in the place of what is there. What others write
    /// there at the same time stays beside it. Returns whether that changed anything.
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

    /// The value under a key ends at a time, in milliseconds since 1970; or does not any more. Returns whether there is a
    /// value, also one that this transaction wrote: without one there is nothing to end, and no event.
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
            // A deadline that is still on its way would otherwise end the key all the same.
            None if look.word.is_some() && !holds!("lifenever") => {
                let word = [Name::new(key), Name::new(DEADLINE)];
                self.inner.at(&word).remove();
            }
            None if look.word.is_some() => self.say(key, look.word, NEVER),
            None => {}
        }
        stands
    }

    /// Lets other nodes see all of this transaction from one moment to the next, as of
    /// [`transaction`](Replica::transaction), if it turns out not to write too many keys.
    pub fn make_atomic_if_few(&mut self) {
        self.inner.make_atomic_if_few();
    }

    /// The value under a key, which this transaction wrote, stands in the place of what was there: it ends at a time, in
    /// milliseconds since 1970, or not at all, whatever was said of the end of the key before.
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
            // A word that is older than the value may be overruled by one that is not here yet.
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

    /// Writes the word of a key, unless it is the same.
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

    /// The deadline of a key, which is told by the own clock, as the members reckon.
    fn members_time(&mut self, key: &[u8], own: u64) -> u64 {
        let lives = self.notes.lives;
        let clock = lives.map(|lives| lives.clock).unwrap_or_default();
        let at = clock.to_members(own);
        // It is said anew when a wrong clock is set right.
        if lives.is_some_and(Lives::may_be_wrong) {
            self.notes.new_deadlines.push((Name::new(key), at));
        }
        at
    }

    /// The present state of a key.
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

    /// Notes whether a key with a word shows something, before that changes.
    fn touch(&mut self, key: &[u8]) {
        if !self.notes.touched.contains_key(key) {
            let look = self.look(key);
            let is_hidden = look.word.is_some() && !look.shows();
            self.notes.touched.insert(Name::new(key), is_hidden);
        }
    }

    /// An edit of a key begins: from empty, if what is there has ended.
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

    /// Ends the edit that was given out last. Only now it is known whether it has begun a life. `told`: a key whose word is
    /// written next.
    #[inline]
    fn settle(&mut self, told: Option<&[u8]>) {
        if let Some(open) = self.notes.open.take() {
            self.close(open, told);
        }
    }

    fn close(&mut self, open: OpenEdit, told: Option<&[u8]>) {
        if self.inner.events() == open.events {
            // Ended values may be prolonged elsewhere.
            if let Some(before) = &open.cleared {
                self.inner.go_back(before);
            }
            return;
        }
        let look = self.look(&open.key);
        let is_away = self.notes.lives.is_some_and(Lives::may_be_told);
        let repeats = self.notes.lives.is_some_and(|lives| !lives.has_compared);
        let repeats = repeats && look.has_value && holds!("liferepeat");
        let begins = look.has_value && !open.shows;
        let deadline = open.word.filter(|at| *at < NEVER);
        // A deadline of the former value that comes late would otherwise end the new one.
        let had_word = holds!("lifebegin") && open.word.is_some();
        if begins && (had_word || is_away) && told != Some(&open.key) {
            self.say(&open.key, None, NEVER);
        } else if let (false, None, Some(at)) = (look.has_value, look.word, deadline) {
            // Nothing has begun in the end.
            self.say(&open.key, None, at);
        } else if repeats && told != Some(&open.key) && look.word.is_some_and(|at| at < NEVER) {
            // The key may have ended, and be cleared elsewhere: without a deadline this write would stay there for ever.
            repeat_word(&mut self.inner, &open.key);
        } else if !look.has_value && look.word.is_some_and(|word| word >= NEVER) {
            let word = [open.key, Name::new(DEADLINE)];
            self.inner.at(&word).remove();
        }
    }

    /// Does a part of this transaction. A part that fails, names a key that is refused or passes a limit writes nothing, and
    /// the transaction goes on.
    ///
    /// # Errors
    ///
    /// The closure's error, or an [`UpdateError`].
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

    /// Runs a closure, and finds out whether all of its keys were taken.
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

    /// How many events it made so far.
    pub fn events(&self) -> u64 {
        self.inner.events()
    }

    /// Returns true if the register that was set last is known to be all that stands under its key.
    #[inline]
    pub fn is_only_value(&self) -> bool {
        self.inner.is_only_place()
    }

    /// The same transaction, for a shorter time.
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
    /// The members' clock may turn out to be another one.
    fn may_be_wrong(self) -> bool {
        !self.trusts_clock || self.clock.ahead != 0
    }

    /// A member is away, and may have said when a key ends. A store whose keys never had a deadline is spared the words.
    fn may_be_told(self) -> bool {
        holds!("lifeaway") && self.is_away && self.is_used
    }
}

impl Replica {
    /// Changes the values under several keys as one. `wall` is as of [`update`](Self::update); all
    /// writes have the same timestamp.
    ///
    /// Every node shows all of it, or at each of its keys something newer, from one moment to the next:
    /// also one that is sent the events by others than this replica, piece by piece, after a cut, or in a
    /// reconciliation. That is all that is promised. Nothing is locked or compared: concurrent
    /// transactions merge write by write. Of two transactions a node may see the later one first, as of any
    /// two updates.
    ///
    /// Until all nodes have its events, a transaction costs its paths on each of them; beyond
    /// [`MAX_TRANSACTIONS`](crate::MAX_TRANSACTIONS) nodes that are behind get a reconciliation.
    ///
    /// # Errors
    ///
    /// The closure's error, or an [`UpdateError`]: that of the first key that was refused, or if a limit was passed,
    /// that of [`MAX_LINK_PATHS`](crdt_core::kernel::MAX_LINK_PATHS) keys too. Nothing was written then, nor if the
    /// closure panics.
    pub fn transaction<R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        wall: u64,
        run: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        let clock = self.clock.read(&mut || wall);
        let lives = self.lives(now, wall);
        self.run_transaction(now, clock, Some(lives), true, run)
    }

    /// As [`transaction`](Self::transaction), for writes that other nodes may see one after the other. It costs them nothing,
    /// and may be over any number of keys.
    ///
    /// # Errors
    ///
    /// As [`transaction`](Self::transaction).
    pub fn update_keys<R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        wall: u64,
        run: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        let clock = self.clock.read(&mut || wall);
        let lives = self.lives(now, wall);
        self.run_transaction(now, clock, Some(lives), false, run)
    }

    /// As [`transaction`](Self::transaction), at a reading of the caller's own clock. Deadlines are not looked at.
    ///
    /// # Errors
    ///
    /// As [`transaction`](Self::transaction).
    pub fn transaction_at<R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        clock: Timestamp,
        run: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        self.run_transaction(now, clock, None, true, run)
    }

    pub(super) fn run_transaction<R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        clock: Timestamp,
        lives: Option<Lives>,
        is_seen_together: bool,
        run: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        // Those that this transaction says are right.
        if self.has_to_restate() {
            self.restate_deadlines(now);
        }
        let mut notes = Notes {
            lives,
            open: None,
            touched: BTreeMap::new(),
            own_deadlines: Arc::clone(self.expiry.own_deadlines.by_key()),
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
            self.expiry.own_deadlines.set(key, at);
        }
        if !self.expiry.own_deadlines.by_key().is_empty() {
            for key in notes.touched.keys() {
                self.note_word(now, key);
            }
        }
        self.make_room_for_transactions(now);
        Ok(value)
    }
}
