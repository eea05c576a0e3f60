//! Counter inheritance: keeps counters from growing with every restart.
//!
//! Each incarnation records its increments in its own *run*. A node's current incarnation, the
//! *heir*, takes over the counts of the previous ones: its first inheriting increment replaces
//! their runs and its own with a single run. The increment's tombstone lists the replaced runs. On
//! every replica, a concurrent removal then cuts as much from the new run as it cut from the old
//! ones (see [`Tombstone::is_heirs`](crdt_core::kernel::Tombstone::is_heirs)).
//!
//! The result is only exact if such a removal saw each old run either completely or not at all.
//! Inheritance therefore requires that the previous incarnations are sealed, that every member
//! knows the seal, and that we have all the events each member had at that point.

use crdt_core::{ReplicaId, holds};

use crate::NodeId;
use crate::replica::Replica;
use crate::replica::maintenance::tombstone_gc::MAX_TOMBSTONES;
use crate::replica::peer::CARRIES_CUTS;

/// Tombstone count at which inheritance pauses, because inheriting temporarily adds a tombstone.
const ENOUGH: usize = MAX_TOMBSTONES / 2;

impl Replica {
    /// Returns this node's newest previous incarnation whose runs may be inherited now.
    pub(crate) fn inherits(&self) -> Option<ReplicaId> {
        let has_room = self.keys.store().tombstone_count() < ENOUGH;
        self.start.inherits.filter(|_| has_room)
    }

    /// Returns this node's newest previous incarnation, if all previous ones are sealed.
    fn last_former(&self) -> Option<ReplicaId> {
        let (own, context) = (self.config.replica, self.keys.context());
        let first = ReplicaId::new(own.node(), 0);
        let (last, _) = context.seals().digest_of(first)?;
        let is_former = |origin: ReplicaId| origin.node() == own.node() && origin < own;
        let is_open = context.iter().any(|(origin, _)| is_former(origin));
        (!is_open && last < own).then_some(last)
    }

    /// Enables inheritance once every member knows that our previous incarnations are sealed, and
    /// we have all the events it had at that point.
    pub(crate) fn look_for_former(&mut self) {
        let last = self.last_former().filter(|_| self.start.inherits.is_none());
        let Some(last) = last else { return };
        self.settle_peers();
        let knows = |node: &NodeId| {
            let process = self.peers.process(node);
            process.is_some_and(|process| {
                process.features & CARRIES_CUTS != 0 && process.settled.is_sealed(last)
            })
        };
        if self.others().all(knows) {
            self.start.inherits = Some(last);
        }
    }

    /// Marks each peer's last reported context as settled if we have all of its events.
    pub(crate) fn settle_peers(&mut self) {
        let here = self.keys.context();
        for process in self.peers.untouched_mut() {
            // Otherwise we could inherit counts whose removal is still in flight, and they would
            // survive it.
            if process.stated.is_subset(here) || !holds!("reported-context-counts-once-received") {
                process.settled = process.stated.clone();
            }
        }
    }
}
