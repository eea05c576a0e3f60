//! The places of the newest events: what is passed on right after it came is found by them, and not by a walk over the
//! tree.

use alloc::sync::Arc;
use alloc::vec::Vec;

use smallvec::SmallVec;

use crate::encoding::name::Path;
use crate::{Context, Dot, ReplicaId};

/// Places that each of two lists keeps, at most. The older list goes when the newer one is full. For more a walk takes no longer.
const MAX_PLACES: usize = 2048;
/// Bytes of their names, at most.
const MAX_NAMES: usize = 256 * 1024;

/// Places in one part of a list: who lacks an event looks at all of its part.
const PART: usize = 32;

/// Ranges of events that are looked for, at most: a peer that lacks more has a long way to go.
const MAX_RANGES: usize = 64;

/// Gaps in the events of an origin beyond which no places are kept.
const MAX_GAPS: usize = 256;

/// Copies share what is there by then, and go on with lists of their own.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentPlaces {
    newer: List,
    older: List,
}

#[derive(Clone, Debug, Default)]
struct List {
    last: Option<Arc<Part>>,
    places: usize,
    names: usize,
}

/// Some events that came one after the other.
#[derive(Debug)]
struct Part {
    /// The events before these.
    since: Context,
    /// Each event, or a later one of its origin, with its place.
    places: SmallVec<[(Dot, Path); 1]>,
    before: Option<Arc<Part>>,
}

impl Drop for Part {
    /// One by one: a list may be longer than the stack is deep.
    fn drop(&mut self) {
        let mut before = self.before.take();
        while let Some(mut part) = before.and_then(Arc::into_inner) {
            before = part.before.take();
        }
    }
}

impl RecentPlaces {
    /// Notes where events come: each, or a later one of its origin that comes with it. `seen` makes the events before them of
    /// `context`, which may have these too.
    pub(super) fn note<'p>(
        &mut self,
        context: &Context,
        seen: impl FnOnce(Context) -> Context,
        places: impl Iterator<Item = (Dot, &'p Path)>,
    ) {
        if self.newer.places >= MAX_PLACES || self.newer.names >= MAX_NAMES {
            self.older = core::mem::take(&mut self.newer);
        }
        let List {
            last,
            places: count,
            names,
        } = &mut self.newer;
        let has_room = |part: &mut Part| part.places.len() < PART;
        if !last.as_mut().and_then(Arc::get_mut).is_some_and(has_room) {
            // During a sync a context may have many thousand gaps, and each part would keep a copy of them.
            if context.iter().any(|(_, seqs)| seqs.gaps() > MAX_GAPS) {
                return self.clear();
            }
            *last = Some(Arc::new(Part {
                since: seen(context.clone()),
                places: SmallVec::new(),
                before: last.take(),
            }));
        }
        let Some(part) = last.as_mut().and_then(Arc::get_mut) else {
            return;
        };
        for (dot, place) in places {
            match part.places.last_mut() {
                Some((last, at)) if at == place && last.replica == dot.replica => {
                    *last = dot.max(*last)
                }
                _ if *count > 2 * MAX_PLACES || *names > 2 * MAX_NAMES => return self.clear(),
                _ => {
                    *count += 1;
                    *names += place.iter().map(|name| name.len()).sum::<usize>();
                    part.places.push((dot, place.clone()));
                }
            }
        }
    }

    /// Forgets all, as events came whose places are not known, or too many at once.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// The places of all of some events, the newest first, some of them twice and with others among them. `None` if it does
    /// not know all. Each range of events has its origin, its first and its last number.
    pub(super) fn of(
        &self,
        events: impl Iterator<Item = (ReplicaId, u64, u64)>,
    ) -> Option<Vec<&(Dot, Path)>> {
        let events: SmallVec<[_; 4]> = events.take(MAX_RANGES + 1).collect();
        if events.len() > MAX_RANGES {
            return None;
        }
        let (events, mut places) = (&events[..], Vec::new());
        let is_lacking = |(dot, _): &&(Dot, Path)| {
            let mut events = events.iter();
            events.any(|(origin, first, _)| *first <= dot.seq && *origin == dot.replica)
        };
        for part in self.newer.parts().chain(self.older.parts()) {
            places.extend(part.places.iter().rev().filter(is_lacking));
            let is_later = |(origin, first, _): &(_, u64, _)| part.since.max(*origin) < *first;
            if events.iter().all(is_later) {
                return Some(places);
            }
        }
        None
    }
}

impl List {
    fn parts(&self) -> impl Iterator<Item = &Part> {
        core::iter::successors(self.last.as_deref(), |part| part.before.as_deref())
    }
}
