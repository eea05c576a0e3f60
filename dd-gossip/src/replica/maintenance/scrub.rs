//! Detects corruption of the in-memory state.
//!
//! Each replica maintains a fingerprint, the sum of the hashes of all live events. Replicas with
//! equal contexts must have equal fingerprints. Memory faults and bugs are detected in two ways:
//!
//! * *Scrubbing* incrementally recomputes the fingerprint from a snapshot, and checks that the
//!   context contains every live event.
//! * *Comparison* happens on every digest. If a peer has the same context but a different
//!   fingerprint, one of the two is damaged, and we consult the other peers. A member considers
//!   itself damaged if no peer agrees with it and two agree with each other. For a read replica, a
//!   single mismatch with its source is enough.
//!
//! A damaged replica emits [`Event::Damaged`] once, and its driver must [reset](Replica::reset) it.
//! If two members disagree and there is no third, the mismatch is [reported](Event::Diverged) but
//! neither is reset, because the damaged one could win.

use std::collections::BTreeMap;
use std::time::Duration;

use crdt_core::codec::Writer;
use crdt_core::kernel::EntryRef;
use crdt_core::{Context, Name, Path, ReplicaId, holds};
use dd_gossip_types::rng::Rng;

use crate::config::Config;
use crate::keyspace::fingerprint::Hashes;
use crate::keyspace::key_space::KeySpace;
use crate::keyspace::snapshot::Snapshot;
use crate::replica::core::peer::control_queue::ControlFrame;
use crate::replica::core::peers::Peers;
use crate::replica::{Event, Replica};
use crate::{NodeId, Time};

/// The log target. It differs from the module path so that existing log filters keep working.
const LOG_TARGET: &str = "dd_gossip::replica::scrub";

/// Number of live events hashed per step. A step blocks readers for a few tenths of a millisecond.
const EVENTS_PER_STEP: usize = 256;
/// Delay between two scrub steps.
const SCRUB_STEP_INTERVAL: Duration = Duration::from_millis(5);

/// The reason why a replica considers itself damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Damage {
    /// The stored fingerprint does not match the live events.
    #[doc(alias = "fingerprint mismatch")]
    Sum,
    /// A live event is missing from the context.
    Index,
    /// Two peers with the same context agree on a fingerprint that differs from ours. On a read
    /// replica, a mismatch with the source is enough.
    Others,
    /// The cluster removed this node, presumed its process dead and
    /// [sealed](crate::Status::origins) its incarnation, so peers reject its writes.
    ///
    /// Also reported if the cluster sealed another incarnation from which this replica has seen
    /// different events. A removal among those events can't be distinguished from a
    /// garbage-collected one.
    Sealed,
    /// Peers have seen more events from this replica than it has created. The process's memory was
    /// rolled back, for example by restoring a virtual machine snapshot. Writes made since then
    /// reuse dots that peers hold for other writes, and are lost.
    SetBack,
    /// This read replica is ahead of the node that it replicates from: it has had events that the
    /// node lacks for a minute, or has seen a removal that the cluster lost. The last member that
    /// had those events is gone.
    Ahead,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Scrub {
    due: Time,
    pass: Option<ScrubPass>,
    /// For each peer, the context hash and the fingerprint that the peer had the last time its
    /// context matched ours.
    peer_fingerprints: BTreeMap<NodeId, (u128, u64)>,
    damaged: bool,
    /// The latest incarnation of this node that a peer has sealed, that is, declared ended with no
    /// more events to come.
    sealed: Option<ReplicaId>,
    /// The peer that forced us to reset, because its final record of an ended incarnation conflicts
    /// with the events that we have seen.
    sealed_by: Option<NodeId>,
    /// The only peer to resync from after a reset, and when that restriction expires. This is the
    /// peer that forced the reset (see `sealed_by`).
    resync_source: Option<(NodeId, Time)>,
    /// Whether we detected that this process was rolled back.
    rolled_back: bool,
    /// Whether replication has stopped in both directions, pending a reset.
    stopped: bool,
    /// Our events that some peer was known to have when it disconnected.
    shared: Context,
}

/// A scrub pass over all live events.
#[derive(Clone, Debug)]
struct ScrubPass {
    snapshot: Snapshot,
    expected: u128,
    sum: u128,
    /// The last path hashed, after which the next step resumes.
    done: Option<Path>,
}

impl Scrub {
    pub(crate) fn new(due: Time) -> Self {
        Self {
            due,
            ..Self::default()
        }
    }

    /// Forgets the fingerprint reported by the peer's previous process.
    pub(crate) fn remove_peer_fingerprint(&mut self, node: &NodeId) {
        self.peer_fingerprints.remove(node);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        (!self.damaged).then_some(self.due)
    }

    /// Returns the only peer to resync from after a reset, and when that restriction expires.
    pub(crate) fn resync_source(&self) -> Option<&(NodeId, Time)> {
        self.resync_source.as_ref()
    }

    /// Returns true if this replica has stopped replicating.
    pub(crate) fn has_stopped_replicating(&self) -> bool {
        self.stopped
    }

    /// Records which of our own events `node` has. Called before a disconnect discards the peer's
    /// state.
    pub(crate) fn record_shared(&mut self, node: &NodeId, config: &Config, peers: &Peers) {
        let process = peers.process(node);
        if let Some(process) = process.filter(|process| !process.is_reader()) {
            let own = process.known.whole().restrict([config.replica]);
            self.shared.union(&own);
        }
    }

    /// Runs the next scrub step if it is due. Returns the outcome if that ends a pass.
    pub(crate) fn handle_timeout(
        &mut self,
        now: Time,
        config: &Config,
        keys: &KeySpace,
        rng: &mut Rng,
    ) -> Option<Result<(), Damage>> {
        if now < self.due || self.damaged {
            return None;
        }
        let (snapshot, expected) = (keys.snapshot(), keys.fingerprint());
        let hashes = keys.hashes();
        let new = || ScrubPass {
            snapshot,
            expected,
            sum: 0,
            done: None,
        };
        let outcome = self.pass.get_or_insert_with(new).step(&hashes);
        if outcome.is_some() {
            self.pass = None;
            self.due = now + rng.spread(config.timing.scrub);
        } else {
            self.due = now + SCRUB_STEP_INTERVAL;
        }
        outcome
    }
}

impl ScrubPass {
    /// Hashes the next batch of events. Returns `Some` when the pass completes or finds damage.
    fn step(&mut self, hashes: &Hashes) -> Option<Result<(), Damage>> {
        let store = &self.snapshot.store;
        let (sum, mut unseen, mut scratch) = (&mut self.sum, false, Writer::new());
        let mut check = |path: &[Name], entry: EntryRef<'_>| {
            *sum = sum.wrapping_add(hashes.entry(path, entry, &mut scratch));
            unseen |= !store.context().contains(entry.dot);
        };
        let root = store.root().as_ref();
        self.done = root.visit_some(self.done.as_deref(), EVENTS_PER_STEP, &mut check);
        if unseen {
            return Some(Err(Damage::Index));
        }
        if self.done.is_some() {
            return None;
        }
        let matches = self.sum == self.expected;
        Some(if matches { Ok(()) } else { Err(Damage::Sum) })
    }
}

impl Replica {
    /// Returns `true` if this replica has detected damage. See [`Event::Damaged`].
    pub fn is_damaged(&self) -> bool {
        self.scrub.damaged
    }

    /// Returns the number of local events that no peer is known to have, and that would be lost if
    /// this replica stopped now.
    ///
    /// If the replica is awaiting a reset, events held by peers that have since disconnected count
    /// as shared too. Copies on read replicas never count, because members don't sync from them.
    pub fn unshared(&self) -> u64 {
        let mut own = self.keys.context().restrict([self.config.replica]);
        if self.scrub.rolled_back || self.scrub.stopped {
            own = own.difference(&self.scrub.shared);
        }
        let processes = self.peers.processes();
        for process in processes.filter(|process| !process.is_reader()) {
            own = own.difference(&process.known.whole());
        }
        own.len()
    }

    /// Returns an empty replica to replace this one. `replica` and `nonce` must never have been
    /// used.
    ///
    /// The caller must reconnect the peers, from which the new replica catches up, and supply the
    /// clock and members again. If `replica` is not a later incarnation, for example because the
    /// clock was set back, its incarnation is raised.
    pub fn reset(&self, replica: ReplicaId, nonce: u64, now: Time) -> Self {
        let previous = self.scrub.sealed.max(Some(self.config.replica));
        let later = previous.map_or(0, |previous| previous.incarnation().saturating_add(1));
        let replica = ReplicaId::new(replica.node(), replica.incarnation().max(later));
        let config = Config {
            replica,
            nonce,
            seed: nonce,
            peers: self.peers.other_members().cloned().collect(),
            bootstrap: false,
            ..self.config.clone()
        };
        let mut next = if self.is_reader() {
            Self::reader(config, None, now)
        } else if self.startup.has_joined() {
            Self::new(config, now)
        } else {
            Self::joining(config, None, now)
        };
        // Resync only from the peer that forced this reset. Other peers may need a reset too, and
        // would give us our old state back.
        let until = now + self.config.timing.retry;
        let resync_source = self
            .scrub
            .sealed_by
            .clone()
            .filter(|_| holds!("reset-syncs-from-reporting-peer"));
        next.scrub.resync_source = resync_source.map(|node| (node, until));
        next.accepted = self.accepted;
        next.peers.advertises_packed_sketches = self.peers.advertises_packed_sketches;
        next.inherit_eviction(now, self);
        next.syncing.continue_from(&self.syncing);
        // The process is still running, so it keeps its owned keys.
        next.inherit_owned_keys(now, &self.owned);
        next.keys.adopt_stale_views(self.keys.stale_views());
        next.keys.adopt_versions(self.keys.versions());
        if self.keys.observer().tracks_replaced() {
            next.note_replaced();
        }
        next.quorum = self.quorum.reset();
        next.disk = self.disk.reset();
        next.try_gain_vote(now);
        next
    }

    /// Compares our fingerprint with `theirs`, reported by a peer with the same context.
    pub(crate) fn compare_fingerprints(&mut self, node: &NodeId, theirs: u64) {
        let (hash, own) = (self.keys.context_hash(), self.keys.fingerprint() as u64);
        let reported = (hash, theirs);
        let known = self.scrub.peer_fingerprints.insert(node.clone(), reported);
        if theirs == own {
            return;
        }
        self.emit(Event::Diverged(node.clone()));
        if known != Some(reported) {
            // Send every peer a digest, which prompts it to send us its fingerprint.
            self.peers.queue_for_all(&ControlFrame::Digest);
        }
        let agree = |sum: u64| {
            let peer_fingerprints = self.scrub.peer_fingerprints.iter();
            let agree = peer_fingerprints
                .filter(|(node, of)| **of == (hash, sum) && self.peers.is_up(node));
            agree.count()
        };
        // A read replica that differs from its source always considers itself damaged.
        if agree(own) == 0 && agree(theirs) >= 2 || self.is_reader() {
            self.report_damage(Damage::Others);
        }
    }

    /// Checks whether our context and `node`'s `context` disagree about the events of a sealed
    /// (ended) incarnation. Returns `true` if we must not accept the peer's data, because one of
    /// the two replicas has to be reset.
    ///
    /// If both sides of a partition sealed each other's processes, only one side is reset.
    /// Otherwise there might be no replica left to catch up from.
    ///
    /// A read replica is reconciled instead of reset, which is cheaper than a full transfer. If it
    /// has removed a value that its source still has, their fingerprints differ afterwards.
    pub(crate) fn is_sealed_by(&mut self, node: &NodeId, context: &Context) -> bool {
        if self.is_reader() {
            return self.scrub.stopped;
        }
        let own = self.config.replica;
        let sealed = context.seals().digest_of(own).map(|(last, _)| last);
        self.scrub.sealed = self.scrub.sealed.max(sealed);
        let here = self.keys.context();
        // Reset if the peer has declared our incarnation ended, or has finalized another one with
        // different events than we saw. Otherwise a removal that only we have seen would
        // permanently hide values from this replica.
        if sealed.is_some()
            || holds!("contradicting-seal-resets-replica") && here.contradicts(context)
        {
            let process = self.peers.process(node);
            let its_is = process.is_some_and(|process| here.is_sealed(process.replica));
            let stays = holds!("mutual-seal-resets-one-side") && here.prevails_over(context);
            if (its_is || context.contradicts(here)) && stays {
                return true;
            }
            self.scrub.sealed_by = Some(node.clone());
            self.stop_replicating(Damage::Sealed);
        }
        self.scrub.stopped
    }

    /// Handles a rollback: a peer has seen events with our ID that we never created.
    pub(crate) fn handle_rollback(&mut self) {
        self.scrub.rolled_back = true;
        // Stop replicating, because our new writes reuse the IDs of events from before the
        // rollback. Peers that have not seen those events yet would confuse the two.
        self.stop_replicating(Damage::SetBack);
    }

    /// Stops replicating until the replica is reset. Reports `damage` even if other damage was
    /// reported while we were still replicating.
    pub(crate) fn stop_replicating(&mut self, damage: Damage) {
        if !std::mem::replace(&mut self.scrub.stopped, true) {
            self.scrub.damaged = false;
        }
        self.report_damage(damage);
    }

    /// Reports `damage`, unless this replica is already known to be damaged.
    pub(crate) fn report_damage(&mut self, damage: Damage) {
        if !std::mem::replace(&mut self.scrub.damaged, true) {
            let node = &self.config.node;
            if damage == Damage::Sealed {
                tracing::error!(target: LOG_TARGET, %node, "the cluster presumed this node dead; its replica must be reset");
            } else {
                tracing::error!(target: LOG_TARGET, %node, ?damage, "this replica is damaged");
            }
            self.emit(Event::Damaged(damage));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::UpdateError;
    use crdt_core::{OrSet, OrSetEdit};

    fn replica(keys: usize) -> Replica {
        let config = Config {
            shared: crate::MIN_SHARED,
            part: crate::MAX_PART,
            ..Config::new(
                "shop".parse().unwrap(),
                "a".parse().unwrap(),
                ReplicaId::new(1, 1),
                1,
            )
        };
        let mut replica = Replica::new(config, Time::ZERO);
        for key in 0..keys {
            let name = format!("key {key:05}");
            replica
                .update::<OrSet<u64>, _, UpdateError>(Time::ZERO, 1, name.as_bytes(), |set| {
                    set.insert(&7);
                    Ok(())
                })
                .unwrap();
        }
        replica
    }

    /// Drives `replica` through its next scrub pass. Returns the number of steps and any damage
    /// found.
    fn scrubbed(replica: &mut Replica) -> (usize, Option<Damage>) {
        let mut now = replica.scrub.due;
        let end = now + Duration::from_secs(60);
        let (before, mut steps) = (replica.counts().scrubs, 0);
        while replica.counts().scrubs == before && now < end {
            replica.handle_timeout(now);
            now = replica.poll_timeout();
            steps += 1;
        }
        let mut events = std::iter::from_fn(|| replica.poll_event());
        let damage = events.find_map(|event| match event {
            Event::Damaged(damage) => Some(damage),
            _ => None,
        });
        (steps, damage)
    }

    #[test]
    fn intact_replica_is_scrubbed_in_steps() {
        let mut replica = replica(3 * EVENTS_PER_STEP);
        let (steps, damage) = scrubbed(&mut replica);
        assert!((4..200).contains(&steps), "{steps}");
        assert_eq!(damage, None);
        assert!(!replica.is_damaged());
        assert_eq!(scrubbed(&mut replica).1, None);
    }

    #[test]
    fn large_value_is_scrubbed_in_steps() {
        let mut replica = replica(1);
        let insert = |replica: &mut Replica, element: u64| {
            let insert = |set: &mut OrSetEdit<'_, u64>| Ok(set.insert(&element));
            let result =
                replica.update::<OrSet<u64>, _, UpdateError>(Time::ZERO, 1, b"large", insert);
            assert!(result.unwrap());
        };
        (0..5 * EVENTS_PER_STEP as u64).for_each(|element| insert(&mut replica, element));
        let (steps, damage) = scrubbed(&mut replica);
        assert!((6..200).contains(&steps), "{steps}");
        assert_eq!(damage, None);
    }

    #[test]
    fn scrub_detects_wrong_fingerprint() {
        let mut replica = replica(10);
        replica.keys.corrupt_fingerprint();
        assert_eq!(scrubbed(&mut replica).1, Some(Damage::Sum));
        assert!(replica.is_damaged());
        let mut after = replica.reset(ReplicaId::new(1, 2), 2, Time::ZERO);
        assert_eq!(scrubbed(&mut after).1, None);
    }

    #[test]
    fn barrier_handles_are_not_reused_after_reset() {
        let mut replica = replica(1);
        let previous = replica.begin_confirm(2).unwrap();
        let mut after = replica.reset(ReplicaId::new(1, 2), 2, Time::ZERO);
        let new = after.begin_confirm(1).unwrap();
        assert_ne!(previous, new);
        assert!(after.confirmed_by(previous).is_empty());
        assert_eq!(after.confirmed_by(new).len(), 1);
    }

    #[test]
    fn scrub_detects_live_event_missing_from_context() {
        let mut replica = replica(2 * EVENTS_PER_STEP);
        let dot = crdt_core::Dot::new(ReplicaId::new(1, 1), EVENTS_PER_STEP as u64 + 5);
        replica.keys.corrupt_context(dot);
        assert_eq!(scrubbed(&mut replica).1, Some(Damage::Index));
    }
}
