//! The failure detector: runs `foca`, and carries its packets and timers.

use std::collections::BTreeMap;

use crdt_core::holds;
use crdt_core::kernel::codec::DecodeError;
use dd_gossip_types::rng::Rng;
use dd_gossip_types::{FrameError, NodeId, Time};
use foca::{
    AccumulatingRuntime, Codec, Foca, NoCustomBroadcast, OwnedNotification, PostcardCodec, Timer,
};

use super::{LOG_TARGET, PACKET, Swim};
use crate::swim_id::SwimId;
use crate::swim_rng::SwimRng;
use crate::{MemberState, Message, SwimTiming};

pub(super) struct Detector {
    pub(super) foca: Foca<SwimId, PostcardCodec, SwimRng, NoCustomBroadcast>,
    pub(super) runtime: AccumulatingRuntime<SwimId>,
    /// foca's timers, by deadline and then in the order in which they were set.
    pub(super) timers: BTreeMap<(Time, u64), Timer<SwimId>>,
    next_timer: u64,
    /// When to next announce ourselves to members that are connected but marked down. foca only
    /// does this every 30 probes, and not at all once it has no live members.
    pub(super) next_announcement: Option<Time>,
}

impl Detector {
    pub(super) fn new(id: SwimId, timing: &SwimTiming, seed: u64) -> Self {
        Self {
            foca: Foca::new(id, timing.foca(), SwimRng(Rng::new(seed)), PostcardCodec),
            runtime: AccumulatingRuntime::new(),
            timers: BTreeMap::new(),
            next_timer: 0,
            next_announcement: None,
        }
    }
}

impl Swim {
    /// Processes foca's pending packets, timers and notifications. Call this after every input to
    /// foca.
    pub(super) fn drain(&mut self, now: Time) {
        // A change of identity stops foca's probes until the next update, which a node that is
        // alone never gets. An empty update restarts them, and otherwise does nothing.
        let Detector { foca, runtime, .. } = &mut self.detector;
        log_foca_error(foca.apply_many(std::iter::empty(), false, runtime));
        while let Some((to, packet)) = self.detector.runtime.to_send() {
            if !self.connected.contains_key(&to.node) {
                continue; // Treat it as packet loss.
            }
            let mut bytes = Vec::with_capacity(1 + packet.len());
            bytes.push(PACKET);
            bytes.extend_from_slice(&packet);
            self.messages.push_back(Message {
                to: to.node,
                bytes: bytes.into(),
                lossy: true,
            });
        }
        while let Some((after, timer)) = self.detector.runtime.to_schedule() {
            self.detector.next_timer += 1;
            self.detector
                .timers
                .insert((now + after, self.detector.next_timer), timer);
        }
        let mut rejoined = false;
        while let Some(notification) = self.detector.runtime.to_notify() {
            rejoined |= matches!(notification, OwnedNotification::Rejoin(_));
        }
        if rejoined && !self.has_left() {
            self.update_local_entry(now);
        }
        self.refresh_states(now);
        // Nodes that have declared each other down send each other no probes, and would not notice
        // the end of a partition that their connection has survived.
        let should_announce = holds!("down-members-get-announcements")
            && !self.has_left()
            && self.connected_and_down().next().is_some();
        self.detector.next_announcement = should_announce.then(|| {
            self.detector
                .next_announcement
                .unwrap_or(now + self.timing.probe)
        });
    }

    /// Returns the members that are marked down but still connected, which happens when packets are
    /// lost and the connection survives.
    fn connected_and_down(&self) -> impl Iterator<Item = SwimId> + '_ {
        let is = |(node, _, state): &&(NodeId, u64, MemberState)| {
            *state == MemberState::Down && self.connected.contains_key(node)
        };
        let down = self.states.list.iter().filter(is);
        down.map(|(node, generation, _)| SwimId {
            node: node.clone(),
            generation: *generation,
        })
    }

    /// Announces this node to connected members that are marked down, if the timer is due. A member
    /// comes back up when it responds or learns that it was declared down.
    pub(super) fn announce_if_due(&mut self, now: Time) {
        if self
            .detector
            .next_announcement
            .take_if(|due| *due <= now)
            .is_none()
        {
            return;
        }
        let down: Vec<SwimId> = self.connected_and_down().collect();
        for id in down {
            log_foca_error(self.detector.foca.announce(id, &mut self.detector.runtime));
        }
    }

    /// Passes the roster's view of another node to foca.
    pub(super) fn update_foca(&mut self, node: &NodeId, generation: u64, state: foca::State) {
        let node = node.clone();
        let id = SwimId { node, generation };
        let update = foca::Member::new(id, 0, state);
        let updates = [update].into_iter();
        log_foca_error(
            self.detector
                .foca
                .apply_many(updates, false, &mut self.detector.runtime),
        );
    }

    /// Stops suspecting the member `id`, which has answered our probe.
    ///
    /// foca waits for the member to refute the suspicion, or for the node that raised it to declare
    /// the member down. Neither happens if the gossip ran out during a partition, and that node has
    /// restarted.
    fn end_suspicion(&mut self, id: &SwimId) {
        let Detector { foca, runtime, .. } = &mut self.detector;
        let refutation = foca
            .iter_membership_state()
            .find(|member| member.state() == foca::State::Suspect && member.id() == id)
            .map(|member| member.incarnation().saturating_add(1));
        if let Some(incarnation) = refutation {
            let alive = foca::Member::new(id.clone(), incarnation, foca::State::Alive);
            log_foca_error(foca.apply_many([alive].into_iter(), true, runtime));
        }
    }

    pub(super) fn handle_packet(&mut self, from: &NodeId, packet: &[u8]) -> Result<(), FrameError> {
        // foca applies a packet's updates before it notices trailing bytes or a wrong relay.
        let header = validate(packet).ok_or(DecodeError::Invalid("membership packet"))?;
        if header.src.node != *from {
            return Err(FrameError::Untrue(
                "membership packet names another node as its sender",
            ));
        }
        if endpoint_of(&header.message) == Some(self.detector.foca.identity()) {
            return Err(FrameError::Untrue(
                "indirect membership packet names this node as both relay and endpoint",
            ));
        }
        // Other errors are harmless, such as packets for an old generation or a finished probe.
        match self
            .detector
            .foca
            .handle_data(packet, &mut self.detector.runtime)
        {
            Err(foca::Error::Decode(_) | foca::Error::MalformedPacket) => {
                Err(DecodeError::Invalid("membership packet").into())
            }
            other => {
                log_foca_error(other);
                if matches!(header.message, foca::Message::Ack(_))
                    && holds!("answered-probe-ends-suspicion")
                {
                    self.end_suspicion(&header.src);
                }
                Ok(())
            }
        }
    }
}

/// Returns the header of `packet`, if nothing but well-formed updates follows it.
fn validate(mut packet: &[u8]) -> Option<foca::Header<SwimId>> {
    let header: foca::Header<SwimId> = PostcardCodec.decode_header(&mut packet).ok()?;
    if let Some((count, rest)) = packet.split_first_chunk()
        && header.message != foca::Message::Broadcast
    {
        packet = rest;
        for _ in 0..u16::from_be_bytes(*count) {
            Codec::<SwimId>::decode_member(&mut PostcardCodec, &mut packet).ok()?;
        }
    }
    packet.is_empty().then_some(header)
}

/// Returns the third node that a message of an indirect probe names.
fn endpoint_of(message: &foca::Message<SwimId>) -> Option<&SwimId> {
    use foca::Message::{ForwardedAck, IndirectAck, IndirectPing, PingReq};
    match message {
        PingReq { target, .. } | IndirectAck { target, .. } => Some(target),
        IndirectPing { origin, .. } | ForwardedAck { origin, .. } => Some(origin),
        _ => None,
    }
}

/// Logs a foca error. None of these errors leaves foca in an inconsistent state.
pub(super) fn log_foca_error(result: Result<(), foca::Error>) {
    if let Err(error) = result {
        tracing::debug!(target: LOG_TARGET, %error, "SWIM protocol error");
    }
}
