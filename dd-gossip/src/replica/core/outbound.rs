//! Builds outgoing frames on demand. Control frames take priority over data.

use bytes::Bytes;
use crdt_core::Context;

use crate::config::{Config, MAX_PART, MIN_CHUNK};
use crate::keyspace::key_space::KeySpace;
use crate::replica::core::peer::Process;
use crate::replica::core::peer::comparison::{ConfirmRequest, ContextRequest};
use crate::replica::core::peer::control_queue::ControlFrame;
use crate::replica::quorum::Quorum;
use crate::replica::{Counts, Replica};
use crate::sync::sender::Sizes;
use crate::wire::context_chunks;
use crate::wire::frame::{Answer, Body, Data, Ends, Frame, MAX_CONTEXT, SyncKind, WantKind};
use crate::wire::node_state::NodeState;
use crate::{MAX_CHUNK, NodeId, Time};

/// Number of origins or peers above which we advertise our features, which allow shorter pushes and
/// responses.
const FEATURES_THRESHOLD: usize = 8;

impl Process {
    /// Builds the response to context query `number`. `asked` is the hash of the requester's
    /// context.
    fn answer_frame(
        &mut self,
        number: u64,
        asked: u128,
        keys: &mut KeySpace,
        quorum: &Quorum,
    ) -> Body {
        let (votes, hashes) = (quorum.votes(), keys.hashes());
        let (hash, context) = (keys.context_hash(), keys.context().clone());

        let short = self.encode_delta((number, asked), (&context, hash), &hashes);
        let answer = short.unwrap_or_else(|| {
            if asked == hash {
                Answer::Equal
            } else if context.truncated(MAX_CONTEXT) == context {
                Answer::Context(context)
            } else {
                Answer::TooLong
            }
        });
        Body::Answer {
            number,
            votes,
            answer,
        }
    }

    /// Builds a query for the peer's context. Repeats the previous query if it is unanswered.
    fn query_frame(&mut self, now: Time, keys: &mut KeySpace, quorum: &Quorum) -> Body {
        let covers = quorum.last();
        let (hash, context) = (keys.context_hash(), keys.context().clone());
        let comparison = &mut self.comparison;
        let previous = comparison.request.take();
        let request = match previous.filter(|asked| !asked.answered) {
            Some(asked) => ContextRequest { at: now, ..asked },
            None => {
                comparison.request_count += 1;
                ContextRequest {
                    number: comparison.request_count,
                    covers,
                    context,
                    hash,
                    at: now,
                    answered: false,
                }
            }
        };
        let (number, hash) = (request.number, request.hash);
        comparison.request = Some(request);
        Body::Query { number, hash }
    }

    /// Builds the next part of our context report. If `asks` is set, the last part also requests
    /// the events we are missing.
    fn context_frame(&mut self, now: Time, asks: bool, config: &Config, context: &Context) -> Body {
        let own = config.replica;
        let comparison = &mut self.comparison;
        if comparison.unreported.is_empty() {
            comparison.unreported = context_chunks::parts(context, &comparison.reported);
        }
        let mut part = comparison.unreported.pop_front().unwrap_or_default();
        // Always include our own entry: the peer relies on knowing every event we have created so
        // far.
        part.set(own, context.get(own).cloned().unwrap_or_default());
        comparison.reported.union(&part);
        let is_last = comparison.unreported.is_empty();
        if is_last && asks {
            self.catch_up.asked = Some(now);
            self.catch_up.deferred = false;
        }
        self.control
            .add_if(!is_last, ControlFrame::Context { asks });
        Body::Want {
            ask: match is_last && asks {
                true => WantKind::Everything,
                false => WantKind::Nothing,
            },
            context: part,
        }
    }

    /// Moves the sync in progress to a newer snapshot, so that new events need not wait for it to
    /// finish.
    fn rebase_sync(&mut self, now: Time, config: &Config, keys: &KeySpace, counts: &mut Counts) {
        let interval = config.timing.flush;

        let has = |news: &Context| self.known.has_all(news);
        if let Some(sync) = &mut self.outgoing.sync
            && sync.is_outdated(now, interval, keys.context(), has)
        {
            let renewed = sync.renew(keys.snapshot());
            counts.exchanges_renewed += u64::from(renewed);
        }
    }
}

impl Replica {
    /// Builds the next frame for `node`, or returns `None` if there is nothing to send.
    pub fn poll_transmit(&mut self, now: Time, node: &NodeId) -> Option<Bytes> {
        let Some(frame) = self.next_frame(now, node) else {
            self.settle_peer(node);
            return None;
        };
        let bytes = frame.encode();
        self.counts.frames_sent += 1;
        self.counts.bytes_sent += bytes.len() as u64;
        self.counts.sent.of(&frame).count(bytes.len());
        Some(bytes)
    }

    /// Returns the peers for which [`poll_transmit`](Self::poll_transmit) may have a frame, ordered
    /// by name. Other peers have none until the next input or the
    /// [`poll_timeout`](Self::poll_timeout) deadline.
    pub fn ready_peers(&self) -> impl Iterator<Item = &NodeId> {
        let ready = self.peers.touched().filter(|peer| peer.connected);
        ready.map(|peer| &peer.node)
    }

    fn next_frame(&mut self, now: Time, node: &NodeId) -> Option<Frame> {
        let peer = self.peers.get_mut(node).filter(|peer| peer.connected)?;
        if std::mem::take(&mut peer.hello_due) {
            peer.hello_sent = Some(now);
            let heard = peer.process.is_some();
            let (nonce, replica) = (self.config.nonce, self.config.replica);
            return Some(Frame::Hello {
                nonce,
                replica,
                heard,
            });
        }
        let bind = peer.process.as_ref()?.bind_out;
        let body = self
            .next_control_frame(now, node)
            .or_else(|| self.next_data_frame(now, node).map(Body::Data))?;
        Some(Frame::Bound { bind, body })
    }

    fn next_control_frame(&mut self, now: Time, node: &NodeId) -> Option<Body> {
        if self.role.ignores(node, &self.peers) {
            return self
                .role
                .frame_for_ignored_peer(node, &mut self.peers, &self.regions);
        }
        loop {
            self.syncing.announce_settled(node, &mut self.peers);
            let due = self.take_control_frame(node)?;
            if let Some(frame) = self.build_control_frame(now, node, due) {
                return Some(frame);
            }
        }
    }

    /// Dequeues the first control frame that may be sent to `node` now.
    fn take_control_frame(&mut self, node: &NodeId) -> Option<ControlFrame> {
        let context = self.keys.context();
        let many = context.origins().max(self.peers.len()) > FEATURES_THRESHOLD;
        let has_many = self.is_reader() || self.regions.has_region() || many;
        let process = self.peers.get_mut(node)?.process.as_mut()?;
        let first = process.control.first();
        let tells = has_many || first.is_some() && !context.seals().is_empty();
        let is_ack = matches!(first, Some(ControlFrame::Ack(_)));
        if tells && !is_ack && !std::mem::replace(&mut process.features_sent, true) {
            return Some(ControlFrame::Features);
        }
        let (open, in_remote_region) = (process.comparison.confirm, process.in_remote_region);
        process.control.take_first(|due| match due {
            ControlFrame::Query => self.quorum.waits_for(node),
            // Keep only one request outstanding to a peer in another region. If writes outpace
            // responses, each request would otherwise supersede the previous one. A peer in our
            // region needs no such limit, because it already has the events that we ask about.
            ControlFrame::Confirm { number, .. } => {
                !in_remote_region || open.is_none_or(|of| of.number == *number)
            }
            _ => true,
        })
    }

    /// Builds the control frame for `due`, or returns `None` if there is nothing to send.
    fn build_control_frame(&mut self, now: Time, node: &NodeId, due: ControlFrame) -> Option<Body> {
        let votes = self.votes();
        Some(match due {
            ControlFrame::Ack(sync) => Body::Ack(sync),
            ControlFrame::Features => {
                let process = self.peers.process_mut(node).ok()?;
                let unsettled = process.outgoing.unsettled.clone();
                let lag_secs = process.push.lag.as_secs();
                let clock = self.take_clock_state(now, node)?;
                Body::Features(
                    self.role.features_for(node, &self.peers, &self.regions),
                    NodeState {
                        unsettled,
                        clock,
                        lag_secs,
                        is_leaving: self.quorum.is_leaving(),
                    },
                )
            }
            ControlFrame::Clock => match self.cluster_clock.reading_for(now, node, &self.peers) {
                0 => return None,
                wall => Body::Clock(wall),
            },
            ControlFrame::Kept => {
                // Only report the persisted events that the peer itself created. It does not need
                // to know about the others.
                let replica = self.peers.process_mut(node).ok()?.replica;
                let context = self.disk.events_of(replica)?;
                Body::Kept(context)
            }
            ControlFrame::Same(hash) => Body::Same(hash),
            ControlFrame::Context { asks } => self.peers.process_mut(node).ok()?.context_frame(
                now,
                asks,
                &self.config,
                self.keys.context(),
            ),
            ControlFrame::Has(number) => Body::Answer {
                number,
                votes,
                answer: Answer::Has,
            },
            ControlFrame::Answer { number, hash } => self
                .peers
                .process_mut(node)
                .ok()?
                .answer_frame(number, hash, &mut self.keys, &self.quorum),
            ControlFrame::Differs { sync, number, bits } => Body::Differs { sync, number, bits },
            ControlFrame::SealResponse { number, digests } => {
                Body::SealResponse { number, digests }
            }
            ControlFrame::SealRequest(number) => Body::SealRequest {
                number,
                last: self.sealing.requested_incarnations(number)?,
            },
            ControlFrame::Confirm { number, newest } => {
                self.peers.process_mut(node).ok()?.comparison.confirm = Some(ConfirmRequest {
                    number,
                    newest,
                    at: now,
                });
                Body::Confirm { number, newest }
            }
            ControlFrame::Query => {
                self.peers
                    .process_mut(node)
                    .ok()?
                    .query_frame(now, &mut self.keys, &self.quorum)
            }
            ControlFrame::Digest => {
                let (hash, context) = (self.keys.context_hash(), self.keys.context().clone());
                self.peers.process_mut(node).ok()?.comparison.digest = Some((hash, context));
                Body::Digest {
                    hash,
                    fingerprint: self.keys.fingerprint() as u64,
                    wall: self.cluster_clock.reading_for(now, node, &self.peers),
                }
            }
        })
    }

    /// Returns `true` if this replica sends events to `node`.
    pub(crate) fn sends_to(&self, node: &NodeId) -> bool {
        let is_fed = || self.peers.process(node).is_some_and(Process::is_fed);
        !self.scrub.has_stopped_replicating() && (!self.is_reader() || is_fed())
    }

    fn next_data_frame(&mut self, now: Time, node: &NodeId) -> Option<Data> {
        if !self.sends_to(node) {
            return None;
        }
        let sizes = frame_sizes(&self.config);
        let process = self.peers.process_mut(node).ok()?;
        if process.outgoing.sync.is_none() {
            let sync = self.new_push(now, node, None)?;
            self.peers.process_mut(node).ok()?.outgoing.sync = Some(sync);
        }
        self.peers.process_mut(node).ok()?.rebase_sync(
            now,
            &self.config,
            &self.keys,
            &mut self.counts,
        );
        // Encoding a large value may be slow. No writes happen meanwhile, so readers can use a
        // snapshot instead of waiting.
        let is_encoded = self
            .peers
            .process_mut(node)
            .ok()?
            .outgoing
            .sync
            .as_ref()?
            .is_encoded();
        let _shown = (!is_encoded).then(|| self.keys.publish_stale_view());
        let process = self.peers.process_mut(node).ok()?;
        let sync = process.outgoing.sync.as_mut()?;
        let has_too_many_gaps = sync.has_left_too_many_gaps();
        let mut data = sync.next_frame(now, sizes)?;
        if data.ends == Ends::Sync {
            let (id, kind, context) = (sync.id(), sync.kind(), sync.context().clone());
            process.outgoing.base = Some(context.clone());
            process.outgoing.last_end = Some(context.clone());
            process.outgoing.floor = sync.floor();
            process.push.unacknowledged.push_back((id, context));
            process.push.finished_at = now;
            process.outgoing.sync = None;
            match kind {
                SyncKind::Ordinary => self.counts.exchanges_sent += 1,
                SyncKind::Push => self.counts.flushes_sent += 1,
                SyncKind::Reconciliation => self.counts.comparisons_sent += 1,
            }
            // Writes made during the sync go out with the next push.
            self.schedule_push(now, node);
            self.syncing.announce_settled(node, &mut self.peers);
        } else if has_too_many_gaps && !sync.is_encoded() {
            // Skip a frame number. The peer then abandons the sync at once and reports what it has
            // received, for which we send a reconciliation.
            data.number += 1;
            process.outgoing.sync = None;
        }
        Some(data)
    }
}

/// Returns the configured chunk and part sizes, clamped to their limits.
pub(crate) fn frame_sizes(config: &Config) -> Sizes {
    Sizes {
        chunk: config.chunk.clamp(MIN_CHUNK, MAX_CHUNK),
        part: config.part.clamp(1, MAX_PART),
    }
}
