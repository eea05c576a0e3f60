//! Event ranges and their fingerprints. Two replicas use them to find the differences between their
//! live events, at a cost that depends on the size of the difference.
//!
//! This is range-based set reconciliation (Meyer, *Range-Based Set Reconciliation*, 2022), ordered
//! by event instead of by key. For a dot that both replicas have seen, they only need to compare
//! whether it is live, and the index already provides sums over ranges of sequence numbers.

mod codec;

use std::ops::Bound;

use crdt_core::{Context, Dot, Group, Measure, ReplicaId, Seqs};

use crate::keyspace::event_sums::{EventSums, Sums};
use crate::keyspace::live_events::{LiveEvents, Numbers};
use crate::rng::{mix, unmix};

pub(crate) use codec::{decode, encode};

/// Maximum number of ranges in one request.
pub(crate) const MAX_COMPARED: usize = 4096;

/// Maximum number of origins to test for being the source of a single differing event in a range.
const MAX_TRIED: usize = 64;

/// Maximum number of live events per request to search for a pair of differing events.
pub(crate) const MAX_PAIRED: u64 = 1 << 18;

/// Threshold for summing events individually instead of by range: we do so if the seen sequence
/// numbers have more than one gap per `MANY_GAPS` live events.
const MANY_GAPS: u64 = 16;

/// The half-open range of events `first..end`, ordered by origin and then by sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Range {
    first: Dot,
    end: Dot,
}

/// The fingerprint of a range: a sum over the hashes of its live events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Print(Sums);

/// The result of comparing a peer's range fingerprint with our live events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The peer has the same live events.
    Same,
    /// The peer has the same live events except for these one or two, given in ascending order.
    Without(Dot, Option<Dot>),
    /// The peer has the same live events, plus one that is dead locally.
    OneMore,
    Differs,
}

impl Range {
    /// The range that covers all possible events.
    pub(crate) const ALL: Self = Self {
        first: Dot::new(ReplicaId::new(0, 0), 0),
        end: Dot::new(ReplicaId::new(u64::MAX, u64::MAX), u64::MAX),
    };

    pub(crate) const fn first(&self) -> Dot {
        self.first
    }

    pub(crate) fn contains(&self, dot: Dot) -> bool {
        self.first <= dot && dot < self.end
    }

    /// Returns the half-open range of sequence numbers that this range covers for `origin`.
    fn of(&self, origin: ReplicaId) -> (u64, u64) {
        let from = if origin == self.first.replica {
            self.first.seq
        } else {
            0
        };
        let to = if origin == self.end.replica {
            self.end.seq
        } else {
            u64::MAX
        };
        (from, to)
    }

    /// Iterates over the origins in this range that have live events, yielding each origin's live
    /// sequence numbers and its bounds within the range.
    fn live<'a>(
        &self,
        index: &'a LiveEvents,
    ) -> impl Iterator<Item = (ReplicaId, &'a Numbers, (u64, u64))> {
        let range = *self;
        let origins = index.from(self.first.replica);
        let origins = origins.take_while(move |(origin, _)| *origin <= range.end.replica);
        origins.map(move |(origin, places)| (origin, places, range.of(origin)))
    }

    /// Computes the fingerprint of the live events in this range that `seen` contains.
    ///
    /// Two fingerprints are equal exactly if the live events and their cuts are equal, apart from a
    /// collision probability of 2^-64.
    pub(crate) fn print(&self, index: &LiveEvents, seen: &Context) -> Print {
        let mut print = Print::default();
        for (origin, places, numbers) in self.live(index) {
            let seqs = seen.get(origin);
            let gaps = seqs.map_or(0, Seqs::gaps) as u64;
            let census = if gaps * MANY_GAPS > of_numbers(places, numbers).count {
                one_by_one(index, (origin, places), seqs, numbers)
            } else {
                by_sums(index, (origin, places), seqs, numbers)
            };
            print.0 = print.0.plus(Key::of(origin).times(census.sums));
        }
        print
    }

    /// Compares the peer's fingerprint `print` of this range with ours. `seen` is the peer's
    /// context and `here` is the local one.
    ///
    /// A verdict that names one differing event is wrong with probability 2^-96 per candidate. The
    /// candidates are the locally live events and, for unsealed origins, the dead ones. A verdict
    /// that names two events has the same error probability per pair of live events.
    ///
    /// Only origins with live events are considered. The search for pairs examines at most `looks`
    /// live events, and subtracts the number that it examined from `looks`.
    pub(crate) fn judge(
        &self,
        index: &LiveEvents,
        here: &Context,
        seen: &Context,
        print: Print,
        looks: &mut u64,
    ) -> Verdict {
        let own = self.print(index, seen);
        if own == print {
            return Verdict::Same;
        }
        let differs = own.0.minus(print.0);
        for (origin, places, numbers) in self.live(index).take(MAX_TRIED) {
            let undone = Key::of(origin).inverse();
            let known = |more: Sums| {
                let sums = undone.times(more);
                let dot = Dot::new(origin, unmix(sums.hashes));
                let is_one = sums == Sums::of(sums.hashes);
                (is_one && self.contains(dot) && here.contains(dot)).then_some(dot)
            };
            let is_live = |dot: &Dot| index.contains(*dot);
            if let Some(dot) = known(differs).filter(is_live) {
                return Verdict::Without(dot, None);
            }
            // Skip sealed origins: all their sequence numbers count as seen, so there would be too
            // many candidates.
            let one_more = known(print.0.minus(own.0)).filter(|_| !here.is_sealed(origin));
            if one_more.is_some_and(|dot| !is_live(&dot)) {
                return Verdict::OneMore;
            }
            let count = of_numbers(places, numbers).count;
            if let Some(left) = looks.checked_sub(count) {
                *looks = left;
                if let Some((one, two)) = two_of(undone.times(differs), places, numbers) {
                    return Verdict::Without(Dot::new(origin, one), Some(Dot::new(origin, two)));
                }
            }
        }
        Verdict::Differs
    }

    /// Returns the parts of this range before and after `dot`, which must lie within it.
    fn around(&self, dot: Dot) -> [Self; 2] {
        let behind = Dot::new(dot.replica, dot.seq + 1);
        [
            Self { end: dot, ..*self },
            Self {
                first: behind,
                ..*self
            },
        ]
    }

    /// Like [`keep`](Self::keep), but skips the events in `gone`, which must be in ascending order.
    pub(crate) fn keep_without(
        &self,
        gone: impl IntoIterator<Item = Dot>,
        index: &LiveEvents,
        seen: &Context,
        kept: &mut Context,
    ) {
        let mut rest = *self;
        for dot in gone {
            let [before, behind] = rest.around(dot);
            before.keep(index, seen, kept);
            rest = behind;
        }
        rest.keep(index, seen, kept);
    }

    /// Estimates the cost of listing the live events in this range, as the number of runs of
    /// consecutive sequence numbers. Only origins that appear in `seen` count.
    pub(crate) fn weight(&self, index: &LiveEvents, seen: &Context) -> u64 {
        let runs = |(origin, places, numbers): (_, &Numbers, _)| {
            seen.get(origin)?;
            let count = of_numbers(places, numbers).count;
            let before = places.sum_below(numbers.0).count;
            let first = places.nth(before)?;
            let last = places.nth((before + count).checked_sub(1)?)?;
            // If most events are live, use the dead ones as the bound: each ends at most one run.
            (count > 0).then(|| count.min(last - first + 2 - count))
        };
        self.live(index).filter_map(runs).sum()
    }

    /// Splits this range into at most `parts` subranges with roughly equal numbers of live dots.
    pub(crate) fn split(&self, index: &LiveEvents, parts: u64) -> Vec<Self> {
        let count: u64 = self
            .live(index)
            .map(|(_, places, numbers)| of_numbers(places, numbers).count)
            .sum();
        let step = count.div_ceil(parts.max(1)).max(1);
        let (mut out, mut first) = (Vec::new(), self.first);
        let (mut before, mut next) = (0, step);
        for (origin, places, numbers) in self.live(index) {
            let here = of_numbers(places, numbers).count;
            let skipped = places.sum_below(numbers.0).count;
            while next < count && next < before + here {
                let nth = skipped + (next - before);
                let Some(seq) = places.nth(nth) else {
                    break;
                };
                let end = Dot::new(origin, seq);
                out.push(Self { first, end });
                first = end;
                next += step;
            }
            before += here;
        }
        out.push(Self { first, ..*self });
        out
    }

    /// Returns the first live dot in this range, at or after `from`, that `seen` contains.
    pub(crate) fn next_live(&self, index: &LiveEvents, seen: &Context, from: Dot) -> Option<Dot> {
        let rest = Self {
            first: from.max(self.first),
            ..*self
        };
        rest.live(index).find_map(|(origin, places, numbers)| {
            clipped(seen.get(origin), numbers).find_map(|(from, to)| {
                let seq = places.from(from).next()?;
                (seq < to).then(|| Dot::new(origin, seq))
            })
        })
    }

    /// Adds to `kept` the events of `seen` in this range, for all origins that have live events.
    pub(crate) fn keep(&self, index: &LiveEvents, seen: &Context, kept: &mut Context) {
        for (origin, _, numbers) in self.live(index) {
            for (from, to) in clipped(seen.get(origin), numbers) {
                kept.insert_range(origin, from, to - 1);
            }
        }
    }
}

/// A per-origin multiplier for the sums in a fingerprint. It is odd, so that the multiplication can
/// be inverted.
struct Key(u64);

impl Key {
    fn of(origin: ReplicaId) -> Self {
        let id = u128::from_be_bytes(origin.to_bytes());
        Self(mix(mix((id >> 64) as u64) ^ id as u64) | 1)
    }

    /// Computes the multiplicative inverse modulo 2^64 by Newton's method. The initial guess has
    /// three correct low bits, and each step doubles that number.
    fn inverse(&self) -> Self {
        let odd = self.0;
        let better =
            |inverse: u64| inverse.wrapping_mul(2u64.wrapping_sub(odd.wrapping_mul(inverse)));
        Self((0..5).fold(odd, |inverse, _| better(inverse)))
    }

    fn times(&self, sums: Sums) -> Sums {
        Sums {
            hashes: sums.hashes.wrapping_mul(self.0),
            squares: sums.squares.wrapping_mul(self.0 as u32),
        }
    }
}

/// Sums the live events of `origin` that are in both `numbers` and `seqs`, including their cuts.
/// Takes O(log n) per range of `seqs`.
fn by_sums(
    index: &LiveEvents,
    (origin, places): (ReplicaId, &Numbers),
    seqs: Option<&Seqs>,
    numbers: (u64, u64),
) -> EventSums {
    let at = |seq| (Dot::new(origin, seq), 0);
    let (mut census, cuts) = (EventSums::default(), index.cuts());
    for (from, to) in clipped(seqs, numbers) {
        let cut = cuts.sum_below(&at(to)).minus(cuts.sum_below(&at(from)));
        census = census.plus(of_numbers(places, (from, to)));
        census.sums = census.sums.plus(cut.sums);
    }
    census
}

/// Computes the same result as [`by_sums`], with one cheap step per event and per range.
fn one_by_one(
    index: &LiveEvents,
    (origin, places): (ReplicaId, &Numbers),
    seqs: Option<&Seqs>,
    (first, end): (u64, u64),
) -> EventSums {
    let mut ranges = clipped(seqs, (first, end)).peekable();
    let mut census = EventSums::default();
    for seq in places.from(first).take_while(|seq| *seq < end) {
        while ranges.next_if(|(_, to)| *to <= seq).is_some() {}
        if ranges.peek().is_some_and(|(from, _)| *from <= seq) {
            census = census.plus(EventSums::of_event(seq));
        }
    }
    let from = (Dot::new(origin, first), 0);
    let cuts = index.cuts().iter_from(Bound::Included(&from));
    let here = cuts.take_while(|((dot, _), _)| dot.replica == origin && dot.seq < end);
    let seen = here.filter(|((dot, _), _)| seqs.is_some_and(|seqs| seqs.contains(dot.seq)));
    let sums = seen.map(|(cut, _)| <EventSums as Measure<(Dot, u64), ()>>::of(cut, &()).sums);
    census.sums = sums.fold(census.sums, Sums::plus);
    census
}

/// Finds two live events that add up to `sums` and returns their sequence numbers in ascending
/// order. One pass is enough, because each candidate determines its partner.
fn two_of(sums: Sums, places: &Numbers, (from, to): (u64, u64)) -> Option<(u64, u64)> {
    let other = |one: u64| unmix(sums.hashes.wrapping_sub(mix(one)));
    let are_two = |one: u64, two: u64| {
        let both = Sums::of(mix(one)).plus(Sums::of(mix(two)));
        both == sums && places.contains(two)
    };
    let one = places.find((from, to), |one| {
        let two = other(one);
        one < two && two < to && are_two(one, two)
    })?;
    Some((one, other(one)))
}

fn of_numbers(places: &Numbers, (from, to): (u64, u64)) -> EventSums {
    if from >= to {
        return EventSums::default();
    }
    places.sum_below(to).minus(places.sum_below(from))
}

/// Returns the ranges of `seqs` clipped to `from..to`, as half-open ranges.
fn clipped(seqs: Option<&Seqs>, (from, to): (u64, u64)) -> impl Iterator<Item = (u64, u64)> {
    let ranges = seqs
        .into_iter()
        .flat_map(move |seqs| seqs.ranges_from(from));
    let here = ranges.take_while(move |(first, _)| *first < to);
    let parts = here.map(move |(first, last)| (first.max(from), (last + 1).min(to)));
    parts.filter(|(from, to)| from < to)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::live_events::tests::{Events, live as gathered};
    use crate::rng::Rng;
    use crdt_core::codec::{Reader, Writer};

    /// Makes about `share` percent of the first 200 events of three origins live.
    fn some(rng: &mut Rng, share: usize) -> Events {
        let mut events = Events::new();
        for origin in 1..=3 {
            for seq in 1..=200 {
                if rng.below(100) < share {
                    let dot = Dot::new(ReplicaId::new(origin, 7), seq);
                    events.insert(dot, 0);
                }
            }
        }
        events
    }

    fn seen(rng: &mut Rng) -> Context {
        let mut seen = Context::new();
        for origin in 1..=3 {
            seen.insert_range(ReplicaId::new(origin, 7), 1, 50 + rng.below(100) as u64);
            seen.insert_range(ReplicaId::new(origin, 7), 160, 161 + rng.below(40) as u64);
        }
        seen
    }

    fn live(range: Range, index: &LiveEvents, seen: &Context) -> Vec<Dot> {
        let mut at = range.first();
        let next = || {
            let dot = range.next_live(index, seen, at)?;
            at = Dot::new(dot.replica, dot.seq + 1);
            Some(dot)
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn parts_cover_a_range_and_equal_prints_mean_the_same() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let share = [3, 50, 97][rng.below(3)];
            let (events, seen) = (some(&mut rng, share), seen(&mut rng));
            let mut other = events.clone();
            let gone = Dot::new(
                ReplicaId::new(1 + rng.below(3) as u64, 7),
                1 + rng.below(200) as u64,
            );
            other.remove(&gone);
            let [index, other] = [events, other].map(|events| gathered(&events));
            let parts = Range::ALL.split(&index, 16);
            assert!(parts.len() <= 16, "{}", parts.len());
            assert_eq!(
                (parts[0].first, parts[parts.len() - 1].end),
                (Range::ALL.first, Range::ALL.end)
            );
            assert!(
                parts
                    .windows(2)
                    .all(|two| two[0].end == two[1].first && two[0].first < two[0].end)
            );
            let all: Vec<Dot> = parts
                .iter()
                .flat_map(|part| live(*part, &index, &seen))
                .collect();
            assert_eq!(all, live(Range::ALL, &index, &seen));
            assert!(all.iter().all(|dot| seen.contains(*dot)));
            for part in parts {
                let same = live(part, &index, &seen) == live(part, &other, &seen);
                let prints = (part.print(&index, &seen), part.print(&other, &seen));
                assert_eq!(same, prints.0 == prints.1, "seed {seed}");
                let mut kept = Context::new();
                part.keep(&index, &seen, &mut kept);
                assert!(kept.is_subset(&seen));
                assert!(
                    live(part, &index, &seen)
                        .iter()
                        .all(|dot| kept.contains(*dot))
                );
            }
        }
    }

    fn has_live(index: &LiveEvents, replica: ReplicaId) -> bool {
        let mut origins = index.from(replica);
        origins.next().is_some_and(|(origin, _)| origin == replica)
    }

    #[test]
    fn a_range_that_differs_in_an_event_or_two_says_which_and_one_that_differs_in_more_does_not() {
        let (mut one, mut two, mut more) = (0, 0, 0);
        for seed in 0..2_000 {
            let mut rng = Rng::new(seed);
            let share = [3, 50, 97][rng.below(3)];
            let (events, here, seen) = (some(&mut rng, share), seen(&mut rng), seen(&mut rng));
            let index = gathered(&events);
            let range = if rng.below(2) == 0 {
                Range::ALL
            } else {
                let parts = Range::ALL.split(&index, 1 + rng.below(20) as u64);
                parts[rng.below(parts.len())]
            };
            let mut other = events.clone();
            let both = here.difference(&here.difference(&seen));
            let mut differ = std::collections::BTreeSet::new();
            for _ in 0..rng.below(5) {
                let dot = Dot::new(
                    ReplicaId::new(1 + rng.below(3) as u64, 7),
                    1 + rng.below(200) as u64,
                );
                let is_changed = both.contains(dot) && range.contains(dot) && differ.insert(dot);
                if is_changed && other.remove(&dot).is_none() {
                    other.insert(dot, 0);
                }
            }
            // The peer's fingerprint omits events that only we have seen, and ours omits events
            // that we have not seen.
            let print = range.print(&gathered(&other), &both);
            let mut mine = events.clone();
            for dot in live(Range::ALL, &index, &seen) {
                if !here.contains(dot) {
                    mine.remove(&dot);
                }
            }
            let mine = gathered(&mine);
            let differ: Vec<Dot> = differ.into_iter().collect();
            let is_live = |dot: &Dot| index.contains(*dot);
            let expected = match *differ {
                [] => Verdict::Same,
                [dot] if is_live(&dot) => Verdict::Without(dot, None),
                // Origins without live events are not searched.
                [dot] if has_live(&mine, dot.replica) => Verdict::OneMore,
                [a, b] if a.replica == b.replica && differ.iter().all(is_live) => {
                    Verdict::Without(a, Some(b))
                }
                _ => Verdict::Differs,
            };
            let judge = |looks: u64| {
                let mut left = looks;
                let verdict = range.judge(&mine, &here, &seen, print, &mut left);
                (verdict, looks - left)
            };
            let (verdict, looked) = judge(MAX_PAIRED);
            assert_eq!(verdict, expected, "seed {seed}");
            one += usize::from(matches!(
                expected,
                Verdict::Without(_, None) | Verdict::OneMore
            ));
            if matches!(expected, Verdict::Without(_, Some(_))) {
                two += 1;
                assert_eq!(judge(looked), (expected, looked));
                let (verdict, less) = judge(looked - 1);
                assert!(verdict == Verdict::Differs && less < looked, "{verdict:?}");
            }
            more += usize::from(expected == Verdict::Differs);
            if let Verdict::Without(dot, second) = expected {
                let (mut whole, mut kept) = (Context::new(), Context::new());
                range.keep(&mine, &here, &mut whole);
                let gone = || [dot].into_iter().chain(second);
                range.keep_without(gone(), &mine, &here, &mut kept);
                assert!(gone().all(|dot| !kept.contains(dot)));
                gone().for_each(|dot| kept.insert(dot));
                assert_eq!(kept, whole);
            }
        }
        assert!(
            one > 300 && two > 20 && more > 100,
            "{one} differ in one, {two} in two, {more} in more"
        );
    }

    /// The hash of a cut can equal the hash of a valid sequence number, and for a sealed origin
    /// every sequence number counts as seen.
    #[test]
    fn a_cut_that_is_not_known_is_no_event_that_is_dead_here() {
        let replica = ReplicaId::new(1, 7);
        let is_number = |(seq, cut): &(u64, u64)| unmix(mix(mix(*seq) ^ cut)) <= crdt_core::MAX_SEQ;
        let pairs = (1..5_000u64).map(|seq| (seq, seq - 1));
        let pairs: Vec<_> = pairs.filter(is_number).collect();
        assert!(pairs.contains(&(558, 557)), "{pairs:?}");
        for (seq, cut) in pairs {
            for sealed in [false, true] {
                let dot = Dot::new(replica, seq);
                let mut seen = Context::new();
                seen.insert_range(replica, 1, seq);
                if sealed {
                    seen.seal(replica, 9);
                }
                let [here, there] = [0, cut].map(|cut| gathered(&Events::from([(dot, cut)])));
                let print = Range::ALL.print(&there, &seen);
                let verdict = Range::ALL.judge(&here, &seen, &seen, print, &mut { MAX_PAIRED });
                assert_eq!(verdict, Verdict::Differs, "{seq} {cut} {sealed}");
            }
        }
    }

    #[test]
    fn hashes_of_numbers_can_be_undone() {
        for n in (0..64)
            .map(|bit| 1 << bit)
            .chain(0..1_000)
            .chain([u64::MAX])
        {
            assert_eq!(unmix(mix(n)), n);
            let key = Key::of(ReplicaId::new(n, 3));
            let sums = Sums::of(mix(n));
            assert_eq!(key.inverse().times(key.times(sums)), sums);
        }
    }

    #[test]
    fn sums_of_many_ranges_are_those_of_their_events() {
        let replica = ReplicaId::new(1, 7);
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let (mut events, mut seqs) = (Events::new(), Seqs::default());
            for seq in 1..=300 {
                if rng.below(3) > 0 {
                    let cut = rng.below(2) * rng.below(seq as usize);
                    events.insert(Dot::new(replica, seq), cut as u64);
                }
                if rng.below(100) < 40 {
                    seqs.insert(seq);
                }
            }
            let index = gathered(&events);
            let (_, places) = index.from(replica).next().expect("there are some");
            let from = rng.below(300) as u64;
            for numbers in [(0, u64::MAX), (from, from + rng.below(100) as u64)] {
                for seqs in [None, Some(&seqs)] {
                    assert_eq!(
                        one_by_one(&index, (replica, places), seqs, numbers),
                        by_sums(&index, (replica, places), seqs, numbers)
                    );
                }
            }
        }
    }

    #[test]
    fn a_cut_changes_a_print() {
        let dot = Dot::new(ReplicaId::new(1, 7), 9);
        let mut seen = Context::new();
        seen.insert_range(dot.replica, 1, 9);
        let prints = [0, 3, 4].map(|cut| {
            let index = gathered(&Events::from([(dot, cut)]));
            Range::ALL.print(&index, &seen)
        });
        assert!(prints[0] != prints[1] && prints[1] != prints[2]);
    }

    #[test]
    fn the_weight_is_that_of_what_is_rarer_and_of_nothing_for_who_has_nothing() {
        let dots = (1..=1000).filter(|seq| seq % 100 != 0);
        let dots = dots.map(|seq| (Dot::new(ReplicaId::new(1, 7), seq), 0));
        let index = gathered(&dots.collect());
        let mut seen = Context::new();
        assert_eq!(Range::ALL.weight(&index, &seen), 0);
        seen.insert_range(ReplicaId::new(1, 7), 1, 1000);
        assert_eq!(Range::ALL.weight(&index, &seen), 10);
    }

    #[test]
    fn ranges_are_read_back_and_nothing_else_is() {
        for seed in 0..50 {
            let mut rng = Rng::new(seed);
            let (index, seen) = (gathered(&some(&mut rng, 50)), seen(&mut rng));
            let mut ranges: Vec<_> = Range::ALL
                .split(&index, 40)
                .into_iter()
                .map(|range| (range, range.print(&index, &seen)))
                .collect();
            ranges.retain(|_| rng.below(3) > 0);
            let mut w = Writer::new();
            encode(&ranges, &mut w);
            let bytes = w.finish();
            assert_eq!(decode(&mut Reader::new(&bytes)).as_ref(), Ok(&ranges));
            for at in 0..bytes.len() {
                assert!(decode(&mut Reader::new(&bytes[..at])).is_err());
                let mut other = bytes.clone();
                other[at] ^= 1 << rng.below(8);
                let mut r = Reader::new(&other);
                if let Ok(read) = decode(&mut r) {
                    let mut w = Writer::new();
                    encode(&read, &mut w);
                    let again = w.finish();
                    assert_eq!(again, other[..again.len()], "canonical");
                }
            }
        }
    }
}
