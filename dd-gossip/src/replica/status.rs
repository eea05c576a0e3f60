//! The status of a replica.

use crdt_core::{Context, ReplicaId};

use crate::NodeId;
use crate::replica::{Counts, Replica};

/// How a replica is doing.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Status {
    /// This node.
    pub node: NodeId,
    /// Its incarnation.
    pub replica: ReplicaId,
    /// Number of keys.
    pub keys: usize,
    /// The events seen.
    pub context: Context,
    /// Hash of the context: equal on replicas that have seen the same events.
    pub context_hash: u128,
    /// Sum over everything live: equal on replicas with equal contexts.
    pub fingerprint: u128,
    /// Live dots and tombstones.
    pub events_indexed: usize,
    /// Processes in the context of which each takes room, and nodes of which former ones are sealed.
    pub origins: (usize, usize),
    /// Tombstones that are still kept.
    pub records: usize,
    /// Transactions that are still kept, to be sent as one.
    pub transactions: usize,
    /// Whether the first catch-up is done.
    pub caught_up: bool,
    /// Whether a long sync has been applied only in part, so that reads may see an effect without
    /// its cause.
    pub syncing: bool,
    /// How often `syncing` has turned on. A read saw a causally consistent state if `syncing` was
    /// off before it and this counter is unchanged after it.
    pub syncs_started: u64,
    /// Whether this process has a vote in reads of a majority: it began the cluster, or has caught up with enough others.
    pub votes: bool,
    /// The peers.
    pub peers: Vec<PeerStatus>,
    /// Counts since the start.
    pub counts: Counts,
}

/// The state of a peer.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The peer.
    pub node: NodeId,
    /// Whether it is connected and said who it is.
    pub up: bool,
    /// Its incarnation, if it is up.
    pub replica: Option<ReplicaId>,
    /// How many of the events seen here it is not known to have. `None` if it is not up.
    pub behind: Option<u64>,
    /// How far its wall clock is ahead of the own one, in milliseconds, as it stated it last, give or take the
    /// time that a frame takes.
    pub skew: Option<i64>,
    /// The same, also of a peer that is not up: as far as it was known when it was last heard.
    pub unconfirmed: u64,
    /// How many events it is known to have had that are not here.
    pub ahead: u64,
    /// Events that its process brought in syncs and reconciliations, those that were here already too.
    pub brought: u64,
}

impl Replica {
    /// How the replica is doing. O(tombstones + peers × origins).
    pub fn status(&mut self) -> Status {
        let context_hash = self.keys.context_hash();
        let context = self.keys.context().clone();
        let peers = self.peers.values().map(|peer| {
            let process = peer.process.as_ref();
            let known = process.map(|process| process.known.whole());
            let known = known.as_ref().unwrap_or(&peer.left_with);
            let unconfirmed = context.difference(known).len();
            PeerStatus {
                node: peer.node.clone(),
                up: process.is_some(),
                replica: process.map(|process| process.replica),
                behind: process.map(|_| unconfirmed),
                skew: process.and_then(|process| Some(process.clock.reading()?.skew)),
                unconfirmed,
                ahead: known.difference(&context).len(),
                brought: process.map_or(0, |process| process.catch_up.brought),
            }
        });
        let (syncing, syncs_started) = self.syncing();
        Status {
            node: self.config.node.clone(),
            replica: self.config.replica,
            keys: self.keys.key_count(),
            context_hash,
            fingerprint: self.keys.fingerprint(),
            events_indexed: self.keys.store().dot_count() + self.keys.store().tombstone_count(),
            origins: (context.origins(), context.seals().len()),
            records: self.keys.store().tombstone_count(),
            transactions: self.keys.store().atomic_group_count(),
            caught_up: self.is_caught_up(),
            syncing,
            syncs_started,
            votes: self.votes(),
            peers: peers.collect(),
            counts: self.counts,
            context,
        }
    }

    /// The fingerprint computed anew from everything that is live. O(store). Unequal to the one in
    /// [`status`](Self::status), it shows a fault in this replica's memory.
    pub fn recompute_fingerprint(&self) -> u128 {
        self.keys.recompute_fingerprint()
    }
}
