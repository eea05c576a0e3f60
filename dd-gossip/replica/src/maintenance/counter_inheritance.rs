//! Counter inheritance: keeps counters from growing with every restart.
//!
//! Each incarnation records its increments in its own *run*. A node's current incarnation, the
//! *heir*, takes over the counts of the previous ones: its first inheriting increment replaces
//! their runs and its own with a single run. The increment's tombstone lists the replaced runs. On
//! every replica, a concurrent removal then cuts as much from the new run as it cut from the old
//! ones (see [`Tombstone::starts_heir_run`](crdt_core::kernel::Tombstone::starts_heir_run)).
//!
//! The result is only exact if such a removal saw each old run either completely or not at all.
//! Inheritance therefore requires that the previous incarnations are sealed, that every member
//! knows the seal, and that we have all the events each member had at that point.

use crdt_core::{Context, ReplicaId};
use dd_gossip_keyspace::KeySpace;
use dd_gossip_types::NodeId;

use crate::config::Config;
use crate::core::peer::CARRIES_CUTS;
use crate::core::peers::Peers;
use crate::maintenance::tombstone_gc::MAX_TOMBSTONES;

/// Number of tombstones at which we stop taking over the counts of previous incarnations, because
/// each takeover temporarily adds a tombstone.
const TOMBSTONE_THRESHOLD: usize = MAX_TOMBSTONES / 2;

/// Tracks whether this process may take over the counter totals of its node's previous
/// incarnations.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inheritance {
    /// The newest previous incarnation of this node whose counter totals we may take over.
    up_to: Option<ReplicaId>,
}

impl Inheritance {
    /// Stops taking over the counter totals of previous incarnations until [`update`](Self::update)
    /// finds that all members are ready for it.
    pub(crate) fn suspend(&mut self) {
        self.up_to = None;
    }

    /// Returns this node's newest previous incarnation whose counter totals we may take over now.
    #[inline]
    pub(crate) fn inheritable(&self, keys: &KeySpace) -> Option<ReplicaId> {
        let has_room = || keys.store().tombstone_count() < TOMBSTONE_THRESHOLD;
        self.up_to.filter(|_| has_room())
    }

    /// Allows taking over the counter totals of our previous incarnations once that is safe. Every
    /// member must know that those incarnations can add no more events, and we must have all the
    /// events that each member had when it learned this.
    pub(crate) fn update(&mut self, config: &Config, here: &Context, peers: &mut Peers) {
        let last = last_sealed_incarnation(config.replica, here).filter(|_| self.up_to.is_none());
        let Some(last) = last else { return };
        peers.settle_reported_contexts(here);
        let knows = |node: &NodeId| {
            let process = peers.process(node);
            process.is_some_and(|process| {
                process.features & CARRIES_CUTS != 0 && process.settled.is_sealed(last)
            })
        };
        if peers.other_members().all(knows) {
            self.up_to = Some(last);
        }
    }
}

/// Returns this node's newest previous incarnation, if all previous ones are sealed, meaning that
/// all their events count as seen.
fn last_sealed_incarnation(own: ReplicaId, context: &Context) -> Option<ReplicaId> {
    let first = ReplicaId::new(own.node(), 0);
    let (last, _) = context.seals().digest_of(first)?;
    let is_previous = |origin: ReplicaId| origin.node() == own.node() && origin < own;
    let is_open = context.iter().any(|(origin, _)| is_previous(origin));
    (!is_open && last < own).then_some(last)
}
