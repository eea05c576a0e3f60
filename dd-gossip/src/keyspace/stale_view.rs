//! The stale view: the state that readers see during a long write step.
//!
//! A replica is driven under its user's lock, and most steps take some tenths of a millisecond. Those of unbounded size
//! put what was there before where readers find it without that lock, and take it back at their end: a reconciliation
//! that is committed, a large value that is deleted, a large message that is made or taken in, a look for what ranges
//! differ in.

use std::sync::{Arc, Mutex, PoisonError};

use crdt_core::kernel::{DotStore, Node, NodeRef};
use crdt_core::{Context, Name, Shape};

use crate::keyspace::values::{Moment, Values};

/// A step that does something to more events than this is a long one.
pub(crate) const LONG: usize = 1024;

/// A message of more bytes may take some tenths of a millisecond to take in: so many have a hundred small writes.
const MEDIUM: usize = 4 * 1024;
/// A message of more bytes may take several milliseconds.
pub(crate) const LARGE: usize = 256 * 1024;
/// Steps for medium messages that are shown after a reader has asked for a view.
const WANTED: u32 = 4096;

/// Where the replica that it was asked of, and whoever is reset in the place of that, puts a view before a long
/// step. Clones are the same place.
#[derive(Clone, Debug, Default)]
pub struct StaleViews(Arc<Mutex<Place>>);

#[derive(Debug, Default)]
struct Place {
    view: Option<View>,
    /// How many long steps are under way, one within the other: what is shown is from before the first.
    steps: usize,
    /// Views that somebody still read when their steps were over.
    over: Vec<View>,
    /// How many more steps for medium messages are shown.
    wanted: u32,
    #[cfg(test)]
    shown: usize,
}

/// Everything as it was before a long step, and as it still is for whoever reads during that.
#[derive(Clone, Debug)]
pub struct View {
    root: Arc<Node>,
    context: Context,
    /// When it was taken.
    moment: Moment,
}

/// Views that are kept for those who read them, at most. Of more, whoever reads one last frees what nobody else holds.
const MAX_OVER: usize = 16;

impl StaleViews {
    /// The view to read from; `None` while there is no long step.
    pub fn view(&self) -> Option<View> {
        let mut place = self.place();
        place.wanted = WANTED;
        place.view.clone()
    }

    /// Returns true if readers are to have a view while a message of so many bytes is taken in. Each block that it changes is
    /// copied then, which takes as long as the change. So for a medium one they have it only if a reader has found the replica
    /// locked lately. Otherwise readers wait for this one message.
    pub(crate) fn is_wanted(&self, bytes: usize) -> bool {
        if bytes <= MEDIUM || bytes > LARGE {
            return bytes > LARGE;
        }
        let wanted = &mut self.place().wanted;
        std::mem::replace(wanted, wanted.saturating_sub(1)) > 0
    }

    /// A long step begins. It lasts as long as what this returns.
    pub(crate) fn show(&self, store: &DotStore, moment: Moment) -> Shown {
        let mut place = self.place();
        place.steps += 1;
        if place.steps == 1 {
            place.view = Some(View::of(store, moment));
        }
        #[cfg(test)]
        {
            place.shown += 1;
        }
        Shown(self.clone())
    }

    #[cfg(test)]
    pub(crate) fn shown(&self) -> usize {
        self.place().shown
    }

    /// Frees the views whose readers are done. For whoever drives the replica, without its lock: to give the memory of
    /// what was deleted back takes as long as that was large, and no reader is to do it.
    pub fn sweep(&self) {
        let mut place = self.place();
        if place.over.is_empty() {
            return;
        }
        let over = std::mem::take(&mut place.over).into_iter();
        let (done, read) = over.partition(|view| Arc::strong_count(&view.root) == 1);
        place.over = read;
        drop(place);
        drop::<Vec<View>>(done);
    }

    fn place(&self) -> std::sync::MutexGuard<'_, Place> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Takes the view back at its end.
#[derive(Debug)]
pub(crate) struct Shown(StaleViews);

impl Drop for Shown {
    fn drop(&mut self) {
        let mut place = self.0.place();
        place.steps -= 1;
        let view = if place.steps == 0 {
            place.view.take()
        } else {
            None
        };
        // Nobody gets another one of it while the place is locked.
        let is_read = |view: &View| Arc::strong_count(&view.root) > 1;
        let view = match view {
            Some(view) if is_read(&view) && place.over.len() < MAX_OVER => {
                place.over.push(view);
                None
            }
            view => view,
        };
        // Values without another reference are freed here, outside of the lock.
        drop(place);
        drop(view);
    }
}

impl View {
    pub(crate) fn of(store: &DotStore, moment: Moment) -> Self {
        let root = Arc::new(store.root().clone());
        Self {
            root,
            context: store.context().clone(),
            moment,
        }
    }

    /// Returns the causal context at the time the view was taken.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// As [`Replica::value`](crate::Replica::value), without what is [over](crate::Replica::is_over) by a wall clock.
    pub fn value(&self, key: &[u8], shape: &Shape, wall: u64) -> Option<NodeRef<'_>> {
        self.values(wall).value(key, shape)
    }

    /// All values, by a wall clock in milliseconds since 1970.
    pub fn values(&self, wall: u64) -> Values<'_> {
        let moment = Moment {
            wall: match self.moment.wall {
                0 => 0,
                // Zero is for a store without deadlines.
                _ => self.moment.clock.to_members(wall).max(1),
            },
            ..self.moment
        };
        Values::new(Some(Node::as_ref(&self.root)), moment)
    }

    /// As [`Replica::keys`](crate::Replica::keys).
    pub fn keys(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Vec<Name> {
        let values = Values::new(Some(Node::as_ref(&self.root)), self.moment);
        values.page(prefix, after, limit)
    }
}

/// Whether there are many events at and under a place, so that something done to all of them takes long.
pub(crate) fn is_large(place: Option<NodeRef<'_>>) -> bool {
    place.is_some_and(|place| !place.is_small() && place.count_up_to(LONG) == LONG)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_reads_a_view_last_does_not_free_it() {
        let (stale_views, store) = (StaleViews::default(), DotStore::new());
        let shown = stale_views.show(&store, Moment::default());
        let read = [stale_views.view().unwrap(), stale_views.view().unwrap()];
        drop(shown);
        assert!(stale_views.view().is_none());
        for view in read {
            stale_views.sweep();
            assert_eq!(stale_views.place().over.len(), 1, "somebody reads it");
            assert!(Arc::strong_count(&view.root) > 1);
        }
        stale_views.sweep();
        assert_eq!(stale_views.place().over.len(), 0);
        // One that nobody read is not kept.
        drop(stale_views.show(&store, Moment::default()));
        assert_eq!(stale_views.place().over.len(), 0);
    }

    #[test]
    fn medium_messages_are_shown_for_a_while_after_a_reader_asked() {
        let stale_views = StaleViews::default();
        let wanted = || [MEDIUM, LARGE, LARGE + 1].map(|bytes| stale_views.is_wanted(bytes));
        assert_eq!(wanted(), [false, false, true]);
        assert!(stale_views.view().is_none());
        (0..WANTED).for_each(|_| assert_eq!(wanted(), [false, true, true]));
        assert_eq!(wanted(), [false, false, true]);
    }

    #[test]
    fn at_most_16_views_are_kept_for_their_readers() {
        let (stale_views, store) = (StaleViews::default(), DotStore::new());
        let mut read = Vec::new();
        for n in 1..=MAX_OVER + 1 {
            let shown = stale_views.show(&store, Moment::default());
            read.extend(stale_views.view());
            drop(shown);
            assert_eq!(stale_views.place().over.len(), n.min(MAX_OVER));
        }
    }
}
