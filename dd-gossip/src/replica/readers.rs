//! Readers: replicas that hold everything and write nothing.
//!
//! A reader takes everything from one source, a member or another reader. That feeds it: its pushes bring the new events of all
//! origins. Nobody waits for a reader. It has no part in majorities and seals, and tombstones and atomic groups are forgotten
//! without it. So it may lack a collected tombstone, which costs a reconciliation, or have an event that is lost elsewhere.
//!
//! Two rules make up for the latter. A source sends nothing to a reader that has events which the source lacks. So the state of a
//! reader is one that its source had, and the reader needs no tombstones to get there. A reader that stays ahead of its
//! source begins anew: the last member that had those events is gone.

use std::time::Duration;

use crdt_core::kernel::DotStore;
use crdt_core::{Context, holds};

use crate::NodeId;
use crate::disk::reader::Restored;
use crate::keyspace::fingerprint::Hashes;
use crate::keyspace::key_space::KeySpace;
use crate::replica::peer::due::Due;
use crate::replica::peer::{FEATURES, FED, Peer, Process, READS};
use crate::replica::peers::Mark;
use crate::replica::{Config, Damage, Replica};
use crate::time::Time;
use crate::wire::frame::{Ask, Body, FrameError};
use crate::wire::node_state::NodeState;

/// How long a reader may have events that its source lacks. They are mostly on their way to the source.
const AHEAD: Duration = Duration::from_secs(60);

/// The part of a replica in its cluster.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    Member,
    /// It only reads. `ahead`: since when it has had events that its source lacks.
    Reader {
        ahead: Option<Time>,
    },
}

impl Role {
    const READER: Self = Self::Reader { ahead: None };

    /// The source is gone, or is another one, which may have what the former one lacked.
    pub(super) fn forget_source(&mut self) {
        if let Self::Reader { ahead } = self {
            *ahead = None;
        }
    }
}

impl Replica {
    /// A replica that reads what others write, and begins with nothing or with the state of its node's disk. Its members
    /// are its source alone: see [`set_members`](Self::set_members). It refuses to write
    /// ([`UpdateError::ReadOnly`](crate::UpdateError::ReadOnly)).
    pub fn reader(config: Config, restored: Option<Restored>, now: Time) -> Self {
        let has_resumed = restored.is_some();
        let empty = || KeySpace::restore(DotStore::new(), Hashes::new(&config.cluster));
        let keys = restored.map_or_else(empty, |restored| restored.keys);
        let mut replica = Self::over(config, keys, Role::READER, now);
        replica.start.has_resumed = has_resumed;
        replica
    }

    /// Returns true if this replica only reads.
    pub fn is_reader(&self) -> bool {
        matches!(self.role, Role::Reader { .. })
    }

    /// The features that a peer is told: a reader asks its source to be fed, and so does a gateway.
    pub(super) fn features_for(&self, node: &NodeId) -> u64 {
        let is_source = match self.is_reader() {
            true => self.peers.get(node).is_some_and(|peer| peer.member),
            false => self.is_gateway_for(node),
        };
        match (self.is_reader(), is_source) {
            (false, false) => FEATURES,
            (false, true) => FEATURES | FED,
            (true, false) => FEATURES | READS,
            (true, true) => FEATURES | READS | FED,
        }
    }

    /// A peer says what it can do, and perhaps that it is a reader.
    pub(super) fn note_features(&mut self, node: &NodeId, features: u64) {
        let reads_here = self.is_reader();
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        if let Some(process) = &mut peer.process {
            process.said = features;
        }
        peer.note_role(reads_here);
        if let Some(process) = peer.process.as_mut().filter(|process| process.is_reader()) {
            process.due.remove(&Due::Query);
            process.due.remove(&Due::Kept);
            process.push.relay_at = None;
        }
        let is_fed = peer.process.as_ref().is_some_and(Process::is_fed);
        self.peers.mark(Mark::Fed, node, is_fed);
    }

    /// Returns true if nothing is to be heard from a peer, or said to it: a reader has to do with its source, and with the
    /// readers that it feeds itself.
    pub(super) fn is_stranger(&self, node: &NodeId) -> bool {
        let peer = self.peers.get(node);
        self.is_reader() && peer.is_none_or(|peer| !peer.member && !peer.is_reader())
    }

    /// A peer that a reader takes nothing from learns that it is a reader, and nothing else: the peer would wait for it
    /// otherwise.
    pub(super) fn next_for_stranger(&mut self, node: &NodeId) -> Option<Body> {
        let features = self.features_for(node);
        let process = self.process(node).ok()?;
        let is_told = std::mem::replace(&mut process.knows_features, true) || !holds!("stranger");
        (!is_told).then_some(Body::Features(features, NodeState::default()))
    }

    /// Returns true if readers may take everything from here.
    pub fn is_current(&self) -> bool {
        self.is_caught_up() && !self.gives_nothing()
    }

    /// Returns true if a peer only reads. Nobody takes from it what was written here.
    pub fn is_read_by(&self, node: &NodeId) -> bool {
        self.peers.get(node).is_some_and(Peer::is_reader)
    }

    /// Returns true if a peer is connected from which this replica could get everything after a [reset](Self::reset): a member,
    /// or the source of a reader.
    pub fn can_catch_up(&self) -> bool {
        let gives = |peer: &Peer| peer.connected && peer.member && !peer.is_reader();
        self.peers.values().any(gives)
    }

    /// A reader states its context, and perhaps asks for what it lacks.
    pub(super) fn reader_wants(
        &mut self,
        now: Time,
        node: &NodeId,
        ask: Ask,
        context: &Context,
    ) -> Result<(), FrameError> {
        self.check_context(context)?;
        let caught_up = self.is_caught_up();
        let process = self.process(node)?;
        process.states(context);
        process.comparison.digest = None;
        process.wants_sync |= ask == Ask::Everything;
        // So the reader learns that it is ahead. Of a replica that is still catching up each reader is.
        if caught_up || !holds!("current") {
            process.due.add(Due::Context { asks: false });
        }
        self.answer_readers(now);
        Ok(())
    }

    /// Begins the syncs that readers wait for, as far as this replica has all that they have.
    fn answer_readers(&mut self, now: Time) {
        let waits = |node: &&NodeId| {
            let process = self.peers.process(node);
            process.is_some_and(|process| process.wants_sync)
        };
        let fed = self.peers.marked(Mark::Fed).iter();
        let waiting: Vec<NodeId> = fed.filter(waits).cloned().collect();
        if waiting.is_empty() || !self.may_feed(now) {
            return;
        }
        let chunk = self.sizes().chunk;
        for node in waiting {
            let snapshot = self.keys.freeze();
            let Ok(process) = self.process(&node) else {
                continue;
            };
            let known = process.known.whole();
            // A value would otherwise come back that this reader has seen removed.
            if known.is_subset(snapshot.store.context()) || !holds!("ahead") {
                process.wants_sync = false;
                process.begin_sync(snapshot, chunk);
            }
        }
    }

    /// Returns true if this replica shows no effect without its cause. Otherwise readers would, and say that they are current.
    pub(super) fn may_feed(&self, now: Time) -> bool {
        let then = now.before(self.config.timing.retry);
        let mut processes = self.peers.processes();
        let comes = processes.any(|process| process.catch_up.incoming.is_catching_up(then));
        self.is_caught_up() && !comes
    }

    /// Events of others came: readers get them.
    pub(super) fn feed(&mut self, now: Time) {
        if self.peers.marked(Mark::Fed).is_empty() {
            return;
        }
        self.answer_readers(now);
        for node in self.peers.marked(Mark::Fed).clone() {
            self.schedule_push(now, &node);
        }
    }

    /// The source of this reader has stated its context.
    pub(super) fn compare_with_source(&mut self, now: Time, node: &NodeId) {
        let process = self.peers.process(node);
        if let (Some(process), Role::Reader { ahead }) = (process, &mut self.role) {
            let is_ahead = !process.known.has_all(self.keys.context());
            *ahead = is_ahead.then(|| ahead.unwrap_or(now));
        }
    }

    /// When this reader begins anew if its source still lacks what it has.
    pub(super) fn begins_anew_at(&self) -> Option<Time> {
        match self.role {
            Role::Member => None,
            Role::Reader { ahead } => Some(ahead? + AHEAD),
        }
    }

    /// Begins anew, if it is time to.
    pub(super) fn begin_anew(&mut self, now: Time) {
        if self.begins_anew_at().is_some_and(|at| at <= now) {
            self.role.forget_source();
            self.stop_replicating(Damage::Ahead);
        }
    }
}
