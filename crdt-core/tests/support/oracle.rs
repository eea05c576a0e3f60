//! An executable specification of the CRDT semantics.
//!
//! Which events are live depends only on the set of events seen, and on which events each of them
//! had seen when it was created. The implementation is quadratic, and uses no compact contexts,
//! tombstones or running totals.
//!
//! "Saw" is not transitive: it means that the event was in the author's context. Counters have two
//! exceptions. An increment implies the earlier increments of its run, and a removal also removes
//! the increments that were removed by the removals it saw.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use crdt_core::kernel::Dot;
use crdt_core::{Context, ReplicaId};

/// The path that an event applies to: keys and elements from the root down.
pub(crate) type Place = Vec<String>;

/// The intended effect of an operation, independent of the CRDT type.
#[derive(Clone, Debug)]
pub(crate) enum Intent {
    /// Overwrites everything seen at a path.
    Write(Place, u8),
    /// Writes only if the path is empty.
    Ensure(Place),
    /// Removes everything seen at and below a path. Generates no event if there is nothing.
    Remove(Place),
    /// Adds to the counter at a path.
    Count(Place, i64),
    /// Writes to a max or min register. The `Ordering` is how a winner compares to a loser.
    ///
    /// If no existing value beats the new one, it replaces them all. Otherwise it is stored as a
    /// child, and replaces the children that it beats.
    Push(Place, u8, Ordering),
    /// Writes the union of these bits and all bits seen at a path.
    Join(Place, u8),
}

impl Intent {
    /// Returns the path that the intent applies to.
    pub(crate) fn place_mut(&mut self) -> &mut Place {
        match self {
            Self::Write(place, _)
            | Self::Ensure(place)
            | Self::Remove(place)
            | Self::Count(place, _)
            | Self::Push(place, ..)
            | Self::Join(place, _) => place,
        }
    }
}

/// An event, with the indexes of the events it saw.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) dot: Dot,
    pub(crate) place: Place,
    pub(crate) what: What,
    saw: BTreeSet<usize>,
    /// The indexes of the increments that this event removes.
    cuts: BTreeSet<usize>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum What {
    Write {
        value: u8,
        stamp: u64,
    },
    /// A counter increment. `first` is the index of the first increment in the same run: a series
    /// of increments of one counter by one replica.
    Count {
        n: i64,
        first: usize,
    },
    Remove,
}

/// All events of a history, in creation order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Oracle {
    events: Vec<Event>,
}

impl Oracle {
    /// Records the events of one update by `author`, whose context is `context`. Returns the number
    /// of events.
    pub(crate) fn perform(
        &mut self,
        author: ReplicaId,
        context: &Context,
        clock: u64,
        intents: impl IntoIterator<Item = Intent>,
    ) -> u64 {
        let mut saw = self.seen(context);
        let mut made = 0;
        for intent in intents {
            for intent in self.basic(intent, &saw) {
                let dot = Dot::new(author, context.max(author) + made + 1);
                let Some(event) = self.event(intent, dot, &saw, clock) else {
                    continue;
                };
                saw.insert(self.events.len());
                self.events.push(event);
                made += 1;
            }
        }
        made
    }

    /// Expands `intent` into basic intents that generate at most one event each.
    fn basic(&self, intent: Intent, saw: &BTreeSet<usize>) -> Vec<Intent> {
        let live: Vec<&Event> = self
            .live_of(saw)
            .into_iter()
            .map(|at| &self.events[at])
            .collect();
        let written = |place: &Place| -> Vec<(Place, u8)> {
            let here = live.iter().filter(|event| event.place.starts_with(place));
            here.filter_map(|event| match event.what {
                What::Write { value, .. } => Some((event.place.clone(), value)),
                _ => None,
            })
            .collect()
        };
        match intent {
            Intent::Push(place, value, better) => {
                let all = written(&place);
                if !all.iter().any(|(_, other)| other.cmp(&value) == better) {
                    return vec![Intent::Write(place, value)];
                }
                let worse = all
                    .into_iter()
                    .filter(|(at, other)| at.len() > place.len() && value.cmp(other) == better);
                let worse: BTreeSet<Place> = worse.map(|(at, _)| at).collect();
                let mut beside = place;
                beside.push(value.to_string());
                let removals = worse.into_iter().map(Intent::Remove);
                removals.chain([Intent::Write(beside, value)]).collect()
            }
            Intent::Join(place, bits) => {
                let all = written(&place)
                    .into_iter()
                    .fold(bits, |all, (_, bits)| all | bits);
                vec![Intent::Write(place, all)]
            }
            basic => vec![basic],
        }
    }

    /// Returns the events that are live on a replica with `context`.
    pub(crate) fn live(&self, context: &Context) -> Vec<&Event> {
        let live = self.live_of(&self.seen(context));
        live.into_iter().map(|at| &self.events[at]).collect()
    }

    fn seen(&self, context: &Context) -> BTreeSet<usize> {
        let all = self.events.iter().enumerate();
        all.filter(|(_, event)| context.contains(event.dot))
            .map(|(at, _)| at)
            .collect()
    }

    fn event(&self, intent: Intent, dot: Dot, saw: &BTreeSet<usize>, clock: u64) -> Option<Event> {
        let live = self.live_of(saw);
        let here = |place: &Place| -> Vec<usize> {
            let under = |at: &&usize| self.events[**at].place.starts_with(place);
            live.iter().filter(under).copied().collect()
        };
        let mut cuts = BTreeSet::new();
        let (place, what) = match intent {
            Intent::Ensure(place) if !here(&place).is_empty() => return None,
            Intent::Remove(place) if here(&place).is_empty() => return None,
            Intent::Write(place, value) => {
                cuts = self.cuts(&place, saw);
                let stamp = self.stamp(&here(&place), clock);
                (place, What::Write { value, stamp })
            }
            Intent::Ensure(place) => (
                place,
                What::Write {
                    value: 0,
                    stamp: clock,
                },
            ),
            Intent::Remove(place) => {
                cuts = self.cuts(&place, saw);
                (place, What::Remove)
            }
            Intent::Push(..) | Intent::Join(..) => unreachable!("not a basic operation"),
            Intent::Count(place, n) => {
                let first = self.continued_run(&here(&place), &place, dot.replica);
                let first = first.unwrap_or(self.events.len());
                (place, What::Count { n, first })
            }
        };
        Some(Event {
            dot,
            place,
            what,
            saw: saw.clone(),
            cuts,
        })
    }

    /// Returns the timestamp for a write: `clock`, or one more than the latest replaced timestamp
    /// if that is greater.
    fn stamp(&self, replaced: &[usize], clock: u64) -> u64 {
        let stamps = replaced
            .iter()
            .filter_map(|at| match self.events[*at].what {
                What::Write { stamp, .. } => Some(stamp + 1),
                _ => None,
            });
        stamps.max().unwrap_or(0).max(clock)
    }

    /// Returns the index of the first increment in the series that a new increment by `author`
    /// continues, or `None` if all of that replica's earlier increments were removed.
    fn continued_run(&self, live: &[usize], place: &Place, author: ReplicaId) -> Option<usize> {
        live.iter().rev().find_map(|at| {
            let event = &self.events[*at];
            match event.what {
                What::Count { first, .. }
                    if event.place == *place && event.dot.replica == author =>
                {
                    Some(first)
                }
                _ => None,
            }
        })
    }

    /// Returns the increments that a removal at `place` discards, given the events it `saw`.
    fn cuts(&self, place: &Place, saw: &BTreeSet<usize>) -> BTreeSet<usize> {
        let by_others = saw.iter().flat_map(|at| &self.events[*at].cuts).copied();
        let mut cuts: BTreeSet<usize> = self.with_runs(saw).into_iter().chain(by_others).collect();
        cuts.retain(|at| {
            let event = &self.events[*at];
            matches!(event.what, What::Count { .. }) && event.place.starts_with(place)
        });
        cuts
    }

    /// Returns `seen` plus, for each increment in it, the earlier increments in the same series.
    fn with_runs(&self, seen: &BTreeSet<usize>) -> BTreeSet<usize> {
        let run = |at: usize| match self.events[at].what {
            What::Count { first, .. } => Some(first),
            _ => None,
        };
        let mut all = seen.clone();
        for &newest in seen {
            if let Some(first) = run(newest) {
                all.extend((first..newest).filter(|at| run(*at) == Some(first)));
            }
        }
        all
    }

    fn live_of(&self, seen: &BTreeSet<usize>) -> Vec<usize> {
        self.with_runs(seen)
            .into_iter()
            .filter(|at| !matches!(self.events[*at].what, What::Remove))
            .filter(|at| !seen.iter().any(|by| self.removes(*by, *at)))
            .collect()
    }

    fn removes(&self, by: usize, at: usize) -> bool {
        let (killer, event) = (&self.events[by], &self.events[at]);
        match (killer.what, event.what) {
            (What::Remove | What::Write { .. }, What::Count { .. }) => killer.cuts.contains(&at),
            (What::Remove, _) => event.place.starts_with(&killer.place) && killer.saw.contains(&at),
            (What::Write { .. }, What::Write { .. }) => {
                event.place.starts_with(&killer.place) && killer.saw.contains(&at)
            }
            _ => false,
        }
    }
}
