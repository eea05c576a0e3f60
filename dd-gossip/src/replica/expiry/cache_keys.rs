//! The keys that may be evicted, and how to find them without an index.
//!
//! The rules are ranges of keys. The tree can return its `n`th key, so a *survey* records which
//! indexes those ranges cover, and random indexes then give random keys. A survey ages as keys come
//! and go, so every key that is drawn is checked against the rules.

use std::ops::{Bound, Range};

use crdt_core::Name;
use crdt_core::kernel::{ChildrenRef, NodeRef};
use dd_gossip_types::rng::Rng;

use crate::keyspace::budget_keys::may_belong_to_budget;
use crate::keyspace::expiry_record::KeyContents;
use crate::keyspace::key_range::KeyRanges;
use crate::replica::expiry::owned::Owned;

/// Number of keys from which a survey estimates the share of the data that can be evicted.
const SURVEYED_KEYS: usize = 32;

/// The keys that the application allows to be evicted.
#[derive(Clone, Debug, Default)]
pub(crate) struct EvictionRules {
    /// The keys that may be evicted if they have a deadline. Includes `without_deadline`.
    pub(crate) with_deadline: KeyRanges,
    /// The keys that may be evicted even if they have none.
    pub(crate) without_deadline: KeyRanges,
}

/// The stored keys, seen through the eviction rules.
#[derive(Clone, Copy)]
pub(super) struct CacheKeys<'a> {
    pub(super) keys: ChildrenRef<'a>,
    pub(super) rules: &'a EvictionRules,
    pub(super) owned: &'a Owned,
}

/// A key that may be evicted.
#[derive(Clone, Copy)]
pub(super) struct Candidate<'a> {
    pub(super) key: &'a [u8],
    pub(super) deadline: Option<u64>,
}

/// Where the keys that the rules cover were at one point in time.
#[derive(Clone, Debug, Default)]
pub(super) struct Survey {
    /// Their indexes among all keys.
    indexes: Vec<Range<usize>>,
    /// Their number.
    pub(super) len: usize,
    /// The estimated heap size of the candidates among them, in the tree.
    pub(super) candidate_bytes: u64,
    /// Whether the survey examined all of them, and found no candidate.
    pub(super) has_none: bool,
}

/// The result of one step of a scan for a candidate.
pub(super) enum Scan {
    Found(Name),
    /// The scan continues at this key.
    Paused(Name),
    Ended,
}

impl<'a> CacheKeys<'a> {
    /// Returns `key`, which has the contents `node`, if it may be evicted. An expired value counts,
    /// because a replica in a minority has no other way to delete it.
    pub(super) fn candidate<'k>(self, key: &'k [u8], node: NodeRef<'_>) -> Option<Candidate<'k>> {
        let contents = KeyContents::of(node.children());
        let deadline = contents.deadline();
        let ranges = match deadline {
            Some(_) => &self.rules.with_deadline,
            None => &self.rules.without_deadline,
        };
        let is_exempt = || self.owned.covers(key) || may_belong_to_budget(key, node.children());
        (contents.has_value && ranges.contains(key) && !is_exempt())
            .then_some(Candidate { key, deadline })
    }

    /// Takes a survey, in O(log n) for each range that has keys.
    pub(super) fn survey(self, rng: &mut Rng) -> Survey {
        let (mut survey, mut bytes) = (Survey::default(), 0);
        let mut from = Some(&[][..]);
        while let Some((first, range)) =
            from.and_then(|from| self.rules.with_deadline.seek(self.keys, from))
        {
            from = range.end.as_deref();
            let start = self.keys.measure_before(first);
            let end = from.map_or_else(|| self.keys.measure(), |end| self.keys.measure_before(end));
            survey.indexes.push(start.0..end.0);
            survey.len += end.0 - start.0;
            bytes += end.1.saturating_sub(start.1) as u64;
        }
        let is_complete = survey.len <= SURVEYED_KEYS;
        let (mut sampled, mut evictable) = (0, 0);
        for n in 0..survey.len.min(SURVEYED_KEYS) {
            let n = if is_complete {
                n
            } else {
                rng.below(survey.len)
            };
            if let Some((key, node)) = self.nth(&survey, n) {
                let size = (key.len() + node.heap_bytes()) as u128;
                sampled += size;
                evictable += self.candidate(key, node).map_or(0, |_| size);
            }
        }
        survey.candidate_bytes = (u128::from(bytes) * evictable / sampled.max(1)) as u64;
        survey.has_none = is_complete && evictable == 0;
        survey
    }

    /// Picks a random key from `survey`, and returns it if it is a candidate.
    pub(super) fn draw(self, survey: &Survey, rng: &mut Rng) -> Option<Candidate<'a>> {
        let (key, node) = self.nth(survey, rng.below(survey.len.max(1)))?;
        self.candidate(key, node)
    }

    fn nth(self, survey: &Survey, mut n: usize) -> Option<(&'a [u8], NodeRef<'a>)> {
        for indexes in &survey.indexes {
            if n < indexes.len() {
                return self.keys.nth(indexes.start + n);
            }
            n -= indexes.len();
        }
        None
    }

    /// Looks for a candidate among the next `max` keys that the rules cover, starting at `from`.
    pub(super) fn scan(self, from: &[u8], mut max: usize) -> Scan {
        let mut from = Some(from);
        while let Some((first, range)) =
            from.and_then(|from| self.rules.with_deadline.seek(self.keys, from))
        {
            let keys = self.keys.iter_from(Bound::Included(first));
            for (key, node) in keys.take_while(|(key, _)| range.contains(key)) {
                if self.candidate(key, node).is_some() {
                    return Scan::Found(Name::new(key));
                } else if max == 0 {
                    return Scan::Paused(Name::new(key));
                }
                max -= 1;
            }
            from = range.end.as_deref();
        }
        Scan::Ended
    }
}
