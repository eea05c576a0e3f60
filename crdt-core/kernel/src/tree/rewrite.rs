//! Rewrites the events at one path and tracks the effects on the summaries and the observer.
//!
//! Methods that take packed events as `previous` return the byte range in it that the newly written
//! events replace.

use core::cmp::Ordering;
use core::ops::Range;

use dd_crdt_causality::{Context, Dot};
use dd_crdt_encoding::Name;

use crate::observer::ChangeObserver;
use crate::tree::edit::Scratch;
use crate::tree::event::{Event, EventHeaders, Events, Removal};
use crate::tree::summary::Summary;
use crate::tree::tables::Tables;
use crate::value::{Run, ValueRef};

/// Writes replacement events, counts the differences, and reports them to the observer.
pub(crate) struct Rewrite<'r> {
    pub(crate) tables: &'r Tables,
    /// The store's causal context.
    pub(crate) context: &'r Context,
    path: &'r [Name],
    /// Whether the path has no events above it and no descendants.
    pub(crate) is_alone: bool,
    /// Whether the path is the only branch of the tree under its top-level key.
    pub(crate) is_only: bool,
    /// Whether the top-level key is known to hold only a value of the type that this path names.
    pub(crate) is_only_shape: bool,
    pub(crate) observer: &'r mut dyn ChangeObserver,
    /// The amount to add to the store's checksum, as reported by the observer.
    pub(crate) sum: u128,
    pub(crate) scratch: &'r mut Scratch,
    /// Change in the number of live dots.
    dots: i32,
    /// Change in the number of tombstones, apart from those of overwrites.
    tombstones: i32,
    /// Change in the number of overwrites.
    overwrites: i32,
    /// Change in the number of tombstones whose event took over the counter totals of earlier
    /// incarnations.
    heirs: i32,
    has_runs: bool,
}

impl<'r> Rewrite<'r> {
    pub(crate) fn new(
        tables: &'r Tables,
        path: &'r [Name],
        (context, observer, scratch): (&'r Context, &'r mut dyn ChangeObserver, &'r mut Scratch),
    ) -> Self {
        scratch.events.clear();
        scratch.new_dots.clear();
        scratch.new_overwrites.clear();
        Self {
            tables,
            context,
            path,
            is_alone: true,
            is_only: true,
            is_only_shape: false,
            observer,
            sum: 0,
            scratch,
            dots: 0,
            tombstones: 0,
            overwrites: 0,
            heirs: 0,
            has_runs: false,
        }
    }

    /// Returns the shape (value type), which is the second name of the full path, if the remaining
    /// path `rest` starts at that name.
    #[inline]
    pub(crate) fn shape_in<'p>(&self, rest: &'p [Name]) -> Option<&'p Name> {
        rest.first().filter(|_| rest.len() + 1 == self.path.len())
    }

    /// Returns the packed events written so far.
    pub(crate) fn written(&self) -> &[u8] {
        self.scratch.events.written()
    }

    /// Replaces the event `previous` with `new`. Either may be `None`. A new event with neither a
    /// value nor a removal is not written.
    #[inline]
    pub(crate) fn replace(&mut self, previous: Option<&Event<'_>>, new: Option<&Event<'_>>) {
        self.replace_at(self.path, previous, new);
    }

    /// Like [`replace`](Self::replace), at another `path` of the same top-level key.
    pub(crate) fn replace_at(
        &mut self,
        path: &[Name],
        previous: Option<&Event<'_>>,
        new: Option<&Event<'_>>,
    ) {
        let new = new.filter(|event| event.is_needed());
        let old_entry = previous.and_then(|event| event.entry(self.tables));
        let new_entry = new.and_then(|event| event.entry(self.tables));
        if old_entry != new_entry {
            let more = if self.is_only_shape {
                self.observer.follow_only_shape(path, old_entry, new_entry)
            } else {
                self.observer.follow(path, old_entry, new_entry)
            };
            self.sum = self.sum.wrapping_add(more);
        }
        self.dots += i32::from(new_entry.is_some()) - i32::from(old_entry.is_some());
        for (event, by) in [(previous, -1), (new, 1)] {
            if event.is_some_and(Event::is_overwrite) {
                self.overwrites += by;
            } else if let Some(removal) = event.and_then(|event| event.removal) {
                self.tombstones += by;
                self.heirs += by * i32::from(removal.starts_heir_run());
            }
        }
        if let Some(event) = new {
            self.has_runs |= matches!(event.value, Some(ValueRef::Run(_)));
            event.write(&mut self.scratch.events);
            self.scratch.new_dots.push((event.origin, event.seq));
            if event.is_overwrite() && event.seq > self.tables.collected(event.origin) {
                self.scratch.new_overwrites.push((event.origin, event.seq));
            }
            if let Some(log) = self.observer.event_log() {
                log.append_if_new(self.tables, path, previous, event);
            }
        }
    }

    /// Replaces all events in `previous` with `event`, which is marked as having removed them.
    pub(crate) fn replace_all(&mut self, previous: &[u8], event: Event<'_>) -> Range<usize> {
        let removal = Some(Removal::OwnOrigin);
        let event = Event { removal, ..event };
        let mut event = Some(&event);
        Events(previous).for_each(|other| self.replace(Some(&other), event.take()));
        0..previous.len()
    }

    /// Inserts `event` in dot order, or merges it with an existing record of the same dot.
    pub(crate) fn put(&mut self, previous: &[u8], event: Event<'_>) -> Range<usize> {
        let dot = event.dot(self.tables);
        let mut rest = EventHeaders(previous);
        loop {
            let start = previous.len() - rest.0.len();
            let order = rest.next().map(|other| other.dot(self.tables).cmp(&dot));
            match order.unwrap_or(Ordering::Greater) {
                Ordering::Less => {}
                Ordering::Greater => {
                    self.replace(None, Some(&event));
                    return start..start;
                }
                Ordering::Equal => {
                    let other = Events(&previous[start..]).next();
                    self.replace(other.as_ref(), Some(&event.merged_with(other)));
                    return start..previous.len() - rest.0.len();
                }
            }
        }
    }

    /// Applies `change` to the event `dot`, and drops it if it then has neither a value nor a
    /// removal.
    pub(crate) fn change_one(
        &mut self,
        previous: &[u8],
        dot: Dot,
        change: impl FnOnce(&mut Event<'_>),
    ) -> Range<usize> {
        let mut rest = EventHeaders(previous);
        loop {
            let start = previous.len() - rest.0.len();
            let Some(head) = rest.next() else {
                return 0..0;
            };
            if head.dot(self.tables) == dot
                && let Some(event) = Events(&previous[start..]).next()
            {
                let mut changed = event.without_collected(self.tables);
                change(&mut changed);
                self.replace(Some(&event), Some(&changed));
                return start..previous.len() - rest.0.len();
            }
        }
    }

    /// Replaces the counter run from the origin of `event`. `value` maps the existing run, if any,
    /// to the new one.
    pub(crate) fn put_run<'a>(
        &mut self,
        previous: &'a [u8],
        mut event: Event<'a>,
        value: impl FnOnce(Option<Run>) -> Option<Run>,
    ) -> Range<usize> {
        let mut rest = EventHeaders(previous);
        while !rest.begins_with_run_of(event.origin) && rest.next().is_some() {}
        let start = previous.len() - rest.0.len();
        let mut events = Events(rest.0);
        let Some((existing, run)) = events.next().and_then(Event::with_run) else {
            event.value = value(None).map(ValueRef::Run);
            return match event.value {
                Some(_) => self.put(previous, event),
                None => 0..0,
            };
        };
        event.value = value(Some(run)).map(ValueRef::Run);
        // Usually the run is the newest event of its origin here, and is replaced in place.
        let next = EventHeaders(events.0).next();
        let is_newest = next.is_none_or(|next| next.origin != event.origin);
        if !is_newest || existing.seq > event.seq || existing.removal.is_some() {
            return self.move_run(previous, existing, event);
        }
        self.replace(Some(&existing), Some(&event));
        start..previous.len() - events.0.len()
    }

    /// Replaces the run of `existing` with that of `event`, wherever the two dots sort. All
    /// tombstones stay with their dots.
    #[cold]
    fn move_run<'a>(
        &mut self,
        previous: &'a [u8],
        existing: Event<'a>,
        mut event: Event<'a>,
    ) -> Range<usize> {
        let dot = event.dot(self.tables);
        let mut rest = Events(previous).peekable();
        while let Some(other) = rest.next_if(|other| other.dot(self.tables) < dot) {
            self.copy_without_run(other, existing);
        }
        if let Some(same) = rest.next_if(|other| other.dot(self.tables) == dot) {
            event.removal = same.removal;
            if same.seq != existing.seq {
                self.replace(Some(&same), None);
            }
        }
        self.replace(Some(&existing), Some(&event));
        rest.for_each(|other| self.copy_without_run(other, existing));
        0..previous.len()
    }

    /// Copies `event`. If it is `run`, which the caller replaces, only its tombstone is kept.
    fn copy_without_run(&mut self, event: Event<'_>, run: Event<'_>) {
        if (event.origin, event.seq) == (run.origin, run.seq) {
            self.replace(
                None,
                Some(&Event {
                    value: None,
                    ..event
                }),
            );
        } else {
            event.write(&mut self.scratch.events);
        }
    }

    /// Accounts for dropping all descendants, which `below` summarizes. The observer must have been
    /// notified already.
    pub(crate) fn clear_below(&mut self, below: &Summary) {
        self.dots -= below.dots as i32;
        self.tombstones -= below.tombstones as i32;
        self.overwrites -= below.overwrites as i32;
        self.heirs -= below.heirs as i32;
    }

    pub(crate) fn changes_tombstone_count(&self) -> bool {
        self.tombstones != 0
    }

    /// Applies the changes to the summary of an enclosing B+tree node, except for its `live` count.
    pub(crate) fn add_to(&self, summary: &mut Summary) {
        summary.dots = summary.dots.wrapping_add_signed(self.dots);
        summary.tombstones = summary.tombstones.wrapping_add_signed(self.tombstones);
        summary.overwrites = summary.overwrites.wrapping_add_signed(self.overwrites);
        summary.heirs = summary.heirs.wrapping_add_signed(self.heirs);
        summary.has_runs |= self.has_runs;
        match self.scratch.new_dots[..] {
            [(origin, seq)] => summary.raise(origin, seq),
            ref all => summary.raise_all(all.iter().copied()),
        }
    }
}
