//! Two-byte hints that let a walk skip most subtrees in a block without decoding them.

use crate::kernel::tree::event::{EventHeader, EventHeaders};
use crate::kernel::tree::packed::for_each_header;

/// A two-byte summary of a subtree. It records whether the subtree has tombstones, and whether it
/// has more than one event. For a single event, it also holds the approximate sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::kernel) struct Hint(u16);

const TOMBSTONES: u16 = 1 << 15;
const SEVERAL: u16 = 1 << 14;
/// Mask for the low bits of a hint, which hold the sequence number divided by 128. This value wraps
/// around after 2 097 152 events.
const SEQ_MASK: u16 = SEVERAL - 1;
const SEQ_SHIFT: u32 = 7;

impl Hint {
    /// The hint for a subtree that must always be inspected.
    pub(in crate::kernel) const ANY: Self = Self(TOMBSTONES | SEVERAL);

    pub(in crate::kernel) fn from_packed(subtree: &[u8]) -> Self {
        let mut hint = None;
        for_each_header(subtree, &mut |event| hint = Self::with(hint, event));
        hint.unwrap_or_default()
    }

    /// Returns the hint for a subtree that has only `events` and no children.
    pub(in crate::kernel) fn from_events(events: &[u8]) -> Self {
        EventHeaders(events)
            .fold(None, Self::with)
            .unwrap_or_default()
    }

    fn with(others: Option<Self>, event: EventHeader) -> Option<Self> {
        let bits = match others {
            None => Self::from_seq(event.seq).0,
            Some(Self(others)) => others | SEVERAL,
        };
        Some(Self(bits | if event.removes() { TOMBSTONES } else { 0 }))
    }

    /// Returns the hint for a subtree whose only event has sequence number `seq` and no removal.
    pub(in crate::kernel) fn from_seq(seq: u64) -> Self {
        Self((seq >> SEQ_SHIFT) as u16 & SEQ_MASK)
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
        let len = (last >> SEQ_SHIFT).saturating_sub(first >> SEQ_SHIFT);
        Self {
            first: Hint::from_seq(first).0,
            len: len.min(SEQ_MASK.into()) as u16,
        }
    }

    /// Returns `false` if a subtree with this `hint` definitely has no event in the range.
    #[inline]
    pub(in crate::kernel) fn may_contain(self, hint: Hint) -> bool {
        hint.0 & SEVERAL != 0 || hint.0.wrapping_sub(self.first) & SEQ_MASK <= self.len
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_matches_its_events_with_few_false_positives() {
        let period = (u64::from(SEQ_MASK) + 1) << SEQ_SHIFT;
        for first in [1, 127, 128, 5_000, period - 1, period, 3 * period + 77] {
            for len in [
                0,
                1,
                127,
                128,
                1_000,
                period / 2,
                period - 129,
                period,
                5 * period,
            ] {
                let window = Window::new(first, first + len);
                for seq in [first, first + len / 2, first + len] {
                    assert!(
                        window.may_contain(Hint::from_seq(seq)),
                        "{first} {len} {seq}"
                    );
                }
                let next = Hint::from_seq(first + len + 128);
                let steps = ((first + len) >> SEQ_SHIFT) - (first >> SEQ_SHIFT);
                assert_eq!(
                    window.may_contain(next),
                    steps >= SEQ_MASK.into(),
                    "{first} {len}"
                );
            }
        }
    }
}
