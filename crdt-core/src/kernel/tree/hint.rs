//! Two-byte hints that let a walk skip most subtrees in a block without decoding them.

use crate::kernel::tree::event::{Head, Heads};
use crate::kernel::tree::packed::each_head;

/// Records whether a subtree has tombstones, and either that it has several events or the
/// approximate sequence number of its only event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::kernel) struct Hint(u16);

const TOMBSTONES: u16 = 1 << 15;
const SEVERAL: u16 = 1 << 14;
/// Mask for the remaining bits, which hold the sequence number in steps of 128. It wraps around
/// after 2 097 152 events.
const AGES: u16 = SEVERAL - 1;
const STEP: u32 = 7;

impl Hint {
    /// The hint for a subtree that must always be inspected.
    pub(in crate::kernel) const ANY: Self = Self(TOMBSTONES | SEVERAL);

    pub(in crate::kernel) fn of(place: &[u8]) -> Self {
        let mut hint = None;
        each_head(place, &mut |event| hint = Self::with(hint, event));
        hint.unwrap_or_default()
    }

    /// Returns the hint for a subtree that has only `events` and no children.
    pub(in crate::kernel) fn of_events(events: &[u8]) -> Self {
        Heads(events).fold(None, Self::with).unwrap_or_default()
    }

    fn with(others: Option<Self>, event: Head) -> Option<Self> {
        let own = match others {
            None => Self::of_event(event.seq).0,
            Some(Self(others)) => others | SEVERAL,
        };
        Some(Self(own | if event.removes() { TOMBSTONES } else { 0 }))
    }

    /// Returns the hint for a subtree whose only event has sequence number `seq` and no removal.
    pub(in crate::kernel) fn of_event(seq: u64) -> Self {
        Self((seq >> STEP) as u16 & AGES)
    }

    pub(in crate::kernel) fn has_tombstones(self) -> bool {
        self.0 & TOMBSTONES != 0
    }
}

/// A range of sequence numbers from one origin, at the resolution of hints.
#[derive(Clone, Copy, Debug)]
pub(in crate::kernel) struct Window {
    first: u16,
    len: u16,
}

impl Window {
    pub(in crate::kernel) fn new(first: u64, last: u64) -> Self {
        let len = (last >> STEP).saturating_sub(first >> STEP);
        Self {
            first: Hint::of_event(first).0,
            len: len.min(AGES.into()) as u16,
        }
    }

    /// Returns `false` if a subtree with this `hint` definitely has no event in the range.
    #[inline]
    pub(in crate::kernel) fn may_have(self, hint: Hint) -> bool {
        hint.0 & SEVERAL != 0 || hint.0.wrapping_sub(self.first) & AGES <= self.len
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_has_its_events_and_few_others() {
        let most = (u64::from(AGES) + 1) << STEP;
        for first in [1, 127, 128, 5_000, most - 1, most, 3 * most + 77] {
            for len in [0, 1, 127, 128, 1_000, most / 2, most - 129, most, 5 * most] {
                let window = Window::new(first, first + len);
                for seq in [first, first + len / 2, first + len] {
                    assert!(window.may_have(Hint::of_event(seq)), "{first} {len} {seq}");
                }
                let next = Hint::of_event(first + len + 128);
                let steps = ((first + len) >> STEP) - (first >> STEP);
                assert_eq!(window.may_have(next), steps >= AGES.into(), "{first} {len}");
            }
        }
    }
}
