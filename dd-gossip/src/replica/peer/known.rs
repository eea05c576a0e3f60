//! The events that a peer's process has for certain.

use std::fmt;

use crdt_core::kernel::AtomicGroup;
use crdt_core::{Context, Dot, ReplicaId};

/// In two parts, so that all peers hold one copy of what they acknowledged.
#[derive(Clone, Default)]
pub(crate) struct Known {
    /// It said so, or sent them.
    said: Context,
    /// This replica's context at the end of the last sync that it acknowledged.
    acknowledged: Context,
}

/// The parts make no difference.
impl fmt::Debug for Known {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.whole().fmt(f)
    }
}

impl Known {
    pub(crate) fn say(&mut self, context: &Context) {
        self.said.union(context);
    }

    /// Adds events that it sent, in order.
    pub(crate) fn extend_sorted(&mut self, events: &[Dot]) {
        self.said.extend_sorted(events);
    }

    pub(crate) fn acknowledge(&mut self, context: &Context) {
        self.acknowledged.union(context);
    }

    pub(crate) fn contains(&self, event: Dot) -> bool {
        self.acknowledged.contains(event) || self.said.contains(event)
    }

    /// The greatest sequence number that it has of an origin.
    pub(crate) fn max(&self, origin: ReplicaId) -> u64 {
        self.said.max(origin).max(self.acknowledged.max(origin))
    }

    /// Returns true if it has all of these events.
    pub(crate) fn has_all(&self, events: &Context) -> bool {
        events.is_subset(&self.acknowledged)
            || events.is_subset(&self.said)
            || events.difference(&self.acknowledged).is_subset(&self.said)
    }

    /// All in one. O(origins) if many were acknowledged since it said something.
    pub(crate) fn whole(&self) -> Context {
        let mut whole = self.acknowledged.clone();
        whole.union(&self.said);
        whole
    }

    /// Returns true if it has all events of a transaction.
    pub(crate) fn has_group(&self, group: &AtomicGroup) -> bool {
        // A union of both would copy all gaps, of which a long sync has tens of thousands.
        let next_missing = |context: &Context, from: u64| {
            let seqs = context.get(group.replica);
            seqs.map_or(from, |seqs| seqs.next_missing(from))
        };
        let mut from = group.first;
        while from <= group.last {
            let next = next_missing(&self.said, next_missing(&self.acknowledged, from));
            if next == from {
                return false;
            }
            from = next;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_has_a_group_if_each_event_is_said_or_acknowledged() {
        let replica = ReplicaId::new(1, 1);
        let group = AtomicGroup {
            replica,
            first: 2,
            last: 5,
            paths: [].into(),
        };
        let events = |bits: u64| -> Context {
            let seqs = (1..=6).filter(|seq| bits >> (seq - 1) & 1 == 1);
            seqs.map(|seq| Dot::new(replica, seq)).collect()
        };
        for (said, acknowledged) in (0..64 * 64).map(|both| (both / 64, both % 64)) {
            let known = Known {
                said: events(said),
                acknowledged: events(acknowledged),
            };
            let has_all = (said | acknowledged) & 0b1_1110 == 0b1_1110;
            assert_eq!(known.has_group(&group), has_all, "{known:?}");
        }
    }
}
