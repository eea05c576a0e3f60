//! Handles connection events, and decodes, validates and dispatches incoming frames.

use bytes::Bytes;
use crdt_core::{Context, ReplicaId, holds};

use crate::NodeId;
use crate::config::Config;
use crate::keyspace::snapshot::Snapshot;
use crate::replica::peer::due::Due;
use crate::replica::peer::{Peer, Process};
use crate::replica::peers::Mark;
use crate::replica::replication::outbound::frame_sizes;
use crate::replica::replication::validation::never_made;
use crate::replica::topology::read_replicas::Role;
use crate::replica::{Event, Replica};
use crate::time::Time;
use crate::wire::frame::{Ask, Body, Frame, FrameError, SyncKind};

/// Log filters refer to this name, so it does not follow the module path.
const LOG_TARGET: &str = "dd_gossip::replica::inbound";

impl Process {
    /// Starts or cancels a sync to the peer, as requested by `ask`.
    fn handle_sync_request(&mut self, ask: Ask, snapshot: Snapshot, config: &Config, role: Role) {
        let (chunk, is_reader) = (frame_sizes(config).chunk, role.is_reader());

        match ask {
            // A source never accepts events from its read replica.
            Ask::Everything if !is_reader => self.begin_sync(snapshot, chunk),
            Ask::Stop => {
                self.outgoing.sync = None;
                self.push.unacknowledged.clear();
            }
            _ => {}
        }
    }
}

impl Replica {
    /// Handles a new connection to `node`.
    pub fn handle_connected(&mut self, now: Time, node: &NodeId) {
        if *node == self.config.node {
            return;
        }
        self.keys.keep_recent_places();
        let new = || Peer::new(node.clone(), false, now);
        self.peers.get_or_insert(node, new);
        self.peers.reset(node, true, now);
    }

    /// Handles the loss of the connection to `node`.
    pub fn handle_disconnected(&mut self, now: Time, node: &NodeId) {
        self.counts.count_aborted_sync(node, &self.peers);
        self.scrub.record_shared(node, &self.config, &self.peers);
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        self.scrub.forget_opinion(node);
        // Otherwise a read replica could reset because it was ahead of its previous source.
        if peer.member && holds!("read-replica-resets-only-for-current-source") {
            self.role.forget_source();
        }
        let was_up = peer.process.is_some();
        let mut was_asked = false;
        if let Some(process) = &peer.process {
            peer.left_with = process.known.whole();
            let comes = process.catch_up.incoming.under_way();
            let is_told = process.due.asks();
            let is_asked = process.catch_up.asked.is_some() || is_told;
            was_asked = is_asked || comes.is_some_and(|kind| kind != SyncKind::Push);
        }
        let must_answer = peer.must_answer();
        self.peers.reset(node, false, now);
        if !must_answer {
            self.peers.remove(node);
        }
        if was_up {
            self.peers.advance_membership_epoch(u64::from(must_answer));
            self.regions.choose_sources_soon(now);
            self.quorum
                .update_all_holders(&self.config, &self.disk, &mut self.peers);
            self.emit(Event::PeerDown(node.clone()));
        }
        let teacher = self.scrub.resync_source();
        let was_teacher = teacher.is_some_and(|(teacher, _)| teacher == node);
        if (was_asked || was_teacher) && !self.is_caught_up() {
            self.peers.resume_deferred_requests();
        }
    }

    /// Handles a frame received from `node`.
    ///
    /// # Errors
    ///
    /// Returns [`FrameError`] if the frame is rejected. The driver must then close the connection.
    /// A rejection discards the peer's incomplete syncs and buffered pushes. If the frame shows
    /// that this process was rolled back, replication also stops until the replica is reset.
    pub fn handle_frame(
        &mut self,
        now: Time,
        node: &NodeId,
        frame: &Bytes,
    ) -> Result<(), FrameError> {
        // `accept` consumes the frame, so count it first in a copy of the counters. The copy is
        // stored only if the frame is accepted.
        let mut received = self.counts.received;
        let result = Frame::decode(frame).and_then(|decoded| {
            received.of(&decoded).count(frame.len());
            self.accept(now, node, decoded)
        });
        self.syncing
            .publish(&self.config, self.keys.context(), &mut self.peers);
        match &result {
            Ok(()) => {
                self.settle_owned(now);
                self.counts.received = received;
                if self.quorum.recheck_incomplete(self.keys.context()) {
                    self.recover(now);
                }
                self.quorum
                    .update_holder(node, &self.config, &self.disk, &mut self.peers);
                self.peers.answer_confirm_requests(self.keys.context());
                self.counts.frames_received += 1;
                self.counts.bytes_received += frame.len() as u64;
            }
            Err(error) => {
                self.counts.frames_refused += 1;
                self.abandon_incoming(node);
                // Don't trust a read replica's claims about which events a member created.
                let is_reader = self.peers.get(node).is_some_and(Peer::is_reader);
                // Otherwise new writes would reuse dots that peers already have, and be lost.
                if holds!("rollback-is-reported") && never_made::ALL.contains(error) && !is_reader {
                    self.note_set_back();
                }
                tracing::warn!(target: LOG_TARGET, peer = %node, %error, "frame refused");
            }
        }
        result
    }

    fn accept(&mut self, now: Time, node: &NodeId, frame: Frame) -> Result<(), FrameError> {
        let peer = self.peers.get_mut(node).filter(|peer| peer.connected);
        let peer = peer.ok_or(FrameError::NotConnected)?;
        peer.seen = now;
        if let Frame::Hello {
            nonce,
            replica,
            heard,
        } = frame
        {
            return self.hello(now, node, nonce, replica, heard);
        }
        let Some(process) = &mut peer.process else {
            peer.hello_due = true;
            return Ok(()); // The peer's hello was lost.
        };
        let Frame::Bound { bind, body } = frame else {
            return Ok(()); // Unknown frame kind from a newer version.
        };
        // Don't attribute a delayed frame from the peer's previous process to the current one,
        // which may have fewer events.
        let is_bound = bind == process.bind_in || !holds!("peer-state-dies-with-process");
        let (is_reader, reads_here) = (process.is_reader(), self.is_reader());
        if let Body::Features(features, state) = body {
            if is_bound {
                self.peers.record_features(node, features, self.role);
                self.syncing
                    .handle_peer_report(node, state.unsettled, &mut self.peers);
                self.peers
                    .process_mut(node)?
                    .handle_clock_state(state.clock, self.role);
            }
            return Ok(());
        }
        if self.role.ignores(node, &self.peers) {
            return Ok(());
        }
        let process = self.peers.process_mut(node)?;
        match body {
            // The sender used to be our source, but we have switched to another one.
            Body::Data(_) if is_reader && reads_here => {}
            Body::Data(_) if is_reader => {
                let why = "a reader sends events, and has none of its own";
                return Err(FrameError::Untrue(why));
            }
            // We queried the peer before it identified itself as a read replica.
            Body::Answer { .. } if is_reader => {}
            // Sent by or addressed to another incarnation.
            _ if !is_bound => {}
            Body::Features(..) => {}
            Body::Digest {
                hash,
                fingerprint,
                wall,
            } => {
                self.note_wall(now, node, wall);
                self.digest(now, node, hash, fingerprint)?;
            }
            Body::Clock(wall) => self.note_wall(now, node, wall),
            Body::Same(hash) => {
                let digest = process.comparison.digest.take();
                if let Some((_, context)) = digest.filter(|(of, _)| *of as u64 == hash) {
                    process.set_equal(&context);
                    process.catch_up.asked = None;
                    self.syncing.settle_reported(node, &context, &self.peers);
                    self.note_caught_up(node);
                    self.tombstone_gc.schedule(now, &self.keys);
                }
            }
            Body::Want { ask, context } => self.want(now, node, ask, context)?,
            Body::Data(data) => self.data(now, node, &data)?,
            Body::Ack(sync) => {
                if sync > process.outgoing.syncs {
                    return Err(FrameError::Untrue("it acknowledges what was not sent"));
                }
                process.acknowledge(sync);
                // A waiting writer does not have to wait for the push interval as well.
                if self.quorum.has_writers() {
                    process.hurry_push();
                }
                self.tombstone_gc.schedule(now, &self.keys);
            }
            Body::Query { number, hash } => {
                process.due.add(Due::Answer { number, hash });
                process.comparison.is_asked(number);
            }
            Body::Confirm { number, newest } => {
                process.comparison.awaited = Some((number, newest));
                self.peers.mark(Mark::Asks, node, true);
            }
            Body::Answer {
                number,
                votes,
                answer,
            } => {
                self.answered(now, node, number, answer, votes)?;
                if votes {
                    self.quorum.record_voter(node, &self.peers);
                }
            }
            Body::SealAsk { number, last } => self.seal_asked(node, number, &last)?,
            Body::SealAnswer { number, digests } => {
                if self.sealing.handle_response(node, number, digests)? {
                    self.weigh_seals(now);
                }
            }
            Body::Differs { sync, number, bits } => {
                let asked = process.outgoing.sync.as_mut().filter(|s| s.id() == sync);
                if asked.is_some_and(|asked| !asked.answered(number, &bits)) {
                    return Err(FrameError::Untrue("an answer to what was not asked"));
                }
            }
            Body::Kept(context) => {
                let context = context.restrict([self.config.replica]);
                // If the peer has sealed this replica, we also learn that from its context.
                if !context.is_sealed(self.config.replica) {
                    self.validator().check_context(&context)?;
                    self.peers.process_mut(node)?.kept.union(&context);
                }
            }
        }
        Ok(())
    }

    fn hello(
        &mut self,
        now: Time,
        node: &NodeId,
        nonce: u64,
        replica: ReplicaId,
        heard: bool,
    ) -> Result<(), FrameError> {
        if nonce == self.config.nonce || replica == self.config.replica {
            return Err(FrameError::Untrue("it uses this process's own identity"));
        }
        let initiates = self.config.node < *node;
        let (own_nonce, hashes) = (self.config.nonce, self.keys.hashes());
        let is_caught_up = self.is_caught_up();
        let announces_clock = self.cluster_clock.offset_to_announce(self.role).is_some();
        let Some(peer) = self.peers.get_mut(node) else {
            return Err(FrameError::NotConnected);
        };
        // A reset replica keeps its connections, so its old hello may arrive after its new one.
        // Accepting the old one would make us ignore the new incarnation.
        let is_former = |process: &Process| {
            holds!("hello-survives-reset") && process.nonce != nonce && replica < process.replica
        };
        if peer.process.as_ref().is_some_and(is_former) {
            return Ok(());
        }
        peer.hello_due |= !heard;
        let is_same =
            |process: &Process| process.nonce == nonce || !holds!("peer-state-dies-with-process");
        if peer.process.as_ref().is_some_and(is_same) {
            return Ok(());
        }
        let mut process = Process::new(now, (nonce, replica), own_nonce, &hashes);
        process.is_far = peer.is_far;
        self.syncing.announce_to(&mut process);
        // Once we have caught up, fetching events from other regions is left to the gateway.
        let compares =
            !peer.is_far || !is_caught_up || !holds!("only-gateway-queries-remote-region");
        let begins = compares && (initiates || peer.is_far);
        process.due.add_if(begins, Due::Digest);
        process.due.add_if(self.disk.acknowledges(), Due::Kept);
        process.due.add_if(announces_clock, Due::Features);
        process
            .due
            .add_if(holds!("expiry-needs-compared-clock"), Due::Clock);
        process.due.add_if(self.quorum.has_readers(), Due::Query);
        let (is_far, must_answer) = (peer.is_far, peer.must_answer());
        if compares {
            process.push.relay_at = Some(now + self.config.timing.relay);
        }
        peer.process = Some(process);
        if compares {
            self.peers.mark(Mark::Relayed, node, true);
        }
        self.peers.advance_membership_epoch(u64::from(must_answer));
        // Suspend counter inheritance until the new peer has advertised support for it.
        self.inheritance.suspend();
        if is_far && self.quorum.has_writers() {
            self.quorum.request_confirmation(
                node,
                &self.config,
                self.keys.context(),
                &mut self.peers,
            );
        }
        self.regions.choose_sources_soon(now);
        self.emit(Event::PeerUp(node.clone()));
        Ok(())
    }

    /// Handles a digest: the hash of the peer's context and the fingerprint of its live events.
    fn digest(
        &mut self,
        now: Time,
        node: &NodeId,
        hash: u128,
        fingerprint: u64,
    ) -> Result<(), FrameError> {
        let equal = self.keys.context_hash() == hash;
        let context = self.keys.context().clone();
        let may_ask = !equal && self.may_ask(now, node);
        let takes = self.may_take_from(node);
        let then = now.before(self.config.timing.retry);
        let (caught_up, reads_here) = (self.is_caught_up(), self.is_reader());
        let process = self.peers.process_mut(node)?;
        let is_reader = process.is_reader();
        if is_reader && !caught_up && holds!("read-replica-needs-caught-up-source") {
            return Ok(()); // The read replica would mistake our partial state as complete.
        }
        // Our digest gives the read replica the cluster time and lets it verify its state.
        process
            .due
            .add_if(is_reader && process.is_fed(), Due::Digest);
        let ask = may_ask && !process.catch_up.incoming.is_catching_up(then) && !is_reader;
        if equal {
            process.due.add(Due::Same(hash as u64));
            process.set_equal(&context);
            process.catch_up.asked = None;
            if is_reader {
                return Ok(());
            }
            self.syncing.settle_reported(node, &context, &self.peers);
            self.compare_sums(node, fingerprint);
            self.role
                .compare_with_source(now, node, self.keys.context(), &self.peers);
            if reads_here && holds!("read-replica-needs-caught-up-source") {
                // The source may match us only because it has just started and is empty too. Wait
                // for its reply, which it sends only after catching up.
                self.peers
                    .process_mut(node)?
                    .due
                    .add_if(!caught_up, Due::Digest);
            } else {
                self.note_caught_up(node);
            }
            self.tombstone_gc.schedule(now, &self.keys);
        } else {
            process.due.add(Due::Context { asks: ask && takes });
            process.catch_up.deferred = !ask && !is_reader && takes;
        }
        Ok(())
    }

    /// Handles a peer's context report, which may also request the events the peer is missing.
    fn want(
        &mut self,
        now: Time,
        node: &NodeId,
        ask: Ask,
        context: Context,
    ) -> Result<(), FrameError> {
        if ask == Ask::Rest {
            tracing::warn!(target: LOG_TARGET, peer = %node, "a node of an older version asks for a part of what there is, which this version does not send. It goes on with a node of its own version, or when it is upgraded");
            return Ok(());
        }
        if self.peers.process_mut(node)?.is_reader() {
            return self.reader_wants(now, node, ask, &context);
        }
        if self.is_sealed_by(node, &context) {
            return Ok(());
        }
        self.validator().check_context(&context)?;
        self.keys.adopt_seals(&context);
        self.note_different(now);
        let snapshot = self.keys.freeze();
        let process = self.peers.process_mut(node)?;
        process.states(&context);
        process.comparison.digest = None;
        // The peer reports each seal only once. Check them all again, because we may have seen more
        // events since.
        let known = process.known.whole();
        if self.is_sealed_by(node, &known) {
            return Ok(());
        }
        self.role
            .compare_with_source(now, node, self.keys.context(), &self.peers);
        let process = self.peers.process_mut(node)?;
        process.handle_sync_request(ask, snapshot, &self.config, self.role);
        // Reports are incremental, so compare with everything the peer is known to have.
        let known = process.known.whole();
        let lacking = !self.has_seen(&known);
        if lacking
            && !self.may_take_from(node)
            && !self.regions.should_fetch(node, &known, self.keys.context())
        {
            let is_gateway = self.regions.is_gateway_for(node);
            self.peers.process_mut(node)?.catch_up.deferred = is_gateway;
            self.regions
                .expect_events(now, node, known, self.keys.context());
            self.tombstone_gc.schedule(now, &self.keys);
            return Ok(());
        }
        let asks = self.may_ask(now, node);
        let then = now.before(self.config.timing.retry);
        let process = self.peers.process_mut(node)?;
        if lacking && !process.catch_up.is_under_way(then) {
            // Otherwise two replicas that are both catching up from a third would exchange contexts
            // endlessly.
            let answers = asks || ask != Ask::Nothing;
            let asks_now = asks || process.due.asks();
            let due = Due::Context { asks: asks_now };
            process.due.add_if(answers, due);
            process.catch_up.deferred = !asks;
        }
        self.tombstone_gc.schedule(now, &self.keys);
        Ok(())
    }
}
