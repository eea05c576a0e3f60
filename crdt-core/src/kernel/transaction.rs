//! Local updates: a transaction is applied whole or not at all.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;
use core::ops::Range;

use crate::causality::seqs::{MAX_SEQ, Seqs};
use crate::encoding::name::{Name, Path};
use crate::kernel::cursor::Cursor;
use crate::kernel::delta::atomic_group::{AtomicGroup, MAX_LINK_PATHS, TooManyKeys};
use crate::kernel::delta::unit::Unit;
use crate::kernel::edit_error::EditError;
use crate::kernel::follow::Follow;
use crate::kernel::removal::Arrival;
use crate::kernel::store::DotStore;
use crate::kernel::tombstone::Tombstone;
use crate::kernel::tree::event::{Event, Removal};
use crate::kernel::tree::node::NodeRef;
use crate::kernel::tree::rewrite::Rewrite;
use crate::kernel::undo::{Step, Undo};
use crate::kernel::unit_builder::UnitBuilder;
use crate::kernel::value::ValueRef;
use crate::limits::Limits;
use crate::{Context, Dot, ReplicaId, Timestamp};

/// Most bytes of events at a place that are copied to be put back: where there are more, it costs less to keep the store as
/// it was, which is O(1).
const MAX_COPIED: usize = 16 * 1024;
/// Sequence numbers that must be left for an update to begin: more than one can take.
pub(super) const SPARE: u64 = 1 << 32;

/// Most shares of counters that one removal takes away: its tombstone has to fit a unit.
pub const MAX_CUTS: usize = crate::kernel::delta::codec::MAX_ITEMS / 2;

/// Most bytes of the names of these counters: the tombstone has to fit a message.
pub const MAX_CUT_NAMES: usize = 32 * 1024 * 1024;

/// A local update under way.
pub struct Transaction<'a> {
    pub(super) store: &'a mut DotStore,
    pub(super) state: &'a mut State,
    pub(super) follow: &'a mut dyn Follow,
}

/// The changes of an update so far, with everything that undoes them.
#[derive(Debug)]
pub(super) struct State {
    pub(super) replica: ReplicaId,
    pub(super) clock: Timestamp,
    pub(super) limits: Limits,
    /// The own events before it: the context gets no others meanwhile.
    pub(super) own: Seqs,
    /// The first sequence number of this transaction.
    pub(super) begun: u64,
    /// The first one that is not in the context yet, and the next.
    pub(super) first: u64,
    pub(super) next: u64,
    pub(super) undo: Undo,
    /// Nothing else stands under the first name of the path that was written over last.
    pub(super) is_only: bool,
    pub(super) error: Option<EditError>,
    pub(super) atomic_groups: Atomic,
    /// Runs of the node's incarnations up to this one may be inherited.
    pub(super) inherits: Option<ReplicaId>,
}

/// Whether the changes at several places become visible together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Atomic {
    No,
    /// If they are at no more than [`MAX_LINK_PATHS`] distinct keys.
    IfFew,
    Yes,
}

/// The result of a finished transaction.
#[derive(Clone, Debug)]
pub struct Committed<R> {
    /// The closure's result.
    pub value: R,
    /// Where it made events, in order.
    pub paths: Vec<Path>,
    /// The context before it.
    pub base: Context,
}

impl<R> Committed<R> {
    /// Splits the closure's result from the rest.
    pub fn split(self) -> (R, Committed<()>) {
        let rest = Committed {
            value: (),
            paths: self.paths,
            base: self.base,
        };
        (self.value, rest)
    }
}

/// Undoes what was done unless the transaction was finished, also when the closure panics.
pub(crate) struct Guard<'s> {
    store: &'s mut DotStore,
    follow: &'s mut dyn Follow,
    state: State,
    finished: bool,
}

impl Guard<'_> {
    pub(crate) fn tx(&mut self) -> Transaction<'_> {
        Transaction {
            store: self.store,
            state: &mut self.state,
            follow: self.follow,
        }
    }

    /// The second half of [`transact`](DotStore::transact).
    pub(crate) fn commit(mut self) -> Result<Committed<()>, EditError> {
        let mut base = self.store.context.clone();
        base.set(self.state.replica, self.state.own.clone());
        self.finish()?;
        Ok(Committed {
            value: (),
            paths: self.state.undo.paths().cloned().collect(),
            base,
        })
    }

    /// Ends the undo log.
    pub(super) fn finish(&mut self) -> Result<(), EditError> {
        if let Some(error) = self.state.error.take() {
            return Err(error);
        }
        let group = self.state.group()?;
        self.finished = true;
        self.tx().note_minted();
        if let Some(recent) = &mut self.store.recent
            && self.state.next > self.state.begun
        {
            let seen = |mut seen: Context| {
                seen.set(self.state.replica, self.state.own.clone());
                seen
            };
            let last = Dot::new(self.state.replica, self.state.next - 1);
            let places = self.state.undo.paths().map(|path| (last, path));
            recent.note(&self.store.context, seen, places);
        }
        group
            .into_iter()
            .for_each(|group| self.store.atomic_groups.insert(group));
        Ok(())
    }
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        let (store, state) = (&mut *self.store, &mut self.state);
        if !self.finished {
            store.undo(&mut state.undo, 0, self.follow);
            store
                .context
                .set(state.replica, core::mem::take(&mut state.own));
        }
        store.undo = core::mem::take(&mut state.undo);
        store.undo.clear();
    }
}

/// A moment of a transaction, to go back to.
#[derive(Debug)]
pub struct Savepoint {
    steps: usize,
    next: u64,
}

impl DotStore {
    /// Runs a local update by `replica`. If the closure fails or panics, or goes beyond a limit,
    /// nothing of it was written.
    ///
    /// # Errors
    ///
    /// The closure's error, or an [`EditError`].
    pub fn transact<R, E: From<EditError>>(
        &mut self,
        replica: ReplicaId,
        clock: Timestamp,
        limits: Limits,
        update: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
    ) -> Result<Committed<R>, E> {
        let follow = &mut ();
        let mut guard = self.begin(replica, clock, limits, follow)?;
        let value = update(&mut guard.tx())?;
        let Committed { paths, base, .. } = guard.commit()?;
        Ok(Committed { value, paths, base })
    }

    /// As [`transact`](Self::transact), but without the former context, which then need not be copied.
    ///
    /// # Errors
    ///
    /// The closure's error, or an [`EditError`].
    pub fn transact_in_place<R, E: From<EditError>>(
        &mut self,
        replica: ReplicaId,
        clock: Timestamp,
        limits: Limits,
        update: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
        follow: &mut dyn Follow,
    ) -> Result<R, E> {
        let mut guard = self.begin(replica, clock, limits, follow)?;
        let value = update(&mut guard.tx())?;
        guard.finish()?;
        Ok(value)
    }

    /// Begins an update, for whoever ends it himself: this part is the same whatever the update does.
    pub(crate) fn begin<'s>(
        &'s mut self,
        replica: ReplicaId,
        clock: Timestamp,
        limits: Limits,
        follow: &'s mut dyn Follow,
    ) -> Result<Guard<'s>, EditError> {
        let own = self.context.get(replica).cloned().unwrap_or_default();
        let next = own.max() + 1;
        if next > MAX_SEQ - SPARE {
            return Err(EditError::Exhausted);
        }
        let state = State {
            begun: next,
            first: next,
            next,
            own,
            replica,
            clock,
            limits,
            undo: core::mem::take(&mut self.undo),
            is_only: false,
            error: None,
            atomic_groups: Atomic::No,
            inherits: None,
        };
        Ok(Guard {
            store: self,
            follow,
            state,
            finished: false,
        })
    }

    /// The delta of a transaction: what it wrote, with the tombstones at and above its paths.
    pub fn delta_of<R>(&self, done: &Committed<R>) -> Unit {
        let mut unit = UnitBuilder::new(self, &done.base).with_known_tombstones();
        let mut paths = done.paths.clone();
        paths.sort_unstable();
        paths.dedup();
        for path in &paths {
            unit.piece(path);
        }
        unit.finish()
    }
}

impl State {
    pub(super) fn group(&self) -> Result<Option<AtomicGroup>, EditError> {
        if self.atomic_groups == Atomic::No {
            return Ok(None);
        }
        let paths: Vec<Path> = self.undo.paths().cloned().collect();
        if self.atomic_groups == Atomic::IfFew {
            let mut keys: Vec<_> = paths.iter().filter_map(|path| path.first()).collect();
            keys.sort_unstable();
            keys.dedup();
            if keys.len() > MAX_LINK_PATHS {
                return Ok(None);
            }
        }
        AtomicGroup::of(self.replica, (self.begun, self.next - 1), paths).map_err(
            |TooManyKeys(count)| {
                let max = MAX_LINK_PATHS;
                EditError::TooManyKeys { count, max }
            },
        )
    }
}

impl fmt::Debug for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut tx = f.debug_struct("Transaction");
        tx.field("store", &self.store).field("state", &self.state);
        tx.finish_non_exhaustive()
    }
}

impl Transaction<'_> {
    /// A cursor at a path.
    pub fn at(&mut self, path: &[Name]) -> Cursor<'_> {
        self.at_path(path.into())
    }

    /// As [`at`](Self::at), for a path that need not be copied.
    #[inline]
    pub fn at_path(&mut self, path: Path) -> Cursor<'_> {
        Cursor {
            path,
            tx: self.reborrow(),
        }
    }

    /// The same, for a shorter time.
    #[inline]
    pub fn reborrow(&mut self) -> Transaction<'_> {
        Transaction {
            store: self.store,
            state: self.state,
            follow: self.follow,
        }
    }

    /// The live tree at a path, with the changes of this transaction.
    #[inline]
    pub fn node(&self, path: &[Name]) -> Option<NodeRef<'_>> {
        self.store.root.get(path)
    }

    /// Returns the causal context. It may lack the newest events of this transaction.
    pub fn context(&self) -> &crate::Context {
        &self.store.context
    }

    /// How many events it made so far.
    #[inline]
    pub fn events(&self) -> u64 {
        self.state.next - self.state.begun
    }

    /// Returns true if the place that was [written over](Cursor::write) last is known to be all that there is under the first
    /// name of its path. That costs nothing, where a look at what is there takes a way down the tree.
    pub fn is_only_place(&self) -> bool {
        self.state.is_only
    }

    /// The present moment, to [go back](Self::go_back) to.
    #[inline]
    pub fn savepoint(&self) -> Savepoint {
        Savepoint {
            steps: self.state.undo.steps.len(),
            next: self.state.next,
        }
    }

    /// Takes back everything since a moment of this transaction.
    pub fn go_back(&mut self, to: &Savepoint) {
        let (store, state) = (&mut *self.store, &mut *self.state);
        store.undo(&mut state.undo, to.steps, self.follow);
        store.context.set(state.replica, state.own.clone());
        state.first = state.begun;
        state.next = to.next;
        self.note_minted();
    }

    /// Does a part of this transaction. A part that fails or goes beyond a limit writes nothing, and the transaction goes on.
    ///
    /// # Errors
    ///
    /// The closure's error, or an [`EditError`].
    pub fn attempt<R, E: From<EditError>>(
        &mut self,
        part: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        if let Some(error) = &self.state.error {
            return Err(error.clone().into());
        }
        let before = self.savepoint();
        let done = part(self);
        let done = match self.state.error.take() {
            Some(error) if done.is_ok() => Err(error.into()),
            _ => done,
        };
        if done.is_err() {
            self.go_back(&before);
        }
        done
    }

    /// Makes the changes of this transaction at several places visible together everywhere: it leaves an
    /// [`AtomicGroup`].
    pub fn make_atomic(&mut self) {
        self.state.atomic_groups = Atomic::Yes;
    }

    /// As [`make_atomic`](Self::make_atomic), if the changes turn out to be at no more than
    /// [`MAX_LINK_PATHS`] distinct keys.
    pub fn make_atomic_if_few(&mut self) {
        self.state.atomic_groups = Atomic::IfFew;
    }

    /// From now on an increment takes over the runs of earlier incarnations of its node, up to `last`, so that a counter
    /// does not grow with restarts. Call this only after every replica has seen all events of these incarnations, and this
    /// replica has seen everything that the others had by then.
    pub fn inherit_up_to(&mut self, last: ReplicaId) {
        self.state.inherits = Some(last);
    }

    /// Begins an event.
    pub(super) fn mint(&mut self) -> Dot {
        let dot = self.peek();
        self.state.next += 1;
        dot
    }

    /// The dot that the next event will have.
    pub(super) fn peek(&self) -> Dot {
        Dot::new(self.state.replica, self.state.next)
    }

    /// Puts the dots of the events so far into the context.
    pub(super) fn note_minted(&mut self) {
        if self.state.first < self.state.next {
            let (first, last) = (self.state.first, self.state.next - 1);
            self.store
                .context
                .insert_range(self.state.replica, first, last);
            self.state.first = self.state.next;
        }
    }

    /// Changes the events at a path.
    pub(super) fn change(
        &mut self,
        path: &Path,
        mut change: impl FnMut(&mut Rewrite<'_>, &[u8]) -> Range<usize>,
    ) {
        let undo = &mut self.state.undo;
        let start = undo.events.len();
        undo.steps.push(Step::Events(path.clone(), start));
        let mut is_large = false;
        self.store.change(path, self.follow, |rewrite, former| {
            is_large = former.len() > MAX_COPIED;
            if is_large {
                return 0..0;
            }
            undo.events.extend_from_slice(former);
            change(rewrite, former)
        });
        if is_large {
            undo.steps.pop();
            let state = Box::new(self.store.state());
            undo.steps.push(Step::All(path.clone(), state));
            self.store.change(path, self.follow, change);
        }
    }

    /// An event with this value and removal, by this replica.
    pub(super) fn event<'e>(
        &mut self,
        dot: Dot,
        value: Option<ValueRef<'e>>,
        removal: Option<Removal<'e>>,
    ) -> Event<'e> {
        Event {
            origin: self.store.root.tables.learn(dot.replica),
            seq: dot.seq,
            value,
            removal,
        }
    }

    /// An event that removes what is at a path and leaves a tombstone; with a value it stands there itself then.
    pub(super) fn supersede(&mut self, path: &Path, value: Option<ValueRef<'_>>) {
        self.note_minted();
        let dot = self.mint();
        let trace = self.store.trace(path);
        let (seen, cuts) = self.store.seen_at(path, &trace);
        let below = cuts.keys().flat_map(|cut| cut.path.iter().skip(path.len()));
        let bytes: usize = below.map(|name| name.len()).sum();
        if cuts.len() > MAX_CUTS {
            let (count, max) = (cuts.len(), MAX_CUTS);
            let error = EditError::TooManyCounters { count, max };
            self.state.error.get_or_insert(error);
        } else if bytes > MAX_CUT_NAMES {
            let max = MAX_CUT_NAMES;
            let error = EditError::CounterNamesTooLong { bytes, max };
            self.state.error.get_or_insert(error);
        }
        let tombstone = Tombstone { dot, seen, cuts };
        self.state.undo.note_place(self.store, path, trace.place);
        self.bury(path, &tombstone, value);
    }

    /// Buries what a removal saw. How it was has to be noted before.
    pub(super) fn bury(&mut self, path: &Path, tombstone: &Tombstone, value: Option<ValueRef<'_>>) {
        let arrival = Arrival {
            tombstone,
            value,
            saw_all: !tombstone.is_heirs(),
        };
        self.store.bury(path, &arrival, self.follow);
    }

    /// Whether an event may be made: within the limits, and after no error.
    pub(super) fn check(&mut self, path: &[Name], below: Option<&Name>, payload: usize) -> bool {
        let checked = self.state.limits.check(path, below, payload);
        if let Err(error) = checked {
            self.state.error.get_or_insert(error);
        }
        self.state.error.is_none()
    }
}
