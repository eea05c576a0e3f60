//! Secondary indexes that order sorted sets by score.
//!
//! The store orders members by name. When a command needs score order, the index is updated lazily
//! from the difference to the version last indexed, which covers both local and remote writes.

use std::collections::HashMap;
use std::ops::{Bound, Range};
use std::sync::Arc;

use crdt_core::kernel::{Node, NodeRef};
use crdt_core::{CowMap, Crdt, Group, Measure, Name};
use parking_lot::Mutex;

use crate::memory::{Memory, SMALL};
use crate::protocol::error_reply::ErrorReply;
use crate::types::{RedisSortedSet, ScoreView, score};

/// Maximum number of cached indexes. Beyond it, the least recently used one is evicted.
const MAX_INDEXES: usize = 1024;
/// Sets with no more than this many members are sorted on every request instead of being cached.
const CACHE_THRESHOLD: usize = 64;

/// A member and its score, ordered by score and then by member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ranked {
    /// The bits of the score, transformed so that integer order matches numeric order.
    score: u64,
    pub(crate) member: Name,
}

impl Ranked {
    pub(crate) fn new(score: f64, member: &[u8]) -> Self {
        Self {
            score: ordered(score),
            member: Name::new(member),
        }
    }

    pub(crate) fn score(&self) -> f64 {
        let bits = if self.score >> 63 == 1 {
            self.score ^ 1 << 63
        } else {
            !self.score
        };
        f64::from_bits(bits)
    }
}

fn ordered(score: f64) -> u64 {
    // Adding 0.0 normalizes -0.0, which must compare equal to 0.0.
    let bits = (score + 0.0).to_bits();
    if bits >> 63 == 0 {
        bits ^ 1 << 63
    } else {
        !bits
    }
}

/// The number of members in a subtree.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Count(usize);

impl Group for Count {
    fn plus(self, other: Self) -> Self {
        Self(self.0 + other.0)
    }

    fn minus(self, other: Self) -> Self {
        Self(self.0 - other.0)
    }
}

impl Measure<Ranked, ()> for Count {
    fn of(_: &Ranked, _: &()) -> Self {
        Self(1)
    }
}

/// The members of a sorted set in score order. Cloning is O(1), and rank lookups are O(log n).
#[derive(Clone, Debug, Default)]
pub(crate) struct Ranks(CowMap<Ranked, (), Count>);

/// A bound of a score range or lexicographic range.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Limit<T> {
    /// Below every value.
    First,
    Included(T),
    Excluded(T),
    /// Above every value.
    Last,
}

impl Ranks {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the rank of `member`, which has the given `score`. The lowest member has rank 0.
    pub(crate) fn rank(&self, score: f64, member: &[u8]) -> usize {
        self.below(&Ranked::new(score, member))
    }

    fn below(&self, ranked: &Ranked) -> usize {
        self.0.sum_below(ranked).0
    }

    /// Returns the ranks of the members whose scores lie between `min` and `max`.
    pub(crate) fn by_score(&self, min: Limit<f64>, max: Limit<f64>) -> Range<usize> {
        let rank_of = |score: f64, offset: u64| {
            let score = ordered(score).saturating_add(offset);
            let member = Name::new(&[]);
            self.below(&Ranked { score, member })
        };
        let start = match min {
            Limit::First => 0,
            Limit::Included(score) => rank_of(score, 0),
            Limit::Excluded(score) => rank_of(score, 1),
            Limit::Last => self.len(),
        };
        let end = match max {
            Limit::First => 0,
            Limit::Included(score) => rank_of(score, 1),
            Limit::Excluded(score) => rank_of(score, 0),
            Limit::Last => self.len(),
        };
        start..end.max(start)
    }

    /// Returns the ranks of the members between `min` and `max`, assuming that all scores are
    /// equal.
    pub(crate) fn by_member(&self, min: Limit<&[u8]>, max: Limit<&[u8]>) -> Range<usize> {
        let score = self.0.iter().next().map_or(0, |(first, ())| first.score);
        let at = |member: &[u8], is_after: bool| {
            // Appending a zero byte gives the next name in lexicographic order.
            let next: &[u8] = if is_after { &[0] } else { &[] };
            let member = Name::from([member, next].concat());
            self.below(&Ranked { score, member })
        };
        let start = match min {
            Limit::First => 0,
            Limit::Included(member) => at(member, false),
            Limit::Excluded(member) => at(member, true),
            Limit::Last => self.len(),
        };
        let end = match max {
            Limit::First => 0,
            Limit::Included(member) => at(member, true),
            Limit::Excluded(member) => at(member, false),
            Limit::Last => self.len(),
        };
        start..end.max(start)
    }

    /// Returns the members whose ranks are in `range`, in order.
    pub(crate) fn at(&self, range: Range<usize>) -> Vec<Ranked> {
        let first = self.0.first_where(|sum| sum.0 > range.start);
        let Some((first, (), _)) = first.filter(|_| !range.is_empty()) else {
            return Vec::new();
        };
        let all = self.0.iter_from(Bound::Included(first));
        all.take(range.len())
            .map(|(ranked, ())| ranked.clone())
            .collect()
    }
}

/// An index, and the version of the sorted set that it reflects.
#[derive(Default)]
struct Index {
    of: Option<Node>,
    ranks: Ranks,
}

impl Index {
    fn update(&mut self, memory: &Memory, node: Option<NodeRef<'_>>) -> Result<(), ErrorReply> {
        let previous = self.of.take();
        let now = node.map(NodeRef::to_node);
        // After an error, the index is left empty and is rebuilt on the next call.
        let mut ranks = std::mem::take(&mut self.ranks);
        let ranked = |member: &[u8], view: &ScoreView<'_>| {
            Ok::<_, ErrorReply>(Ranked::new(score(view)?, member))
        };
        let [new, old] =
            [&now, &previous].map(|node| RedisSortedSet::view(node.as_ref().map(Node::as_ref)));
        let mut unchecked_bytes = 0;
        for (member, new, old) in new.differences(&old) {
            if old.is_none() {
                unchecked_bytes += size_of::<Ranked>() + member.len();
            }
            // Small commands such as `ZPOPMIN` need the index too, so it takes no reservation.
            if unchecked_bytes > SMALL {
                unchecked_bytes = 0;
                memory.check_not_critical()?;
            }
            if let Some(view) = old {
                ranks.0.remove(&ranked(&member, &view)?);
            }
            if let Some(view) = new {
                ranks.0.insert(ranked(&member, &view)?, ());
            }
        }
        (self.of, self.ranks) = (now, ranks);
        Ok(())
    }
}

/// A cache of indexes for the sorted sets that were recently queried in score order.
#[derive(Default)]
pub(crate) struct Indexes(Mutex<IndexCache>);

#[derive(Default)]
struct IndexCache {
    uses: u64,
    by_name: HashMap<Vec<u8>, (u64, Arc<Mutex<Index>>)>,
}

impl Indexes {
    /// Returns the members of the sorted set with the store key `name`, whose current value is `node`, in score
    /// order.
    pub(crate) fn ranks(
        &self,
        memory: &Memory,
        name: &[u8],
        node: Option<NodeRef<'_>>,
    ) -> Result<Ranks, ErrorReply> {
        let members = RedisSortedSet::view(node).len();
        if members <= CACHE_THRESHOLD {
            if members == 0 {
                self.0.lock().by_name.remove(name);
            }
            let mut index = Index::default();
            index.update(memory, node)?;
            return Ok(index.ranks);
        }
        let index = self.0.lock().index(name);
        let mut index = index.lock();
        index.update(memory, node)?;
        Ok(index.ranks.clone())
    }

    /// Evicts the indexes that have not been used since the previous sweep.
    pub(crate) fn sweep(&self) {
        let mut cache = self.0.lock();
        cache
            .by_name
            .retain(|_, (used, _)| std::mem::take(used) > 0);
    }
}

impl IndexCache {
    fn index(&mut self, name: &[u8]) -> Arc<Mutex<Index>> {
        self.uses += 1;
        let uses = self.uses;
        if let Some((used, index)) = self.by_name.get_mut(name) {
            *used = uses;
            return Arc::clone(index);
        }
        if self.by_name.len() >= MAX_INDEXES {
            let oldest = self.by_name.iter().min_by_key(|(_, (used, _))| *used);
            let oldest = oldest.map(|(name, _)| name.clone());
            oldest
                .iter()
                .for_each(|name| drop(self.by_name.remove(name)));
        }
        let index = Arc::<Mutex<Index>>::default();
        self.by_name
            .insert(name.to_vec(), (uses, Arc::clone(&index)));
        index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranks(scores: &[(f64, &str)]) -> Ranks {
        let mut ranks = Ranks::default();
        for (score, member) in scores {
            ranks.0.insert(Ranked::new(*score, member.as_bytes()), ());
        }
        ranks
    }

    #[test]
    fn score_encoding_round_trips_and_preserves_order() {
        let scores = [
            f64::NEG_INFINITY,
            -2.5,
            -0.0,
            1e-300,
            1.0,
            1e300,
            f64::INFINITY,
        ];
        assert!(scores.map(ordered).is_sorted());
        assert_eq!(scores.map(|score| Ranked::new(score, b"").score()), scores);
        assert_eq!(ordered(0.0), ordered(-0.0));
    }

    #[test]
    fn score_and_member_ranges_map_to_ranks() {
        let ranks = ranks(&[(1.0, "a"), (2.0, "b"), (2.0, "c"), (3.0, "d")]);
        let by_score = |min, max| ranks.by_score(min, max);
        assert_eq!(by_score(Limit::Included(2.0), Limit::Included(2.0)), 1..3);
        assert_eq!(by_score(Limit::Excluded(1.0), Limit::Excluded(3.0)), 1..3);
        assert_eq!(by_score(Limit::Excluded(2.0), Limit::Last), 3..4);
        assert_eq!(
            by_score(Limit::Included(3.0), Limit::Included(1.0)).len(),
            0
        );
        assert_eq!(ranks.rank(2.0, b"c"), 2);
        let members = |range| {
            ranks
                .at(range)
                .iter()
                .map(|r| r.member[0])
                .collect::<Vec<_>>()
        };
        assert_eq!(members(1..3), b"bc");
        assert_eq!(members(3..9), b"d");
        assert_eq!(members(4..9), b"");

        let names = self::ranks(&[(0.0, "a"), (0.0, "aa"), (0.0, "b"), (0.0, "c")]);
        let by_member = |min, max| names.by_member(min, max);
        assert_eq!(
            by_member(Limit::Included(b"aa"), Limit::Excluded(b"c")),
            1..3
        );
        assert_eq!(
            by_member(Limit::Excluded(b"a"), Limit::Included(b"b")),
            1..3
        );
        assert_eq!(by_member(Limit::First, Limit::Last), 0..4);
    }
}
