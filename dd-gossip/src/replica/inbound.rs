//! Takes frames from the network: decodes each, checks it, and acts on it.

use bytes::Bytes;
use crdt_core::{Context, ReplicaId, holds};

use crate::NodeId;
use crate::keyspace::snapshot::Snapshot;
use crate::replica::peer::due::Due;
use crate::replica::peer::{Peer, Process};
use crate::replica::peers::Mark;
use crate::replica::validation::never_made;
use crate::replica::{Event, Replica};
use crate::time::Time;
use crate::wire::frame::{Ask, Body, Frame, FrameError, SyncKind};

impl Replica {
    /// A peer can be sent frames.
    pub fn handle_connected(&mut self, now: Time, node: &NodeId) {
        if *node == self.config.node {
            return;
        }
        self.keys.keep_recent_places();
        let new = || Peer::new(node.clone(), false, now);
        self.peers.get_or_insert(node, new);
        self.peers.reset(node, true, now);
    }

    /// A peer is gone.
    pub fn handle_disconnected(&mut self, now: Time, node: &NodeId) {
        self.count_cut(node);
        self.note_known_own(node);
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        self.scrub.forget_opinion(node);
        // A reader would otherwise begin anew for what a former source lacked.
        if peer.member && holds!("lostsource") {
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
            self.note_presence(must_answer);
            self.choose_sources_soon(now);
            self.ask_holders_again();
            self.emit(Event::PeerDown(node.clone()));
        }
        let teacher = self.scrub.teacher.as_ref();
        let was_teacher = teacher.is_some_and(|(teacher, _)| teacher == node);
        if (was_asked || was_teacher) && !self.is_caught_up() {
            self.ask_deferred();
        }
    }

    /// A frame from a peer.
    ///
    /// # Errors
    ///
    /// [`FrameError`] if the frame can't be accepted. It changed nothing; the driver must end the
    /// connection.
    pub fn handle_frame(
        &mut self,
        now: Time,
        node: &NodeId,
        frame: &Bytes,
    ) -> Result<(), FrameError> {
        // `accept` consumes the frame, so count it in a copy first. The copy is kept only if the frame is accepted.
        let mut received = self.counts.received;
        let result = Frame::decode(frame).and_then(|decoded| {
            received.of(&decoded).count(frame.len());
            self.accept(now, node, decoded)
        });
        self.publish_unsettled();
        match &result {
            Ok(()) => {
                self.settle_owned(now);
                self.counts.received = received;
                if self.note_arrivals() {
                    self.recover(now);
                }
                self.note_holder(node);
                self.answer_awaited();
                self.counts.frames_received += 1;
                self.counts.bytes_received += frame.len() as u64;
            }
            Err(error) => {
                self.counts.frames_refused += 1;
                self.abandon_incoming(node);
                // A reader has no say in what a member has made.
                let is_reader = self.peers.get(node).is_some_and(Peer::is_reader);
                // Writes would otherwise get the names of events that others have already, and be lost.
                if holds!("setback") && never_made::ALL.contains(error) && !is_reader {
                    self.note_set_back();
                }
                tracing::warn!(peer = %node, %error, "frame refused");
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
            return Ok(()); // its hello was lost
        };
        let Frame::Bound { bind, body } = frame else {
            return Ok(()); // of a kind from a later version
        };
        // A late frame of a former process would otherwise speak for the present one, which may have less.
        let is_bound = bind == process.bind_in || !holds!("process");
        let (is_reader, reads_here) = (process.is_reader(), self.is_reader());
        if let Body::Features(features, state) = body {
            if is_bound {
                self.note_features(node, features);
                self.note_unsettled(node, state.unsettled);
                self.note_clock_state(node, state.clock);
            }
            return Ok(());
        }
        if self.is_stranger(node) {
            return Ok(());
        }
        let process = self.process(node)?;
        match body {
            // It was the source of this reader, which has another one now.
            Body::Data(_) if is_reader && reads_here => {}
            Body::Data(_) if is_reader => {
                let why = "a reader sends events, and has none of its own";
                return Err(FrameError::Untrue(why));
            }
            // It was asked before it had said that it is one.
            Body::Answer { .. } if is_reader => {}
            // From or for another incarnation.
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
                    self.settle_events(node, &context);
                    self.note_caught_up(node);
                    self.schedule_forgetting(now);
                }
            }
            Body::Want { ask, context } => self.want(now, node, ask, context)?,
            Body::Data(data) => self.data(now, node, &data)?,
            Body::Ack(sync) => {
                if sync > process.outgoing.syncs {
                    return Err(FrameError::Untrue("it acknowledges what was not sent"));
                }
                process.acknowledge(sync);
                self.hurry_push(node);
                self.schedule_forgetting(now);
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
                    self.note_voter(node);
                }
            }
            Body::SealAsk { number, last } => self.seal_asked(node, number, &last)?,
            Body::SealAnswer { number, digests } => {
                self.seal_answered(now, node, number, digests)?;
            }
            Body::Differs { sync, number, bits } => {
                let asked = process.outgoing.sync.as_mut().filter(|s| s.id() == sync);
                if asked.is_some_and(|asked| !asked.answered(number, &bits)) {
                    return Err(FrameError::Untrue("an answer to what was not asked"));
                }
            }
            Body::Kept(context) => {
                let context = context.restrict([self.config.replica]);
                // A peer that has sealed this replica says so in its context as well.
                if !context.is_sealed(self.config.replica) {
                    self.check_context(&context)?;
                    self.process(node)?.kept.union(&context);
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
        let announces_clock = self.offset_to_announce().is_some();
        let Some(peer) = self.peers.get_mut(node) else {
            return Err(FrameError::NotConnected);
        };
        // A reset replica keeps its connections, so its old hello may arrive after its new one. Accepting the old one
        // would make us ignore the new incarnation.
        let is_former = |process: &Process| {
            holds!("latehello") && process.nonce != nonce && replica < process.replica
        };
        if peer.process.as_ref().is_some_and(is_former) {
            return Ok(());
        }
        peer.hello_due |= !heard;
        let is_same = |process: &Process| process.nonce == nonce || !holds!("process");
        if peer.process.as_ref().is_some_and(is_same) {
            return Ok(());
        }
        let mut process = Process::new(now, (nonce, replica), own_nonce, &hashes);
        process.is_far = peer.is_far;
        process.outgoing.unsettled = self.syncing.published.clone();
        process
            .due
            .add_if(!self.syncing.published.is_empty(), Due::Features);
        // The gateway fetches the events of another region, once this replica has something.
        let compares = !peer.is_far || !is_caught_up || !holds!("farask");
        let begins = compares && (initiates || peer.is_far);
        process.due.add_if(begins, Due::Digest);
        process.due.add_if(self.disk.acknowledges(), Due::Kept);
        process.due.add_if(announces_clock, Due::Features);
        process.due.add_if(holds!("lifecompared"), Due::Clock);
        process.due.add_if(self.quorum.has_readers(), Due::Query);
        let (is_far, must_answer) = (peer.is_far, peer.must_answer());
        if compares {
            process.push.relay_at = Some(now + self.config.timing.relay);
        }
        peer.process = Some(process);
        if compares {
            self.peers.mark(Mark::Relayed, node, true);
        }
        self.note_presence(must_answer);
        // It has to say first that it takes heirs for what they are.
        self.start.inherits = None;
        if is_far && self.quorum.has_writers() {
            self.ask_whether_it_has_all(node);
        }
        self.choose_sources_soon(now);
        self.emit(Event::PeerUp(node.clone()));
        Ok(())
    }

    /// The peer states the hash of its context.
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
        let process = self.process(node)?;
        let is_reader = process.is_reader();
        if is_reader && !caught_up && holds!("current") {
            return Ok(()); // it would take this for all that there is
        }
        // So it learns the time of the members, and whether its state is as it should be.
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
            self.settle_events(node, &context);
            self.compare_sums(node, fingerprint);
            self.compare_with_source(now, node);
            if reads_here && holds!("current") {
                // The source may be as empty because it has just begun. It answers only when it has caught up.
                self.process(node)?.due.add_if(!caught_up, Due::Digest);
            } else {
                self.note_caught_up(node);
            }
            self.schedule_forgetting(now);
        } else {
            process.due.add(Due::Context { asks: ask && takes });
            process.catch_up.deferred = !ask && !is_reader && takes;
        }
        Ok(())
    }

    /// The peer states its context, and perhaps asks for what it lacks.
    fn want(
        &mut self,
        now: Time,
        node: &NodeId,
        ask: Ask,
        context: Context,
    ) -> Result<(), FrameError> {
        if ask == Ask::Rest {
            tracing::warn!(peer = %node, "a node of an older version asks for a part of what there is, which this version does not send. It goes on with a node of its own version, or when it is upgraded");
            return Ok(());
        }
        if self.process(node)?.is_reader() {
            return self.reader_wants(now, node, ask, &context);
        }
        if self.is_sealed_by(node, &context) {
            return Ok(());
        }
        self.check_context(&context)?;
        self.keys.adopt_seals(&context);
        self.note_different(now);
        let snapshot = self.keys.freeze();
        let process = self.process(node)?;
        process.states(&context);
        process.comparison.digest = None;
        // The peer states each seal only once. Check them all again, because this replica may have seen more since.
        let known = process.known.whole();
        if self.is_sealed_by(node, &known) {
            return Ok(());
        }
        self.compare_with_source(now, node);
        self.answer_to(node, ask, snapshot)?;
        let process = self.process(node)?;
        // A statement holds only what changed, so compare with everything that the peer is known to have.
        let known = process.known.whole();
        let lacking = !self.has_seen(&known);
        if lacking && !self.may_take_from(node) && !self.fetches(node, &known) {
            let is_gateway = self.is_gateway_for(node);
            self.process(node)?.catch_up.deferred = is_gateway;
            self.expect(now, node, known);
            self.schedule_forgetting(now);
            return Ok(());
        }
        let asks = self.may_ask(now, node);
        let then = now.before(self.config.timing.retry);
        let process = self.process(node)?;
        if lacking && !process.catch_up.is_under_way(then) {
            // Two replicas that both catch up with a third would otherwise tell each other without end how far they are.
            let answers = asks || ask != Ask::Nothing;
            let asks_now = asks || process.due.asks();
            let due = Due::Context { asks: asks_now };
            process.due.add_if(answers, due);
            process.catch_up.deferred = !asks;
        }
        self.schedule_forgetting(now);
        Ok(())
    }

    /// Begins what a peer asks for, or ends it.
    fn answer_to(&mut self, node: &NodeId, ask: Ask, snapshot: Snapshot) -> Result<(), FrameError> {
        let (chunk, is_reader) = (self.sizes().chunk, self.is_reader());
        let process = self.process(node)?;
        match ask {
            // A source takes nothing from its reader.
            Ask::Everything if !is_reader => process.begin_sync(snapshot, chunk),
            Ask::Stop => {
                process.outgoing.sync = None;
                process.push.unacknowledged.clear();
            }
            _ => {}
        }
        Ok(())
    }
}
