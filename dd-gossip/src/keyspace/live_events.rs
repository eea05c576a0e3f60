//! An index of the sequence numbers of all live events, grouped by origin.
//!
//! Two replicas compare these during a reconciliation. The index is built from a snapshot when the
//! reconciliation starts, so writes do not have to maintain it.

use std::collections::BTreeMap;

use crdt_core::kernel::{DotStore, ValueRef};
use crdt_core::{Context, CowMap, Dot, Group, Path, ReplicaId};

use crate::keyspace::event_sums::{EventSums, Sums};

/// Number of events between two stored prefix sums.
const PREFIX_SUM_STRIDE: usize = 64;

/// The live events of a store. Cloning this is as expensive as building it.
#[derive(Clone, Debug, Default)]
pub(crate) struct LiveEvents {
    origins: BTreeMap<ReplicaId, LiveSeqs>,
    /// The counter entries whose earliest increments were reset. Each entry holds one replica's
    /// increments. Maps the entry's dot and its last reset increment to the counter's path.
    cuts: CowMap<(Dot, u64), Path, EventSums>,
}

/// The sorted sequence numbers of one origin's live events.
#[derive(Clone, Debug, Default)]
pub(crate) struct LiveSeqs {
    all: Vec<u64>,
    /// Prefix sums: entry `i` covers the first `i * PREFIX_SUM_STRIDE` events.
    sums: Vec<Sums>,
}

impl LiveEvents {
    pub(crate) fn of(store: &DotStore) -> Self {
        let mut live = LiveEventsBuilder::default();
        store.each_live(&mut |to, entry| {
            let cut = match entry.value {
                ValueRef::Run(run) => run.cut_seq,
                ValueRef::Unit | ValueRef::Bytes(_) => 0,
            };
            live.push(entry.dot, cut, || to.names().into());
        });
        live.finish()
    }

    /// Iterates over `origin` and all greater origins, with their live events.
    pub(crate) fn from(&self, origin: ReplicaId) -> impl Iterator<Item = (ReplicaId, &LiveSeqs)> {
        let origins = self.origins.range(origin..);
        origins.map(|(origin, numbers)| (*origin, numbers))
    }

    pub(crate) fn contains(&self, dot: Dot) -> bool {
        let numbers = self.origins.get(&dot.replica);
        numbers.is_some_and(|numbers| numbers.contains(dot.seq))
    }

    /// Returns whether all of `events` are live.
    pub(crate) fn has_all(&self, events: &Context) -> bool {
        events.iter().all(|(origin, seqs)| {
            let numbers = self.origins.get(&origin);
            let has = |(first, last): (u64, u64)| {
                numbers.is_some_and(|numbers| numbers.count(first, last) == last - first + 1)
            };
            seqs.ranges().all(has)
        })
    }

    /// Returns the per-replica counter entries that were partly reset, as a map from the entry's
    /// dot and its last reset increment to the counter's path.
    pub(crate) fn cuts(&self) -> &CowMap<(Dot, u64), Path, EventSums> {
        &self.cuts
    }
}

/// A builder for [`LiveEvents`], optimized for consecutive events from the same origin.
#[derive(Default)]
struct LiveEventsBuilder {
    origins: BTreeMap<ReplicaId, Vec<u64>>,
    last: Option<(ReplicaId, Vec<u64>)>,
    cuts: CowMap<(Dot, u64), Path, EventSums>,
}

impl LiveEventsBuilder {
    fn push(&mut self, dot: Dot, cut: u64, path: impl FnOnce() -> Path) {
        match &mut self.last {
            Some((origin, numbers)) if *origin == dot.replica => numbers.push(dot.seq),
            _ => {
                self.flush();
                let mut numbers = self.origins.remove(&dot.replica).unwrap_or_default();
                numbers.push(dot.seq);
                self.last = Some((dot.replica, numbers));
            }
        }
        if cut > 0 {
            self.cuts.insert((dot, cut), path());
        }
    }

    fn flush(&mut self) {
        self.origins.extend(self.last.take());
    }

    fn finish(mut self) -> LiveEvents {
        self.flush();
        let origins = self.origins.into_iter();
        LiveEvents {
            origins: origins.map(|(id, all)| (id, LiveSeqs::of(all))).collect(),
            cuts: self.cuts,
        }
    }
}

impl LiveSeqs {
    fn of(mut all: Vec<u64>) -> Self {
        all.sort_unstable();
        let mut sums = vec![Sums::default()];
        for step in all.chunks_exact(PREFIX_SUM_STRIDE) {
            let before = sums.last().copied().unwrap_or_default();
            sums.push(before.plus(sum_of(step)));
        }
        Self { all, sums }
    }

    pub(crate) fn contains(&self, seq: u64) -> bool {
        self.all.binary_search(&seq).is_ok()
    }

    /// Counts the sequence numbers in `first..=last`.
    fn count(&self, first: u64, last: u64) -> u64 {
        let before = |end: u64| self.all.partition_point(|other| *other < end);
        (before(last.saturating_add(1)) - before(first)) as u64
    }

    /// Iterates over the sequence numbers from `seq` upwards.
    pub(crate) fn from(&self, seq: u64) -> impl Iterator<Item = u64> {
        let first = self.all.partition_point(|other| *other < seq);
        self.all[first..].iter().copied()
    }

    /// Returns the first sequence number in `from..to` that satisfies `predicate`.
    pub(crate) fn find(
        &self,
        (from, to): (u64, u64),
        predicate: impl Fn(u64) -> bool,
    ) -> Option<u64> {
        let mut here = self.from(from).take_while(|seq| *seq < to);
        here.find(|seq| predicate(*seq))
    }

    /// Returns the count and sums of the sequence numbers below `seq`.
    pub(crate) fn sum_below(&self, seq: u64) -> EventSums {
        let end = self.all.partition_point(|other| *other < seq);
        let step = end / PREFIX_SUM_STRIDE;
        let before = self.sums.get(step).copied().unwrap_or_default();
        EventSums {
            count: end as u64,
            sums: before.plus(sum_of(&self.all[step * PREFIX_SUM_STRIDE..end])),
        }
    }

    pub(crate) fn nth(&self, n: u64) -> Option<u64> {
        self.all.get(usize::try_from(n).ok()?).copied()
    }
}

fn sum_of(numbers: &[u64]) -> Sums {
    let sums = numbers.iter().map(|seq| EventSums::of_event(*seq).sums);
    sums.fold(Sums::default(), Sums::plus)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Live events for tests, each with its cut: the last counter increment that was reset.
    pub(crate) type Events = BTreeMap<Dot, u64>;

    pub(crate) fn live(events: &Events) -> LiveEvents {
        let mut live = LiveEventsBuilder::default();
        let events = events.iter();
        events.for_each(|(dot, cut)| live.push(*dot, *cut, || [].as_slice().into()));
        live.finish()
    }

    #[test]
    fn prefix_sums_and_lookups_match_a_linear_scan() {
        for len in [
            0,
            1,
            PREFIX_SUM_STRIDE - 1,
            PREFIX_SUM_STRIDE,
            PREFIX_SUM_STRIDE + 1,
            5 * PREFIX_SUM_STRIDE,
            5 * PREFIX_SUM_STRIDE + 7,
        ] {
            let all: Vec<u64> = (1..=len as u64).map(|n| 3 * n).collect();
            let numbers = LiveSeqs::of(all.iter().rev().copied().collect());
            for seq in 0..3 * len as u64 + 3 {
                let below = all.partition_point(|other| *other < seq);
                let sum = numbers.sum_below(seq);
                assert_eq!((sum.count, sum.sums), (below as u64, sum_of(&all[..below])));
                assert!(numbers.from(seq).eq(all[below..].iter().copied()));
                assert_eq!(numbers.contains(seq), all.contains(&seq));
            }
            assert_eq!(numbers.nth(len as u64), None);
            assert!((0..len as u64).all(|n| numbers.nth(n) == Some(3 * n + 3)));
        }
    }
}
