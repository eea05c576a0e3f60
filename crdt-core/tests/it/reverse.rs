//! Iterating over collections from the back.

use std::cell::Cell;
use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};

use crdt_core::{Element, GCounterMap, List, LwwMap, OrSet, RemoveWinsSet};
use proptest::prelude::*;

use crate::support::{empty, property, update};

/// Compares two iterators until both are exhausted. The bits of `ends` choose the end of each step.
fn check<T: PartialEq + Debug>(
    mut actual: impl DoubleEndedIterator<Item = T>,
    mut expected: impl DoubleEndedIterator<Item = T>,
    mut ends: u8,
) {
    loop {
        ends = ends.rotate_left(1);
        let (item, wanted) = match ends & 1 {
            0 => (actual.next_back(), expected.next_back()),
            _ => (actual.next(), expected.next()),
        };
        assert_eq!(item, wanted);
        if item.is_none() {
            return assert_eq!((actual.next_back(), actual.next()), (None, None));
        }
    }
}

/// Generates ranges, including reversed ones and ones that reach beyond `len`.
fn ranges(len: u32) -> impl Strategy<Value = (Bound<u32>, Bound<u32>)> {
    let bound = prop_oneof![
        Just(Bound::Unbounded),
        (0..len + 2).prop_map(Bound::Included),
        (0..len + 2).prop_map(Bound::Excluded),
    ];
    (bound.clone(), bound)
}

#[test]
fn both_ends_of_a_set_range_meet_across_removed_elements() {
    // The children are absent, packed, in one block, and in a tree with wholly removed blocks.
    for len in [0, 3, 40, 3000] {
        let keep = |n: &u32| n % 3 != 1 && !(200..2800).contains(n);
        let kept: Vec<u32> = (0..len).filter(keep).collect();
        let mut set = empty::<OrSet<u32>>(1);
        update(&mut set, |set| set.extend(0..len));
        update(&mut set, |set| set.retain(keep));
        property(64, (ranges(len), any::<u8>()), |(range, ends)| {
            let expected = kept.iter().copied().filter(|n| range.contains(n));
            check(set.view().range(range), expected, ends);
            Ok(())
        });
    }
}

#[test]
fn all_other_collections_iterate_from_both_ends() {
    const LEN: u32 = 30;
    let mut set = empty::<RemoveWinsSet<u32>>(1);
    let mut counters = empty::<GCounterMap<u32>>(1);
    let mut map = empty::<LwwMap<u32, u32>>(1);
    let mut list = empty::<List<u32>>(1);
    for n in 0..LEN {
        update(&mut set, |set| (set.insert(&n), set.remove(&(n + 1))));
        update(&mut counters, |map| map.entry(&n).add(n.into()));
        update(&mut map, |map| map.insert(&n, &n));
        update(&mut list, |list| list.push_back(&n));
    }
    assert_eq!(set.view().last(), Some(LEN - 1));
    check(counters.view().keys(), 0..LEN, 0);
    check(map.view().values(), (0..LEN).map(Ok), 0);
    property(64, (ranges(LEN), any::<u8>()), |(range, ends)| {
        let expected = || (0..LEN).filter(|n| range.contains(n));
        check(set.view().range(range), expected(), ends);
        let counts = counters.view().range(range).map(|(_, count)| count.value());
        check(counts, expected().map(u128::from), ends);
        check(
            map.view().range(range),
            expected().map(|n| (n, Ok(n))),
            ends,
        );
        let indexes = (range.0.map(|n| n as usize), range.1.map(|n| n as usize));
        check(list.view().range(indexes), expected().map(Ok), ends);
        Ok(())
    });
}

thread_local! {
    static DECODED: Cell<usize> = const { Cell::new(0) };
}

/// An element that counts how often it is decoded. Odd ones cannot be decoded.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Score(u32);

impl Element for Score {
    fn shape(out: &mut String) {
        out.push_str("score");
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.encode_part(out);
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        Self::decode_part(&mut bytes)
    }

    fn encode_part(&self, out: &mut Vec<u8>) {
        self.0.encode_part(out);
    }

    fn decode_part(bytes: &mut &[u8]) -> Option<Self> {
        DECODED.set(DECODED.get() + 1);
        u32::decode_part(bytes).filter(|n| n % 2 == 0).map(Self)
    }
}

#[test]
fn the_top_ten_are_found_without_decoding_the_rest() {
    let mut scores = empty::<OrSet<Score>>(1);
    update(&mut scores, |set| set.extend((0..20_000).map(Score)));
    let top = scores.view().iter().rev().take(10);
    assert!(top.eq((19_980..20_000).step_by(2).rev().map(Score)));
    assert_eq!(DECODED.get(), 20);
}
