//! Scrubbing: a replica looks for damage in its own memory.
//!
//! It keeps a fingerprint, the sum of the hashes of all live events. Replicas with equal contexts have equal fingerprints. So a
//! fault in memory, or in this code, shows in two ways:
//!
//! * *Scrubbing* computes the fingerprint anew from a snapshot, in steps, and checks that the context has every live event.
//! * *Comparing* happens with every digest. If a peer has an equal context and another fingerprint, one of the two is damaged.
//!   The replica then asks the others. It is the damaged one if no peer agrees with it, and two agree with each other.
//!
//! A damaged replica says so once ([`Event::Damaged`]), and its driver has to [reset](Replica::reset) it. If two replicas
//! disagree and there is no third one, that is [reported](Event::Diverged) and nothing is reset, because the damaged one could
//! win.

use std::collections::BTreeMap;
use std::time::Duration;

use crdt_core::codec::Writer;
use crdt_core::kernel::EntryRef;
use crdt_core::{Context, Name, Path, ReplicaId, holds};

use crate::NodeId;
use crate::config::Config;
use crate::keyspace::fingerprint::Hashes;
use crate::keyspace::snapshot::Snapshot;
use crate::replica::peer::due::Due;
use crate::replica::{Event, Replica};
use crate::time::Time;

/// Live events that are summed up at one time, for which readers wait some tenths of a millisecond.
const STEP: usize = 256;
/// Between two steps.
const PAUSE: Duration = Duration::from_millis(5);

/// Damage that a replica found in itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Damage {
    /// The sum that is kept is not that of what is live.
    Sum,
    /// A live event is not in the context.
    Index,
    /// Two others of the same context agree with each other and not with this replica.
    Others,
    /// The others have [sealed](crate::Status::origins) this replica's incarnation: they had removed its node
    /// and took the process for gone. They take nothing that it writes. Or they have sealed another incarnation, of which this
    /// replica has seen other events: a removal among them can't be told from a collected one.
    Sealed,
    /// Peers have seen more events of this replica than it has made: its process was set back to an earlier state of its
    /// memory, as a virtual machine is by a snapshot. What it has written since is other than what they have under the
    /// same events, and is lost.
    SetBack,
    /// This reader had events for a minute that its source lacks: the last member that had them is gone.
    Ahead,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Scrub {
    due: Time,
    pass: Option<ScrubPass>,
    /// The sum that each peer had when its context was equal to the one of this hash.
    opinions: BTreeMap<NodeId, (u128, u64)>,
    damaged: bool,
    /// Up to here this node's incarnations are sealed elsewhere.
    sealed: Option<ReplicaId>,
    /// The peer by which this replica learnt that it has more of an incarnation than was sealed.
    sealed_by: Option<NodeId>,
    /// Right after a reset for that: the one peer that is asked for everything, and until when.
    pub(super) teacher: Option<(NodeId, Time)>,
    /// It was found to have been set back.
    set_back: bool,
    /// This replica takes and gives nothing any more: it waits for being reset.
    over: bool,
    /// Own events that a peer was known to have when its connection ended.
    shared: Context,
}

/// One pass over everything that is live.
#[derive(Clone, Debug)]
struct ScrubPass {
    snapshot: Snapshot,
    kept: u128,
    sum: u128,
    /// The place that was summed up last.
    done: Option<Path>,
}

impl Scrub {
    pub(super) fn new(due: Time) -> Self {
        Self {
            due,
            ..Self::default()
        }
    }

    /// Drops the opinion of a peer's former process.
    pub(super) fn forget_opinion(&mut self, node: &NodeId) {
        self.opinions.remove(node);
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        (!self.damaged).then_some(self.due)
    }
}

impl ScrubPass {
    /// Sums up some more. Answers at the end, or at the first thing that is wrong.
    fn step(&mut self, hashes: &Hashes) -> Option<Result<(), Damage>> {
        let store = &self.snapshot.store;
        let (sum, mut unseen, mut room) = (&mut self.sum, false, Writer::new());
        let mut check = |path: &[Name], entry: EntryRef<'_>| {
            *sum = sum.wrapping_add(hashes.entry(path, entry, &mut room));
            unseen |= !store.context().contains(entry.dot);
        };
        let root = store.root().as_ref();
        self.done = root.visit_some(self.done.as_deref(), STEP, &mut check);
        if unseen {
            return Some(Err(Damage::Index));
        }
        if self.done.is_some() {
            return None;
        }
        let sound = self.sum == self.kept;
        Some(if sound { Ok(()) } else { Err(Damage::Sum) })
    }
}

impl Replica {
    /// Whether this replica has found itself damaged; see [`Event::Damaged`].
    pub fn is_damaged(&self) -> bool {
        self.scrub.damaged
    }

    /// Own events that no peer is known to have: they are lost if this replica goes now. Of one that has to be reset, those
    /// that no peer was ever known to have. What readers have is lost as well, as nobody takes anything from them.
    pub fn unshared(&self) -> u64 {
        let mut own = self.keys.context().restrict([self.config.replica]);
        if self.scrub.set_back || self.scrub.over {
            own = own.difference(&self.scrub.shared);
        }
        let processes = self.peers.processes();
        for process in processes.filter(|process| !process.is_reader()) {
            own = own.difference(&process.known.whole());
        }
        own.len()
    }

    /// An empty replica in the place of this one, under a new incarnation and nonce that were never used: it
    /// catches up with its peers, to which it has to be connected anew. The clock and the members are to be
    /// told again. Where the incarnation is not a later one, because a clock was set back say, it is raised.
    pub fn reset(&self, replica: ReplicaId, nonce: u64, now: Time) -> Self {
        let former = self.scrub.sealed.max(Some(self.config.replica));
        let later = former.map_or(0, |former| former.incarnation().saturating_add(1));
        let replica = ReplicaId::new(replica.node(), replica.incarnation().max(later));
        let config = Config {
            replica,
            nonce,
            seed: nonce,
            peers: self.others().cloned().collect(),
            bootstrap: false,
            ..self.config.clone()
        };
        let mut reborn = if self.is_reader() {
            Self::reader(config, None, now)
        } else {
            Self::new(config, now)
        };
        // Others may have to begin anew too, and would give it what it had.
        let until = now + self.config.timing.retry;
        let teacher = self.scrub.sealed_by.clone().filter(|_| holds!("teacher"));
        reborn.scrub.teacher = teacher.map(|node| (node, until));
        reborn.accepted = self.accepted;
        reborn.syncing.started = self.syncing.started;
        // The process goes on, and so do its own keys.
        reborn.take_own_keys_over(now, &self.owned);
        reborn.keys.take_stale_views_over(self.keys.stale_views());
        if self.keys.followed().notes_replaced() {
            reborn.note_replaced();
        }
        reborn.quorum = self.quorum.reset();
        reborn.disk = self.disk.reset();
        reborn.recover(now);
        reborn
    }

    /// Goes on with scrubbing, if that is due.
    pub(super) fn scrub(&mut self, now: Time) {
        if now < self.scrub.due || self.scrub.damaged {
            return;
        }
        let (snapshot, kept) = (self.keys.freeze(), self.keys.fingerprint());
        let hashes = self.keys.hashes();
        let new = || ScrubPass {
            snapshot,
            kept,
            sum: 0,
            done: None,
        };
        let scrub = self.scrub.pass.get_or_insert_with(new);
        match scrub.step(&hashes) {
            None => self.scrub.due = now + PAUSE,
            Some(outcome) => {
                self.scrub.pass = None;
                self.scrub.due = now + self.rng.spread(self.config.timing.scrub);
                self.counts.scrubs += 1;
                if let Err(damage) = outcome {
                    self.be_damaged(damage);
                }
            }
        }
    }

    /// A peer has an equal context, and this sum.
    pub(super) fn compare_sums(&mut self, node: &NodeId, theirs: u64) {
        let (hash, own) = (self.keys.context_hash(), self.keys.fingerprint() as u64);
        let opinion = (hash, theirs);
        let known = self.scrub.opinions.insert(node.clone(), opinion);
        if theirs == own {
            return;
        }
        self.emit(Event::Diverged(node.clone()));
        if known != Some(opinion) {
            // Others are told this replica's sum, and so tell it theirs.
            for process in self.peers.processes_mut() {
                process.due.add(Due::Digest);
            }
        }
        let agree = |sum: u64| {
            let opinions = self.scrub.opinions.iter();
            let agree = opinions.filter(|(node, of)| **of == (hash, sum) && self.is_up(node));
            agree.count()
        };
        // A reader has what its source has, or is damaged.
        if agree(own) == 0 && agree(theirs) >= 2 || self.is_reader() {
            self.be_damaged(Damage::Others);
        }
    }

    /// Compares seals with a peer of this context. Returns true if nothing may be taken over from it, because this replica or the
    /// peer has to be reset.
    ///
    /// If two sides of a partition sealed each other's processes, all replicas could be reset, and none would be left to catch
    /// up with. So only one side's are.
    ///
    /// A reader gets a reconciliation instead, which costs less than all values. If it has removed something that its source still
    /// has, their sums differ afterwards.
    pub(super) fn is_sealed_by(&mut self, node: &NodeId, context: &Context) -> bool {
        if self.is_reader() {
            return self.scrub.over;
        }
        let own = self.config.replica;
        let sealed = context.seals().digest_of(own).map(|(last, _)| last);
        self.scrub.sealed = self.scrub.sealed.max(sealed);
        let here = self.keys.context();
        // A removal that the seal does not cover would otherwise keep values from this replica for good.
        if sealed.is_some() || holds!("sealmore") && here.contradicts(context) {
            let process = self.peers.process(node);
            let its_is = process.is_some_and(|process| here.is_sealed(process.replica));
            let stays = holds!("bothsides") && here.prevails_over(context);
            if (its_is || context.contradicts(here)) && stays {
                return true;
            }
            self.scrub.sealed_by = Some(node.clone());
            self.stop_replicating(Damage::Sealed);
        }
        self.scrub.over
    }

    /// A connection ends: what its peer has of the own events is known for the last time.
    pub(super) fn note_known_own(&mut self, node: &NodeId) {
        let process = self.peers.process(node);
        if let Some(process) = process.filter(|process| !process.is_reader()) {
            let own = process.known.whole().restrict([self.config.replica]);
            self.scrub.shared.union(&own);
        }
    }

    /// A peer has seen own events that were never made here.
    pub(super) fn note_set_back(&mut self) {
        self.scrub.set_back = true;
        // Others may not have seen those yet, and would take what was written since for them.
        self.stop_replicating(Damage::SetBack);
    }

    /// Returns true if this replica has stopped replicating.
    pub(super) fn gives_nothing(&self) -> bool {
        self.scrub.over
    }

    /// Stops replicating until the replica is reset. The damage is reported again if it was known before.
    pub(super) fn stop_replicating(&mut self, damage: Damage) {
        if !std::mem::replace(&mut self.scrub.over, true) {
            self.scrub.damaged = false;
        }
        self.be_damaged(damage);
    }

    fn be_damaged(&mut self, damage: Damage) {
        if !std::mem::replace(&mut self.scrub.damaged, true) {
            let node = &self.config.node;
            if damage == Damage::Sealed {
                tracing::error!(%node, "others took this node for gone: its replica has to begin anew");
            } else {
                tracing::error!(%node, ?damage, "this replica is damaged");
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

    /// Drives it for as long as a scrub may take, from the time that one is due.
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
    fn a_sound_replica_is_scrubbed_in_steps_while_it_is_written() {
        let mut replica = replica(3 * STEP);
        let (steps, damage) = scrubbed(&mut replica);
        assert!((4..200).contains(&steps), "{steps}");
        assert_eq!(damage, None);
        assert!(!replica.is_damaged());
        assert_eq!(scrubbed(&mut replica).1, None);
    }

    #[test]
    fn a_large_value_is_scrubbed_in_steps_too() {
        let mut replica = replica(1);
        let insert = |replica: &mut Replica, element: u64| {
            let insert = |set: &mut OrSetEdit<'_, u64>| Ok(set.insert(&element));
            let result =
                replica.update::<OrSet<u64>, _, UpdateError>(Time::ZERO, 1, b"large", insert);
            assert!(result.unwrap());
        };
        (0..5 * STEP as u64).for_each(|element| insert(&mut replica, element));
        let (steps, damage) = scrubbed(&mut replica);
        assert!((6..200).contains(&steps), "{steps}");
        assert_eq!(damage, None);
    }

    #[test]
    fn a_wrong_sum_is_found() {
        let mut replica = replica(10);
        replica.keys.plant_wrong_sum();
        assert_eq!(scrubbed(&mut replica).1, Some(Damage::Sum));
        assert!(replica.is_damaged());
        let mut after = replica.reset(ReplicaId::new(1, 2), 2, Time::ZERO);
        assert_eq!(scrubbed(&mut after).1, None);
    }

    #[test]
    fn a_barrier_of_a_replica_that_was_made_anew_is_none_of_the_new_one() {
        let mut replica = replica(1);
        let former = replica.begin_confirm(2).unwrap();
        let mut after = replica.reset(ReplicaId::new(1, 2), 2, Time::ZERO);
        let new = after.begin_confirm(1).unwrap();
        assert_ne!(former, new);
        assert!(after.confirmed_by(former).is_empty());
        assert_eq!(after.confirmed_by(new).len(), 1);
    }

    #[test]
    fn a_live_event_that_is_not_in_the_context_is_found() {
        let mut replica = replica(2 * STEP);
        let dot = crdt_core::Dot::new(ReplicaId::new(1, 1), STEP as u64 + 5);
        replica.keys.plant_unseen(dot);
        assert_eq!(scrubbed(&mut replica).1, Some(Damage::Index));
    }
}
