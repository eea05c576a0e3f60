//! The replica: a state machine that is told what happens and asked what to do.
//!
//! No clock, no randomness of its own, no threads, no I/O. Inputs are `handle_*` and the local calls;
//! outputs are `poll_*`. Same inputs, times and seed: same outputs.

mod anti_entropy;
mod asking;
mod caught_up;
mod clock_exchange;
mod cluster_clock;
mod counter_inheritance;
mod disk;
mod expired_keys;
mod expiry;
mod gaps;
mod gate;
mod inbound;
mod incoming_sync;
mod members;
mod memory;
mod outbound;
mod own_deadlines;
mod owned;
pub(crate) mod peer;
mod peers;
mod profiles;
mod pushes;
mod quorum;
mod readers;
mod regions;
mod scrub;
mod sealing;
mod status;
mod syncing;
mod timers;
mod tombstone_gc;
mod transaction;
mod update_error;
mod validation;
mod voters;
mod writes;

use std::collections::VecDeque;
use std::fmt;

use crdt_core::kernel::DotStore;
use crdt_core::{HybridClock, Limits, ReplicaId};

use crate::config::Config;
use crate::keyspace::changed_keys::Changed;
use crate::keyspace::fingerprint::Hashes;
use crate::keyspace::key_space::KeySpace;
use crate::replica::anti_entropy::AntiEntropy;
use crate::replica::caught_up::Start;
use crate::replica::cluster_clock::ClusterClock;
use crate::replica::disk::Disk;
use crate::replica::expiry::Expiry;
use crate::replica::gate::Gate;
use crate::replica::owned::Owned;
use crate::replica::peer::{Peer, Process};
use crate::replica::peers::{Mark, Peers};
use crate::replica::quorum::Quorum;
use crate::replica::readers::Role;
use crate::replica::regions::Regions;
use crate::replica::scrub::Scrub;
use crate::replica::sealing::Sealing;
use crate::replica::syncing::Syncing;
use crate::replica::tombstone_gc::TombstoneGc;
use crate::rng::Rng;
use crate::sync::sender::SharedPush;
use crate::time::Time;
use crate::wire::frame::SyncKind;
use crate::wire::traffic::TrafficByKind;
use crate::{FrameError, NodeId};

pub use expired_keys::MAX_WAITING;
pub use expiry::{MAX_IDLE, MAX_IDLE_FAMILIES};
pub use owned::MAX_FAMILIES;
pub use pushes::MAX_PUSH_EVENTS;
pub use quorum::{Confirm, MAX_BARRIERS, Refresh, TooManyBarriers};
pub use regions::RegionStatus;
pub use scrub::Damage;
pub use status::{PeerStatus, Status};
pub use tombstone_gc::{MAX_TOMBSTONES, MAX_TRANSACTIONS, TombstonesAwaited};
pub use transaction::Transaction;
pub use update_error::{MAX_FAMILY, MIN_IDLE, UpdateError, check_key};

/// A replica of the store, without I/O.
///
/// # How to drive it
///
/// A driver owns a replica, a clock and a transport, and loops:
///
/// 1. Hand in what happened: local calls, [`handle_connected`](Self::handle_connected),
///    [`handle_frame`](Self::handle_frame), [`handle_disconnected`](Self::handle_disconnected), and
///    [`handle_timeout`](Self::handle_timeout) when [`poll_timeout`](Self::poll_timeout) is over.
/// 2. For every connected peer whose transport takes more, send what
///    [`poll_transmit`](Self::poll_transmit) gives, until it gives nothing. A peer that takes no more
///    is simply not asked for: frames are made on demand, nothing piles up.
/// 3. Tell subscribers what [`poll_event`](Self::poll_event) gives.
/// 4. Wait for the next input, or until [`poll_timeout`](Self::poll_timeout).
///
/// After an error from [`handle_frame`](Self::handle_frame) the driver ends the connection; the
/// frame changed nothing.
#[derive(Clone, Debug)]
pub struct Replica {
    config: Config,
    /// How large values of peers may be.
    accepted: Limits,
    keys: KeySpace,
    clock: HybridClock,
    rng: Rng,
    role: Role,
    start: Start,
    syncing: Syncing,
    disk: Disk,
    peers: Peers,
    anti_entropy: AntiEntropy,
    quorum: Quorum,
    gate: Gate,
    sealing: Sealing,
    tombstone_gc: TombstoneGc,
    scrub: Scrub,
    owned: Owned,
    expiry: Expiry,
    cluster_clock: ClusterClock,
    /// When to ask again for the clock readings that were held back.
    recheck_clocks_at: Option<Time>,
    regions: Regions,
    /// The last push to those who take own events, and to those who are fed: others get the same.
    shared_pushes: [Option<SharedPush>; 2],
    events: VecDeque<Event>,
    counts: Counts,
}

/// Events that are kept until they are asked for, at most; later ones are dropped and counted.
/// Changes of keys are not among them: those are never lost.
pub const MAX_EVENTS: usize = 1024;

/// Something that happened, for whoever drives the replica.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// Values of keys changed, here or by what came in.
    Changed(Changed),
    /// A peer can be talked to.
    PeerUp(NodeId),
    /// A peer is gone.
    PeerDown(NodeId),
    /// The first catch-up is done: what peers had when this replica met them is here.
    CaughtUp,
    /// A peer with an equal context has another state: a fault in this replica or in the peer.
    Diverged(NodeId),
    /// This replica has found itself damaged. It has to be reset: see [`Replica::reset`].
    Damaged(Damage),
}

/// Counts since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// Frames sent.
    pub frames_sent: u64,
    /// Bytes of frames sent.
    pub bytes_sent: u64,
    /// Frames received and accepted.
    pub frames_received: u64,
    /// Bytes of frames received and accepted.
    pub bytes_received: u64,
    /// Sent frames, by kind.
    pub sent: TrafficByKind,
    /// Received and accepted frames, by kind.
    pub received: TrafficByKind,
    /// Frames refused as errors of a peer.
    pub frames_refused: u64,
    /// Syncs sent to their end.
    pub exchanges_sent: u64,
    /// How often a sync went on from what had been written here meanwhile.
    pub exchanges_renewed: u64,
    /// Pushes sent to their end.
    pub flushes_sent: u64,
    /// Reconciliations sent to their end.
    pub comparisons_sent: u64,
    /// Events with what they brought that came in all of these, removals too.
    pub events_received: u64,
    /// Those of them that were here already.
    pub events_known: u64,
    /// Syncs taken over.
    pub exchanges_received: u64,
    /// Always 0: who joins gets everything from one peer.
    pub shares_received: u64,
    /// Pushes applied.
    pub flushes_received: u64,
    /// Reconciliations committed.
    pub comparisons_received: u64,
    /// Syncs that broke because frames were missing, and were asked for anew.
    pub sessions_broken: u64,
    /// Syncs that ended before they were complete, here as the receiver.
    pub exchanges_cut: u64,
    /// Reconciliations that ended before they were complete, here as the receiver.
    pub comparisons_cut: u64,
    /// Ranges of events of which fingerprints came to be compared, in reconciliations.
    pub ranges_compared: u64,
    /// Tombstones forgotten.
    pub records_forgotten: u64,
    /// Transactions forgotten.
    pub transactions_forgotten: u64,
    /// Keys whose deadline passed while this replica showed their values.
    pub keys_expired: u64,
    /// Times that everything live was summed up and compared.
    pub scrubs: u64,
    /// Events that were dropped because nobody asked for them.
    pub events_dropped: u64,
}

impl Counts {
    /// A sync of this kind ended early, here as the receiver.
    fn cut(&mut self, kind: Option<SyncKind>) {
        match kind {
            Some(SyncKind::Ordinary) => self.exchanges_cut += 1,
            Some(SyncKind::Reconciliation) => self.comparisons_cut += 1,
            Some(SyncKind::Push) | None => {}
        }
    }
}

impl Replica {
    /// An empty replica.
    pub fn new(config: Config, now: Time) -> Self {
        Self::restore(config, DotStore::new(), now)
    }

    /// A replica that begins with a state that was kept, under a new incarnation: the replica id
    /// and the nonce in `config` must never have been used.
    pub fn restore(config: Config, state: DotStore, now: Time) -> Self {
        let keys = KeySpace::restore(state, Hashes::new(&config.cluster));
        Self::over(config, keys, Role::Member, now)
    }

    fn over(config: Config, keys: KeySpace, role: Role, now: Time) -> Self {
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
            start: Start::new(peers.is_empty() && is_member, now + timing.retry * 2),
            disk: Disk::default(),
            syncing: Syncing::default(),
            peers,
            anti_entropy: AntiEntropy::new(now, timing.exchange, &mut rng),
            rng,
            quorum: Quorum::new(config.bootstrap),
            gate: Gate::default(),
            sealing: Sealing::new(now + timing.seal),
            tombstone_gc: TombstoneGc::default(),
            scrub: Scrub::new(now + timing.scrub),
            owned: Owned::default(),
            expiry: Expiry::default(),
            cluster_clock: ClusterClock::default(),
            recheck_clocks_at: None,
            regions: Regions::default(),
            shared_pushes: [None, None],
            events: VecDeque::new(),
            counts: Counts::default(),
            config,
        };
        replica.begin_owned();
        replica.begin_expiry(now);
        replica.mark_keys();
        replica.drop_what_a_former_process_owned(now);
        replica.recover(now);
        replica
    }

    /// From now on values of peers are taken up to these limits, where they are greater than those of own writes, which are
    /// the ones of the [`Config`]. A value beyond them can't be taken, and nothing of what its sender sends with it.
    pub fn accept_values(&mut self, limits: Limits) {
        self.accepted = self.config.limits.max(limits);
    }

    /// The state, to be kept. O(1).
    pub fn state(&self) -> DotStore {
        self.keys.store().clone()
    }

    /// A copy for tools that try everything that could happen next, with counts of zero. Of the two only one
    /// may go on in earnest: both write under one id.
    pub fn fork(&self) -> Self {
        Self {
            shared_pushes: [None, None],
            counts: Counts::default(),
            ..self.clone()
        }
    }

    /// Writes everything that what this replica does next depends on, so that tools can tell states apart: what
    /// it holds, how it stands with each peer, its timers. Without counts, settings, what is derived, and the
    /// keys that are noted for families of owned and of idle ones.
    ///
    /// # Errors
    ///
    /// Those of `out`.
    pub fn write_state(&self, out: &mut impl fmt::Write) -> fmt::Result {
        write_store(self.keys.store(), out)?;
        let process = (
            self.config.replica,
            self.config.nonce,
            &self.rng,
            &self.clock,
        );
        let start = (self.is_caught_up(), self.start.inherits, self.role);
        let peers = (&self.peers, self.peers.marked(Mark::Fed), &self.regions);
        let timers = (&self.anti_entropy, &self.tombstone_gc, &self.sealing);
        let rest = (&self.quorum, &self.gate, &self.owned, &self.expiry);
        let (scrub, events) = ((&self.scrub, &self.syncing.unsettled), &self.events);
        write!(
            out,
            "{process:?}{start:?}{peers:?}{timers:?}{rest:?}{scrub:?}{events:?}"
        )
    }

    /// The id under which this replica writes.
    pub fn replica_id(&self) -> ReplicaId {
        self.config.replica
    }

    /// This node.
    pub fn node(&self) -> &NodeId {
        &self.config.node
    }

    /// Counts since the start.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// The next thing that happened.
    pub fn poll_event(&mut self) -> Option<Event> {
        if self.keys.has_changed() {
            return Some(Event::Changed(self.keys.take_changed()));
        }
        self.events.pop_front()
    }

    /// Forgets which keys changed so far, instead of an [`Event::Changed`]: for a caller that has nobody to tell.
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

    fn process(&mut self, node: &NodeId) -> Result<&mut Process, FrameError> {
        let peer = self.peers.get_mut(node).ok_or(FrameError::NotConnected)?;
        peer.process.as_mut().ok_or(FrameError::NotConnected)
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
    use crate::keyspace::stale_view::LARGE;

    #[test]
    fn readers_are_shown_what_there_is_while_a_large_message_is_made_and_taken_in() {
        for (bytes, shown) in [(LARGE / 2, 0), (LARGE + MAX_CHUNK, 1)] {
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
