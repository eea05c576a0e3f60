//! The exact position of a reader in a stream.
//!
//! Normally this is one ID per log. If missing events leave a gap in a log for too long, the
//! entries beyond it are delivered anyway, and the position lists them as ranges so that the gap
//! can still be filled later.

use std::collections::{BTreeMap, BTreeSet};

use crdt_core::kernel::{ChildrenRef, NodeRef};
use crdt_core::{Context, PayloadError, ReplicaId};

use super::{
    Entries, Epoch, Found, Had, Id, LogsView, RedisStreamView, StreamGroupEdit, StreamGroupView,
    below, found, through,
};

/// Decides which entries can be delivered to readers.
#[derive(Clone, Debug)]
pub struct Horizon<'a> {
    /// The causal context of the state that is read.
    pub context: &'a Context,
    /// The replicas whose entries are delivered even though some of their earlier events are
    /// missing.
    pub released: BTreeSet<ReplicaId>,
    /// Whether a consumer group's progress may refer to writers' logs that have not arrived yet.
    /// `context` can't reveal this, because it shows no gap for an origin whose events are all
    /// still missing.
    pub may_lack_logs: bool,
}

impl Horizon<'_> {
    fn has_gaps(&self) -> bool {
        self.context.iter().any(|(_, seen)| seen.gaps() > 0)
    }

    /// Counts the leading entries of one writer's `log` for which all earlier events of that writer
    /// have arrived.
    fn gapless_len(&self, log: ChildrenRef<'_>) -> usize {
        self.len_before_gap(log, |_| true)
    }

    /// Counts the leading entries of `log` that may be delivered.
    fn deliverable_len(&self, log: ChildrenRef<'_>) -> usize {
        self.len_before_gap(log, |origin| !self.released.contains(&origin))
    }

    fn len_before_gap(&self, log: ChildrenRef<'_>, counts: impl Fn(ReplicaId) -> bool) -> usize {
        let is_beyond = |(_, place): (&[u8], NodeRef<'_>)| {
            place.entries().any(|entry| {
                let dot = entry.dot;
                // The running transaction's own events are not in the context yet, and are never
                // held back.
                let seen = self.context.get(dot.replica);
                seen.is_some_and(|seen| dot.seq > seen.prefix() && seen.contains(dot.seq))
                    && counts(dot.replica)
            })
        };
        if !log.last().is_some_and(is_beyond) {
            return log.len();
        }
        let (mut start, mut end) = (0, log.len());
        while start < end {
            let middle = start.midpoint(end);
            if log.nth(middle).is_some_and(is_beyond) {
                end = middle;
            } else {
                start = middle + 1;
            }
        }
        start
    }
}

/// The entries of a stream that a reader has received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    had: Had,
    /// Ranges of entries that were delivered while earlier entries were still missing. Maps the log
    /// and the range's first ID to its last ID. The entries of a range have consecutive numbers, so
    /// no late entry can fall into it.
    ahead: BTreeMap<(u64, Id), Id>,
    /// The stream's last ID at the time the reader started at `$`. It is kept only so that it can
    /// be reported to clients.
    started_at: Option<Id>,
}

impl Position {
    /// Returns the position of a reader that has received all entries up to `id`.
    pub fn after(id: Id) -> Self {
        let mut position = Self::default();
        position.had.up_to = id;
        position
    }

    /// Returns the greatest ID that the reader has passed.
    pub fn last(&self) -> Id {
        let others = self.ahead.values().copied().chain(self.started_at);
        others.fold(self.had.last(), Id::max)
    }

    /// Returns the number of logs and ranges that this position lists.
    pub fn records(&self) -> usize {
        self.had.of_nodes.len() + self.ahead.len()
    }

    /// Returns the position that covers only the entries covered by both `self` and `other`.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let mut both = Self::after(self.had.up_to.min(other.had.up_to));
        for (one, other) in [(self, other), (other, self)] {
            for (&log, &id) in &one.had.of_nodes {
                both.had.of_nodes.insert(log, id.min(other.had.of(log)));
            }
            for (&(log, first), &last) in &one.ahead {
                let ranges = other.ranges(log).filter(|range| range.0 <= first);
                let covered = ranges.map(|range| range.1).fold(other.had.of(log), Id::max);
                if covered >= first {
                    both.ahead.insert((log, first), last.min(covered));
                }
            }
        }
        both
    }

    /// Advances the position past the entries `delivered`, which were read from `stream` and must
    /// be sorted by ID. Also drops the progress in logs that the stream no longer has.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if an entry is malformed.
    pub fn advance(
        &mut self,
        stream: &RedisStreamView<'_>,
        delivered: &[Found<'_>],
        horizon: &Horizon<'_>,
    ) -> Result<(), PayloadError> {
        // The ID of the first entry beyond a gap, in each log that has delivered an entry.
        let mut gaps = BTreeMap::new();
        for entry in delivered {
            let log = || stream.entries().log(entry.node);
            let gap = gaps.entry(entry.node).or_insert_with(|| {
                let log = log()?;
                Some(found(entry.node, log.nth(horizon.gapless_len(log))?)?.id)
            });
            match gap.filter(|gap| entry.id >= *gap).and_then(|_| log()) {
                Some(log) => self.record_ahead(log, entry)?,
                None => self.had.note(entry),
            }
        }
        self.ahead
            .retain(|(log, _), last| *last > self.had.of(*log));
        // Forget the logs that the stream no longer has, but not during a sync, when a log may
        // simply not have arrived yet. Searching for them is only worthwhile if there are spare
        // records.
        let has_spare = self.records() > stream.entries().log_count();
        if has_spare && !horizon.may_lack_logs && !horizon.has_gaps() {
            let last = self.last();
            let is_needed = |log: u64, id: Id| id == last || stream.has_log(log);
            self.had.of_nodes.retain(|log, id| is_needed(*log, *id));
            self.ahead.retain(|(log, _), id| is_needed(*log, *id));
        }
        Ok(())
    }

    /// Records that `entry` was delivered while earlier events were still missing. Extends the
    /// range that ends with its direct predecessor, or starts a new range.
    fn record_ahead(
        &mut self,
        log: ChildrenRef<'_>,
        entry: &Found<'_>,
    ) -> Result<(), PayloadError> {
        let key = entry.node;
        let index = below(log, entry.id.0).checked_sub(1);
        let previous = index.and_then(|index| found(key, log.nth(index)?));
        let mut before = self.ahead.range_mut((key, Id(0))..(key, entry.id));
        if let (Some(previous), Some((_, last))) = (previous, before.next_back())
            && *last == previous.id
            && previous.number()?.checked_add(1) == Some(entry.number()?)
        {
            *last = entry.id;
        } else {
            self.ahead.insert((key, entry.id), entry.id);
        }
        Ok(())
    }

    /// Returns the first and last ID of each range in `log`, in ascending order.
    fn ranges(&self, log: u64) -> impl Iterator<Item = (Id, Id)> {
        let ranges = self.ahead.range((log, Id(0))..=(log, Id::MAX));
        ranges.map(|((_, first), last)| (*first, *last))
    }
}

impl<'a> LogsView<'a> {
    /// Returns the entries that a reader at `position` has not received, including those held back
    /// by a gap.
    pub fn unread(self, position: &Position) -> Entries<'a> {
        self.unread_within(position, ChildrenRef::len)
    }

    /// Returns the entries that can be delivered now to a reader at `position`.
    pub fn deliverable(self, position: &Position, horizon: &Horizon<'_>) -> Entries<'a> {
        self.unread_within(position, |log| horizon.deliverable_len(log))
    }

    fn unread_within(
        self,
        position: &Position,
        len: impl Fn(ChildrenRef<'a>) -> usize,
    ) -> Entries<'a> {
        let mut entries = Entries(Vec::new());
        for (node, log) in self.logs() {
            let had = position.had.of(node);
            // Most logs are those of earlier processes, and were read long ago.
            let last = log.last().and_then(|last| found(node, last));
            if last.is_none_or(|last| last.id <= had) {
                continue;
            }
            let end = len(log);
            let mut start = through(log, had);
            for (first, last) in position.ranges(node) {
                entries.add(node, log, start..below(log, first.0).min(end));
                start = start.max(through(log, last));
            }
            entries.add(node, log, start..end);
        }
        entries
    }
}

impl RedisStreamView<'_> {
    /// Returns the position after all deliverable entries. A reader that starts there gets the
    /// entries that are held back or have yet to arrive, whatever their IDs are.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if an entry is malformed.
    pub fn end_position(&self, horizon: &Horizon<'_>) -> Result<Position, PayloadError> {
        let mut position = Position::default();
        let last = self.entries().last_entries();
        position.had.of_nodes = last.map(|last| (last.node, last.id)).collect();
        position.started_at = Some(position.had.last().max(self.last_removed_id()));
        if !horizon.has_gaps() {
            return Ok(position);
        }
        for (key, log) in self.entries().logs() {
            let entry = |index| found(key, log.nth(index)?);
            let gapless = horizon.gapless_len(log);
            let last = gapless.checked_sub(1).and_then(entry);
            position
                .had
                .of_nodes
                .insert(key, last.map_or(Id(0), |last| last.id));
            for released in (gapless..horizon.deliverable_len(log)).filter_map(entry) {
                position.record_ahead(log, &released)?;
            }
        }
        Ok(position)
    }
}

impl StreamGroupView<'_> {
    /// Returns the entries that the group's consumers have received.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if the start position is malformed.
    pub fn position(&self) -> Result<Position, PayloadError> {
        let (mut had, epoch) = (self.had()?, self.epoch()?);
        let started_at = self
            .dollar_starts()
            .contains(&epoch)
            .then(|| std::mem::take(&mut had.up_to));
        let ahead = self.ahead().iter().filter(|(key, _)| key.0 == epoch);
        let ahead =
            ahead.filter_map(|((_, (log, first)), last)| Some(((log, Id(first)), Id(last.get()?))));
        Ok(Position {
            had,
            ahead: ahead.collect(),
            started_at,
        })
    }

    /// Returns what to add to the number of entries before the group's position to get its
    /// `entries-read`, if that was given with the current start position.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if the start position or the number is malformed.
    pub fn read_correction(&self) -> Result<Option<i64>, PayloadError> {
        let (stored, epoch) = (self.read_offset().get()?, self.epoch()?);
        Ok(stored.and_then(|(of, correction)| (of == epoch).then_some(correction)))
    }
}

impl StreamGroupEdit<'_> {
    /// Sets the [`read_correction`](StreamGroupView::read_correction), until the next
    /// [`start_at`](Self::start_at).
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if the start position is malformed.
    pub fn set_read_correction(&mut self, correction: i64) -> Result<(), PayloadError> {
        let epoch = self.view().epoch()?;
        self.read_offset().set(&(epoch, correction));
        Ok(())
    }

    /// Discards the group's progress, and restarts it at `position`.
    pub fn start_at(&mut self, position: &Position) {
        let begin = position.started_at.unwrap_or(position.had.up_to);
        self.begin_behind(begin);
        let epoch = self.view().epoch_of(begin.0);
        if position.started_at.is_some() {
            self.dollar_starts().insert(&epoch);
        }
        self.store(epoch, &Position::default(), position);
    }

    /// Moves the group from its current position `from` to `to`.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if the start position is malformed.
    pub fn advance(&mut self, from: &Position, to: &Position) -> Result<(), PayloadError> {
        if self.view().begin().is_empty() {
            self.begin().set(&0);
        }
        let epoch = self.view().epoch()?;
        self.store(epoch, from, to);
        Ok(())
    }

    /// Writes the group's progress from `from` to `to`, and removes progress that was recorded for
    /// start positions older than `epoch`.
    fn store(&mut self, epoch: Epoch, from: &Position, to: &Position) {
        let logs = &to.had.of_nodes;
        let (moved, dropped) = from.had.changes_to(&to.had);
        let marks = self.view().marks().keys();
        let stale: Vec<_> = marks
            .take_while(|(of, _)| *of < epoch)
            .filter(|(_, log)| {
                from.had.of_nodes.get(log) != logs.get(log) || !logs.contains_key(log)
            })
            .collect();
        for mark in stale {
            self.marks().remove(&mark);
            self.passed().remove(&mark.1);
        }
        for log in &dropped {
            self.marks().remove(&(epoch, *log));
            self.passed().remove(log);
        }
        for (log, id) in &moved {
            self.marks().entry(&(epoch, *log)).ensure(&id.0);
            self.passed().entry(log).ensure(&id.0);
        }
        let ranges = self.view().ahead().keys();
        let obsolete: Vec<_> = ranges
            .filter(|(of, (log, first))| {
                *of < epoch || *of == epoch && !to.ahead.contains_key(&(*log, Id(*first)))
            })
            .collect();
        for range in obsolete {
            self.ahead().remove(&range);
        }
        for ((log, first), last) in &to.ahead {
            self.ahead()
                .entry(&(epoch, (*log, first.0)))
                .ensure(&last.0);
        }
    }
}
