//! Background work that keeps the state small and intact.

mod completeness;
mod counter_inheritance;
mod peer_progress;
mod scrub;
mod sealing;
pub(super) mod tombstone_gc;

use std::fmt;

use crdt_core::ReplicaId;
use dd_gossip_types::{NodeId, Time};
use dd_membership::Member;

use crate::core::Core;
use crate::maintenance::completeness::Completeness;
use crate::maintenance::counter_inheritance::Inheritance;
use crate::maintenance::scrub::Scrub;
use crate::maintenance::sealing::Sealing;
use crate::maintenance::tombstone_gc::TombstoneGc;

/// The layer that collects tombstones, compacts contexts and counters, and checks for corruption.
#[derive(Clone, Debug)]
pub(crate) struct Maintenance {
    tombstone_gc: TombstoneGc,
    sealing: Sealing,
    pub(crate) completeness: Completeness,
    inheritance: Inheritance,
    scrub: Scrub,
}

impl Maintenance {
    pub(crate) fn new(now: Time, core: &Core) -> Self {
        let timing = &core.config.timing;
        Self {
            tombstone_gc: TombstoneGc::default(),
            sealing: Sealing::new(now + timing.seal),
            completeness: Completeness::new(now, core.peers.member_count()),
            inheritance: Inheritance::default(),
            scrub: Scrub::new(now + timing.scrub),
        }
    }

    /// Returns the deadline of this layer's earliest timer.
    pub(crate) fn poll_timeout(&self, core: &Core) -> Option<Time> {
        let timers = [
            self.poll_gc_timeout(core),
            (!core.health.is_damaged()).then_some(self.scrub.due),
            core.may_write().then(|| self.sealing.poll_timeout()),
        ];
        timers.into_iter().flatten().min()
    }

    /// Returns when tombstones should next be collected.
    #[inline]
    pub(crate) fn poll_gc_timeout(&self, core: &Core) -> Option<Time> {
        self.tombstone_gc.poll_timeout(core.progress_at)
    }

    pub(crate) fn handle_members(&mut self, now: Time, members: &[Member]) {
        self.sealing.handle_members(now, members);
    }

    /// Suspends counter inheritance until a new peer has advertised support for it.
    pub(crate) fn handle_new_process(&mut self) {
        self.inheritance.suspend();
    }

    /// Forgets the fingerprint that the process of `node` reported.
    pub(crate) fn handle_disconnected(&mut self, node: &NodeId) {
        self.scrub.peer_fingerprints.remove(node);
    }

    /// Resumes counter inheritance if all members are ready for it.
    pub(crate) fn update_inheritance(&mut self, core: &mut Core) {
        self.inheritance
            .update(&core.config, core.keys.context(), &mut core.peers);
    }

    /// Returns this node's newest previous incarnation whose counter totals we may inherit now.
    #[inline]
    pub(crate) fn inheritable(&self, core: &Core) -> Option<ReplicaId> {
        self.inheritance.inheritable(&core.keys)
    }

    /// Returns the state that [`Replica::write_state`](crate::Replica::write_state) prints.
    pub(crate) fn state(&self, core: &Core) -> impl fmt::Debug {
        let mut tombstone_gc = self.tombstone_gc.clone();
        tombstone_gc.schedule(core.progress_at);
        (tombstone_gc, &self.sealing, &self.inheritance, &self.scrub)
    }
}
