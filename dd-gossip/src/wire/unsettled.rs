//! Tracks events that may have arrived ahead of their causes.
//!
//! A sync sends one origin after another and skips overwritten values, so its events do not arrive
//! in causal order. An event is *settled* once everything that its writer had seen is present. The
//! settled events of an origin form a prefix, so one number per origin describes them. Peers tell
//! each other these numbers, because a node that syncs from a partial state inherits its gaps.

use std::collections::BTreeMap;

use crdt_core::{Context, Dot, ReplicaId};

/// The origins that have unsettled events (which may have arrived ahead of their causes), each with
/// the end of its settled prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Unsettled(pub(crate) BTreeMap<ReplicaId, u64>);

impl Unsettled {
    /// Marks the origins that have gaps in `context`, which only an unfinished sync leaves behind.
    pub(crate) fn with_gaps(context: &Context) -> Self {
        let gapped = context
            .iter()
            .filter(|(origin, seqs)| seqs.len() < context.max(*origin));
        Self(gapped.map(|(origin, _)| (origin, 0)).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Marks the `events` that are new to `here` as unsettled, meaning that their causes may still
    /// be missing.
    pub(crate) fn add(&mut self, events: &[Dot], here: &Context) {
        for events in events.chunk_by(|a, b| a.replica == b.replica) {
            if let Some(new) = events.iter().find(|dot| !here.contains(**dot)) {
                let settled = here.max(new.replica).min(new.seq.saturating_sub(1));
                self.lower(new.replica, settled);
            }
        }
    }

    /// Prepares for adopting a peer's state, whose unsettled events are `theirs`.
    pub(crate) fn inherit(&mut self, theirs: &Self, here: &Context) {
        for origin in theirs.0.keys() {
            self.lower(*origin, here.max(*origin));
        }
    }

    /// Adds the events that are unsettled in `other`.
    pub(crate) fn merge(&mut self, other: &Self) {
        for (origin, settled) in &other.0 {
            self.lower(*origin, *settled);
        }
    }

    /// Marks events as settled (all their causes are present) if they were settled on a peer, now
    /// that we have that peer's whole `context`.
    pub(crate) fn settle(&mut self, context: &Context, theirs: &Self) {
        for (origin, settled) in &mut self.0 {
            let limit = theirs.0.get(origin).copied().unwrap_or(u64::MAX);
            *settled = context.max(*origin).min(limit).max(*settled);
        }
    }

    /// Drops the origins that have no unsettled events left.
    ///
    /// That includes sealed (departed) origins, whose missing events can no longer arrive. It also
    /// includes `own`: a replica always has the causes of its own events, and no peer could mark
    /// those events as settled for it.
    pub(crate) fn prune(&mut self, here: &Context, own: ReplicaId) {
        self.0.retain(|origin, settled| {
            *origin != own && *settled < here.max(*origin) && !here.is_sealed(*origin)
        });
    }

    fn lower(&mut self, origin: ReplicaId, settled: u64) {
        let known = self.0.entry(origin).or_insert(settled);
        *known = settled.min(*known);
    }
}
