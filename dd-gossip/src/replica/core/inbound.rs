//! Handles connection events, and decodes, validates and dispatches incoming frames.

use std::time::Duration;

use bytes::Bytes;
use crdt_core::{Context, ReplicaId, holds};

use crate::config::Config;
use crate::keyspace::snapshot::Snapshot;
use crate::replica::core::outbound::frame_sizes;
use crate::replica::core::peer::control_queue::ControlFrame;
use crate::replica::core::peer::sketch_support::SketchSupport;
use crate::replica::core::peer::{Peer, Process};
use crate::replica::core::peers::Mark;
use crate::replica::core::read_replicas::Role;
use crate::replica::core::validation::unknown_local;
use crate::replica::{Event, Replica};
use crate::wire::context_chunks;
use crate::wire::frame::{Body, Frame, SyncKind, WantKind};
use crate::{FrameError, NodeId, Time};

/// The log target. It differs from the module path so that existing log filters keep working.
const LOG_TARGET: &str = "dd_gossip::replica::inbound";

impl Process {
    /// Starts or cancels a sync to the peer, as requested by `ask`.
    fn handle_sync_request(
        &mut self,
        ask: WantKind,
        snapshot: Snapshot,
        config: &Config,
        role: Role,
    ) {
        let (chunk, is_reader) = (frame_sizes(config).chunk, role.is_reader());

        match ask {
            // A read replica ignores this request, because the node that it replicates from never
            // accepts events from it.
            WantKind::Everything if !is_reader => self.begin_sync(snapshot, chunk),
            WantKind::Stop => {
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
        self.keys.track_recent_paths();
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
        self.scrub.remove_peer_fingerprint(node);
        // A read replica resets if it stays ahead of the node that it replicates from. Stop that
        // timer when the node disconnects, because the next one may not be behind.
        if peer.member && holds!("read-replica-resets-only-for-current-source") {
            self.role.clear_ahead_timer();
        }
        let was_up = peer.process.is_some();
        let mut was_asked = false;
        if let Some(process) = &peer.process {
            peer.last_context = process.known.whole();
            let comes = process.catch_up.incoming.under_way();
            let is_told = process.control.asks();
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
            // Under memory pressure, tombstones only wait for connected peers.
            if self.is_under_pressure() {
                self.tombstone_gc.schedule(now, &self.keys);
            }
        }
        let resync_source = self.scrub.resync_source();
        let was_resync_source =
            resync_source.is_some_and(|(resync_source, _)| resync_source == node);
        if (was_asked || was_resync_source) && !self.is_caught_up() {
            self.peers.resume_deferred_requests();
        }
        self.update_caught_up(now);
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
        // `dispatch_frame` consumes the frame, so count it first in a copy of the counters. The
        // copy is stored only if the frame is accepted.
        let mut received = self.counts.received;
        let result = Frame::decode(frame).and_then(|decoded| {
            received.of(&decoded).count(frame.len());
            self.dispatch_frame(now, node, decoded)
        });
        self.syncing
            .publish(&self.config, self.keys.context(), &mut self.peers);
        match &result {
            Ok(()) => {
                self.handle_remote_changes(now);
                self.update_caught_up(now);
                self.counts.received = received;
                if self.quorum.recheck_incomplete(self.keys.context()) {
                    self.try_gain_vote(now);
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
                // If a rollback of this process went undetected, new writes would reuse dots that
                // peers already have, and be lost.
                if holds!("rollback-is-reported")
                    && unknown_local::ALL.contains(error)
                    && !is_reader
                {
                    self.handle_rollback();
                }
                tracing::warn!(target: LOG_TARGET, peer = %node, %error, "frame refused");
            }
        }
        result
    }

    fn dispatch_frame(&mut self, now: Time, node: &NodeId, frame: Frame) -> Result<(), FrameError> {
        let peer = self.peers.get_mut(node).filter(|peer| peer.connected);
        let peer = peer.ok_or(FrameError::NotConnected)?;
        peer.seen = now;
        if let Frame::Hello {
            nonce,
            replica,
            heard,
        } = frame
        {
            return self.handle_hello(now, node, nonce, replica, heard);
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
        let is_silent_on_sketches =
            process.advertised == 0 && peer.sketch_support != SketchSupport::Unsupported;
        let (is_reader, is_local_reader) = (process.is_reader(), self.is_reader());
        if let Body::Features(features, state) = body {
            if is_bound {
                self.peers.record_features(node, features, self.role);
                self.syncing
                    .handle_peer_report(node, state.unsettled, &mut self.peers);
                let process = self.peers.process_mut(node)?;
                process.push.reported_lag = Duration::from_secs(state.lag_secs);
                process.is_leaving = state.is_leaving;
                self.handle_clock_state(now, node, state.clock);
            }
            return Ok(());
        }
        // A peer that supports packed HyperLogLog sketches advertises that before sending any other
        // frame, so this peer does not support them.
        if is_bound && is_silent_on_sketches {
            self.peers
                .record_sketch_support(node, SketchSupport::Unsupported);
        }
        if self.role.ignores(node, &self.peers) {
            return Ok(());
        }
        let process = self.peers.process_mut(node)?;
        match body {
            // Ignore data from a read replica that we used to replicate from before switching to
            // another node.
            Body::Data(_) if is_reader && is_local_reader => {}
            Body::Data(_) if is_reader => {
                let why = "events sent by a read replica";
                return Err(FrameError::Untrue(why));
            }
            // Ignore a response to a query that we sent before we knew that the peer is a read
            // replica.
            Body::Answer { .. } if is_reader => {}
            // Ignore frames that were sent by or addressed to another incarnation.
            _ if !is_bound => {}
            Body::Features(..) => {}
            Body::Digest {
                hash,
                fingerprint,
                wall,
            } => {
                self.handle_clock_reading(now, node, wall, None);
                self.handle_digest(now, node, hash, fingerprint)?;
            }
            Body::Clock(wall) => self.handle_clock_reading(now, node, wall, None),
            Body::Same(hash) => {
                let digest = process.comparison.digest.take();
                if let Some((_, context)) = digest.filter(|(of, _)| *of as u64 == hash) {
                    process.record_reported(&context);
                    process.set_equal(&context);
                    process.catch_up.asked = None;
                    self.syncing.settle_reported(node, &context, &self.peers);
                    self.query_for_vote(node);
                    self.tombstone_gc.schedule(now, &self.keys);
                }
            }
            Body::Want { ask, context } => self.handle_context_report(now, node, ask, context)?,
            Body::Data(data) => self.handle_data(now, node, &data)?,
            Body::Ack(sync) => {
                if sync > process.outgoing.syncs {
                    return Err(FrameError::Untrue(
                        "acknowledgement of a sync that was not sent",
                    ));
                }
                process.acknowledge(sync);
                // If a writer is waiting for a quorum, send the next push without waiting for the
                // push interval.
                if self.quorum.has_confirmations() {
                    process.expedite_push();
                }
                self.tombstone_gc.schedule(now, &self.keys);
            }
            Body::Query { number, hash } => {
                process.control.add(ControlFrame::Answer { number, hash });
                process.comparison.record_query(number);
            }
            Body::Confirm { number, newest } => {
                process.comparison.pending = Some((number, newest));
                self.peers.mark(Mark::Asks, node, true);
            }
            Body::Answer {
                number,
                votes,
                answer,
            } => {
                self.handle_response(now, node, number, answer, votes)?;
                if votes {
                    self.quorum.record_voter(node, &self.peers);
                }
            }
            Body::SealRequest { number, last } => self.handle_seal_request(node, number, &last)?,
            Body::SealResponse { number, digests } => {
                if self.sealing.handle_response(node, number, digests)? {
                    self.finish_seal_round(now);
                }
            }
            Body::Differs { sync, number, bits } => {
                let asked = process.outgoing.sync.as_mut().filter(|s| s.id() == sync);
                if asked.is_some_and(|asked| !asked.answered(number, &bits)) {
                    return Err(FrameError::Untrue(
                        "response to a request that was not sent",
                    ));
                }
            }
            Body::Kept(context) => {
                let context = context.restrict([self.config.replica]);
                // Ignore the report if the peer has declared our incarnation ended. We detect that
                // case when the peer reports its context.
                if !context.is_sealed(self.config.replica) {
                    self.validator().check_context(&context)?;
                    self.peers.process_mut(node)?.kept.union(&context);
                }
            }
        }
        Ok(())
    }

    fn handle_hello(
        &mut self,
        now: Time,
        node: &NodeId,
        nonce: u64,
        replica: ReplicaId,
        heard: bool,
    ) -> Result<(), FrameError> {
        if nonce == self.config.nonce || replica == self.config.replica {
            return Err(FrameError::Untrue("hello with this process's own identity"));
        }
        let initiates = self.config.node < *node;
        let (own_nonce, hashes) = (self.config.nonce, self.keys.hashes());
        let is_caught_up = self.is_caught_up();
        let announces_clock = self.cluster_clock.offset_to_announce(self.role).is_some();
        let advertises =
            announces_clock || self.peers.advertises_packed_sketches || self.quorum.is_leaving();
        let Some(peer) = self.peers.get_mut(node) else {
            return Err(FrameError::NotConnected);
        };
        // A reset replica keeps its connections, so its old hello may arrive after its new one.
        // Accepting the old one would make us ignore the new incarnation.
        let is_previous = |process: &Process| {
            holds!("hello-survives-reset") && process.nonce != nonce && replica < process.replica
        };
        if peer.process.as_ref().is_some_and(is_previous) {
            return Ok(());
        }
        peer.hello_due |= !heard;
        let is_same =
            |process: &Process| process.nonce == nonce || !holds!("peer-state-dies-with-process");
        if peer.process.as_ref().is_some_and(is_same) {
            return Ok(());
        }
        let mut process = Process::new(now, (nonce, replica), own_nonce, &hashes);
        process.in_remote_region = peer.in_remote_region;
        self.syncing.announce_to(&mut process);
        // Once we have caught up, fetching events from other regions is left to the gateway.
        let compares = !peer.in_remote_region
            || !is_caught_up
            || !holds!("only-gateway-queries-remote-region");
        let begins = compares && (initiates || peer.in_remote_region);
        process.control.add_if(begins, ControlFrame::Digest);
        process
            .control
            .add_if(self.disk.acknowledges(), ControlFrame::Kept);
        process.control.add_if(advertises, ControlFrame::Features);
        process
            .control
            .add_if(holds!("expiry-needs-compared-clock"), ControlFrame::Clock);
        process
            .control
            .add_if(self.quorum.has_refreshes(), ControlFrame::Query);
        let (in_remote_region, must_answer) = (peer.in_remote_region, peer.must_answer());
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
        if in_remote_region && self.quorum.has_confirmations() {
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
    fn handle_digest(
        &mut self,
        now: Time,
        node: &NodeId,
        hash: u128,
        fingerprint: u64,
    ) -> Result<(), FrameError> {
        let equal = self.keys.context_hash() == hash;
        let context = self.keys.context().clone();
        let may_ask = !equal && self.may_request_events(now, node);
        let takes = self.may_fetch_from(node);
        let then = now.before(self.config.timing.retry);
        let (caught_up, is_local_reader) = (self.is_caught_up(), self.is_reader());
        let process = self.peers.process_mut(node)?;
        let is_reader = process.is_reader();
        if is_reader && !caught_up && holds!("read-replica-needs-caught-up-source") {
            return Ok(()); // The read replica would mistake our partial state as complete.
        }
        // Reply to a read replica with our own digest, which gives it the cluster time and lets it
        // verify its state.
        process
            .control
            .add_if(is_reader && process.is_fed(), ControlFrame::Digest);
        let ask = may_ask && !process.catch_up.incoming.is_catching_up(then) && !is_reader;
        if equal {
            process.control.add(ControlFrame::Same(hash as u64));
            if is_local_reader && !caught_up && holds!("read-replica-needs-caught-up-source") {
                // The node that we replicate from may match us only because it has just started and
                // is empty too. Wait for its reply, which it sends only after catching up.
                process.record_partial_report(&context);
                process.control.add(ControlFrame::Digest);
            } else {
                process.record_reported(&context);
            }
            process.set_equal(&context);
            process.catch_up.asked = None;
            if is_reader {
                return Ok(());
            }
            self.syncing.settle_reported(node, &context, &self.peers);
            self.compare_fingerprints(node, fingerprint);
            self.role
                .compare_with_source(now, node, self.keys.context(), &self.peers);
            self.query_for_vote(node);
            self.tombstone_gc.schedule(now, &self.keys);
        } else {
            process
                .control
                .add(ControlFrame::Context { asks: ask && takes });
            process.catch_up.deferred = !ask && !is_reader && takes;
        }
        Ok(())
    }

    /// Handles a peer's context report, which may also request the events the peer is missing.
    fn handle_context_report(
        &mut self,
        now: Time,
        node: &NodeId,
        ask: WantKind,
        context: Context,
    ) -> Result<(), FrameError> {
        if ask == WantKind::Rest {
            tracing::warn!(target: LOG_TARGET, peer = %node, "peer runs an older version and requested a partial sync, which is not supported; it must sync from a node of its own version or be upgraded");
            return Ok(());
        }
        if self.peers.process_mut(node)?.is_reader() {
            return self.handle_read_replica_report(now, node, ask, &context);
        }
        if self.is_sealed_by(node, &context) {
            return Ok(());
        }
        self.validator().check_context(&context)?;
        self.keys.adopt_seals(&context);
        self.shorten_anti_entropy_interval(now);
        let snapshot = self.keys.snapshot();
        let process = self.peers.process_mut(node)?;
        match context_chunks::may_continue(&context) {
            true => process.record_partial_report(&context),
            false => process.record_reported(&context),
        }
        process.comparison.digest = None;
        // Check for conflicts against everything that the peer has reported so far. It reports each
        // ended incarnation only once, and we may have seen more events from that incarnation
        // since.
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
        let missing = !self.has_seen(&known);
        if missing
            && !self.may_fetch_from(node)
            && !self.regions.should_fetch(node, &known, self.keys.context())
        {
            let is_gateway = self.regions.is_gateway_for(node);
            self.peers.process_mut(node)?.catch_up.deferred = is_gateway;
            self.regions
                .expect_events(now, node, known, self.keys.context());
            self.tombstone_gc.schedule(now, &self.keys);
            return Ok(());
        }
        let asks = self.may_request_events(now, node);
        let then = now.before(self.config.timing.retry);
        let process = self.peers.process_mut(node)?;
        if missing && !process.catch_up.is_under_way(then) {
            // If every context report were answered, two replicas that are both catching up from a
            // third would exchange contexts endlessly.
            let answers = asks || ask != WantKind::Nothing;
            let asks_now = asks || process.control.asks();
            let due = ControlFrame::Context { asks: asks_now };
            process.control.add_if(answers, due);
            process.catch_up.deferred = !asks;
        }
        self.tombstone_gc.schedule(now, &self.keys);
        Ok(())
    }
}
