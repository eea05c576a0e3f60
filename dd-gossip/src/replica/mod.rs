//! The replica, a sans-I/O state machine.
//!
//! It uses no clock, entropy source, threads or I/O. Its inputs are the `handle_*` methods and
//! local operations, and its outputs come from the `poll_*` methods. Given the same inputs, times
//! and seed, it produces the same outputs.
//!
//! [`Replica`] is made of sub-states with private fields, such as `Quorum`, `Regions` and
//! `Deadlines`. Each one owns its logic and takes the other parts that it needs as arguments.
//! Methods of `Replica` itself are entry points, or coordinate several sub-states.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `local` | Reads, writes, transactions and persistence |
//! | `replication` | Frames, pushes, syncs and anti-entropy |
//! | `quorum` | Write and read quorums |
//! | `expiry` | Deadlines, idle timeouts, owned keys and the cluster clock |
//! | `maintenance` | Tombstone collection, sealing, counter inheritance and scrubbing |
//! | `topology` | Members, regions and read replicas |
//! | `peer`, `peers` | The state of each peer, which all of the above share |

pub(crate) mod core;
mod expiry;
mod gaps;
mod joining;
mod maintenance;
mod memory;
mod profiles;
mod quorum;
mod status;
mod timers;
mod transaction;
mod writes;

use std::collections::VecDeque;
use std::fmt;

use crdt_core::kernel::DotStore;
use crdt_core::{HybridClock, Limits, ReplicaId};
use dd_gossip_types::rng::Rng;

use crate::config::Config;
use crate::keyspace::changed_keys::Changed;
use crate::keyspace::fingerprint::Hashes;
use crate::keyspace::key_space::KeySpace;
use crate::replica::core::anti_entropy::AntiEntropy;
use crate::replica::core::catch_up::Startup;
use crate::replica::core::disk::Disk;
use crate::replica::core::intake::Intake;
use crate::replica::core::peer::Peer;
use crate::replica::core::peers::{Mark, Peers};
use crate::replica::core::pushes::PushCache;
use crate::replica::core::read_replicas::Role;
use crate::replica::core::regions::Regions;
use crate::replica::core::syncing::Syncing;
use crate::replica::expiry::cluster_clock::ClusterClock;
use crate::replica::expiry::deadlines::Deadlines;
use crate::replica::expiry::delete_barrier::DeleteBarrier;
use crate::replica::expiry::expired_keys::ExpiredKeys;
use crate::replica::expiry::idle_timeouts::IdleTimeouts;
use crate::replica::expiry::owned::Owned;
use crate::replica::expiry::pressure::Pressure;
use crate::replica::maintenance::counter_inheritance::Inheritance;
use crate::replica::maintenance::scrub::Scrub;
use crate::replica::maintenance::sealing::Sealing;
use crate::replica::maintenance::tombstone_gc::TombstoneGc;
use crate::replica::quorum::Quorum;
use crate::wire::frame::SyncKind;
use crate::wire::traffic::TrafficByKind;
use crate::{NodeId, Time};

pub use self::core::lag::PushProgress;
pub(crate) use self::core::members::Liveness;
pub use self::core::peer::sketch_support::SketchSupport;
pub use self::core::pushes::MAX_PUSH_EVENTS;
pub use self::core::regions::RegionStatus;
pub use self::core::update_error::{MAX_FAMILY, MIN_IDLE, UpdateError, check_key};
pub use expiry::idle_timeouts::{MAX_IDLE, MAX_IDLE_FAMILIES};
pub use expiry::owned::MAX_FAMILIES;
pub use expiry::pressure::{ExpiredValuesKept, MAX_WAITING};
pub use maintenance::scrub::Damage;
pub use maintenance::tombstone_gc::{MAX_TOMBSTONES, MAX_TRANSACTIONS, TombstonesAwaited};
pub use quorum::{Confirm, MAX_BARRIERS, Refresh, TooManyBarriers};
pub use status::{PeerStatus, Status};
pub use transaction::Transaction;

/// A sans-I/O replica of the store.
///
/// # Driving a replica
///
/// A driver owns a replica, a clock and a transport, and repeats these steps:
///
/// 1. Pass in the inputs: local operations, [`handle_connected`](Self::handle_connected),
///    [`handle_frame`](Self::handle_frame), [`handle_disconnected`](Self::handle_disconnected), and
///    [`handle_timeout`](Self::handle_timeout) once the deadline from
///    [`poll_timeout`](Self::poll_timeout) has passed.
/// 2. For each connected peer whose transport has capacity, send frames from
///    [`poll_transmit`](Self::poll_transmit) until it returns `None`. To apply backpressure, skip
///    the peer. Frames are built on demand, so none accumulate.
/// 3. Deliver the events from [`poll_event`](Self::poll_event) to subscribers.
/// 4. Wait for the next input or the [`poll_timeout`](Self::poll_timeout) deadline.
///
/// If [`handle_frame`](Self::handle_frame) returns an error, the driver must close the connection.
#[derive(Clone, Debug)]
pub struct Replica {
    config: Config,
    /// Size limits for values received from peers.
    accepted: Limits,
    keys: KeySpace,
    clock: HybridClock,
    rng: Rng,
    role: Role,
    startup: Startup,
    syncing: Syncing,
    intake: Intake,
    disk: Disk,
    peers: Peers,
    anti_entropy: AntiEntropy,
    quorum: Quorum,
    delete_barrier: DeleteBarrier,
    sealing: Sealing,
    inheritance: Inheritance,
    tombstone_gc: TombstoneGc,
    scrub: Scrub,
    owned: Owned,
    deadlines: Deadlines,
    idle: IdleTimeouts,
    expired_keys: ExpiredKeys,
    cluster_clock: ClusterClock,
    pressure: Pressure,
    regions: Regions,
    push_cache: PushCache,
    events: VecDeque<Event>,
    counts: Counts,
}

/// Maximum number of queued events. Further events are dropped and counted. Key changes are tracked
/// separately and are never lost.
pub const MAX_EVENTS: usize = 1024;

/// A notification from the replica to its driver.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// Values changed, through local writes or replication.
    Changed(Changed),
    /// A peer has connected and identified itself.
    PeerUp(NodeId),
    /// A peer has disconnected.
    PeerDown(NodeId),
    /// The initial catch-up is complete: this replica has the events that its peers had when it
    /// connected to them.
    CaughtUp,
    /// A peer has the same context but a different state, so one of the two replicas is corrupt.
    Diverged(NodeId),
    /// This replica detected that it is damaged, and must be reset with [`Replica::reset`].
    Damaged(Damage),
}

/// Cumulative statistics since the replica started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// Number of frames sent.
    pub frames_sent: u64,
    /// Total size of sent frames, in bytes.
    pub bytes_sent: u64,
    /// Number of frames received and accepted.
    pub frames_received: u64,
    /// Total size of accepted frames, in bytes.
    pub bytes_received: u64,
    /// Sent frames, by kind.
    pub sent: TrafficByKind,
    /// Received and accepted frames, by kind.
    pub received: TrafficByKind,
    /// Number of frames rejected as invalid.
    pub frames_refused: u64,
    /// Number of syncs sent completely.
    pub exchanges_sent: u64,
    /// Number of times an outgoing sync switched to a newer snapshot to include recent writes.
    pub exchanges_renewed: u64,
    /// Number of pushes sent completely.
    pub flushes_sent: u64,
    /// Number of reconciliations sent completely.
    pub comparisons_sent: u64,
    /// Number of events received in syncs, pushes and reconciliations, including removals.
    pub events_received: u64,
    /// Number of received events that this replica had already seen.
    pub events_known: u64,
    /// Number of incoming syncs completed.
    pub exchanges_received: u64,
    /// Always 0, because a joining node syncs from a single peer instead of fetching a share of the
    /// data from each of several peers.
    pub shares_received: u64,
    /// Number of incoming pushes applied.
    pub flushes_received: u64,
    /// Number of incoming reconciliations committed.
    pub comparisons_received: u64,
    /// Number of syncs restarted because frames were missing.
    pub sessions_broken: u64,
    /// Number of incoming syncs aborted before completion.
    pub exchanges_cut: u64,
    /// Number of incoming reconciliations aborted before completion.
    pub comparisons_cut: u64,
    /// Number of range fingerprints received for comparison in reconciliations.
    pub ranges_compared: u64,
    /// Number of tombstones garbage-collected.
    #[doc(alias = "tombstones collected")]
    pub records_forgotten: u64,
    /// Number of transaction records garbage-collected.
    pub transactions_forgotten: u64,
    /// Number of keys whose deadline passed while their values were visible on this replica.
    pub keys_expired: u64,
    /// Number of keys that this replica [evicted](Replica::set_eviction) before their deadline.
    pub keys_evicted: u64,
    /// Number of finished scrub passes, each of which recomputes and checks the fingerprint.
    pub scrubs: u64,
    /// Number of notifications dropped because the event queue was full.
    pub events_dropped: u64,
}

impl Counts {
    /// Counts an aborted incoming sync of the given `kind`.
    fn cut(&mut self, kind: Option<SyncKind>) {
        match kind {
            Some(SyncKind::Ordinary) => self.exchanges_cut += 1,
            Some(SyncKind::Reconciliation) => self.comparisons_cut += 1,
            Some(SyncKind::Push) | None => {}
        }
    }
}

impl Replica {
    /// Creates an empty replica.
    pub fn new(config: Config, now: Time) -> Self {
        Self::restore(config, DotStore::new(), now)
    }

    /// Creates a new incarnation from a saved `state`. The replica ID and the nonce in `config`
    /// must never have been used.
    pub fn restore(config: Config, state: DotStore, now: Time) -> Self {
        let keys = KeySpace::restore(state, Hashes::new(&config.cluster));
        Self::from_key_space(config, keys, Role::Member, true, now)
    }

    fn from_key_space(
        config: Config,
        keys: KeySpace,
        role: Role,
        has_joined: bool,
        now: Time,
    ) -> Self {
        let (timing, is_member) = (config.timing, matches!(role, Role::Member));
        let mut rng = Rng::new(config.seed ^ config.nonce);
        let peer = |node: &NodeId| (node.clone(), Peer::new(node.clone(), true, now));
        let others = config.peers.iter().filter(|node| **node != config.node);
        let peers: Peers = others.map(peer).collect();
        let mut replica = Self {
            accepted: config.limits,
            keys,
            clock: HybridClock::default(),
            role,
            startup: Startup::new(has_joined, peers.is_empty() && is_member, now, &config),
            disk: Disk::default(),
            syncing: Syncing::default(),
            intake: Intake::default(),
            peers,
            anti_entropy: AntiEntropy::new(now, timing.exchange, &mut rng),
            rng,
            quorum: Quorum::new(config.bootstrap),
            delete_barrier: DeleteBarrier::default(),
            sealing: Sealing::new(now + timing.seal),
            inheritance: Inheritance::default(),
            tombstone_gc: TombstoneGc::default(),
            scrub: Scrub::new(now + timing.scrub),
            owned: Owned::default(),
            deadlines: Deadlines::default(),
            idle: IdleTimeouts::default(),
            expired_keys: ExpiredKeys::default(),
            cluster_clock: ClusterClock::default(),
            pressure: Pressure::default(),
            regions: Regions::default(),
            push_cache: PushCache::default(),
            events: VecDeque::new(),
            counts: Counts::default(),
            config,
        };
        replica.load_owned_prefixes();
        replica.load_expiry(now);
        replica.update_watched_prefixes();
        replica.delete_stale_owned_keys(now);
        replica.try_gain_vote(now);
        replica
    }

    /// Raises the size limits for values received from peers to `limits`. They are never lower than
    /// the limits for local writes in [`Config`]. A larger value is rejected, along with everything
    /// sent with it.
    pub fn accept_values(&mut self, limits: Limits) {
        self.accepted = self.config.limits.max(limits);
    }

    /// Returns a copy of the state, for saving. O(1).
    pub fn state(&self) -> DotStore {
        self.keys.store().clone()
    }

    /// Clones the replica with zeroed statistics, for tools that explore every possible next step.
    /// Only one of the two copies may be used for real, because both write under the same ID.
    pub fn fork(&self) -> Self {
        Self {
            push_cache: PushCache::default(),
            counts: Counts::default(),
            ..self.clone()
        }
    }

    /// Writes all state that affects future behaviour to `out`, so that tools can distinguish
    /// states.
    ///
    /// This covers the data, per-peer state and timers. It omits statistics, settings, derived
    /// data, and the keys tracked for owned prefixes and idle timeouts.
    ///
    /// # Errors
    ///
    /// Returns any error from `out`.
    pub fn write_state(&self, out: &mut impl fmt::Write) -> fmt::Result {
        write_store(self.keys.store(), out)?;
        let process = (
            self.config.replica,
            self.config.nonce,
            &self.rng,
            &self.clock,
        );
        let start = (self.is_caught_up(), &self.inheritance, self.role);
        let peers = (&self.peers, self.peers.marked(Mark::Fed), &self.regions);
        let timers = (&self.anti_entropy, &self.tombstone_gc, &self.sealing);
        let expiry = (&self.deadlines, &self.idle, &self.expired_keys);
        let rest = (&self.quorum, &self.delete_barrier, &self.owned, expiry);
        let (scrub, events) = ((&self.scrub, self.syncing.unsettled()), &self.events);
        write!(
            out,
            "{process:?}{start:?}{peers:?}{timers:?}{rest:?}{scrub:?}{events:?}"
        )
    }

    /// Returns the ID under which this replica writes.
    pub fn replica_id(&self) -> ReplicaId {
        self.config.replica
    }

    /// Returns the local node's ID.
    pub fn node(&self) -> &NodeId {
        &self.config.node
    }

    /// Returns the cumulative statistics.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Returns the next pending event, if any.
    pub fn poll_event(&mut self) -> Option<Event> {
        if self.keys.has_changed() {
            return Some(Event::Changed(self.keys.take_changed()));
        }
        self.events.pop_front()
    }

    /// Discards pending key changes without producing an [`Event::Changed`]. Useful when there are
    /// no subscribers.
    pub fn forget_changes(&mut self) {
        self.keys.forget_changes();
    }

    fn emit(&mut self, event: Event) {
        if self.events.len() < MAX_EVENTS {
            self.events.push_back(event);
        } else {
            self.counts.events_dropped += 1;
        }
    }
}

fn write_store(store: &DotStore, out: &mut impl fmt::Write) -> fmt::Result {
    let mut result = Ok(());
    store.root().visit(&mut Vec::new(), &mut |path, entry| {
        result = result.and_then(|()| write!(out, "{path:?}{entry:?}"));
    });
    result?;
    for (path, tombstone) in store.tombstones() {
        write!(out, "{path:?}{tombstone:?}")?;
    }
    for group in store.atomic_groups() {
        write!(out, "{group:?}")?;
    }
    write!(out, "{:?}{:?}", store.context(), store.floor())
}

#[cfg(test)]
mod tests {
    use crdt_core::LwwRegister;

    use super::*;
    use crate::MAX_CHUNK;
    use crate::keyspace::stale_view::LARGE_MESSAGE;

    #[test]
    fn stale_view_is_published_while_large_message_is_encoded_and_applied() {
        for (bytes, shown) in [(LARGE_MESSAGE / 2, 0), (LARGE_MESSAGE + MAX_CHUNK, 1)] {
            let names: [NodeId; 2] = ["a", "b"].map(|name| name.parse().unwrap());
            let mut nodes = [0, 1].map(|at: usize| {
                let config = Config {
                    seed: 1,
                    peers: names.to_vec(),
                    ..Config::new(
                        "shop".parse().unwrap(),
                        names[at].clone(),
                        ReplicaId::new(at as u64 + 1, 1),
                        at as u64 + 1,
                    )
                };
                Replica::new(config, Time::ZERO)
            });
            let set = |register: &mut crdt_core::LwwRegisterEdit<'_, Vec<u8>>| {
                register.set(&vec![7; bytes]);
                Ok::<_, UpdateError>(())
            };
            nodes[0]
                .update::<LwwRegister<Vec<u8>>, _, _>(Time::ZERO, 1, b"blob", set)
                .unwrap();
            (0..2).for_each(|at| nodes[at].handle_connected(Time::ZERO, &names[1 - at]));
            while nodes[0].context() != nodes[1].context() {
                for at in 0..2 {
                    while let Some(frame) = nodes[at].poll_transmit(Time::ZERO, &names[1 - at]) {
                        nodes[1 - at]
                            .handle_frame(Time::ZERO, &names[at], &frame)
                            .unwrap();
                    }
                }
            }
            assert!(nodes[0].stale_views().shown() > 0);
            assert_eq!(nodes[1].stale_views().shown(), shown);
            assert!(nodes.iter().all(|node| node.stale_views().view().is_none()));
        }
    }
}
