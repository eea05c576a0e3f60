//! The order in which a server's latest events arrived, from which it guesses a client's context.
//!
//! A request lists the entries that the last server did not know, and says how many events that
//! server had. Servers get events in nearly the same order, so another one finds that context by
//! taking back its own latest events. The request's hash tells whether a guess is right. If none is,
//! both sides exchange their whole contexts.

use alloc::collections::VecDeque;
use alloc::sync::Arc;

use crate::{Context, ReplicaId, Seqs};

/// Number of guesses. All but the first go further back, in case the order was different.
const GUESSES: usize = 4;
/// Maximum number of ranges. Taking one back can take time for each replica id.
const MAX_RANGES: usize = 1024;

/// Ranges of events as `(origin, first, last)`, oldest first. Cloning takes O(1).
#[derive(Clone, Default)]
pub(crate) struct Arrivals(Option<Arc<VecDeque<(ReplicaId, u64, u64)>>>);

impl Arrivals {
    /// Records that `events` are about to be added to `ours`.
    pub(crate) fn record(&mut self, events: &Context, ours: &Context) {
        let ranges = Arc::make_mut(self.0.get_or_insert_default());
        for (origin, first, last) in events.without(ours) {
            match ranges.back_mut() {
                Some((id, _, end)) if *id == origin && *end + 1 == first => *end = last,
                _ => ranges.push_back((origin, first, last)),
            }
        }
        // For a client that has missed more, the whole context is no larger than the changes.
        ranges.drain(..ranges.len().saturating_sub(ours.origins().min(MAX_RANGES)));
    }

    /// Returns the arrivals of the events that are in `context`.
    pub(crate) fn within(&self, context: &Context) -> Self {
        let kept = self.ranges().filter_map(|&(origin, first, last)| {
            let last = last.min(context.max(origin));
            (first <= last).then_some((origin, first, last))
        });
        Self(Some(Arc::new(kept.collect())))
    }

    /// Guesses what `ours` was when it had `len` events.
    pub(crate) fn earlier(&self, ours: &Context, len: u64) -> impl Iterator<Item = Context> {
        let (mut context, mut excess) = (ours.clone(), ours.len().saturating_sub(len));
        let take_back = move |&(origin, first, last): &(ReplicaId, u64, u64)| {
            let kept = match excess {
                0 => first - 1,
                _ => last.saturating_sub(excess).max(first - 1),
            };
            excess = excess.saturating_sub(last - kept);
            context.set(origin, Seqs::up_to(kept));
            (excess == 0).then(|| context.clone())
        };
        self.ranges().rev().filter_map(take_back).take(GUESSES)
    }

    fn ranges(&self) -> impl DoubleEndedIterator<Item = &(ReplicaId, u64, u64)> {
        self.0.iter().flat_map(|ranges| ranges.iter())
    }
}
